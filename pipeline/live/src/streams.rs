//! The records of streams in the cluster's bucket.

use std::fmt;

use serde_json::Value;
use vp_cloud::s3::{ObjectStore, StoreError};
use vp_config::clock::unix_ms;
use vp_jobs::keys;
use vp_jobs::live::{Notice, Stream, is_stream_id};

/// As in web/service/shared-settings.ts.
const DEFAULT_HOURS: f64 = 8.0;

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

    pub async fn read(
        &self,
        Address { owner, id }: &Address,
    ) -> Result<Option<Stream>, StoreError> {
        self.store.read(&self.bucket, &keys::stream(owner, id)).await
    }

    /// How long a broadcast may last, from the settings of the page.
    pub async fn read_limit_s(&self) -> Result<f64, StoreError> {
        let found = self.store.find(&self.bucket, vp_config::keys::PAGE_SETTINGS).await?;
        let settings = found.and_then(|(bytes, _)| serde_json::from_slice::<Value>(&bytes).ok());
        let hours = settings.and_then(|settings| settings["limits"]["broadcast_hours"].as_f64());
        Ok(3600.0 * hours.unwrap_or(DEFAULT_HOURS))
    }

    /// Tells the user what has happened. A notice that is lost changes nothing else.
    pub async fn tell(&self, address: &Address, text: &str, is_problem: bool) {
        tracing::info!(stream = %address, "{text}");
        let notice = Notice { text: text.to_owned(), is_problem, unix_ms: unix_ms() };
        let (key, body) = (keys::notice(&address.owner, &address.id), serde_json::to_vec(&notice));
        let body = body.unwrap_or_default().into();
        if let Err(error) = self.store.put(&self.bucket, &key, body, "application/json").await {
            tracing::warn!(stream = %address, %error, "notice not written");
        }
    }
}
