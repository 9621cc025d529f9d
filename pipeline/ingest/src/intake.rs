//! Handles one upload, from its S3 event to the `end` record in Kafka. Steps that an earlier
//! invocation completed are skipped.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::Context;
use bytes::Bytes;
use serde::Serialize;
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use vp_cloud::s3::ObjectStore;
use vp_jobs::{
    JobId, Plan, Recipe, keys,
    plan::VERSION,
    recipe::RecipeError,
    records::{JobResult, State, Submitted},
};

use crate::{
    cut::{self, Piece},
    error::{IngestError, bad},
    length, limits, media, probe,
    produce::Kafka,
    register::submit,
    settings::Settings,
};

/// After so many attempts the job fails.
const ATTEMPTS: u32 = 3;
const FOLDER_PREFIX: &str = "ingest-";
/// The limit for ffprobe applies to each part of this size, because a pass reads the whole file.
const PROBE_BYTES: u64 = 10_000_000_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "outcome")]
pub enum Outcome {
    /// The segments, the plan and the `end` record are written.
    Planned {
        job: JobId,
        /// Video segments; 0 when the video is converted as a whole.
        segments: usize,
    },
    /// The job had already ended, so nothing was done.
    Closed { job: JobId },
    /// The upload cannot be processed, so the job failed.
    Refused { job: JobId, reason: String },
    /// The object no longer exists.
    Gone,
}

/// Removes what an earlier process has left. Lambda keeps `/tmp` after a timeout or a crash.
pub fn remove_old_folders() {
    for entry in std::fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(FOLDER_PREFIX) {
            // At worst the disk is full, and the last attempt needs none.
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

pub struct Ingest {
    store: ObjectStore,
    settings: Settings,
    pub kafka: Kafka,
}

impl Ingest {
    pub fn new(store: ObjectStore, settings: Settings) -> Self {
        let kafka = Kafka::new(store.clone(), settings.clone());
        Self { store, settings, kafka }
    }

    /// Makes the attempt with this number, from 1. If the last one fails, so does the job.
    ///
    /// # Errors
    /// The caller must try again.
    pub async fn attempt(
        &self,
        number: u32,
        bucket: &str,
        key: &str,
        deadline: Instant,
    ) -> Result<Outcome, IngestError> {
        // A higher number means that the last attempt has crashed or timed out.
        if number <= ATTEMPTS {
            // The earlier attempts may have failed for Lambda's limits of time, memory or disk.
            let max_bytes = if number < ATTEMPTS { self.settings.download_bytes } else { 0 };
            match self.take_in(bucket, key, max_bytes, deadline).await {
                Err(error) if number == ATTEMPTS => {
                    tracing::error!(key, error = vp_config::with_causes(&error), "giving up");
                }
                result => return result,
            }
        }
        let Some(Submitted { job, .. }) = self.submitted(bucket, key).await? else {
            return Ok(Outcome::Gone);
        };
        // The driver needs only the plan: it cuts missing segments again.
        if let Some(plan) = self.read(&keys::plan(&job)).await? {
            return Ok(Outcome::Planned { segments: parse(&job, &plan)?.segments.len(), job });
        }
        let reason = format!(
            "The cluster could not take in the video, in {ATTEMPTS} attempts. Try the job again; \
             if it fails again, ask the operator to read the log of the function `ingest`."
        );
        self.end_before_plan(&job, State::Failed, &reason).await?;
        Ok(Outcome::Refused { job, reason })
    }

    /// Ingests one object. Stops retrying Kafka at `deadline`.
    ///
    /// # Errors
    /// The infrastructure has a problem. The caller can retry.
    pub async fn object(
        &self,
        bucket: &str,
        key: &str,
        deadline: Instant,
    ) -> Result<Outcome, IngestError> {
        self.take_in(bucket, key, self.settings.download_bytes, deadline).await
    }

    /// An upload above `max_bytes` is not downloaded: a worker examines and converts it as a whole.
    async fn take_in(
        &self,
        bucket: &str,
        key: &str,
        max_bytes: u64,
        deadline: Instant,
    ) -> Result<Outcome, IngestError> {
        let Some(upload) = self.submitted(bucket, key).await? else {
            return Ok(Outcome::Gone);
        };
        let job = upload.job.clone();
        if self.is_over(&job).await? {
            return Ok(Outcome::Closed { job });
        }
        match self.plan(&upload, max_bytes, deadline).await {
            Ok(segments) => Ok(Outcome::Planned { job, segments }),
            Err(IngestError::BadInput(reason)) => {
                self.end_before_plan(&job, State::Failed, &reason).await?;
                Ok(Outcome::Refused { job, reason })
            }
            Err(error) => Err(error),
        }
    }

    async fn submitted(&self, bucket: &str, key: &str) -> Result<Option<Submitted>, IngestError> {
        Ok(submit(&self.store, &self.settings.results_bucket, bucket, key).await?)
    }

    async fn read(&self, key: &str) -> Result<Option<Bytes>, IngestError> {
        Ok(self.store.find(&self.settings.results_bucket, key).await?.map(|(body, _)| body))
    }

    async fn is_over(&self, job: &JobId) -> Result<bool, IngestError> {
        if self.read(&keys::closed(job)).await?.is_some() {
            return Ok(true);
        }
        let bucket = &self.settings.results_bucket;
        let result = self.store.read::<JobResult>(bucket, &keys::result(job)).await?;
        Ok(result.is_some_and(|result| result.state.is_final()))
    }

    async fn end_before_plan(&self, job: &JobId, state: State, reason: &str) -> anyhow::Result<()> {
        let result = JobResult::before_plan(job.clone(), state, reason.to_owned());
        let body = Bytes::from(serde_json::to_vec(&result)?);
        let (bucket, key) = (&self.settings.results_bucket, keys::result(job));
        // The driver claims a job that has had no plan for long, to say what it waits for.
        loop {
            let stored = self.store.find(bucket, &key).await?;
            let is_final = stored.as_ref().is_some_and(|(bytes, _)| {
                serde_json::from_slice::<JobResult>(bytes).is_ok_and(|old| old.state.is_final())
            });
            let etag = stored.as_ref().map(|(_, etag)| etag.as_str());
            if is_final || self.store.put_if(bucket, &key, etag, body.clone()).await? {
                return Ok(());
            }
        }
    }

    /// Returns the number of segments.
    async fn plan(
        &self,
        upload: &Submitted,
        max_bytes: u64,
        deadline: Instant,
    ) -> Result<usize, IngestError> {
        let (job, bucket) = (&upload.job, &self.settings.results_bucket);
        let stored = self.read(&keys::plan(job)).await?;
        if let Some(bytes) = &stored {
            let plan = parse(job, bytes)?;
            if self.store.list(bucket, &keys::segments(job)).await?.len() >= plan.segments.len() {
                // The stream has stored all segments, so Kafka needs none again. Only the `end`
                // record may be missing.
                self.end(job, &[], bytes, deadline).await?;
                return Ok(plan.segments.len());
            }
        } else if self.read(&keys::cancel(job)).await?.is_some() {
            let reason = "The job was cancelled before it was planned.";
            self.end_before_plan(job, State::Cancelled, reason).await?;
            return Ok(0);
        }
        let folder =
            TempDir::with_prefix(FOLDER_PREFIX).context("cannot create a temporary folder")?;
        let (plan, mut pieces) = self.cut(upload, max_bytes, folder.path()).await?;
        // The job may have been cancelled and deleted meanwhile.
        if self.read(&keys::submitted(job)).await?.is_none() {
            return Ok(0);
        }
        // A stored plan is never replaced. If another ffmpeg version cut it, some segments may
        // differ: only the equal ones are sent again.
        let stored = match stored {
            Some(stored) => stored,
            None => {
                self.kafka.send(job, &pieces, None, deadline).await?;
                let key = keys::plan(job);
                let bytes = Bytes::from(plan.to_bytes().context("cannot write the plan")?);
                let written = self.store.put_if(bucket, &key, None, bytes.clone()).await?;
                let other = if written { None } else { self.read(&key).await? };
                let Some(other) = other else {
                    self.end(job, &[], &bytes, deadline).await?;
                    return Ok(plan.segments.len());
                };
                other
            }
        };
        let wanted = parse(job, &stored)?.segments;
        pieces.retain(|piece| wanted.iter().any(|one| one.sha256 == piece.segment.sha256));
        if pieces.len() < wanted.len() {
            tracing::warn!(
                job = %job, equal = pieces.len(), wanted = wanted.len(),
                "segments differ from the stored plan, only equal ones are sent again"
            );
        }
        self.end(job, &pieces, &stored, deadline).await?;
        Ok(wanted.len())
    }

    async fn end(
        &self,
        job: &JobId,
        pieces: &[Piece],
        plan: &[u8],
        deadline: Instant,
    ) -> anyhow::Result<()> {
        let hash = hex::encode(Sha256::digest(plan));
        self.kafka.send(job, pieces, Some(&hash), deadline).await
    }

    async fn cut(
        &self,
        upload: &Submitted,
        max_bytes: u64,
        folder: &Path,
    ) -> Result<(Plan, Vec<Piece>), IngestError> {
        let Submitted { job, bucket, key, etag, size, recipe, .. } = upload.clone();
        let recipe = match Recipe::load(&self.settings.recipes, &recipe) {
            Err(error @ RecipeError::Unknown { .. }) => {
                return bad(format!("The job cannot be planned: {error}."));
            }
            loaded => loaded.context("recipe")?,
        };
        if size == 0 {
            return bad("The file is empty.");
        }
        let mut limits = self.settings.limits;
        limits.probe_s = limits.probe_s.saturating_mul(size.div_ceil(PROBE_BYTES));
        let unexamined = Plan {
            version: VERSION,
            job,
            bucket,
            key,
            etag,
            recipe,
            format: media::CONTAINERS.to_owned(),
            video: None,
            whole: Some("it is too large, or could not be cut in two attempts".to_owned()),
            segments: Vec::new(),
            warning: Some("It was not checked whether the uploaded file is complete.".to_owned()),
            readable_bytes: None,
            limits,
        };
        if size > max_bytes {
            return Ok((unexamined, Vec::new()));
        }
        let (begun, Plan { job, bucket, key, etag, recipe, .. }) = (Instant::now(), &unexamined);
        // The upload's key is untrusted. Only its file extension becomes part of a path.
        let name = format!("source{}", ending(key));
        self.store.get_to_file(bucket, key, Some(etag), &folder.join(&name)).await?;
        let fetch_ms = begun.elapsed().as_millis();
        let readable_bytes = length::remove_incomplete_fragment(&folder.join(&name));
        let readable_bytes = readable_bytes.context("cannot read the upload")?;
        let timeout = Duration::from_secs(limits.probe_s);
        let source = probe::probe(folder, &name, timeout, readable_bytes.is_some()).await?;
        limits::check(&source, recipe, &limits)?;
        let cut = if recipe.shows_all_frames() {
            cut::cut(folder, &name, &source, self.settings.reference_bytes).await?
        } else {
            Err("the recipe shows only some of its frames".to_owned())
        };
        let (whole, pieces) = match cut {
            Ok(pieces) => (None, pieces),
            Err(reason) => (Some(reason), Vec::new()),
        };
        let total_ms = begun.elapsed().as_millis();
        let segments = pieces.len();
        tracing::info!(%job, segments, whole, fetch_ms, total_ms, "video is planned");
        let plan = Plan {
            format: source.format,
            video: source.video,
            whole,
            segments: pieces.iter().map(|piece| piece.segment.clone()).collect(),
            warning: source.warning,
            readable_bytes,
            ..unexamined
        };
        Ok((plan, pieces))
    }
}

/// The file extension of a key, with its dot. ffmpeg recognises some formats by it. Empty if the
/// key has no plausible extension.
fn ending(key: &str) -> String {
    match key.rsplit_once('.') {
        Some((_, ending))
            if (1..=5).contains(&ending.len())
                && ending.bytes().all(|b| b.is_ascii_alphanumeric()) =>
        {
            format!(".{}", ending.to_ascii_lowercase())
        }
        _ => String::new(),
    }
}

fn parse(job: &JobId, bytes: &[u8]) -> anyhow::Result<Plan> {
    Plan::from_bytes(bytes).with_context(|| format!("invalid s3 record {}", keys::plan(job)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_key_that_leads_out_of_its_folder_is_never_a_path() {
        for (key, ending) in [("up/../../a.MP4", ".mp4"), ("a.mp4/../../b", ""), ("a./b", "")] {
            assert_eq!(super::ending(key), ending, "{key}");
        }
    }
}
