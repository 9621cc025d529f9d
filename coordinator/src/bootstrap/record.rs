//! Reads, seals and writes the cluster record in S3.

use tracing::warn;
use vp_aws::s3::{ObjectStore, StoreError};
pub use vp_cluster::coordinators::record::{ClusterRecord, FounderDisk, Restored};
pub use vp_common::keys::RECORD;
use vp_common::snapshot::sha256;

use crate::state_machine::encode;

/// The hash covers the disks, so other disks always make another incarnation.
pub fn seal(draft: &mut ClusterRecord) {
    let hash = sha256(&encode(draft));
    draft.incarnation = Some(hash[..16].to_owned());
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
