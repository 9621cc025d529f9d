//! Selects the objects that a new batch has to transcode.
//!
//! An object is skipped if the last job that could write to its directory has delivered the same
//! version with the same recipe, and if that directory still exists.

use std::collections::HashMap;

use futures::{StreamExt, TryStreamExt, stream};
use vp_aws::s3::StoreError;
use vp_jobs::keys;
use vp_jobs::location::Location;
use vp_jobs::records::State;

use super::records::{Batch, ListedItem};
use super::storage::{self, CONCURRENT_REQUESTS};
use crate::error::Error;
use crate::store::Store;

pub struct Selection {
    pub items: Vec<ListedItem>,
    pub skipped: u64,
}

/// The last job that could write to a directory of the destination.
struct LastJob<'a> {
    batch: &'a Batch,
    item: ListedItem,
    /// A job that is not done may still have replaced some of the files.
    state: State,
}

impl LastJob<'_> {
    /// A file that was copied into the directory of a local bucket has no ETag.
    fn has_same_content(&self, item: &ListedItem) -> bool {
        !item.etag.is_empty() && self.item.etag == item.etag
    }

    fn has_delivered(&self, draft: &Batch, item: &ListedItem) -> bool {
        self.state == State::Done
            && self.has_same_content(item)
            && self.batch.recipe_fingerprint == draft.recipe_fingerprint
    }

    /// Whether `item` is neither a new version of this job's source, nor a copy of it.
    fn has_other_video(&self, draft: &Batch, item: &ListedItem) -> bool {
        let is_same_key = self.batch.source.join(&self.item.name) == draft.source.join(&item.name);
        !is_same_key && !self.has_same_content(item)
    }
}

/// The last job for each directory, by the directory's prefix.
type History<'a> = HashMap<String, LastJob<'a>>;

/// `earlier` must include the batches whose destinations overlap that of `draft`, oldest first.
pub async fn select(store: &Store, draft: &Batch, earlier: &[Batch]) -> Result<Selection, Error> {
    let mut history = History::new();
    for batch in earlier.iter().filter(|batch| batch.destination.overlaps(&draft.destination)) {
        let jobs = read_jobs(store, batch).await;
        history.extend(jobs.map_err(|error| advise_on_damage(&batch.id, error))?);
    }

    let mut items = Vec::new();
    let mut delivered = Vec::new();
    let mut failed = Vec::new();
    for item in list_source(store, &draft.source).await? {
        let directory = draft.destination.join(&item.name);
        match history.get(&directory.prefix) {
            Some(job) if job.has_delivered(draft, &item) => delivered.push(item),
            Some(job) if job.has_other_video(draft, &item) => {
                require_empty(store, &directory, job).await?;
                items.push(item);
            }
            Some(job) if job.state == State::Failed => {
                failed.push((job.batch.started_unix_ms, item));
            }
            _ => items.push(item),
        }
    }

    let deleted = find_deleted_results(store, &draft.destination, &delivered).await?;
    let skipped = (delivered.len() - deleted.len()) as u64;
    items.extend(deleted);
    // These come last, because a long run of failures stops a batch. They take turns, so that those
    // that always fail cannot keep the others from being retried.
    failed.sort_by_key(|(tried_unix_ms, _)| *tried_unix_ms);
    items.extend(failed.into_iter().map(|(_, item)| item));
    Ok(Selection { items, skipped })
}

/// Keeps `2020/intro.mp4` from replacing the results of `2019/intro.mp4`.
async fn require_empty(
    store: &Store,
    directory: &Location,
    job: &LastJob<'_>,
) -> Result<(), Error> {
    // Nothing is delivered to an invalid directory, and S3 may refuse to list it.
    if directory.validate().is_err() || is_empty(store, directory).await? {
        return Ok(());
    }
    Err(Error::refused(
        format!("{directory} holds the results of another video, from {}", job.batch.source),
        "choose another destination, or delete that directory",
    ))
}

async fn is_empty(store: &Store, directory: &Location) -> Result<bool, StoreError> {
    Ok(store.objects.list_first(&directory.bucket, &directory.prefix, 1).await?.is_empty())
}

async fn list_source(store: &Store, source: &Location) -> Result<Vec<ListedItem>, Error> {
    let mut items = Vec::new();
    for object in store.objects.list(&source.bucket, &source.prefix).await? {
        // S3's console stores a directory as an empty object.
        let is_directory = object.key.ends_with('/') && object.size == 0;
        if !is_directory && let Some(name) = object.key.strip_prefix(&source.prefix) {
            items.push(ListedItem { name: name.to_owned(), etag: object.etag, size: object.size });
        }
    }

    if items.is_empty() {
        let advice = "name the directory that holds the videos, not a single file";
        return Err(Error::refused(format!("there is nothing under {source}"), advice));
    }
    Ok(items)
}

async fn read_jobs<'a>(store: &Store, batch: &'a Batch) -> Result<History<'a>, StoreError> {
    let progress = storage::read_progress(store, &batch.id).await?;
    let items = storage::read_items(store, batch, progress.next_item).await?;
    let failed = storage::list_failed(store, batch).await?;
    if (failed.len() as u64) < progress.failed {
        // Those items would pass for delivered.
        return Err(storage::explain_missing(store, &keys::batch_failure(&batch.id, "")));
    }
    let unfinished = [progress.open_items, progress.cancelled_items].concat();

    let mut history = History::new();
    for (number, item) in (0..).zip(items) {
        let state = if failed.contains(&number) {
            State::Failed
        } else if unfinished.contains(&number) {
            State::Cancelled
        } else {
            State::Done
        };
        history.insert(batch.destination.join(&item.name).prefix, LastJob { batch, item, state });
    }
    Ok(history)
}

pub fn advise_on_damage(id: &str, error: StoreError) -> Error {
    if !matches!(error, StoreError::Malformed { .. }) {
        return error.into();
    }
    let advice = format!("`vpctl batch delete {id}` makes vp forget what that batch has done");
    Error::refused(error.to_string(), advice)
}

/// Asks for each directory separately, because the destination may hold far more than the results.
async fn find_deleted_results(
    store: &Store,
    destination: &Location,
    delivered: &[ListedItem],
) -> Result<Vec<ListedItem>, StoreError> {
    let checks = stream::iter(delivered).map(|item| async move {
        let is_deleted = is_empty(store, &destination.join(&item.name)).await?;
        Ok::<_, StoreError>(is_deleted.then(|| item.clone()))
    });
    let deleted: Vec<_> = checks.buffered(CONCURRENT_REQUESTS).try_collect().await?;
    Ok(deleted.into_iter().flatten().collect())
}
