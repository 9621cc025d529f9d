//! Combines the records of a batch into what `batch show` says.

use std::fmt;
use std::time::Duration;

use futures::{StreamExt, stream};
use serde::Serialize;
use vp_aws::s3::StoreError;
use vp_common::clock::unix_ms;
use vp_jobs::{JobId, keys};
use vp_media::model::warning::Warning;

use super::records::{Batch, BatchProgress, ItemFailure, ItemWarnings, MAX_CONSECUTIVE_FAILURES};
use super::storage::{self, CONCURRENT_REQUESTS};
use crate::jobs::{self, Job, JobState};
use crate::listing::{Damaged, Listing};
use crate::store::Store;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A batch that has not changed for this long is shown with what it waits for.
const WAITING_AFTER_MS: u64 = 15_000;
const WAITING_FOR_DRIVER: &str = "Waiting for the driver; see `vpctl status`.";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum BatchState {
    Running,
    Cancelling,
    /// The job of every item has ended, although some may have failed.
    Done,
    Cancelled,
    /// vp has given up before it had tried every item.
    Stopped,
}

impl BatchState {
    pub fn has_ended(self) -> bool {
        !matches!(self, Self::Running | Self::Cancelling)
    }
}

impl fmt::Display for BatchState {
    /// Writes the same word that the JSON output has.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// One warning about a video that is delivered.
#[derive(Debug, Serialize)]
pub struct VideoWarning {
    pub name: String,
    pub job: String,
    #[serde(flatten)]
    pub warning: Warning,
}

/// The output of `vpctl batch show`.
#[derive(Debug, Serialize)]
pub struct Status {
    pub batch: String,
    pub state: BatchState,
    /// Why the batch has stopped, or what it waits for.
    pub reason: Option<String>,
    pub source: String,
    pub destination: String,
    pub recipe: String,
    /// The sum of the next five counts, so it leaves out what was skipped or ignored.
    pub total: u64,
    pub done: u64,
    pub failed: u64,
    pub cancelled: u64,
    pub open: u64,
    /// The number of items that have no job.
    pub waiting: u64,
    pub skipped: u64,
    pub ignored: u64,
    /// The number of subtitle files that belong to the videos.
    pub subtitles: u64,
    /// So many of the ignored files are subtitles that match no video.
    pub unmatched_subtitles: u64,
    /// So many of the videos that are done or skipped have warnings.
    pub warned: u64,
    pub bytes: u64,
    pub done_bytes: u64,
    pub cpu_s: f64,
    pub estimated_cpu_s: Option<f64>,
    pub started_unix_ms: u64,
    pub elapsed_ms: u64,
    pub videos_per_hour: Option<f64>,
    pub left_s: Option<u64>,
    pub failures: Vec<ItemFailure>,
    pub warnings: Vec<VideoWarning>,
    /// This status leaves out these records.
    #[serde(skip)]
    pub damaged: Vec<Damaged>,
}

impl Status {
    fn new(batch: &Batch, progress: &BatchProgress, state: BatchState, now_unix_ms: u64) -> Self {
        let until_unix_ms = if state.has_ended() { progress.updated_unix_ms } else { now_unix_ms };
        let elapsed_ms = until_unix_ms.saturating_sub(batch.started_unix_ms);
        let elapsed_s = elapsed_ms as f64 / 1000.0;
        let has_rate = progress.done_bytes > 0 && elapsed_ms > 0;

        // Videos differ in length, so their bytes predict the time better than their number does.
        let left_bytes = batch.bytes.saturating_sub(progress.ended_bytes);
        let left_s = elapsed_s * left_bytes as f64 / progress.done_bytes as f64;

        Self {
            batch: batch.id.clone(),
            state,
            reason: (state == BatchState::Stopped).then(|| explain_stop(progress)),
            source: batch.source.to_string(),
            destination: batch.destination.to_string(),
            recipe: batch.recipe.clone(),
            total: batch.item_count.saturating_sub(progress.ignored),
            done: progress.done,
            failed: progress.failed,
            cancelled: progress.cancelled_items.len() as u64,
            open: progress.open_items.len() as u64,
            waiting: batch.item_count.saturating_sub(progress.next_item),
            skipped: batch.skipped,
            ignored: batch.ignored.saturating_sub(batch.subtitles) + progress.ignored,
            subtitles: batch.subtitles,
            unmatched_subtitles: batch.unmatched_subtitles,
            warned: progress.warned + batch.skipped_warned,
            bytes: batch.bytes.saturating_sub(progress.ignored_bytes),
            done_bytes: progress.done_bytes,
            cpu_s: progress.cpu_s,
            estimated_cpu_s: batch.estimated_cpu_s,
            started_unix_ms: batch.started_unix_ms,
            elapsed_ms,
            videos_per_hour: has_rate.then(|| progress.done as f64 * 3600.0 / elapsed_s),
            left_s: (has_rate && state == BatchState::Running).then_some(left_s.ceil() as u64),
            failures: Vec::new(),
            warnings: Vec::new(),
            damaged: Vec::new(),
        }
    }

    /// Whether the batch has ended, and has left an item without a result.
    pub fn has_ended_incomplete(&self) -> bool {
        self.state.has_ended() && self.done < self.total
    }
}

/// Lists the batches, newest first and without their failures and warnings.
pub async fn list(store: &Store) -> Result<Listing<Status>, StoreError> {
    let batches = storage::list(store).await?;
    let reads = stream::iter(batches.records.iter().rev()).map(|batch| read(store, batch, 0));
    let statuses: Vec<_> = reads.buffered(CONCURRENT_REQUESTS).collect().await;

    let mut listing = Listing::from_reads(statuses.into_iter().map(|status| status.map(Some)))?;
    listing.damaged.extend(batches.damaged);
    listing.damaged.extend(listing.records.iter().flat_map(|status| status.damaged.clone()));
    Ok(listing)
}

/// Polls a batch, which can take days. While S3 does not respond, it reports `None` and goes on.
pub async fn wait_until_ended(
    store: &Store,
    id: &str,
    progress: impl Fn(Option<&Status>),
) -> Result<(), StoreError> {
    loop {
        match read_status(store, id, 0).await {
            Ok(status) if status.state.has_ended() => return Ok(()),
            Ok(status) => progress(Some(&status)),
            Err(StoreError::Unreachable { .. }) => progress(None),
            Err(error) => return Err(error),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads the status of a batch, with up to `limit` failures and as many videos with warnings.
pub async fn read_status(store: &Store, id: &str, limit: usize) -> Result<Status, StoreError> {
    read(store, &storage::require(store, &keys::batch(id)).await?, limit).await
}

pub async fn read(store: &Store, batch: &Batch, limit: usize) -> Result<Status, StoreError> {
    let Store { objects, results, .. } = store;
    // The marker is read first, because the progress is final once the marker is gone.
    let is_open = storage::is_open(store, &batch.id).await?;
    let is_cancelled = objects.find(results, &keys::batch_cancel(&batch.id)).await?.is_some();

    let prefix = keys::batch_failure(&batch.id, "");
    let mut failures = storage::read_first(store, &prefix, limit).await?;
    let progress = match storage::read_progress(store, &batch.id).await {
        // The driver replaces a damaged record of an open batch, by counting again.
        progress if is_open => failures.skip_damaged(progress.map(Some))?.unwrap_or_default(),
        progress => progress?,
    };

    let has_tried_all = progress.next_item == batch.item_count && progress.open_items.is_empty();
    let state = match (is_open, is_cancelled) {
        (true, false) => BatchState::Running,
        (true, true) => BatchState::Cancelling,
        (false, true) => BatchState::Cancelled,
        (false, false) if has_tried_all => BatchState::Done,
        (false, false) => BatchState::Stopped,
    };
    let mut status = Status::new(batch, &progress, state, unix_ms());
    status.failures = failures.records;
    let warnings = read_warnings(store, batch, limit).await?;
    status.warnings = warnings.records;
    status.damaged = [failures.damaged, warnings.damaged].concat();

    let changed_unix_ms = progress.updated_unix_ms.max(batch.started_unix_ms);
    let is_unchanged = unix_ms().saturating_sub(changed_unix_ms) > WAITING_AFTER_MS;
    if is_open && (is_unchanged || progress.stall.is_some()) {
        status.reason = Some(Box::pin(explain_wait(store, batch, &progress)).await?);
    }
    Ok(status)
}

/// Reads the warnings of up to `limit` videos: first of the items, and then of skipped videos.
async fn read_warnings(
    store: &Store,
    batch: &Batch,
    limit: usize,
) -> Result<Listing<VideoWarning>, StoreError> {
    let prefix = keys::batch_warnings(&batch.id, "");
    let mut videos = storage::read_first::<ItemWarnings>(store, &prefix, limit).await?;

    let skipped_count = batch.skipped_warned.min((limit - videos.records.len()) as u64);
    let skipped = storage::read_omitted(store, batch, skipped_count).await?;
    videos.damaged.extend(skipped.damaged);
    for object in skipped.records {
        let job = object.job.unwrap_or_default();
        videos.records.push(ItemWarnings { name: object.name, job, warnings: object.warnings });
    }

    let mut records = Vec::new();
    for ItemWarnings { name, job, warnings } in videos.records {
        for warning in warnings {
            records.push(VideoWarning { name: name.clone(), job: job.clone(), warning });
        }
    }
    Ok(Listing { records, damaged: videos.damaged })
}

/// Reads what holds up the oldest open job, which is the first one to get a core.
async fn explain_wait(
    store: &Store,
    batch: &Batch,
    progress: &BatchProgress,
) -> Result<String, StoreError> {
    let Some(oldest) = progress.open_items.first() else {
        return Ok(WAITING_FOR_DRIVER.to_owned());
    };
    let job = jobs::read(store, &JobId::from_batch(&batch.id, *oldest)).await?;

    // The reason of a job that has ended is about its result.
    let has_result = job.is_finished() || job.state == JobState::Closing;
    let job_reason = job.reason.clone().filter(|_| !has_result);
    Ok(job_reason.or_else(|| progress.stall.clone()).unwrap_or_else(|| describe_next_step(&job)))
}

fn describe_next_step(job: &Job) -> String {
    let name = job.file.as_deref().unwrap_or("the next file").replace(char::is_control, " ");
    match job.state {
        JobState::Uploaded => format!("Waiting for the Lambda `ingest` to probe {name}."),
        JobState::Processing => {
            format!("Waiting for the workers to finish {name} (job {}).", job.job)
        }
        JobState::Closing => format!("Waiting for the Lambda `publish` to close job {}.", job.job),
        JobState::Queued | JobState::Done | JobState::Failed | JobState::Cancelled => {
            WAITING_FOR_DRIVER.to_owned()
        }
    }
}

fn explain_stop(progress: &BatchProgress) -> String {
    if progress.consecutive_failures >= MAX_CONSECUTIVE_FAILURES {
        format!("{} videos in a row have failed.", progress.consecutive_failures)
    } else {
        "Its start was interrupted, or `vpctl events` names a damaged record.".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_videos_that_are_done_set_the_rate() {
        let batch = Batch {
            id: "b".into(),
            source: "s3://archive/".parse().unwrap(),
            destination: "s3://site/".parse().unwrap(),
            recipe: "web".into(),
            recipe_version: String::new(),
            recipe_fingerprint: String::new(),
            item_count: 10,
            bytes: 1000,
            skipped: 0,
            skipped_warned: 0,
            ignored: 0,
            takes_subtitles: false,
            subtitles: 0,
            unmatched_subtitles: 0,
            is_sample: false,
            estimated_cpu_s: None,
            started_unix_ms: 0,
        };
        for (state, done, videos_per_hour, left_s) in [
            (BatchState::Running, 0, None, None),
            (BatchState::Running, 2, Some(120.0), Some(90)),
            (BatchState::Cancelled, 2, Some(240.0), None),
        ] {
            let progress = BatchProgress {
                done,
                done_bytes: done * 100,
                ended_bytes: done * 100 + 500,
                updated_unix_ms: 30_000,
                ..BatchProgress::default()
            };
            let status = Status::new(&batch, &progress, state, 60_000);
            assert_eq!((status.videos_per_hour, status.left_s), (videos_per_hour, left_s));
        }
    }
}
