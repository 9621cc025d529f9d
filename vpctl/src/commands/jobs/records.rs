//! Reads the records of jobs from S3 (docs/reference/storage.md), and combines them.

use std::fmt;

use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use vp_aws::s3::StoreError;
use vp_common::keys::STATUS;
use vp_jobs::input::JobInput;
use vp_jobs::records::{Closed, FailedAttempt, JobResult, Output, ReasonCode, State, Submitted};
use vp_jobs::{JobId, keys};
use vp_store::Store;

use crate::failure::Failure;

/// How far a job is, judging by the records that exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    /// The job is registered, but has no plan yet.
    #[default]
    Uploaded,
    /// The job has a plan, and waits for the driver.
    Queued,
    Processing,
    /// The driver has finished, and the Lambda `publish` has yet to close the job.
    Closing,
    Done,
    Failed,
    Cancelled,
}

impl From<State> for JobState {
    fn from(state: State) -> Self {
        match state {
            State::Processing => Self::Processing,
            State::Done => Self::Done,
            State::Failed => Self::Failed,
            State::Cancelled => Self::Cancelled,
        }
    }
}

impl fmt::Display for JobState {
    /// Writes the same word that the JSON output has.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// The output of `vpctl jobs show`.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Job {
    pub job: String,
    pub state: JobState,
    pub owner: Option<String>,
    /// The name of the uploaded file, or the title of a broadcast.
    pub file: Option<String>,
    pub bucket: Option<String>,
    /// The S3 key of an upload. A broadcast shows `OWNER/STREAM/TITLE` here.
    pub key: Option<String>,
    pub bytes: Option<u64>,
    pub recipe: Option<String>,
    pub recipe_version: Option<String>,
    pub is_broadcast: bool,
    /// The id of the batch to which the job belongs.
    pub batch: Option<String>,
    /// The URL of the directory to which a batch's job delivers its outputs.
    pub destination: Option<String>,
    /// The job's own edits, without those of its recipe.
    pub edits: Option<serde_json::Value>,
    pub submitted_unix_ms: Option<u64>,
    pub chunks_done: u64,
    /// The number of chunks, which is known only while a chunked job is processing.
    pub chunks_total: Option<u64>,
    /// The progress of an unchunked job, or of a job's captions, from 0 to 1.
    pub progress: Option<f64>,
    pub cancel_requested: bool,
    pub reason: Option<String>,
    pub reason_code: Option<ReasonCode>,
    pub failed_attempts: Vec<FailedAttempt>,
    /// The CPU time of all attempts that have ended.
    pub cpu_s: Option<f64>,
    pub closed_unix_ms: Option<u64>,
    pub outputs: Vec<Output>,
    /// The names of the outputs that were deleted since.
    pub outputs_deleted: Vec<String>,
}

impl Job {
    /// Whether the job has reached its final state.
    pub fn is_finished(&self) -> bool {
        matches!(self.state, JobState::Done | JobState::Failed | JobState::Cancelled)
    }

    /// Whether only its captions are missing.
    pub fn lacks_only_captions(&self) -> bool {
        self.state == JobState::Processing && !self.outputs.is_empty()
    }

    /// Fails with `advice` unless the job has finished.
    pub fn require_finished(&self, advice: String) -> Result<(), Failure> {
        let problem = format!("job {} is {}: it is not over yet", self.job, self.state);
        if self.is_finished() { Ok(()) } else { Err(Failure::with_advice(problem, advice)) }
    }

    /// Returns a text such as `3 of 12`.
    pub fn format_chunks(&self) -> Option<String> {
        Some(format!("{} of {}", self.chunks_done, self.chunks_total?))
    }
}

/// Registers a job, so that it is listed at once. Errors are ignored, because the Lambda `register`
/// does the same when the upload's event arrives.
pub async fn register(store: &Store, submitted: &Submitted) -> JobId {
    let transcoder =
        vp_store::transcoder::create_transcoder(store.objects.clone(), store.results.clone());
    let _ = transcoder.register(submitted.clone()).await;
    submitted.job.clone()
}

/// Reads all records of a job.
pub async fn read(store: &Store, id: &JobId) -> Result<Job, Failure> {
    let (submitted, plan, closed) = tokio::try_join!(
        fetch::<Submitted>(store, keys::submitted(id)),
        fetch_intact::<IgnoredAny>(store, keys::plan(id)),
        fetch::<Closed>(store, keys::closed(id))
    )?;

    let mut job = describe_submission(id, submitted);
    if plan.is_some() {
        job.state = JobState::Queued;
    }
    match closed {
        Some(closed) => add_outcome(store, id, closed, &mut job).await?,
        None => add_progress(store, id, &mut job).await?,
    }
    Ok(job)
}

/// Fills in how a closed job has ended, and which of its outputs no longer exist.
async fn add_outcome(
    store: &Store,
    id: &JobId,
    closed: Closed,
    job: &mut Job,
) -> Result<(), Failure> {
    job.state = closed.result.state.into();
    job.reason = closed.result.reason;
    job.failed_attempts = closed.result.failed_attempts;
    job.cpu_s = closed.result.cpu_s;
    job.outputs = closed.result.outputs;
    job.closed_unix_ms = Some(closed.closed_unix_ms);

    if !job.outputs.is_empty() {
        let stored = store.objects.list(&store.results, &keys::output(id, "")).await?;
        job.outputs_deleted = job
            .outputs
            .iter()
            .filter(|output| stored.iter().all(|object| object.key != output.key))
            .map(|output| output.name.clone())
            .collect();
    }
    Ok(())
}

/// Fills in how far an open job is, and what it waits for.
async fn add_progress(store: &Store, id: &JobId, job: &mut Job) -> Result<(), Failure> {
    let (result, cancel) = tokio::try_join!(
        fetch_intact::<JobResult>(store, keys::result(id)),
        fetch::<IgnoredAny>(store, keys::cancel(id))
    )?;
    job.cancel_requested = cancel.is_some();

    if let Some(result) = result {
        job.state = if result.state.is_final() { JobState::Closing } else { JobState::Processing };
        job.reason = result.reason;
        job.reason_code = result.reason_code;
        job.failed_attempts = result.failed_attempts;
        job.cpu_s = result.cpu_s;
        job.progress = result.progress;
        job.outputs = result.outputs;
        // The record has one character for each chunk, which is `1` once the chunk is done.
        job.chunks_total = result.chunks.as_ref().map(|flags| flags.len() as u64);
        job.chunks_done = result.chunks.unwrap_or_default().matches('1').count() as u64;
    }

    if matches!(job.state, JobState::Queued | JobState::Processing)
        && !job.lacks_only_captions()
        && let Some(reason) = read_blocking_reason(store).await
    {
        job.reason = Some(reason);
    }
    Ok(())
}

/// Reads why the coordinators consider all jobs blocked. Errors are ignored, because a user may
/// lack the permission to read the cluster bucket.
async fn read_blocking_reason(store: &Store) -> Option<String> {
    let bucket = store.cluster.as_ref()?;
    let status: serde_json::Value = store.objects.read(bucket, STATUS).await.ok()??;
    status["jobs_blocked"].as_str().map(str::to_owned)
}

fn describe_submission(id: &JobId, submitted: Option<Submitted>) -> Job {
    let blank = Job { job: id.to_string(), ..Job::default() };
    let Some(submitted) = submitted else { return blank };
    let job = Job {
        owner: Some(submitted.input.owner().to_owned()),
        recipe: Some(submitted.recipe),
        recipe_version: submitted.recipe_version,
        edits: submitted.edits.and_then(|json| serde_json::from_str(&json).ok()),
        submitted_unix_ms: Some(submitted.submitted_unix_ms),
        ..blank
    };
    match submitted.input {
        JobInput::Upload(upload) => Job {
            file: upload.key.rsplit('/').next().map(str::to_owned),
            bucket: Some(upload.bucket),
            key: Some(upload.key),
            bytes: Some(upload.size),
            ..job
        },
        JobInput::BatchItem(item) => Job {
            destination: (!item.is_sample).then(|| item.directory().to_string()),
            batch: Some(item.batch),
            file: Some(item.name),
            bucket: Some(item.source.bucket),
            key: Some(item.source.key),
            bytes: Some(item.source.size),
            ..job
        },
        JobInput::Broadcast(broadcast) => Job {
            key: Some(format!("{}/{}/{}", broadcast.owner, broadcast.stream, broadcast.title)),
            file: Some(broadcast.title),
            is_broadcast: true,
            ..job
        },
    }
}

pub async fn fetch<T: DeserializeOwned>(store: &Store, key: String) -> Result<Option<T>, Failure> {
    Ok(store.objects.read(&store.results, &key).await?)
}

/// Treats a damaged record as missing, because the driver replaces it or says why the job fails.
async fn fetch_intact<T: DeserializeOwned>(
    store: &Store,
    key: String,
) -> Result<Option<T>, Failure> {
    match store.objects.read(&store.results, &key).await {
        Err(StoreError::Malformed { .. }) => Ok(None),
        read => Ok(read?),
    }
}

/// Reads the job whose id begins with `name`.
pub async fn find_by_prefix(store: &Store, name: &str) -> Result<(JobId, Job), Failure> {
    if name.is_empty() || !name.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Err(Failure::Usage(format!(
            "{name:?} is not a job id: 20 hex digits, or a prefix of them"
        )));
    }

    let prefix = format!("{}{}", keys::JOBS, name.to_lowercase());
    let objects = store.objects.list(&store.results, &prefix).await?;
    let mut ids: Vec<JobId> =
        objects.iter().filter_map(|object| Some(keys::parse_record(&object.key)?.0)).collect();
    ids.dedup();
    match ids.as_slice() {
        [id] => Ok((id.clone(), read(store, id).await?)),
        [] => Err(Failure::missing("job", name, "vpctl jobs list")),
        _ => Err(Failure::Usage(format!(
            "{} jobs begin with {name}: use a longer prefix",
            ids.len()
        ))),
    }
}

/// Lists up to `limit` of the newest jobs, newest first, and then up to `limit` older open ones.
pub async fn list_newest_and_open(store: &Store, limit: usize) -> Result<Vec<JobId>, Failure> {
    let list = async |prefix| {
        let objects = store.objects.list_first(&store.results, prefix, limit).await?;
        let ids = objects.iter().filter_map(|marker| keys::parse_marker(&marker.key));
        Ok::<Vec<_>, Failure>(ids.collect())
    };
    let (newest, mut open) = tokio::try_join!(list(keys::NEWEST), list(keys::OPEN))?;
    open.retain(|job| !newest.contains(job));
    Ok([newest, open].concat())
}
