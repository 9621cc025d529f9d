//! Sends the records of an upload to Kafka, and waits until all in-sync replicas acknowledge them.
//!
//! The leader publishes the brokers' addresses in an S3 object. After a failure, ingest reads them
//! again and resends the records that were not acknowledged, until the deadline. Duplicates do no
//! harm: the driver stores a block once.

use std::{
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use futures::{StreamExt, TryStreamExt, stream};
use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    client::DefaultClientContext,
    error::RDKafkaErrorCode,
    message::{Header, OwnedHeaders},
};
use serde::Deserialize;
use tokio::sync::Mutex;
use vp_cloud::s3::ObjectStore;
use vp_jobs::{JobId, Plan};
use vp_transcode::{Failure, Transcoder};

use crate::producer::Producer;

pub const TOPIC: &str = "video-blocks";
const PARTITIONS: i32 = 6;
/// Maximum number of unacknowledged records, to limit memory.
const IN_FLIGHT: usize = 8;
/// Timeout for one record. After it, ingest reads the brokers' addresses again.
const ACK_WITHIN: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
struct Brokers {
    brokers: Vec<String>,
}

/// The brokers' addresses and their producer.
type Connection = (Vec<String>, Producer);

/// All jobs share one producer until it fails or the brokers move, because an
/// idempotent producer needs up to two seconds before its first record.
#[derive(Clone)]
pub struct Kafka {
    store: ObjectStore,
    /// The leader publishes the brokers in it.
    cluster_bucket: String,
    /// Of the topic, if it must be created.
    replication: i32,
    connection: Arc<Mutex<Option<Connection>>>,
}

impl Kafka {
    pub fn new(store: ObjectStore, cluster_bucket: String, replication: i32) -> Self {
        Self { store, cluster_bucket, replication, connection: Arc::default() }
    }

    async fn producer(&self) -> anyhow::Result<Producer> {
        let key = vp_config::keys::BROKERS;
        let (bytes, _) = self.store.get(&self.cluster_bucket, key).await?;
        let Brokers { brokers } = serde_json::from_slice(&bytes).context(key)?;
        let mut kept = self.connection.lock().await;
        if let Some((_, producer)) = kept.as_ref().filter(|(of, _)| *of == brokers) {
            return Ok(producer.clone());
        }
        let config = config(&brokers);
        ensure_topic(&config, self.replication).await?;
        let producer = Producer::new(&config)?;
        *kept = Some((brokers, producer.clone()));
        Ok(producer)
    }

    /// Creates the producer before the first job needs it. Retries until Kafka is available.
    pub async fn connect(&self) {
        let mut attempt = 0;
        while self.producer().await.is_err() {
            tokio::time::sleep(vp_cloud::s3::backoff(attempt)).await;
            attempt += 1;
        }
    }

    /// Sends one record for each block. After success, all are acknowledged.
    pub async fn send(
        &self,
        transcoder: &Transcoder,
        plan: &Plan,
        deadline: Instant,
    ) -> anyhow::Result<()> {
        let mut sent = 0;
        let mut attempt = 0;
        loop {
            let reason = match self.try_send(transcoder, plan, &mut sent).await {
                Ok(()) => return Ok(()),
                // A retry repairs neither a deleted upload nor an invalid list of brokers.
                Err(error)
                    if matches!(error.downcast_ref(), Some(Failure::Bad(_)))
                        || error.is::<serde_json::Error>() =>
                {
                    return Err(error);
                }
                Err(error) => format!("{error:#}"),
            };
            self.connection.lock().await.take();
            let wait = vp_cloud::s3::backoff(attempt);
            attempt += 1;
            if Instant::now() + wait >= deadline {
                let done = format!("{sent} of {}", plan.blocks());
                bail!("kafka: not all records were acknowledged in time ({done}): {reason}");
            }
            tracing::info!(attempt, %reason, "sending to kafka failed, retrying");
            tokio::time::sleep(wait).await;
        }
    }

    /// Makes one attempt to send these blocks of a broadcast, each with its number.
    pub async fn send_live(&self, job: &JobId, blocks: &[(u64, &[u8])]) -> anyhow::Result<()> {
        let kept = self.connection.lock().await.as_ref().map(|(_, producer)| producer.clone());
        let producer = match kept {
            Some(producer) => producer,
            None => self.producer().await?,
        };
        let sends = stream::iter(blocks).map(|(block, value)| {
            send_record(&producer, job, *block, 0..value.len() as u64, value)
        });
        let sent = sends.buffered(IN_FLIGHT).try_collect::<()>().await;
        if sent.is_err() {
            self.connection.lock().await.take();
        }
        sent
    }

    async fn try_send(
        &self,
        transcoder: &Transcoder,
        plan: &Plan,
        sent: &mut u64,
    ) -> anyhow::Result<()> {
        let producer = self.producer().await?;
        let send = async |block: u64| {
            let value = transcoder.record_value(plan, block).await?;
            let range = plan.block(block);
            send_record(&producer, &plan.job, block, range, &value).await
        };
        let mut acknowledged = stream::iter(*sent..plan.blocks()).map(send).buffered(IN_FLIGHT);
        while acknowledged.try_next().await?.is_some() {
            *sent += 1;
        }
        Ok(())
    }
}

/// `range`: the bytes of the upload that the block stands for.
async fn send_record(
    producer: &Producer,
    job: &JobId,
    block: u64,
    range: Range<u64>,
    value: &[u8],
) -> anyhow::Result<()> {
    let fields = [("block", block), ("offset", range.start), ("length", range.end - range.start)];
    let headers = fields.iter().fold(OwnedHeaders::new(), |headers, (key, number)| {
        headers.insert(Header { key, value: Some(&number.to_string()) })
    });
    // With one key, the blocks arrive in about the order in which the tasks need them.
    producer.send(TOPIC, job.as_str(), headers, value).await
}

fn config(brokers: &[String]) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", brokers.join(","))
        .set("client.id", "vp-ingest")
        .set("enable.idempotence", "true")
        .set("acks", "all")
        .set("message.timeout.ms", ACK_WITHIN.as_millis().to_string())
        .set("message.max.bytes", "1048576")
        .set("linger.ms", "5")
        .set("socket.connection.setup.timeout.ms", "3000")
        .set("reconnect.backoff.max.ms", "1000")
        .set("queue.buffering.max.kbytes", "32768");
    config
}

/// Creates the topic if it does not exist.
async fn ensure_topic(config: &ClientConfig, replication: i32) -> anyhow::Result<()> {
    let admin: AdminClient<DefaultClientContext> = config.create().context(TOPIC)?;
    let in_sync = replication.min(2).to_string();
    let topic = NewTopic::new(TOPIC, PARTITIONS, TopicReplication::Fixed(replication))
        .set("min.insync.replicas", &in_sync);
    let options = AdminOptions::new().request_timeout(Some(Duration::from_secs(10)));
    let answers = admin.create_topics([&topic], &options).await.context(TOPIC)?;
    for answer in answers {
        match answer {
            Ok(_) => tracing::info!(topic = TOPIC, replication, "topic created"),
            Err((_, RDKafkaErrorCode::TopicAlreadyExists)) => {}
            Err((_, code)) => bail!("topic {TOPIC} cannot be created: {code}"),
        }
    }
    Ok(())
}
