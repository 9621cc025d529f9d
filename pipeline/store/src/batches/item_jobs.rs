//! Lists the jobs of a batch, which have no markers.

use vp_aws::s3::StoreError;
use vp_jobs::{JobId, keys};

use super::outcomes::{Outcomes, SourceState};
use super::records::Batch;
use super::storage;
use crate::store::Store;

/// The job of an item.
pub struct ItemJob {
    pub job: JobId,
    pub name: String,
    pub state: SourceState,
}

/// Lists the items that have a job, newest first. That takes one request for 1,000 of them.
pub async fn list_jobs(
    store: &Store,
    id: &str,
) -> Result<impl Iterator<Item = ItemJob>, StoreError> {
    let batch: Batch = storage::require(store, &keys::batch(id)).await?;
    let outcomes = Outcomes::read(store, &batch).await?;
    let items = storage::read_items(store, &batch, outcomes.progress.next_item).await?;

    Ok(items.into_iter().enumerate().rev().map(move |(number, item)| ItemJob {
        job: JobId::from_batch(&batch.id, number as u64),
        name: item.name,
        state: outcomes.state(number as u64),
    }))
}
