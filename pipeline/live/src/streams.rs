//! The records of streams in the cluster's bucket.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;
use serde_json::Value;
use vp_cloud::s3::{ObjectStore, StoreError};
use vp_config::clock::unix_ms;
use vp_jobs::keys;
use vp_jobs::live::{Notice, Stream, is_stream_id};

/// The limits for each user, from the settings of the web app.
#[derive(Deserialize)]
#[serde(default)]
pub struct Limits {
    pub quota_gb: u64,
    pub open_jobs: usize,
    broadcast_hours: f64,
}

impl Default for Limits {
    /// As in web/service/shared-settings.ts.
    fn default() -> Self {
        Self { quota_gb: 100, open_jobs: 100, broadcast_hours: 8.0 }
    }
}

/// Names a stream. As text it is MediaMTX's path, `OWNER/ID`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    owner: String,
    id: String,
}

impl Address {
    /// The path comes from anybody on the network.
    pub fn parse(path: &str) -> Option<Self> {
        let (owner, id) = path.split_once('/')?;
        let is_valid = keys::is_owner(owner) && is_stream_id(id);
        is_valid.then(|| Self { owner: owner.to_owned(), id: id.to_owned() })
    }

    /// The stream of a broadcast, whose job has the key `OWNER/ID/NAME`.
    pub fn from_job_key(key: &str) -> Option<Self> {
        Self::parse(key.rsplit_once('/')?.0)
    }

    pub fn owner(&self) -> &str {
        &self.owner
    }
}

impl fmt::Display for Address {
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

    /// All streams, each with the entity tag of its record.
    pub async fn list(&self) -> Result<BTreeMap<Address, String>, StoreError> {
        let records = self.store.list(&self.bucket, keys::STREAMS).await?;
        let streams = records.into_iter().filter_map(|record| {
            let address = Address::parse(record.key.strip_prefix(keys::STREAMS)?)?;
            Some((address, record.etag))
        });
        Ok(streams.collect())
    }

    /// `None` if the stream is deleted, or if the access with which its key was made has ended.
    pub async fn read(
        &self,
        Address { owner, id }: &Address,
    ) -> Result<Option<Stream>, StoreError> {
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

    /// Null for an owner without a record, for whom only `vpctl` can make streams.
    pub async fn read_user(&self, owner: &str) -> Result<Value, StoreError> {
        Ok(self.store.read(&self.bucket, &keys::user(owner)).await?.unwrap_or_default())
    }

    /// Invalid settings give the defaults. The web app logs what is wrong with them.
    pub async fn read_limits(&self) -> Result<Limits, StoreError> {
        let found = self.store.find(&self.bucket, vp_config::keys::PAGE_SETTINGS).await?;
        let settings = found.and_then(|(bytes, _)| serde_json::from_slice::<Value>(&bytes).ok());
        let limits = settings.and_then(|settings| Limits::deserialize(&settings["limits"]).ok());
        Ok(limits.unwrap_or_default())
    }

    /// How long a broadcast may last.
    pub async fn read_limit_s(&self) -> Result<f64, StoreError> {
        Ok(3600.0 * self.read_limits().await?.broadcast_hours)
    }

    /// Tells the user what has happened. A notice that is lost changes nothing else.
    pub async fn tell(&self, address: &Address, text: &str, is_problem: bool) {
        tracing::info!(stream = %address, "{text}");
        let notice = Notice { text: text.to_owned(), is_problem, unix_ms: unix_ms() };
        let key = keys::notice(&address.owner, &address.id);
        let body = serde_json::to_vec(&notice);
        let body = body.unwrap_or_default().into();
        if let Err(error) = self.store.put(&self.bucket, &key, body, "application/json").await {
            tracing::warn!(stream = %address, %error, "notice not written");
        }
    }
}
