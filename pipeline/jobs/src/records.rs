//! The job records other than the plan: submitted, result, closed and manifest.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vp_media::model::tracks::SourceTrack;
use vp_media::model::warning::Warning;

use crate::archive::ArchiveEnds;
use crate::ids::JobId;
use crate::input::{Broadcast, JobInput, Reference, Upload};
use crate::keys;
use crate::live::{self, Live};

/// The recipe of an upload whose metadata names none.
pub const DEFAULT_RECIPE: &str = "web";

/// The caller's own labels of a job, which vp only returns and searches.
pub type Metadata = BTreeMap<String, String>;

/// S3 stores 2 KB with an upload, which must also hold its name and edits.
pub const MAX_METADATA_BYTES: usize = 800;

/// The record `submitted.json`, with which a job begins. The uploading client, the Lambda
/// `register` or live ingest writes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Submitted {
    pub job: JobId,
    #[serde(flatten)]
    pub input: JobInput,
    /// The name that the uploader gave the file, of which the key keeps only safe characters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_name: Option<String>,
    pub recipe: String,
    /// Without a version, the job gets the one that is current when it is planned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recipe_version: Option<String>,
    /// The edits as JSON, byte for byte as in the upload's metadata, because the id covers them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub edits: Option<String>,
    /// The SHA-256 of the owner's bundle of subtitle files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subtitles: Option<String>,
    /// A finished job that differs only in its subtitles, so that nothing needs to be encoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub media_of: Option<JobId>,
    #[serde(default, skip_serializing_if = "Metadata::is_empty")]
    pub metadata: Metadata,
    pub submitted_unix_ms: u64,
    /// How long the upload took, which only the uploading client knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upload_ms: Option<u64>,
}

impl Submitted {
    /// Creates the record of an upload that is submitted now.
    pub fn from_upload(upload: Upload, recipe: &str, edits: Option<String>) -> Self {
        Self::new(JobInput::Upload(upload), recipe, edits)
    }

    /// Creates the record of a broadcast that is submitted now.
    pub fn from_broadcast(broadcast: Broadcast) -> Self {
        Self::new(JobInput::Broadcast(broadcast), live::RECIPE, None)
    }

    /// Creates the record of a batch's item that is submitted now.
    pub fn from_reference(reference: Reference) -> Self {
        let Reference { item, recipe, recipe_version } = reference;
        let submitted = Self::new(JobInput::BatchItem(item), &recipe, None);
        Self { recipe_version: Some(recipe_version), ..submitted }
    }

    /// Creates the record of any input that is submitted now.
    pub fn new(input: JobInput, recipe: &str, edits: Option<String>) -> Self {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let submitted_unix_ms = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
        Self {
            job: input.derive_job_id(recipe, edits.as_deref()),
            input,
            file_name: None,
            recipe: recipe.to_owned(),
            recipe_version: None,
            edits,
            subtitles: None,
            media_of: None,
            metadata: Metadata::new(),
            submitted_unix_ms,
            upload_ms: None,
        }
    }

    /// Returns the name under which people see the job.
    pub fn name(&self) -> &str {
        let key = match &self.input {
            JobInput::Upload(upload) => &upload.key,
            JobInput::Import(import) => &import.source.key,
            JobInput::Broadcast(broadcast) => return &broadcast.title,
            JobInput::BatchItem(item) => return &item.name,
        };
        let key_name = key.rsplit('/').find(|part| !part.is_empty());
        self.file_name.as_deref().or(key_name).unwrap_or_default()
    }

    /// Returns the keys of the empty objects by which the job is found in listings. They are
    /// written after this record, and deleted with the job.
    pub fn markers(&self) -> Vec<String> {
        // The jobs of a batch would push all others out of the lists.
        if self.input.batch_item().is_some() {
            return vec![keys::open(&self.job)];
        }
        let mut markers = vec![keys::open(&self.job), keys::newest(self.rank(), &self.job)];

        let owner = self.input.owner();
        if keys::is_owner(owner) {
            let stored_bytes = self.input.upload().map_or(0, |upload| upload.size);
            markers.push(keys::owned(owner, self.rank(), &self.job, stored_bytes));
        }
        if let Some(Broadcast { stream, export, .. }) = self.input.broadcast() {
            markers.push(match export {
                Some(interval) => keys::export(owner, stream, interval.from_unix_ms, &self.job),
                None => keys::broadcast(owner, stream, self.rank(), &self.job),
            });
        }
        markers
    }

    /// Returns the key of the empty object by which the outputs count against the owner's quota.
    pub fn outputs_marker(&self, bytes: u64) -> Option<String> {
        let owner = self.input.owner();
        if !keys::is_owner(owner) || bytes == 0 {
            return None;
        }
        Some(keys::output_size(owner, self.rank(), &self.job, bytes))
    }

    /// Returns the beginning of [`Self::outputs_marker`], which does not depend on the outputs.
    pub fn outputs_prefix(&self) -> String {
        format!("{}{}-{}-", keys::output_sizes(self.input.owner()), self.rank(), self.job)
    }

    fn rank(&self) -> u64 {
        keys::LAST_UNIX_MS.saturating_sub(self.submitted_unix_ms)
    }
}

/// The record `cancel.json`. Readers ask only whether it exists.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct CancelRequest {
    pub job: JobId,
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
    /// A final state never changes again.
    pub fn is_final(self) -> bool {
        self != Self::Processing
    }
}

/// Why a job makes no progress or has failed. Code branches on this, and people read its `reason`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReasonCode {
    /// No worker runs yet, which is normal while the cluster scales up from zero.
    NoWorker,
    /// Several attempts in a row have failed.
    Failing,
    /// The workers are busy with other jobs.
    Queued,
    /// A task takes unusually long.
    Slow,
    /// The Lambda `ingest` has not written the plan.
    Unplanned,
    /// The Lambda `publish` has not closed the job, although its result is final.
    Unclosed,
    /// A broadcast cannot be archived or recorded. Its input stays, and `jobs retry` tries again.
    Held,
    /// vp has met a bug while it handled the job, or a record is damaged.
    Bug,
    /// The input cannot be processed this way, or is gone.
    BadInput,
    /// The recipe, or a function that it names, is invalid or was removed.
    BadRecipe,
    /// The recipe's function has raised an exception, crashed or exceeded a limit.
    FunctionFailed,
    /// ffmpeg has crashed or hung on this input, again and again and on healthy workers.
    Crashed,
    /// The workers have too little memory or disk space for this input.
    Exhausted,
    /// S3 or a Lambda has failed for too long.
    Unavailable,
}

/// After a failure with one of these codes, the same job can succeed without any change.
pub const RETRYABLE_CODES: [ReasonCode; 2] = [ReasonCode::Unavailable, ReasonCode::Bug];

/// One file that a job has produced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Output {
    pub name: String,
    /// The file's key in the results bucket.
    pub key: String,
    pub bytes: u64,
    /// The file's SHA-256 in hex. With `part_bytes`, it is the SHA-256 of the parts' hex digests.
    pub sha256: String,
    /// If several tasks have written the file, this is the size of each part but the last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part_bytes: Option<u64>,
    pub content_type: String,
    /// Only captions have a language, such as `en`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub language: Option<String>,
}

/// The frame count and duration of the transcoded video.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VideoSummary {
    pub frames: u64,
    pub duration_s: f64,
}

/// The duration of the transcoded audio.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AudioSummary {
    pub duration_s: f64,
}

/// The fields of the `JobResult` of a job that is done.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Finished {
    pub warnings: Vec<Warning>,
    #[serde(default)]
    pub tracks: Vec<SourceTrack>,
    pub outputs: Vec<Output>,
    pub video: Option<VideoSummary>,
    pub audio: Option<AudioSummary>,
}

impl Finished {
    /// Joins the messages of all warnings, as the driver does for the job's `reason`.
    pub fn reason(&self) -> Option<String> {
        let messages: Vec<_> = self.warnings.iter().map(|warning| &*warning.message).collect();
        (!messages.is_empty()).then(|| messages.join(" "))
    }

    /// Adds the outputs and the warnings of a later stage. An output that it has written again,
    /// such as a master playlist, replaces the earlier one.
    #[must_use]
    pub fn merge(mut self, later: Self) -> Self {
        self.outputs.retain(|output| later.outputs.iter().all(|new| new.name != output.name));
        Self {
            warnings: [self.warnings, later.warnings].concat(),
            tracks: [self.tracks, later.tracks].concat(),
            outputs: [self.outputs, later.outputs].concat(),
            video: self.video.or(later.video),
            audio: self.audio.or(later.audio),
        }
    }
}

/// A run of a task that has ended without a result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailedAttempt {
    pub task: String,
    /// Counts the runs of this task, from 1.
    pub attempt: u64,
    /// The worker's instance, or its address if it has never responded.
    pub worker: Option<String>,
    pub reason: String,
}

/// The record `result.json`: the state of the job, and its outputs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobResult {
    pub job: JobId,
    pub state: State,
    /// The generation of the driver that wrote the record, or 0 if `ingest` wrote it.
    pub generation: u64,
    /// A sentence for the user: why the job failed, was cancelled or makes no progress. For a job
    /// that is done, it joins the messages of the `warnings`.
    pub reason: Option<String>,
    /// What the outputs lack, and what vp had to guess.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// What has become of each track of an upload. It is set together with the `outputs`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tracks: Vec<SourceTrack>,
    /// The code is set if `reason` says why the job has failed or makes no progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason_code: Option<ReasonCode>,
    /// The job has failed on an item that is neither video nor audio, so its batch ignores it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_ignored: bool,
    /// The fraction of an unchunked transcode or of the captions that is done, from 0 to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<f64>,
    /// During a chunked transcode, this has one digit for each chunk: `1` if it is done, else `0`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chunks: Option<String>,
    /// Why one task transcodes the entire video, for example "it is short".
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchunked_reason: Option<String>,
    /// All segments of `preview.m3u8` that begin before this time exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub playable_s: Option<f64>,
    /// A broadcast has this window until it is over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<Live>,
    /// Where the archive of a broadcast ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveEnds>,
    /// The latest failures, oldest first. A job that is done can have some too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_attempts: Vec<FailedAttempt>,
    /// The CPU time of all attempts that have ended, whether they have succeeded or not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_s: Option<f64>,
    #[serde(default)]
    pub outputs: Vec<Output>,
    pub video: Option<VideoSummary>,
    pub audio: Option<AudioSummary>,
}

impl JobResult {
    /// Creates the result of a job that has failed before it had a plan.
    pub fn from_refusal(job: JobId, code: ReasonCode, reason: String) -> Self {
        Self { reason_code: Some(code), ..Self::before_plan(job, State::Failed, reason) }
    }

    /// Creates the result of a job that ended before it had a plan.
    pub fn before_plan(job: JobId, state: State, reason: String) -> Self {
        Self {
            job,
            state,
            generation: 0,
            reason: Some(reason),
            warnings: Vec::new(),
            tracks: Vec::new(),
            reason_code: None,
            is_ignored: false,
            progress: None,
            chunks: None,
            unchunked_reason: None,
            playable_s: None,
            live: None,
            archive: None,
            failed_attempts: Vec::new(),
            cpu_s: None,
            outputs: Vec::new(),
            video: None,
            audio: None,
        }
    }
}

/// The record `closed.json`: the final result and when the job was closed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Closed {
    #[serde(flatten)]
    pub result: JobResult,
    pub closed_unix_ms: u64,
}

/// The speech-to-text runtime and model that workers use. `vpctl captions on` writes this record
/// after it has uploaded their archives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Captions {
    /// The model's name, as the operator gave it.
    pub model: String,
    pub model_sha256: String,
    /// The size of the model's archive.
    pub model_bytes: u64,
    pub runtime_sha256: String,
}

/// The record `manifest.json`: the outputs, for clients. It does not depend on when or where they
/// were transcoded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Manifest {
    pub job: JobId,
    pub source: JobInput,
    pub recipe: String,
    pub outputs: Vec<Output>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn submit(key: &str, edits: Option<&str>) -> Submitted {
        let upload = Upload { bucket: "up".into(), key: key.into(), etag: "abc".into(), size: 1 };
        Submitted::from_upload(upload, "web", edits.map(Into::into))
    }

    #[test]
    fn a_broadcast_has_an_owner_and_no_field_of_an_upload() {
        let submitted = Submitted::from_broadcast(Broadcast {
            owner: "ada".into(),
            stream: "0123456789ab".into(),
            title: "talk".into(),
            started_unix_ms: 5,
            export: None,
        });

        let expected = json!({
            "job": "f7a718d11dde28b60ab0",
            "owner": "ada",
            "stream": "0123456789ab",
            "title": "talk",
            "started_unix_ms": 5,
            "recipe": live::RECIPE,
            "submitted_unix_ms": submitted.submitted_unix_ms,
        });
        assert_eq!(json!(submitted), expected);
        assert_eq!(serde_json::from_value::<Submitted>(expected).unwrap(), submitted);
        assert!(submitted.markers()[2].starts_with(&keys::owned_by("ada")));
    }

    #[test]
    fn a_closed_record_reads_back_as_written() {
        let job = JobId::from_upload("b", "k", "e", "r");
        let result = JobResult {
            job: job.clone(),
            state: State::Done,
            generation: 7,
            reason: None,
            warnings: Vec::new(),
            tracks: Vec::new(),
            reason_code: None,
            is_ignored: false,
            progress: None,
            chunks: None,
            unchunked_reason: None,
            playable_s: None,
            live: None,
            archive: None,
            failed_attempts: Vec::new(),
            cpu_s: Some(1.5),
            outputs: vec![Output {
                name: "a".into(),
                key: "results/x/a".into(),
                bytes: 3,
                sha256: "00".into(),
                part_bytes: Some(2),
                content_type: "t".into(),
                language: None,
            }],
            video: Some(VideoSummary { frames: 132, duration_s: 5.28 }),
            audio: None,
        };
        let closed = Closed { result, closed_unix_ms: 5 };
        let text = serde_json::to_string(&closed).unwrap();
        assert_eq!(serde_json::from_str::<Closed>(&text).unwrap(), closed);
    }

    #[test]
    fn a_reader_ignores_a_field_of_a_newer_version() {
        let job = JobId::from_upload("b", "k", "e", "r");
        let text = format!(r#"{{"job":"{job}","state":"done","generation":1,"newer":1}}"#);
        assert_eq!(serde_json::from_str::<JobResult>(&text).unwrap().state, State::Done);
    }

    #[test]
    fn other_edits_make_another_job() {
        let job = |edits| submit("a.mp4", edits).job;
        assert_eq!(job(None), JobId::from_upload("up", "a.mp4", "abc", "web"));
        assert_eq!(job(Some(r#"{"end_s":5}"#)).as_str(), "da893c5334788cf23a57");
        assert_ne!(job(Some(r#"{"end_s":5}"#)), job(Some(r#"{"end_s":6}"#)));
    }

    #[test]
    fn the_marker_of_a_newer_job_is_listed_first() {
        let old = submit("ada/k", None);
        let new = Submitted { submitted_unix_ms: old.submitted_unix_ms + 1, ..old.clone() };
        assert!(new.markers()[1] < old.markers()[1] && new.markers()[2] < old.markers()[2]);
        assert_eq!(keys::parse_marker(&new.markers()[1]), Some(new.job));
        assert_eq!(submit("../k", None).markers().len(), 2);
    }
}
