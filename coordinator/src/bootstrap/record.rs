//! The cluster record, which is the only object in S3 that says who may vote. It begins as a draft,
//! in which the founders enter their disks, and never changes once it is sealed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tracing::warn;
use vp_aws::s3::{ObjectStore, StoreError};
use vp_cluster::CoordinatorSlot;
pub use vp_common::keys::RECORD;
use vp_common::snapshot::sha256;

use crate::state_machine::encode;

/// The cluster as it was founded or restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// The hash of the final draft, or `None` in a draft. Members of different incarnations refuse
    /// each other, even with equal names and addresses.
    pub incarnation: Option<String>,
    /// The first voters, whose Raft ids are these numbers.
    pub founders: BTreeMap<u32, CoordinatorSlot>,
    /// The only disk that may vote under each of these ids.
    pub disks: BTreeMap<u32, FounderDisk>,
    /// The version of the `apply` rules that the founders start with.
    pub apply_version: u32,
    pub restored: Option<Restored>,
}

/// Identifies the disk of a founder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FounderDisk {
    pub instance_id: String,
    /// A random number that the disk stores only until it has a log.
    pub nonce: u64,
}

/// The snapshot that a cluster is restored from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// The snapshot's key in the same bucket.
    pub key: String,
    pub sha256: String,
    /// When the operator asked for it. A later restore supersedes an earlier one.
    pub unix_ms: u64,
    /// How often the cluster was restored, this time included. Each restore raises index and term
    /// above the earlier ones.
    pub times: u64,
}

impl ClusterRecord {
    /// Whether this record is of a later restore than `other`. Nothing else ends a cluster.
    pub fn supersedes(&self, other: &Self) -> bool {
        let restored_ms = |record: &Self| record.restored.as_ref().map(|restored| restored.unix_ms);
        restored_ms(self) > restored_ms(other)
    }

    /// Whether this draft may be sealed. A new cluster needs all founders, so a single disk of an
    /// existing cluster prevents it. A restore must work without a zone, so it needs only a
    /// majority, but it waits for the leases of the earlier incarnation.
    pub fn is_complete(&self, have_leases_expired: bool) -> bool {
        let present = self.founders.keys().filter(|number| self.disks.contains_key(number)).count();
        match self.restored {
            None => present == self.founders.len(),
            Some(_) => have_leases_expired && 2 * present > self.founders.len(),
        }
    }

    /// The hash covers the disks, so other disks always make another incarnation.
    pub fn seal(&mut self) {
        let hash = sha256(&encode(self));
        self.incarnation = Some(hash[..16].to_owned());
    }
}

#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// S3 gave no valid answer. A write may have happened.
    #[error("the cluster's bucket cannot be read or written now")]
    Store(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("{RECORD} is damaged; delete it, and the members will write it again")]
    Unreadable(#[from] serde_json::Error),
}

impl From<StoreError> for RecordError {
    fn from(error: StoreError) -> Self {
        Self::Store(Box::new(error))
    }
}

/// A store with conditional writes. A lost race is no error, because the caller reads again.
pub trait RecordStore: Sync {
    /// Returns the content and its ETag, or `None` if the store says that there is no such object.
    fn get(
        &self,
        key: &str,
    ) -> impl Future<Output = Result<Option<(Vec<u8>, String)>, RecordError>> + Send;
    /// If `etag` is `None`, writes only if the object does not exist. Otherwise replaces only the
    /// version with that tag.
    fn put(
        &self,
        key: &str,
        body: Vec<u8>,
        etag: Option<&str>,
    ) -> impl Future<Output = Result<(), RecordError>> + Send;
}

#[derive(Clone)]
pub struct Bucket {
    pub store: ObjectStore,
    pub name: String,
}

impl RecordStore for Bucket {
    async fn get(&self, key: &str) -> Result<Option<(Vec<u8>, String)>, RecordError> {
        let object = self.store.find(&self.name, key).await?;
        Ok(object.map(|(bytes, etag)| (bytes.to_vec(), etag)))
    }

    async fn put(&self, key: &str, body: Vec<u8>, etag: Option<&str>) -> Result<(), RecordError> {
        self.store.put_if(&self.name, key, etag, body.into()).await?;
        Ok(())
    }
}

/// Reads the record with its ETag.
pub async fn read(
    store: &impl RecordStore,
) -> Result<Option<(ClusterRecord, String)>, RecordError> {
    let Some((bytes, etag)) = store.get(RECORD).await? else { return Ok(None) };
    Ok(Some((serde_json::from_slice(&bytes)?, etag)))
}

/// Writes under the condition of [`RecordStore::put`]. After an error, the record may have been
/// written nevertheless.
pub async fn write(
    store: &impl RecordStore,
    record: &ClusterRecord,
    etag: Option<&str>,
) -> Result<(), RecordError> {
    store.put(RECORD, encode(record), etag).await
}

/// What a member's record is, compared with the one in S3.
#[derive(Debug, PartialEq, Eq)]
pub enum Validity {
    Current,
    /// The cluster was restored, so the member must stop.
    Superseded,
}

/// Writes a member's record again if it is missing from S3, because successors need it to join.
pub async fn maintain(
    store: &impl RecordStore,
    own: &ClusterRecord,
    leads: bool,
) -> Result<Validity, RecordError> {
    let (published, etag) = read(store).await?.unzip();
    let is_missing = match published {
        Some(record) if record.supersedes(own) => return Ok(Validity::Superseded),
        Some(record) if record.incarnation == own.incarnation => false,
        // Of two sealed records, the one whose cluster has a majority wins.
        Some(record) => leads || record.incarnation.is_none() || own.supersedes(&record),
        None => true,
    };

    if is_missing {
        warn!(key = RECORD, "the cluster record is gone: writing it again");
        write(store, own, etag.as_deref()).await?;
    }
    Ok(Validity::Current)
}
