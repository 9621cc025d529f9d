//! Restores the coordinators from a snapshot of their state. See docs/operating/lost-quorum.md.

use std::collections::BTreeMap;

use serde::{Deserialize, de::IgnoredAny};
use serde_json::json;
use vp_aws::s3::{ObjectStore, StoreError};
use vp_cluster::Coordinators;
use vp_cluster::coordinators::record::{ClusterRecord, Restored};
use vp_cluster::coordinators::restore::INDEX_STEP;
use vp_common::clock::unix_ms;
use vp_common::keys::RECORD;
use vp_common::snapshot::{self, Header, sha256};

/// A snapshot file after its verification.
#[derive(Debug)]
pub struct SnapshotFile {
    pub header: Header,
    pub state: SavedState,
    pub bytes: Vec<u8>,
}

/// Only this much of the state is read, because another version of vp may have written it.
#[derive(Debug, Default, Deserialize)]
pub struct SavedState {
    pub apply_version: u32,
    pub coordinators: Coordinators,
    pub nodes: BTreeMap<String, IgnoredAny>,
    pub slots: BTreeMap<String, IgnoredAny>,
}

impl SnapshotFile {
    /// Parses and verifies a file.
    ///
    /// # Errors
    /// Returns how the file is damaged.
    pub fn parse(bytes: Vec<u8>) -> Result<Self, String> {
        let (header, state) = snapshot::parse(&bytes)?;
        let state = serde_json::from_slice(state).map_err(|error| error.to_string())?;
        Ok(Self { header, state, bytes })
    }

    /// Whether a leader of the record's incarnation has saved the snapshot.
    pub(crate) fn is_from(&self, record: &ClusterRecord) -> bool {
        let cluster_id = &self.header.cluster_id;
        record.incarnation.as_ref().is_some_and(|incarnation| cluster_id.ends_with(incarnation))
    }

    /// Replaces the cluster record with a draft, which the coordinators complete. Returns `false`
    /// if somebody else has changed the record meanwhile.
    pub async fn write_draft(self, store: &ObjectStore, bucket: &str) -> Result<bool, StoreError> {
        let (old_record, etag) = store.find(bucket, RECORD).await?.unzip();

        // A damaged record counts as never restored, because it must not prevent a restore.
        let old_record: ClusterRecord =
            serde_json::from_slice(&old_record.unwrap_or_default()).unwrap_or_default();
        let last_restore = old_record.restored.unwrap_or_default();

        // Coordinators follow only a later restore, and the last operator's clock may be ahead.
        let restored_ms = unix_ms().max(last_restore.unix_ms.saturating_add(1));

        // Each restore raises index and term by one more step, even if the same file is restored
        // again. Both the record and the snapshot's index show how many restores there were.
        let times = last_restore.times.max(self.header.index / INDEX_STEP) + 1;

        let sha256 = sha256(&self.bytes);
        let key = format!("coordinators/snapshots/{sha256}");
        store.put(bucket, &key, self.bytes.into(), "application/x-ndjson").await?;

        let draft = ClusterRecord {
            founders: self.state.coordinators.slots,
            apply_version: self.state.apply_version,
            restored: Some(Restored { key, sha256, unix_ms: restored_ms, times }),
            ..ClusterRecord::default()
        };
        store.put_if(bucket, RECORD, etag.as_deref(), json!(draft).to_string().into()).await
    }
}
