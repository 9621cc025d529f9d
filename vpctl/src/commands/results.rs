//! Reads the records of jobs from S3 (docs/reference/storage.md), and downloads results.

use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vp_cloud::s3::StoreError;
use vp_config::keys::STATUS;
use vp_jobs::records::{Closed, FailedAttempt, JobResult, Manifest, Output, State, Submitted};
use vp_jobs::{JobId, hash, keys};

use crate::context::Pipeline;
use crate::failure::Failure;

#[derive(Debug, Clone, Default, Serialize)]
pub struct Job {
    pub job: String,
    /// uploaded, queued (planned), processing, closing, done, failed, cancelled
    pub state: String,
    pub owner: Option<String>,
    /// Name of the uploaded file, from its key.
    pub file: Option<String>,
    pub bucket: Option<String>,
    pub key: Option<String>,
    pub bytes: Option<u64>,
    pub recipe: Option<String>,
    /// Only the plan can tell, because an uploader chooses the name of the recipe.
    pub is_broadcast: bool,
    /// Those of this job, without those of its recipe.
    pub edits: Option<serde_json::Value>,
    pub submitted_unix_ms: Option<u64>,
    pub segments_done: u64,
    /// null unless it is processing, and for a video that is transcoded as a whole.
    pub segments_total: Option<u64>,
    /// Progress of a video that is transcoded as a whole, or of its captions, from 0 to 1.
    pub progress: Option<f64>,
    pub cancel_requested: bool,
    pub reason: Option<String>,
    pub failed_attempts: Vec<FailedAttempt>,
    pub closed_unix_ms: Option<u64>,
    pub outputs: Vec<Output>,
    /// Names of the outputs that were deleted since.
    pub outputs_deleted: Vec<String>,
}

impl Job {
    /// Whether the job has reached its final state.
    pub fn is_over(&self) -> bool {
        matches!(self.state.as_str(), "done" | "failed" | "cancelled")
    }

    /// Whether only its captions are missing.
    pub fn lacks_only_captions(&self) -> bool {
        self.state == "processing" && !self.outputs.is_empty()
    }

    /// Fails unless the job is over. `next` is the next step for the user.
    pub fn require_over(&self, next: String) -> Result<(), Failure> {
        let what = format!("job {} is {}: it is not over yet", self.job, self.state);
        if self.is_over() { Ok(()) } else { Err(Failure::not_now(what, next)) }
    }

    /// For example `3 of 12`.
    pub fn segments(&self) -> Option<String> {
        Some(format!("{} of {}", self.segments_done, self.segments_total?))
    }
}

/// Creates the job's first record, so that the job is listed at once. Ignores errors, because the
/// Lambda `register` does the same when the event of the upload arrives.
pub async fn register(pipeline: &Pipeline, submitted: &Submitted) -> JobId {
    let key = keys::submitted(&submitted.job);
    if let Ok(true) = pipeline.store.write_once(&pipeline.results, &key, submitted).await {
        let mark = async |key: String| {
            pipeline.store.put(&pipeline.results, &key, Vec::new().into(), "text/plain").await
        };
        futures::future::join_all(submitted.markers().into_iter().map(mark)).await;
    }
    submitted.job.clone()
}

/// What `vpctl` needs of a plan.
#[derive(Deserialize)]
struct PlanSummary {
    live_sizes: Option<usize>,
}

/// Reads all records of a job.
pub async fn read(pipeline: &Pipeline, job: &JobId) -> Result<Job, Failure> {
    let (submitted, plan, closed) = tokio::try_join!(
        fetch::<Submitted>(pipeline, keys::submitted(job)),
        fetch_intact::<PlanSummary>(pipeline, keys::plan(job)),
        fetch::<Closed>(pipeline, keys::closed(job))
    )?;
    let mut view = blank(job, submitted);
    view.is_broadcast = plan.as_ref().is_some_and(|plan| plan.live_sizes.is_some());
    if let Some(closed) = closed {
        view.state = state_word(closed.result.state).to_owned();
        view.reason = closed.result.reason;
        view.failed_attempts = closed.result.failed_attempts;
        view.outputs = closed.result.outputs;
        view.closed_unix_ms = Some(closed.closed_unix_ms);
        if !view.outputs.is_empty() {
            let there = pipeline.store.list(&pipeline.results, &keys::output(job, "")).await?;
            let deleted = view
                .outputs
                .iter()
                .filter(|output| there.iter().all(|found| found.key != output.key));
            view.outputs_deleted = deleted.map(|output| output.name.clone()).collect();
        }
        return Ok(view);
    }
    let (result, cancel) = tokio::try_join!(
        fetch_intact::<JobResult>(pipeline, keys::result(job)),
        fetch::<serde::de::IgnoredAny>(pipeline, keys::cancel(job))
    )?;
    view.cancel_requested = cancel.is_some();
    if let Some(result) = result {
        // After a final result, `publish` closes the job.
        view.state = if result.state.is_final() { "closing" } else { "processing" }.to_owned();
        view.reason = result.reason;
        view.failed_attempts = result.failed_attempts;
        view.progress = result.progress;
        view.outputs = result.outputs;
        view.segments_total = result.segments.as_ref().map(|all| all.len() as u64);
        view.segments_done = result.segments.unwrap_or_default().matches('1').count() as u64;
    } else if plan.is_some() {
        view.state = "queued".to_owned();
    }
    if matches!(view.state.as_str(), "queued" | "processing") && !view.lacks_only_captions() {
        view.reason = why_jobs_are_blocked(pipeline).await.or(view.reason);
    }
    Ok(view)
}

/// What the coordinators say about all open jobs. A user may lack the right to read it.
async fn why_jobs_are_blocked(pipeline: &Pipeline) -> Option<String> {
    let bucket = pipeline.cluster.as_ref()?;
    let status: serde_json::Value = pipeline.store.read(bucket, STATUS).await.ok()??;
    status["jobs_blocked"].as_str().map(str::to_owned)
}

fn state_word(state: State) -> &'static str {
    match state {
        State::Processing => "processing",
        State::Done => "done",
        State::Failed => "failed",
        State::Cancelled => "cancelled",
    }
}

fn blank(job: &JobId, submitted: Option<Submitted>) -> Job {
    let blank = Job { job: job.to_string(), state: "uploaded".to_owned(), ..Job::default() };
    let Some(taken) = submitted else { return blank };
    Job {
        owner: Some(keys::owner(&taken.key).to_owned()),
        file: Some(taken.key.rsplit('/').next().unwrap_or(&taken.key).to_owned()),
        bucket: Some(taken.bucket),
        key: Some(taken.key),
        bytes: Some(taken.size),
        recipe: Some(taken.recipe),
        edits: taken.edits.and_then(|json| serde_json::from_str(&json).ok()),
        submitted_unix_ms: Some(taken.submitted_unix_ms),
        ..blank
    }
}

async fn fetch<T: DeserializeOwned>(
    pipeline: &Pipeline,
    key: String,
) -> Result<Option<T>, Failure> {
    Ok(pipeline.store.read(&pipeline.results, &key).await?)
}

/// Takes a damaged record for a missing one. The driver replaces it, or says why the job fails.
async fn fetch_intact<T: DeserializeOwned>(
    pipeline: &Pipeline,
    key: String,
) -> Result<Option<T>, Failure> {
    match pipeline.store.read(&pipeline.results, &key).await {
        Err(StoreError::Malformed { .. }) => Ok(None),
        read => Ok(read?),
    }
}

/// Reads the job whose id begins with `name`.
pub async fn named(pipeline: &Pipeline, name: &str) -> Result<(JobId, Job), Failure> {
    if name.is_empty() || !name.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Err(Failure::Usage(format!(
            "{name:?} is not a job id: 20 hex digits, or a prefix of them"
        )));
    }
    let prefix = format!("{}{}", keys::JOBS, name.to_lowercase());
    let listed = pipeline.store.list(&pipeline.results, &prefix).await?;
    let mut found: Vec<JobId> =
        listed.iter().filter_map(|l| Some(keys::parse_record(&l.key)?.0)).collect();
    found.dedup();
    match found.as_slice() {
        [one] => Ok((one.clone(), read(pipeline, one).await?)),
        [] => Err(Failure::missing("job", name, "vpctl jobs list")),
        _ => Err(Failure::Usage(format!(
            "{} jobs begin with {name}: use a longer prefix",
            found.len()
        ))),
    }
}

/// Ids of the newest jobs, newest first, and then of older open ones: at most `limit` of each.
pub async fn open_and_newest(pipeline: &Pipeline, limit: usize) -> Result<Vec<JobId>, Failure> {
    let list = async |prefix| {
        let listed = pipeline.store.list_first(&pipeline.results, prefix, limit).await?;
        let ids = listed.iter().filter_map(|marker| keys::parse_marker(&marker.key));
        Ok::<Vec<_>, Failure>(ids.collect())
    };
    let (newest, mut open) = tokio::try_join!(list(keys::NEWEST), list(keys::OPEN))?;
    open.retain(|job| !newest.contains(job));
    Ok([newest, open].concat())
}

/// Downloads the results of a job to `directory`, and verifies their SHA-256. Returns their paths.
/// It replaces no file with another content: that may be the source video.
pub async fn download(
    pipeline: &Pipeline,
    job: &JobId,
    directory: &Path,
) -> Result<Vec<String>, Failure> {
    let outputs = match fetch::<Manifest>(pipeline, keys::manifest(job)).await? {
        Some(manifest) => manifest.outputs,
        None => read(pipeline, job).await?.outputs,
    };
    for output in &outputs {
        let path = directory.join(safe_name(&output.name)?);
        if path.exists() && hash_like(output, &path).await? != output.sha256 {
            let next = format!("use another directory: `vpctl jobs fetch {job} --output DIR`");
            return Err(Failure::not_now(format!("{} exists already", path.display()), next));
        }
    }
    tokio::fs::create_dir_all(directory).await.map_err(Failure::file(directory))?;
    let mut written = Vec::new();
    for output in &outputs {
        let path = directory.join(safe_name(&output.name)?);
        // The file gets its name after the verification, so an existing file is complete.
        let partial = directory.join(format!(".{}.partial", output.name));
        pipeline.store.get_to_file(&pipeline.results, &output.key, None, &partial).await?;
        let sha256 = hash_like(output, &partial).await?;
        if sha256 != output.sha256 {
            tokio::fs::remove_file(&partial).await.map_err(Failure::file(&partial))?;
            let reason = format!("its SHA-256 is {sha256}, the manifest has {}", output.sha256);
            let object = format!("s3://{}/{}", pipeline.results, output.key);
            return Err(Failure::malformed(object, reason));
        }
        tokio::fs::rename(&partial, &path).await.map_err(Failure::file(&path))?;
        written.push(path.display().to_string());
    }
    Ok(written)
}

/// Hashes a file in the way in which `output` was hashed.
async fn hash_like(output: &Output, path: &Path) -> Result<String, Failure> {
    let file = path.to_owned();
    let part_bytes = output.part_bytes;
    let hashed = tokio::task::spawn_blocking(move || hash::of_file(&file, part_bytes)).await;
    hashed.map_err(std::io::Error::other).flatten().map_err(Failure::file(path))
}

/// Refuses a name that would be outside the directory.
fn safe_name(name: &str) -> Result<&str, Failure> {
    if name.is_empty() || name == "." || name == ".." || name.contains(['/', '\\', '\0']) {
        return Err(Failure::malformed("the manifest", format!("{name:?} is not a file name")));
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_cannot_name_a_file_outside_the_directory() {
        for wrong in ["../x", "a/b", "..", ""] {
            assert!(safe_name(wrong).is_err(), "{wrong}");
        }
        assert_eq!(safe_name("360p.mp4").expect("a name"), "360p.mp4");
    }
}
