//! The Lambda `produce`, which copies an upload to Kafka without parsing it.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vp_aws::s3::ObjectStore;
use vp_jobs::Plan;
use vp_kafka::Kafka;
use vp_store::transcoder::create_transcoder;
use vp_transcode::Transcoder;

use crate::blocks;
use crate::settings::{read_number, require_variable};

#[derive(Clone)]
pub struct Settings {
    pub results_bucket: String,
    /// The bucket in which the leader publishes the Kafka brokers.
    pub cluster_bucket: String,
    /// The replication factor with which the Kafka topic is created if it is missing.
    pub topic_replication: i32,
    pub kafka_password: String,
}

impl Settings {
    /// # Errors
    /// A required variable is missing, or a value is invalid.
    pub fn from_environment() -> anyhow::Result<Self> {
        Ok(Self {
            results_bucket: require_variable("VP_RESULTS_BUCKET")?,
            cluster_bucket: require_variable("VP_CLUSTER_BUCKET")?,
            topic_replication: read_number("VP_TOPIC_REPLICATION", 3)?,
            kafka_password: require_variable("VP_KAFKA_PASSWORD")?,
        })
    }
}

/// The payload with which `ingest` invokes the Lambda.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    /// The daily invocation that keeps the Lambda active has no plan.
    pub plan: Option<Plan>,
    /// How long failures of Kafka and S3 are retried after the last acknowledged block.
    pub retry_for: Duration,
}

/// The handler of the Lambda.
pub struct BlockSender {
    transcoder: Transcoder,
    pub kafka: Kafka,
}

impl BlockSender {
    pub fn new(store: ObjectStore, settings: Settings) -> Self {
        let kafka = Kafka::new(
            store.clone(),
            settings.cluster_bucket,
            settings.topic_replication,
            settings.kafka_password,
        );
        Self { transcoder: create_transcoder(store, settings.results_bucket), kafka }
    }

    /// Returns when Kafka has acknowledged every block.
    ///
    /// # Errors
    /// The time is up, or the upload is gone.
    pub async fn handle(&self, event: Event) -> anyhow::Result<()> {
        let Some(plan) = event.plan else { return Ok(()) };
        blocks::send_upload(&self.kafka, &self.transcoder, &plan, event.retry_for).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_daily_invocation_is_a_valid_event() {
        assert!(serde_json::from_str::<Event>(r#"{"Records": []}"#).unwrap().plan.is_none());
    }
}
