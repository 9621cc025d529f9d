//! The clients and settings that all channels share.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use vp_aws::{Session, s3::ObjectStore};
use vp_kafka::Kafka;
use vp_store::Store;
use vp_transcode::Transcoder;

use crate::quota::Quota;
use crate::streams::Streams;

/// How long to wait after one of the services has failed.
pub const RETRY_DELAY: Duration = Duration::from_secs(1);
const KAFKA_REPLICATION_FACTOR: i32 = 3;

pub struct Services {
    pub store: ObjectStore,
    pub results_bucket: String,
    pub transcoder: Transcoder,
    pub kafka: Kafka,
    pub streams: Streams,
    pub quota: Quota,
    /// Each ffmpeg that records an incoming stream has a subdirectory of its own here.
    pub recordings_directory: PathBuf,
}

impl Services {
    /// Fails if a variable of `roles/live/role.yaml` is missing.
    pub async fn from_environment() -> anyhow::Result<Self> {
        let store = ObjectStore::new(&Session::from_environment().await);
        let cluster_bucket = require_variable("VP_CLUSTER_BUCKET")?;
        let results_bucket = require_variable("VP_RESULTS_BUCKET")?;
        let password = require_variable("VP_KAFKA_PASSWORD")?;
        let streams = Streams::new(store.clone(), cluster_bucket.clone());
        let buckets = Store {
            objects: store.clone(),
            uploads: require_variable("VP_UPLOADS_BUCKET")?,
            results: results_bucket.clone(),
            cluster: Some(cluster_bucket.clone()),
        };
        let quota = Quota::new(buckets, streams.clone());

        Ok(Self {
            transcoder: vp_store::transcoder::create_transcoder(
                store.clone(),
                results_bucket.clone(),
            ),
            kafka: Kafka::new(store.clone(), cluster_bucket, KAFKA_REPLICATION_FACTOR, password),
            recordings_directory: require_variable("VP_RECORDINGS")?.into(),
            store,
            results_bucket,
            streams,
            quota,
        })
    }
}

/// Where this process listens.
#[derive(Clone, Copy)]
pub struct Addresses {
    pub health: SocketAddr,
    pub rtmp: SocketAddr,
    pub srt: SocketAddr,
}

impl Addresses {
    pub fn read(read_variable: impl Fn(&str) -> anyhow::Result<String>) -> anyhow::Result<Self> {
        let read_address = |name| {
            read_variable(name)?.parse().with_context(|| format!("{name} is not ADDRESS:PORT"))
        };
        Ok(Self {
            health: read_address("VP_HEALTH_LISTEN")?,
            rtmp: read_address("VP_RTMP_LISTEN")?,
            srt: read_address("VP_SRT_LISTEN")?,
        })
    }
}

/// Reads an environment variable, and fails if it is missing or empty.
pub fn require_variable(name: &str) -> anyhow::Result<String> {
    let value = std::env::var(name).ok().filter(|value| !value.is_empty());
    value.with_context(|| format!("environment variable {name} is not set"))
}
