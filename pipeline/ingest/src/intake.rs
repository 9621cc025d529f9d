//! Handles one upload, from its S3 event to its last record in Kafka. Steps that an earlier
//! invocation completed are skipped.

use std::time::Instant;

use anyhow::Context;
use bytes::Bytes;
use vp_cloud::s3::ObjectStore;
use vp_jobs::recipe::RecipeError;
use vp_jobs::records::{JobResult, State, Submitted};
use vp_jobs::{JobId, Plan, Recipe, keys};
use vp_transcode::planning::{self, identify};
use vp_transcode::{DIRECTORY_PREFIX, Failure, Transcoder};

use crate::{produce::Kafka, settings::Settings};

/// After so many attempts the job fails.
const ATTEMPTS: u32 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The plan and the records are written.
    Planned { job: JobId },
    /// The job had already ended, so nothing was done.
    Closed { job: JobId },
    /// The job has ended without a plan.
    Refused { job: JobId, reason: String },
    /// The object or its job no longer exists.
    Gone,
}

/// Removes what an earlier process has left. Lambda keeps `/tmp` after a timeout or a crash.
pub fn remove_old_directories() {
    for entry in std::fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(DIRECTORY_PREFIX) {
            // At worst the disk is full, and the last attempt needs none.
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

pub struct Ingest {
    store: ObjectStore,
    transcoder: Transcoder,
    settings: Settings,
    pub kafka: Kafka,
}

impl Ingest {
    pub fn new(store: ObjectStore, settings: Settings) -> Self {
        let kafka =
            Kafka::new(store.clone(), settings.cluster_bucket.clone(), settings.topic_replication);
        let transcoder = Transcoder::new(store.clone(), settings.results_bucket.clone());
        Self { store, transcoder, settings, kafka }
    }

    /// Makes the attempt with this number, from 1. If the last one fails, so does the job. It stops
    /// retrying Kafka at `deadline`.
    ///
    /// # Errors
    /// The caller must try again.
    pub async fn attempt(
        &self,
        number: u32,
        bucket: &str,
        key: &str,
        deadline: Instant,
    ) -> anyhow::Result<Outcome> {
        let Some(upload) = identify(&self.store, bucket, key).await? else {
            return Ok(Outcome::Gone);
        };
        let job = upload.job.clone();
        if self.is_over(&job).await? {
            return Ok(Outcome::Closed { job });
        }
        // A higher number means that the last attempt has crashed or timed out.
        if number <= ATTEMPTS {
            // The earlier attempts may have failed for Lambda's limits of time, memory or disk.
            let settings =
                planning::Settings { probes: number < ATTEMPTS, ..self.settings.planning };
            match Box::pin(self.take_in(&upload, settings, deadline)).await {
                Err(error) if number == ATTEMPTS => {
                    tracing::error!(key, error = format!("{error:#}"), "giving up")
                }
                result => return result,
            }
        }
        // The driver needs only the plan: without records, its tasks read the upload.
        if self.exists(&keys::plan(&job)).await? {
            return Ok(Outcome::Planned { job });
        }
        let reason = format!(
            "The cluster could not take in the video, in {ATTEMPTS} attempts. Try the job again; \
             if it fails again, ask the operator to read the log of the function `ingest`."
        );
        self.refuse(job, State::Failed, reason).await
    }

    async fn take_in(
        &self,
        upload: &Submitted,
        settings: planning::Settings,
        deadline: Instant,
    ) -> anyhow::Result<Outcome> {
        let job = upload.job.clone();
        let begun = Instant::now();
        let plan = match self
            .store
            .read::<Plan>(&self.settings.results_bucket, &keys::plan(&job))
            .await?
        {
            Some(plan) => plan,
            None if self.exists(&keys::cancel(&job)).await? => {
                let reason = "The job was cancelled before it was planned.".to_owned();
                return self.refuse(job, State::Cancelled, reason).await;
            }
            None => {
                let recipe = match Recipe::load(&self.settings.recipes, &upload.recipe) {
                    Err(error @ RecipeError::Unknown { .. }) => {
                        return self
                            .refuse(
                                job,
                                State::Failed,
                                format!("The job cannot be planned: {error}."),
                            )
                            .await;
                    }
                    loaded => loaded.context("recipe")?,
                };
                match self.transcoder.plan(upload, recipe, settings).await {
                    Err(Failure::Bad(reason)) => {
                        return self.refuse(job, State::Failed, reason.0).await;
                    }
                    Err(Failure::Cancelled) => return Ok(Outcome::Gone),
                    planned => planned?,
                }
            }
        };
        tracing::info!(%job, ms = begun.elapsed().as_millis(), "video is planned");
        self.kafka.send(&self.transcoder, &plan, deadline).await?;
        Ok(Outcome::Planned { job })
    }

    async fn exists(&self, key: &str) -> anyhow::Result<bool> {
        Ok(self.store.find(&self.settings.results_bucket, key).await?.is_some())
    }

    async fn is_over(&self, job: &JobId) -> anyhow::Result<bool> {
        let bucket = &self.settings.results_bucket;
        let result = self.store.read::<JobResult>(bucket, &keys::result(job)).await?;
        Ok(result.is_some_and(|result| result.state.is_final()))
    }

    async fn refuse(&self, job: JobId, state: State, reason: String) -> anyhow::Result<Outcome> {
        let result = JobResult::before_plan(job.clone(), state, reason.clone());
        let body = Bytes::from(serde_json::to_vec(&result)?);
        let bucket = &self.settings.results_bucket;
        let key = keys::result(&job);
        // The driver claims a job that has had no plan for long, to say what it waits for.
        loop {
            let stored = self.store.find(bucket, &key).await?;
            let is_final = stored.as_ref().is_some_and(|(bytes, _)| {
                serde_json::from_slice::<JobResult>(bytes).is_ok_and(|old| old.state.is_final())
            });
            let etag = stored.as_ref().map(|(_, etag)| etag.as_str());
            if is_final || self.store.put_if(bucket, &key, etag, body.clone()).await? {
                return Ok(Outcome::Refused { job, reason });
            }
        }
    }
}
