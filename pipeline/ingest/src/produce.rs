//! Sends segments to Kafka, and waits until all in-sync replicas acknowledge them.
//!
//! The leader publishes the brokers' addresses in an S3 object. After a failure, ingest reads them
//! again and resends the segments that were not acknowledged, until the deadline. Duplicates do no
//! harm: they have the same hash.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use futures::{TryStreamExt, stream::FuturesUnordered};
use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    client::DefaultClientContext,
    error::RDKafkaErrorCode,
    message::{Header, OwnedHeaders},
    producer::{FutureProducer, FutureRecord},
};
use serde::Deserialize;
use serde_json::json;
use tokio::{io::AsyncReadExt, sync::Mutex};
use vp_cloud::s3::ObjectStore;
use vp_jobs::{JobId, SegmentId, keys, plan::Segment};

use crate::{
    cut::{PART_BYTES, Piece},
    settings::Settings,
};

pub const TOPIC: &str = "video-segments";
const PARTITIONS: i32 = 6;
/// Maximum number of unacknowledged parts, to limit memory.
const IN_FLIGHT: usize = 8;
/// Timeout for one record. After it, ingest reads the brokers' addresses again.
const ACK_WITHIN: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
struct Brokers {
    brokers: Vec<String>,
}

/// The brokers' addresses and their producer.
type Connection = (Vec<String>, FutureProducer);

/// Sends the segments. All jobs share one producer until it fails or the brokers move, because an
/// idempotent producer needs up to two seconds before its first record.
#[derive(Clone)]
pub struct Kafka {
    store: ObjectStore,
    settings: Settings,
    connection: Arc<Mutex<Option<Connection>>>,
}

impl Kafka {
    pub fn new(store: ObjectStore, settings: Settings) -> Self {
        Self { store, settings, connection: Arc::default() }
    }

    async fn producer(&self) -> anyhow::Result<FutureProducer> {
        let key = vp_config::keys::BROKERS;
        let (bytes, _) = self.store.get(&self.settings.cluster_bucket, key).await?;
        let Brokers { brokers } = serde_json::from_slice(&bytes).context(key)?;
        let mut kept = self.connection.lock().await;
        if let Some((_, producer)) = kept.as_ref().filter(|(of, _)| *of == brokers) {
            return Ok(producer.clone());
        }
        let config = config(&brokers);
        ensure_topic(&config, self.settings.topic_replication).await?;
        let producer: FutureProducer = config.create()?;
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

    /// Sends the segments in order, then the `end` record if `plan_sha256` is given. After success,
    /// all records are acknowledged.
    pub async fn send(
        &self,
        job: &JobId,
        pieces: &[Piece],
        plan_sha256: Option<&str>,
        deadline: Instant,
    ) -> anyhow::Result<()> {
        let mut sent = 0;
        let mut attempt = 0;
        loop {
            let reason = match self.try_send(job, pieces, plan_sha256, &mut sent).await {
                Ok(()) => return Ok(()),
                // A retry does not repair a local file or an invalid list of brokers.
                Err(error) if error.is::<std::io::Error>() || error.is::<serde_json::Error>() => {
                    return Err(error);
                }
                Err(error) => format!("{error:#}"),
            };
            self.connection.lock().await.take();
            let wait = vp_cloud::s3::backoff(attempt);
            attempt += 1;
            if Instant::now() + wait >= deadline {
                let done = format!("{sent} of {} segments", pieces.len());
                bail!("kafka: not all records were acknowledged in time ({done}): {reason}");
            }
            tracing::info!(attempt, %reason, "sending to kafka failed, retrying");
            tokio::time::sleep(wait).await;
        }
    }

    async fn try_send(
        &self,
        job: &JobId,
        pieces: &[Piece],
        plan_sha256: Option<&str>,
        sent: &mut usize,
    ) -> anyhow::Result<()> {
        let producer = self.producer().await?;
        for piece in &pieces[*sent..] {
            if piece.segment.bytes > self.settings.reference_bytes {
                self.send_reference(&producer, job, piece).await?;
            } else {
                send_parts(&producer, job, piece).await?;
            }
            *sent += 1;
        }
        if let Some(plan_sha256) = plan_sha256 {
            let value = json!({"job": job, "plan_sha256": plan_sha256}).to_string().into_bytes();
            let headers = headers(job, "end", "end", 0, 1, value.len() as u64, plan_sha256);
            record(&producer, format!("{job}/end"), value, headers).await?;
        }
        Ok(())
    }

    async fn send_reference(
        &self,
        producer: &FutureProducer,
        job: &JobId,
        piece: &Piece,
    ) -> anyhow::Result<()> {
        let Segment { index, bytes, ref sha256, .. } = piece.segment;
        let segment = SegmentId(index);
        let key = keys::segment(job, segment);
        let bucket = &self.settings.results_bucket;
        let kind = "application/octet-stream";
        // If the object exists, it is complete: ingest or the stream wrote it for the same job.
        // Every reader checks the hash.
        self.store.put_file_if_absent(bucket, &key, &piece.path, kind).await?;
        let value =
            json!({"bucket": bucket, "key": key, "offset": 0, "length": bytes, "sha256": sha256});
        let segment = segment.to_string();
        let headers = headers(job, "reference", &segment, 0, 1, bytes, sha256);
        record(producer, format!("{job}/{segment}"), value.to_string().into(), headers).await
    }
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

fn headers(
    job: &JobId,
    kind: &str,
    segment: &str,
    part: u32,
    parts: u32,
    bytes: u64,
    sha256: &str,
) -> OwnedHeaders {
    let fields = [
        ("version", "1".to_owned()),
        ("kind", kind.to_owned()),
        ("job", job.to_string()),
        ("segment", segment.to_owned()),
        ("part", part.to_string()),
        ("parts", parts.to_string()),
        ("bytes", bytes.to_string()),
        ("sha256", sha256.to_owned()),
    ];
    fields.iter().fold(OwnedHeaders::new(), |headers, (key, value)| {
        headers.insert(Header { key, value: Some(value) })
    })
}

async fn record(
    producer: &FutureProducer,
    key: String,
    value: Vec<u8>,
    headers: OwnedHeaders,
) -> anyhow::Result<()> {
    let record = FutureRecord::to(TOPIC).key(&key).payload(&value).headers(headers);
    producer.send(record, ACK_WITHIN).await.map_err(|(error, _)| error)?;
    Ok(())
}

async fn send_parts(producer: &FutureProducer, job: &JobId, piece: &Piece) -> anyhow::Result<()> {
    let Segment { index, bytes, parts, ref sha256, .. } = piece.segment;
    let segment = SegmentId(index).to_string();
    let mut reader = tokio::fs::File::open(&piece.path).await.context("cannot open a segment")?;
    let mut under_way = FuturesUnordered::new();
    for part in 0..parts {
        let length = PART_BYTES.min(bytes - u64::from(part) * PART_BYTES);
        let mut value = vec![0; usize::try_from(length).unwrap_or_default()];
        reader.read_exact(&mut value).await.context("cannot read a segment")?;
        let headers = headers(job, "video", &segment, part, parts, bytes, sha256);
        under_way.push(record(producer, format!("{job}/{segment}"), value, headers));
        if under_way.len() >= IN_FLIGHT {
            under_way.try_next().await?;
        }
    }
    under_way.try_collect().await
}
