//! The job records other than the plan: submitted, result, closed and manifest.

use std::time::{SystemTime, UNIX_EPOCH};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ids::JobId, keys, live::Live};

/// Has 13 digits, and so has its distance to every time before the year 2255.
const LAST_UNIX_MS: u64 = 9_999_999_999_999;

/// `submitted.json`: the upload of a job. The uploader writes it, or else the Lambda `register`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Submitted {
    pub job: JobId,
    pub bucket: String,
    pub key: String,
    /// Entity tag of the upload, no quotes.
    pub etag: String,
    /// Size of the upload, bytes.
    pub size: u64,
    pub recipe: String,
    /// JSON, exactly as in the upload's metadata `vp-edits`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub edits: Option<String>,
    pub submitted_unix_ms: u64,
}

impl Submitted {
    pub fn now(bucket: &str, key: &str, etag: &str, size: u64, recipe: &str) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            job: JobId::of(bucket, key, etag, recipe),
            bucket: bucket.to_owned(),
            key: key.to_owned(),
            etag: etag.to_owned(),
            size,
            recipe: recipe.to_owned(),
            edits: None,
            submitted_unix_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX),
        }
    }

    /// Other edits make another job.
    pub fn with_edits(self, edits: Option<String>) -> Self {
        let settings = Vec::from_iter([&*self.recipe].into_iter().chain(edits.as_deref()));
        let job = JobId::of(&self.bucket, &self.key, &self.etag, &settings.join("\0"));
        Self { job, edits, ..self }
    }

    /// The empty objects by which the job is found in lists. They are written after this record,
    /// and deleted with the job.
    pub fn markers(&self) -> Vec<String> {
        let job = &self.job;
        let owner = keys::owner(&self.key);
        let rank = self.rank();
        let owned = keys::is_owner(owner).then(|| keys::owned(owner, rank, job, self.size));
        [keys::open(job), keys::newest(rank, job)].into_iter().chain(owned).collect()
    }

    /// The empty object by which these outputs count for the owner's quota.
    pub fn outputs_marker(&self, outputs: &[Output]) -> Option<String> {
        let owner = keys::owner(&self.key);
        let bytes = outputs.iter().map(|one| one.bytes).sum();
        (keys::is_owner(owner) && bytes > 0)
            .then(|| keys::made(owner, self.rank(), &self.job, bytes))
    }

    fn rank(&self) -> u64 {
        LAST_UNIX_MS.saturating_sub(self.submitted_unix_ms)
    }
}

/// A job is `processing` from when a driver has claimed it. It has outputs when it is `done`, and
/// while only its captions are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Processing,
    Done,
    Failed,
    Cancelled,
}

impl State {
    /// True if the state cannot change any more.
    pub fn is_final(self) -> bool {
        self != Self::Processing
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Output {
    pub name: String,
    /// Key in the results bucket.
    pub key: String,
    pub bytes: u64,
    /// SHA-256, hex. With `part_bytes` it is that of the hashes of the parts, each in hex.
    pub sha256: String,
    /// Set if several tasks have written it: the size of each part but the last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part_bytes: Option<u64>,
    pub content_type: String,
    /// Of captions, such as `en`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub language: Option<String>,
}

/// Length of the video output.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VideoFacts {
    pub frames: u64,
    pub duration_s: f64,
}

/// Length of the audio output.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AudioFacts {
    pub duration_s: f64,
}

/// A run of a task that has ended without a result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailedAttempt {
    pub task: String,
    /// Counts the runs of this task, from 1.
    pub attempt: u64,
    /// The worker's instance, or its address if it has never answered.
    pub worker: Option<String>,
    pub reason: String,
}

/// `result.json`: the state of the job, and its outputs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobResult {
    pub job: JobId,
    pub state: State,
    /// Generation of the driver that wrote it; 0 if ingest wrote it.
    pub generation: u64,
    /// A sentence for the user: why the job failed, was cancelled or makes no progress. For a job
    /// that is done, it is a warning.
    pub reason: Option<String>,
    /// From 0 to 1; only for a video that is transcoded as a whole, and for captions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<f64>,
    /// While it is transcoded in ranges: `1` for each of them that is done, `0` for the others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub segments: Option<String>,
    /// All segments of `preview.m3u8` that begin before this time exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub playable_s: Option<f64>,
    /// Of a broadcast that is not over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<Live>,
    /// The newest ones, oldest first. A job that is done can have some too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_attempts: Vec<FailedAttempt>,
    #[serde(default)]
    pub outputs: Vec<Output>,
    pub video: Option<VideoFacts>,
    pub audio: Option<AudioFacts>,
}

impl JobResult {
    /// The result of a job that ended before it had a plan.
    pub fn before_plan(job: JobId, state: State, reason: String) -> Self {
        Self {
            job,
            state,
            generation: 0,
            reason: Some(reason),
            progress: None,
            segments: None,
            playable_s: None,
            live: None,
            failed_attempts: Vec::new(),
            outputs: Vec::new(),
            video: None,
            audio: None,
        }
    }
}

/// `closed.json`: the final result and when the job was closed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Closed {
    #[serde(flatten)]
    pub result: JobResult,
    pub closed_unix_ms: u64,
}

/// What workers use for captions. `vpctl captions on` writes it after the two archives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Captions {
    /// As the operator has named it.
    pub model: String,
    pub model_sha256: String,
    /// Of its archive.
    pub model_bytes: u64,
    pub runtime_sha256: String,
}

/// The upload that a job processed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Source {
    pub bucket: String,
    pub key: String,
    /// Entity tag, no quotes.
    pub etag: String,
}

/// `manifest.json`: the outputs, for clients. It contains no time, host or generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Manifest {
    pub job: JobId,
    pub source: Source,
    pub recipe: String,
    pub outputs: Vec<Output>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_record_reads_back_as_written() {
        let job = JobId::of("b", "k", "e", "r");
        let result = JobResult {
            job: job.clone(),
            state: State::Done,
            generation: 7,
            reason: None,
            progress: None,
            segments: None,
            playable_s: None,
            live: None,
            failed_attempts: Vec::new(),
            outputs: vec![Output {
                name: "a".into(),
                key: "results/x/a".into(),
                bytes: 3,
                sha256: "00".into(),
                part_bytes: Some(2),
                content_type: "t".into(),
                language: None,
            }],
            video: Some(VideoFacts { frames: 132, duration_s: 5.28 }),
            audio: None,
        };
        let closed = Closed { result, closed_unix_ms: 5 };
        let text = serde_json::to_string(&closed).unwrap();
        assert_eq!(serde_json::from_str::<Closed>(&text).unwrap(), closed);
    }

    #[test]
    fn a_reader_ignores_a_field_of_a_newer_version() {
        let job = JobId::of("b", "k", "e", "r");
        let text = format!(r#"{{"job":"{job}","state":"done","generation":1,"newer":1}}"#);
        assert_eq!(serde_json::from_str::<JobResult>(&text).unwrap().state, State::Done);
    }

    #[test]
    fn other_edits_make_another_job() {
        let job = |edits: Option<&str>| {
            Submitted::now("up", "a.mp4", "abc", 1, "web").with_edits(edits.map(Into::into)).job
        };
        assert_eq!(job(None), JobId::of("up", "a.mp4", "abc", "web"));
        // web/tests/edits.test.ts has the same.
        assert_eq!(job(Some(r#"{"end_s":5}"#)).as_str(), "da893c5334788cf23a57");
        assert_ne!(job(Some(r#"{"end_s":5}"#)), job(Some(r#"{"end_s":6}"#)));
    }

    #[test]
    fn the_marker_of_a_newer_job_is_listed_first() {
        let old = Submitted::now("b", "ada/k", "e", 1, "r");
        let new = Submitted { submitted_unix_ms: old.submitted_unix_ms + 1, ..old.clone() };
        assert!(new.markers()[1] < old.markers()[1] && new.markers()[2] < old.markers()[2]);
        assert_eq!(keys::parse_marker(&new.markers()[1]), Some(new.job));
        assert_eq!(Submitted::now("b", "../k", "e", 1, "r").markers().len(), 2);
    }
}
