//! Client of SNS. A topic is named by its ARN.

use std::time::Duration;

use aws_config::SdkConfig;
use aws_sdk_sns::Client;

use crate::error::{CloudError, translate};

/// CloudWatch expects a heartbeat in every minute (`SilenceAlarm` in the template).
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
/// SNS refuses a longer subject, and one with control characters.
const MAX_SUBJECT_CHARS: usize = 99;

#[derive(Debug, Clone)]
pub struct Topics {
    client: Client,
}

impl Topics {
    /// `config` is [`crate::Session::shared`].
    pub fn new(config: &SdkConfig) -> Self {
        Self { client: Client::new(config) }
    }

    /// Sends a message to the topic's subscribers. `subject` is shortened to what SNS accepts.
    pub async fn publish(&self, topic: &str, subject: &str, text: &str) -> Result<(), CloudError> {
        let printable = subject.chars().filter(|character| (' '..='~').contains(character));
        let subject: String = printable.take(MAX_SUBJECT_CHARS).collect();
        let call = self.client.publish().topic_arn(topic).subject(subject).message(text);
        call.send().await.map(drop).map_err(|e| translate("Publish", e))
    }
}
