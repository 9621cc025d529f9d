//! A Kafka producer that costs nothing while it is idle. rdkafka's `FutureProducer` polls ten times
//! a second, and spins for the last millisecond of each poll, which is 1 % of a core.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use rdkafka::{
    ClientConfig, ClientContext,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    message::OwnedHeaders,
    producer::{BaseProducer, BaseRecord, DeliveryResult, ProducerContext},
};
use tokio::sync::oneshot;

/// A poll reports each delivery at once, so this only delays the end of a dropped producer.
const POLL_FOR: Duration = Duration::from_secs(2);
const RETRY_FULL_QUEUE: Duration = Duration::from_millis(100);

struct Acknowledgements;

impl ClientContext for Acknowledgements {}

impl ProducerContext for Acknowledgements {
    type DeliveryOpaque = Box<oneshot::Sender<KafkaResult<()>>>;

    fn delivery(&self, result: &DeliveryResult<'_>, sender: Self::DeliveryOpaque) {
        let _ = sender.send(result.as_ref().map(drop).map_err(|(error, _)| error.clone()));
    }
}

#[derive(Clone)]
pub struct Producer(Arc<BaseProducer<Acknowledgements>>);

impl Producer {
    pub fn new(config: &ClientConfig) -> anyhow::Result<Self> {
        let producer = Self(Arc::new(config.create_with_context(Acknowledgements)?));

        let weak = Arc::downgrade(&producer.0);
        std::thread::Builder::new().name("kafka".to_owned()).spawn(move || {
            while let Some(producer) = weak.upgrade() {
                producer.poll(POLL_FOR);
            }
        })?;
        Ok(producer)
    }

    /// Waits until the record is acknowledged, or fails after `message.timeout.ms`.
    pub async fn send(
        &self,
        topic: &str,
        key: &str,
        headers: OwnedHeaders,
        value: &[u8],
    ) -> anyhow::Result<()> {
        let (sender, acknowledged) = oneshot::channel();
        let mut record = BaseRecord::with_opaque_to(topic, Box::new(sender));
        record = record.key(key).headers(headers).payload(value);

        // A full queue always drains, because its records time out too.
        while let Err((error, refused)) = self.0.send(record) {
            if error != KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) {
                return Err(error.into());
            }
            record = refused;
            tokio::time::sleep(RETRY_FULL_QUEUE).await;
        }

        Ok(acknowledged.await.context("the producer has ended")??)
    }
}
