//! Sends the blocks of uploads and the announcements of live segments to Kafka, for the driver.
//!
//! Brokers can move, so the leader publishes their addresses in an S3 object, which is read again
//! after a failure. It is safe to send a block twice, because the driver stores it only once.

mod producer;

use std::sync::Arc;

use anyhow::Context;
use tokio::sync::Mutex;
use vp_aws::s3::{ObjectStore, backoff};
use vp_cluster::status::BrokerList;
use vp_common::keys::BROKERS;
use vp_jobs::JobId;

pub use producer::{Block, Producer};

/// How many blocks of one job may be unacknowledged at a time. This bounds the memory.
pub const MAX_IN_FLIGHT: usize = 8;

struct Connection {
    brokers: Vec<String>,
    producer: Producer,
}

/// Finds the brokers and keeps a producer for them.
///
/// All clones share that producer until it fails or the brokers move, because an idempotent
/// producer needs up to two seconds before it can send its first record.
#[derive(Clone)]
pub struct Kafka {
    store: ObjectStore,
    cluster_bucket: String,
    replication_factor: i32,
    password: String,
    connection: Arc<Mutex<Option<Connection>>>,
}

impl Kafka {
    /// Does not connect yet. `replication_factor` applies only if the topic must be created.
    /// `password` is that of Kafka's user `producer`.
    pub fn new(
        store: ObjectStore,
        cluster_bucket: String,
        replication_factor: i32,
        password: String,
    ) -> Self {
        Self { store, cluster_bucket, replication_factor, password, connection: Arc::default() }
    }

    /// Connects before the first job needs it, and retries until Kafka is available.
    pub async fn warm_up(self) {
        let mut attempt = 0;
        while self.connect().await.is_err() {
            tokio::time::sleep(backoff(attempt)).await;
            attempt += 1;
        }
    }

    /// Reads the current list of brokers, and returns a producer for them.
    ///
    /// # Errors
    /// S3 or Kafka is unavailable, or the list is invalid, which gives a `serde_json::Error`.
    pub async fn connect(&self) -> anyhow::Result<Producer> {
        let (json, _) = self.store.get(&self.cluster_bucket, BROKERS).await?;
        let BrokerList { brokers, .. } = serde_json::from_slice(&json).context(BROKERS)?;

        let mut connection = self.connection.lock().await;
        if let Some(existing) = connection.as_ref()
            && existing.brokers == brokers
        {
            return Ok(existing.producer.clone());
        }

        let producer = Producer::connect(&brokers, self.replication_factor, &self.password).await?;
        *connection = Some(Connection { brokers, producer: producer.clone() });
        Ok(producer)
    }

    /// Drops the shared producer after a failure, so that the next attempt gets a new one.
    pub async fn disconnect(&self) {
        *self.connection.lock().await = None;
    }

    /// Makes one attempt to tell the driver that S3 has the block with this number. A broadcast
    /// calls this for every segment, so it reads the list of brokers only if there is no producer.
    ///
    /// # Errors
    /// The record was not acknowledged.
    pub async fn announce(&self, job: &JobId, number: u64) -> anyhow::Result<()> {
        let existing = self.connection.lock().await.as_ref().map(|open| open.producer.clone());
        let producer = match existing {
            Some(producer) => producer,
            None => self.connect().await?,
        };

        let result = producer.send(job, &Block { number, byte_range: 0..1, payload: &[] }).await;
        if result.is_err() {
            self.disconnect().await;
        }
        result
    }
}
