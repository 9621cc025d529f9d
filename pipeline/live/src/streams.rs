//! Reads streams, their owners and their limits from the cluster's bucket, and writes notices.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;
use serde_json::Value;
use vp_aws::s3::{ObjectStore, StoreError};
use vp_common::clock::unix_ms;
use vp_jobs::live::{self, Stream, is_stream_id};
use vp_jobs::{Plan, keys};

use crate::notice::Notice;

/// The limits for each user, from the settings of the web app.
#[derive(Deserialize)]
#[serde(default)]
pub struct Limits {
    /// 0 means that there is no limit.
    pub quota_gb: u64,
    pub open_jobs: usize,
    pub broadcast_hours: f64,
}

impl Default for Limits {
    /// These must equal the defaults in web/service/shared-settings.ts.
    fn default() -> Self {
        Self { quota_gb: 100, open_jobs: 100, broadcast_hours: 8.0 }
    }
}

/// Names a stream. As text it is MediaMTX's path, `OWNER/ID`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamPath {
    pub owner: String,
    pub id: String,
}

impl StreamPath {
    pub fn parse(path: &str) -> Option<Self> {
        let (owner, id) = path.split_once('/')?;
        Self::new(owner, id)
    }

    /// Returns the stream of a broadcast, or `None` for the plan of an upload.
    pub fn from_plan(plan: &Plan) -> Option<Self> {
        Self::new(&plan.owner, &plan.broadcast()?.stream)
    }

    /// Validates both parts, because they come from anybody on the network and go into S3 keys.
    fn new(owner: &str, id: &str) -> Option<Self> {
        let is_valid = keys::is_owner(owner) && is_stream_id(id);
        is_valid.then(|| Self { owner: owner.to_owned(), id: id.to_owned() })
    }
}

impl fmt::Display for StreamPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.owner, self.id)
    }
}

#[derive(Clone)]
pub struct Streams {
    store: ObjectStore,
    bucket: String,
}

impl Streams {
    pub fn new(store: ObjectStore, bucket: String) -> Self {
        Self { store, bucket }
    }

    /// Lists all streams, each with the ETag of its record.
    pub async fn list(&self) -> Result<BTreeMap<StreamPath, String>, StoreError> {
        let records = self.store.list(&self.bucket, keys::STREAMS).await?;
        let streams = records.into_iter().filter_map(|record| {
            let stream = StreamPath::parse(record.key.strip_prefix(keys::STREAMS)?)?;
            Some((stream, record.etag))
        });
        Ok(streams.collect())
    }

    /// Returns `None` if the stream is deleted, or if its key is revoked because the access with
    /// which it was made has ended.
    pub async fn read(&self, path: &StreamPath) -> Result<Option<Stream>, StoreError> {
        let StreamPath { owner, id } = path;
        let stream = self.store.read::<Stream>(&self.bucket, &keys::stream(owner, id)).await?;
        let Some(stream) = stream else { return Ok(None) };

        if let Some(token) = &stream.grant.token
            && self.store.find(&self.bucket, &keys::api_token(owner, token)).await?.is_none()
        {
            return Ok(None);
        }
        let user = self.read_user(owner).await?;
        Ok(stream.grant.is_current(&user).then_some(stream))
    }

    /// Returns null for an owner without a record, for whom only `vpctl` can make streams.
    pub async fn read_user(&self, owner: &str) -> Result<Value, StoreError> {
        Ok(self.store.read(&self.bucket, &keys::user(owner)).await?.unwrap_or_default())
    }

    /// Invalid settings give the defaults. The web app logs what is wrong with them.
    pub async fn read_limits(&self) -> Result<Limits, StoreError> {
        let object = self.store.find(&self.bucket, vp_common::keys::PAGE_SETTINGS).await?;
        let settings = object.and_then(|(bytes, _)| serde_json::from_slice::<Value>(&bytes).ok());
        let limits = settings.and_then(|settings| Limits::deserialize(&settings["limits"]).ok());
        Ok(limits.unwrap_or_default())
    }

    /// Replaces the stream's notice. A failure is only logged, because nothing depends on a notice.
    pub async fn notify(&self, stream: &StreamPath, notice: &Notice) {
        let text = notice.to_string();
        tracing::info!(%stream, text, "notice");

        let record = live::Notice { text, is_problem: notice.is_problem(), unix_ms: unix_ms() };
        let key = keys::notice(&stream.owner, &stream.id);
        let body = serde_json::to_vec(&record).unwrap_or_default().into();
        if let Err(error) = self.store.put(&self.bucket, &key, body, "application/json").await {
            tracing::warn!(%stream, %error, "notice not written");
        }
    }
}
