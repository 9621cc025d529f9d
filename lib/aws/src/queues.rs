//! Client of SQS. A queue is named by its URL.

use std::time::Duration;

use aws_config::SdkConfig;
use aws_sdk_sqs::Client;
use aws_sdk_sqs::types::{self, MessageSystemAttributeName, QueueAttributeName};

use crate::error::{CloudError, translate};

/// How long `receive` waits for a message. Below the read timeout of the session.
const WAIT_S: i32 = 15;

#[derive(Debug, Clone)]
pub struct Queues {
    client: Client,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub id: String,
    pub body: String,
    /// Identifies this delivery of the message.
    pub receipt: String,
    /// How often it was received, including this time.
    pub deliveries: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLength {
    pub waiting: u64,
    /// These messages were delivered, and are hidden.
    pub in_flight: u64,
}

/// The place of a message in a FIFO queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ordering {
    /// Messages of one group are delivered one after another.
    pub group: String,
    /// A second message with this id within five minutes is dropped.
    pub id: String,
}

impl Queues {
    /// `config` is [`crate::Session::shared`].
    pub fn new(config: &SdkConfig) -> Self {
        Self { client: Client::new(config) }
    }

    /// A FIFO queue needs `ordering`.
    pub async fn send(
        &self,
        queue: &str,
        body: &str,
        ordering: Option<Ordering>,
    ) -> Result<(), CloudError> {
        let (group, id) = ordering.map(|Ordering { group, id }| (group, id)).unzip();
        let call = self.client.send_message().queue_url(queue).message_body(body);
        let answer = call.set_message_group_id(group).set_message_deduplication_id(id).send().await;
        answer.map(drop).map_err(|e| translate("SendMessage", e))
    }

    /// At most `most` messages, and none after some seconds. Others do not get them for `hidden`.
    pub async fn receive(
        &self,
        queue: &str,
        most: u8,
        hidden: Duration,
    ) -> Result<Vec<Message>, CloudError> {
        let call = self.client.receive_message().queue_url(queue).wait_time_seconds(WAIT_S);
        let call = call.max_number_of_messages(most.into()).visibility_timeout(seconds(hidden));
        let answer = call.message_system_attribute_names(MessageSystemAttributeName::All).send();
        let answer = answer.await.map_err(|e| translate("ReceiveMessage", e))?;
        Ok(answer.messages().iter().filter_map(read_message).collect())
    }

    /// Counts the messages of a queue. SQS's numbers may lag by a minute.
    pub async fn measure(&self, queue: &str) -> Result<QueueLength, CloudError> {
        let call = self.client.get_queue_attributes().queue_url(queue);
        let answer = call.attribute_names(QueueAttributeName::All).send().await;
        let answer = answer.map_err(|e| translate("GetQueueAttributes", e))?;

        let attributes = answer.attributes.unwrap_or_default();
        let read = |name| attributes.get(&name).and_then(|text| text.parse().ok()).unwrap_or(0);
        Ok(QueueLength {
            waiting: read(QueueAttributeName::ApproximateNumberOfMessages),
            in_flight: read(QueueAttributeName::ApproximateNumberOfMessagesNotVisible),
        })
    }

    /// The message is delivered again after `hidden`, from now.
    pub async fn hide(
        &self,
        queue: &str,
        message: &Message,
        hidden: Duration,
    ) -> Result<(), CloudError> {
        let call = self.client.change_message_visibility().queue_url(queue);
        let call = call.receipt_handle(&message.receipt).visibility_timeout(seconds(hidden));
        call.send().await.map(drop).map_err(|e| translate("ChangeMessageVisibility", e))
    }

    pub async fn delete(&self, queue: &str, message: &Message) -> Result<(), CloudError> {
        let call = self.client.delete_message().queue_url(queue).receipt_handle(&message.receipt);
        call.send().await.map(drop).map_err(|e| translate("DeleteMessage", e))
    }
}

fn seconds(time: Duration) -> i32 {
    i32::try_from(time.as_secs()).unwrap_or(i32::MAX)
}

fn read_message(raw: &types::Message) -> Option<Message> {
    let deliveries = raw.attributes()?.get(&MessageSystemAttributeName::ApproximateReceiveCount)?;
    Some(Message {
        id: raw.message_id.clone()?,
        body: raw.body.clone()?,
        receipt: raw.receipt_handle.clone()?,
        deliveries: deliveries.parse().ok()?,
    })
}
