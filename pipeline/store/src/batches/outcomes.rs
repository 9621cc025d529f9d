//! Reads what has become of each item of a batch.

use std::collections::BTreeMap;

use serde::Serialize;
use vp_aws::s3::StoreError;
use vp_jobs::keys;

use super::records::{Batch, BatchProgress};
use super::storage;
use crate::store::Store;

/// What a batch has done with an object under its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SourceState {
    Done,
    Failed,
    Cancelled,
    Open,
    /// The item has no job.
    Waiting,
    Skipped,
    Ignored,
}

pub struct Outcomes {
    pub progress: BatchProgress,
    /// The key of each `ItemFailure`, by its item's number.
    pub failure_keys: BTreeMap<u64, String>,
    /// The same for the items that are neither video nor audio.
    pub ignored_keys: BTreeMap<u64, String>,
    /// The key of each `ItemWarnings`, by its item's number.
    pub warning_keys: BTreeMap<u64, String>,
}

impl Outcomes {
    pub async fn read(store: &Store, batch: &Batch) -> Result<Self, StoreError> {
        // The progress is read first, because the driver writes it after the other records.
        let progress = storage::read_progress(store, &batch.id).await?;
        let failures_prefix = keys::batch_failure(&batch.id, "");
        let failure_keys = list_numbered(store, &failures_prefix, progress.failed).await?;
        let ignored_prefix = keys::batch_ignored(&batch.id, "");
        let ignored_keys = list_numbered(store, &ignored_prefix, progress.ignored).await?;
        let warnings_prefix = keys::batch_warnings(&batch.id, "");
        let warning_keys = list_numbered(store, &warnings_prefix, progress.warned).await?;
        Ok(Self { progress, failure_keys, ignored_keys, warning_keys })
    }

    pub fn state(&self, number: u64) -> SourceState {
        if self.failure_keys.contains_key(&number) {
            SourceState::Failed
        } else if self.ignored_keys.contains_key(&number) {
            SourceState::Ignored
        } else if number >= self.progress.next_item {
            SourceState::Waiting
        } else if self.progress.open_items.contains(&number) {
            SourceState::Open
        } else if self.progress.cancelled_items.contains(&number) {
            SourceState::Cancelled
        } else {
            SourceState::Done
        }
    }
}

/// Fails if there are fewer than `min_count` records, because their items would count as done.
async fn list_numbered(
    store: &Store,
    prefix: &str,
    min_count: u64,
) -> Result<BTreeMap<u64, String>, StoreError> {
    let mut keys = BTreeMap::new();
    for object in store.objects.list(&store.results, prefix).await? {
        if let Some(number) = object.key.strip_prefix(prefix).and_then(|rest| rest.parse().ok()) {
            keys.insert(number, object.key);
        }
    }

    if (keys.len() as u64) < min_count {
        return Err(storage::explain_missing(store, prefix));
    }
    Ok(keys)
}
