//! The records that coordinators keep in S3 outside their log, written only conditionally: the
//! cluster's incarnation, and which instance serves as each coordinator. If the answer to a write
//! is lost, the record is read back.

use std::{collections::BTreeMap, future::Future};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use vp_cloud::s3::{ObjectStore, StoreError};
use vp_cluster::CoordinatorSlot;

/// The cluster as it was founded or restored. Written once; replaced only by `vpctl snapshot
/// restore`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// Random: members of different incarnations refuse each other, even with equal names and
    /// addresses.
    pub incarnation: String,
    /// The first voters; their Raft ids are these numbers. All founders start with exactly this
    /// set.
    pub founders: BTreeMap<u32, CoordinatorSlot>,
    /// Version of the `apply` rules that the founders start with.
    pub apply_version: u32,
    /// The snapshot that the cluster was restored from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Restored>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// The snapshot's key in the same bucket.
    pub key: String,
    pub sha256: String,
    pub unix_ms: u64,
    /// How often the cluster was restored, this time included: each restore raises index and term
    /// above the earlier ones.
    #[serde(default = "once")]
    pub times: u64,
}

/// The instance that serves as a coordinator, and its member id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberClaim {
    pub incarnation: String,
    pub instance_id: String,
    pub member: u64,
}

fn once() -> u64 {
    1
}

pub use vp_config::keys::RECORD;

pub fn claim_key(coordinator: u32) -> String {
    format!("coordinators/{coordinator}.json")
}

#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// The store gave no valid answer. A write may have happened.
    #[error("the claims cannot be read or written now")]
    Store(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("{key} has unexpected content: {source}")]
    Unreadable { key: String, source: serde_json::Error },
}

impl From<StoreError> for ClaimError {
    fn from(error: StoreError) -> Self {
        Self::Store(Box::new(error))
    }
}

/// A store with conditional writes. A lost race is not an error: the caller reads the winner's
/// record.
pub trait Claims: Sync {
    /// The content and its ETag; `None` only if the store answers that the object does not
    /// exist.
    fn get(
        &self,
        key: &str,
    ) -> impl Future<Output = Result<Option<(Vec<u8>, String)>, ClaimError>> + Send;
    /// If `etag` is `None`, writes only if the object does not exist. Otherwise replaces only the
    /// version with that tag.
    fn put(
        &self,
        key: &str,
        body: Vec<u8>,
        etag: Option<&str>,
    ) -> impl Future<Output = Result<(), ClaimError>> + Send;
}

#[derive(Clone)]
pub struct Bucket {
    pub store: ObjectStore,
    pub name: String,
}

impl Claims for Bucket {
    async fn get(&self, key: &str) -> Result<Option<(Vec<u8>, String)>, ClaimError> {
        let found = self.store.find(&self.name, key).await?;
        Ok(found.map(|(bytes, etag)| (bytes.to_vec(), etag)))
    }

    async fn put(&self, key: &str, body: Vec<u8>, etag: Option<&str>) -> Result<(), ClaimError> {
        self.store.put_if(&self.name, key, etag, body.into()).await?;
        Ok(())
    }
}

/// Reads the record under a key, with its ETag.
pub async fn read<T: DeserializeOwned>(
    claims: &impl Claims,
    key: &str,
) -> Result<Option<(T, String)>, ClaimError> {
    let Some((bytes, etag)) = claims.get(key).await? else { return Ok(None) };
    match serde_json::from_slice(&bytes) {
        Ok(kept) => Ok(Some((kept, etag))),
        Err(source) => Err(ClaimError::Unreadable { key: key.to_owned(), source }),
    }
}

/// Writes under the condition of [`Claims::put`].
///
/// # Errors
/// [`ClaimError`]: the record may have been written nevertheless.
pub async fn write(
    claims: &impl Claims,
    key: &str,
    value: &impl Serialize,
    etag: Option<&str>,
) -> Result<(), ClaimError> {
    let body = serde_json::to_vec(value)
        .map_err(|source| ClaimError::Unreadable { key: key.to_owned(), source })?;
    claims.put(key, body, etag).await
}
