//! Lets a new cluster continue the jobs of an earlier one, whose queues and driver are gone.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use vp_aws::s3::StoreError;
use vp_jobs::input::Upload;
use vp_jobs::records::JobResult;
use vp_jobs::{JobId, keys};

use super::reading::{CONCURRENT_REQUESTS, list_open, read_record, read_submission};
use crate::{Damaged, Listing, Store};

/// Deletes the claims of the earlier driver, because their generation would fence the new one. A
/// damaged result may be such a claim, so it is deleted too, and returned.
pub async fn release_claims(store: &Store) -> Result<Vec<Damaged>, StoreError> {
    let mut damaged = Vec::new();
    for id in list_open(&store.objects, &store.results).await? {
        let is_own = |result: &JobResult| result.job == id;
        let result = read_record(store, keys::result(&id), is_own).await?;
        if result.damage.is_some() || result.record.is_some_and(|result| !result.state.is_final()) {
            store.objects.delete(&store.results, &keys::result(&id)).await?;
        }
        damaged.extend(result.damage);
    }
    Ok(damaged)
}

/// Lists the uploads of these jobs.
pub async fn list_uploads(store: &Store, ids: &[JobId]) -> Result<Listing<Upload>, StoreError> {
    let mut listing = Listing { records: Vec::new(), damaged: Vec::new() };
    let reads = stream::iter(ids).map(|id| read_submission(store, id));
    let mut reads = reads.buffered(CONCURRENT_REQUESTS);
    while let Some(submitted) = reads.try_next().await? {
        listing.records.extend(submitted.record.and_then(|record| record.input.upload().cloned()));
        listing.damaged.extend(submitted.damage);
    }
    Ok(listing)
}

/// Lists the key of each upload that has no job. This reads a record of every job.
pub async fn list_missed_uploads(store: &Store) -> Result<Listing<String>, StoreError> {
    let objects = store.objects.list(&store.uploads, "").await?;
    let mut missed: BTreeSet<_> =
        objects.into_iter().map(|object| (object.key, object.etag)).collect();

    // A job that is neither open nor closed was interrupted during its registration.
    let mut ids = list_open(&store.objects, &store.results).await?;
    for record in store.objects.list(&store.results, keys::JOBS).await? {
        let id = keys::parse_record(&record.key).map(|(id, _)| id);
        ids.extend(id.filter(|id| record.key == keys::closed(id)));
    }

    let Listing { records: uploads, damaged } = list_uploads(store, &ids).await?;
    for upload in uploads {
        missed.remove(&(upload.key, upload.etag));
    }
    Ok(Listing { records: missed.into_iter().map(|(key, _)| key).collect(), damaged })
}
