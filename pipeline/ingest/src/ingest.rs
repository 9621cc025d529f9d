//! Handles one upload, from its S3 event to its last block in Kafka. Steps that an earlier
//! invocation has completed are skipped.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Context;
use vp_aws::error::CloudError;
use vp_aws::lambdas::Response;
use vp_aws::s3::{ObjectStore, StoreError};
use vp_jobs::records::{JobResult, ReasonCode, State, Submitted};
use vp_jobs::{JobId, Plan, keys};
use vp_store::transcoder::create_transcoder;
use vp_store::{ClusterStore, jobs};
use vp_transcode::{Failure, Transcoder, planning};

use crate::invoke::Invoke;
use crate::probe::RemoteFfprobe;
use crate::produce;
use crate::screening::find_reason_to_ignore;
use crate::settings::Settings;

const MAX_ATTEMPTS: u32 = 3;
/// Planning also counts a lasting refusal of S3 as an interruption, so those retries are limited.
const MAX_INTERRUPTIONS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// After a failure, only deferred uploads try Kafka for this long, so that the others do not each
/// wait for the timeout.
const KAFKA_PAUSE: Duration = Duration::from_secs(60);
/// By then the driver lets tasks read the upload instead (`block_timeout_s` in its `upload.py`).
const DEFERRED_KAFKA_TIMEOUT: Duration = Duration::from_secs(120);

/// What has become of an upload. None of these needs another attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The job has a plan, so the driver can run it.
    Planned { job: JobId },
    /// The job has a plan, but Kafka lacks its blocks. The caller must queue it for
    /// [`Ingester::send_deferred`].
    Deferred { job: JobId },
    /// The job had already ended, so nothing was done.
    Closed { job: JobId },
    /// The job has ended without a plan.
    Refused { job: JobId, reason: String },
    /// The object or its job no longer exists.
    Gone,
}

/// The handler of the Lambda `ingest`.
pub struct Ingester {
    store: ObjectStore,
    transcoder: Transcoder,
    settings: Settings,
    lambda: Box<dyn Invoke>,
    kafka_failed_at: Cell<Option<Instant>>,
}

impl Ingester {
    pub fn new(store: ObjectStore, lambda: Box<dyn Invoke>, settings: Settings) -> Self {
        let transcoder = create_transcoder(store.clone(), settings.results_bucket.clone());
        Self { store, transcoder, settings, lambda, kafka_failed_at: Cell::new(None) }
    }

    /// Plans an upload and sends it to Kafka. It waits for AWS until `deadline`.
    /// `attempt` counts from 1, and a job that has no plan after the third attempt fails.
    ///
    /// # Errors
    /// The infrastructure has failed, and the caller must make another attempt.
    pub async fn ingest(
        &self,
        attempt: u32,
        bucket: &str,
        key: &str,
        deadline: Instant,
    ) -> anyhow::Result<Outcome> {
        let mut interruptions = 0;
        let mut may_retry = |error: &anyhow::Error| {
            interruptions += u32::from(error.is::<Failure>());
            is_transient(error) && interruptions <= MAX_INTERRUPTIONS
        };

        // Failing would use up an attempt, and SQS would hide the upload for 15 minutes.
        loop {
            match Box::pin(self.try_ingest(attempt, bucket, key, deadline)).await {
                Err(error) if may_retry(&error) && Instant::now() + RETRY_DELAY < deadline => {
                    tracing::info!(key, error = format!("{error:#}"), "trying again");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                result => return result,
            }
        }
    }

    async fn try_ingest(
        &self,
        attempt: u32,
        bucket: &str,
        key: &str,
        deadline: Instant,
    ) -> anyhow::Result<Outcome> {
        let results = &self.settings.results_bucket;
        let Some(submitted) = jobs::identify_event(&self.store, results, bucket, key).await? else {
            return Ok(Outcome::Gone);
        };
        if self.has_ended(&submitted.job).await? {
            return Ok(Outcome::Closed { job: submitted.job });
        }
        if attempt > MAX_ATTEMPTS {
            // The last attempt has crashed or timed out.
            return self.give_up(submitted.job).await;
        }

        // The last attempt leaves probing to a worker, because the earlier ones may have exceeded
        // Lambda's limits of time, memory or disk. A batch's item is probed only once, because each
        // failed attempt holds up the items of all batches behind it in the queue.
        let is_batch = submitted.input.batch_item().is_some();
        let is_last_attempt = attempt == MAX_ATTEMPTS;
        let probes = if is_batch { attempt == 1 } else { !is_last_attempt };
        let mut settings = planning::Settings { probes, ..self.settings.planning };

        let mut result = Box::pin(self.plan_and_send(&submitted, settings, deadline)).await;
        // A second try tells a file that crashes ffprobe from a Lambda that was killed. Failing the
        // attempt instead would make SQS hold up the owner's other uploads.
        for probes in [probes, false] {
            let Err(error) = &result else { break };
            if !matches!(error.downcast_ref(), Some(Failure::Crashed(_) | Failure::Exhausted(_))) {
                break;
            }
            tracing::info!(key, probes, error = format!("{error:#}"), "planning again");
            settings.probes = probes;
            result = Box::pin(self.plan_and_send(&submitted, settings, deadline)).await;
        }

        match result {
            Err(error) if is_last_attempt && !is_transient(&error) => {
                tracing::error!(key, error = format!("{error:#}"), "giving up");
                self.give_up(submitted.job).await
            }
            result => result,
        }
    }

    async fn plan_and_send(
        &self,
        submitted: &Submitted,
        settings: planning::Settings,
        deadline: Instant,
    ) -> anyhow::Result<Outcome> {
        let job = submitted.job.clone();
        let started = Instant::now();
        let bucket = &self.settings.results_bucket;
        let plan_key = keys::plan(&job);
        let cancel_key = keys::cancel(&job);
        let cluster_bucket = self.settings.cluster_bucket.clone();
        let recipes = ClusterStore { objects: self.store.clone(), bucket: cluster_bucket };
        let (stored_plan, is_cancelled, recipe) = tokio::join!(
            self.store.find(bucket, &plan_key),
            self.exists(&cancel_key),
            recipes.load_for_job(submitted),
        );

        if let Some((json, _)) = stored_plan? {
            let Ok(plan) = serde_json::from_slice(&json) else {
                // The driver fails the job. An error would hold up the owner's other uploads.
                return Ok(Outcome::Planned { job });
            };
            return self.send(plan).await;
        }
        if is_cancelled? {
            let reason = "The job was cancelled before it was planned.".to_owned();
            return self.refuse(JobResult::before_plan(job, State::Cancelled, reason)).await;
        }

        let recipe = match recipe {
            Ok(recipe) => recipe,
            Err(vp_store::Error::Recipe(error)) => {
                let reason = format!("The job cannot be planned: {}.", error.describe_for_owner());
                return self.fail(job, ReasonCode::BadRecipe, reason).await;
            }
            Err(error) => return Err(error).context("recipe"),
        };

        let ffprobe = RemoteFfprobe {
            store: &self.store,
            lambda: &*self.lambda,
            name: &self.settings.probe_lambda,
            batch: submitted.input.batch_item().map(|item| item.batch.as_str()),
            deadline,
        };
        if let Some(item) = submitted.input.batch_item().filter(|_| settings.probes)
            && let Some(reason) =
                find_reason_to_ignore(&self.store, &ffprobe, item, settings.limits).await?
        {
            let refusal = JobResult::from_refusal(job, ReasonCode::BadInput, reason);
            return self.announce_refusal(JobResult { is_ignored: true, ..refusal }).await;
        }

        match self.transcoder.plan(submitted, recipe, settings, &ffprobe).await {
            Ok(plan) => {
                tracing::info!(%job, ms = started.elapsed().as_millis(), "video is planned");
                self.send(plan).await
            }
            Err(Failure::Bad(reason)) => self.fail(job, ReasonCode::BadInput, reason.0).await,
            Err(Failure::Cancelled) => Ok(Outcome::Gone),
            Err(failure) => Err(failure.into()),
        }
    }

    async fn send(&self, plan: Plan) -> anyhow::Result<Outcome> {
        let job = plan.job.clone();
        // The record of such a job only announces it, and the driver also finds it by itself.
        let bypasses_kafka = plan.upload().map_or(true, |upload| upload.block_sha256.is_empty());

        let is_paused = self.kafka_failed_at.get().is_some_and(|at| at.elapsed() < KAFKA_PAUSE);
        let is_sent = !is_paused && self.produce(plan, self.settings.kafka_timeout).await?;
        if is_sent || bypasses_kafka {
            Ok(Outcome::Planned { job })
        } else {
            Ok(Outcome::Deferred { job })
        }
    }

    /// Sends the blocks of a deferred job, and waits for AWS until `deadline`. It never fails,
    /// because SQS would then hold back all deferred jobs, and tasks can read the upload instead.
    pub async fn send_deferred(&self, job: &JobId, deadline: Instant) {
        while let Err(error) = self.try_send_deferred(job).await {
            tracing::info!(%job, error = format!("{error:#}"), "deferred blocks were not sent");
            if !is_transient(&error) || Instant::now() + DEFERRED_KAFKA_TIMEOUT >= deadline {
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn try_send_deferred(&self, job: &JobId) -> anyhow::Result<()> {
        let bucket = &self.settings.results_bucket;
        if !self.has_ended(job).await?
            && let Some(plan) = self.store.read(bucket, &keys::plan(job)).await?
        {
            self.produce(plan, DEFERRED_KAFKA_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Invokes `produce`, and returns whether Kafka has acknowledged every block.
    async fn produce(&self, plan: Plan, retry_for: Duration) -> anyhow::Result<bool> {
        let job = plan.job.clone();
        let payload = serde_json::to_vec(&produce::Event { plan: Some(plan), retry_for })?;

        match self.lambda.invoke(&self.settings.produce_lambda, None, payload).await? {
            Response::Returned(_) => {
                self.kafka_failed_at.set(None);
                Ok(true)
            }
            Response::Failed(error) => {
                tracing::info!(%job, %error, "the Lambda `produce` has failed");
                self.kafka_failed_at.set(Some(Instant::now()));
                Ok(false)
            }
        }
    }

    async fn give_up(&self, job: JobId) -> anyhow::Result<Outcome> {
        // The plan is enough for the driver, because tasks read the upload if blocks are missing.
        if self.exists(&keys::plan(&job)).await? {
            return Ok(Outcome::Planned { job });
        }

        let reason = format!(
            "The cluster could not take in the video, in {MAX_ATTEMPTS} attempts. Try the job \
             again; if it fails again, ask the operator to read the log of the ingest Lambda."
        );
        self.fail(job, ReasonCode::Unavailable, reason).await
    }

    async fn fail(&self, job: JobId, code: ReasonCode, reason: String) -> anyhow::Result<Outcome> {
        self.announce_refusal(JobResult::from_refusal(job, code, reason)).await
    }

    async fn announce_refusal(&self, result: JobResult) -> anyhow::Result<Outcome> {
        let marker = keys::refused(result.job.as_str());
        let outcome = self.refuse(result).await?;

        // The job may be closed before the driver has seen it. Without the marker, it is only
        // missing from the driver's counters and log.
        let bucket = &self.settings.results_bucket;
        if let Err(error) = self.store.put(bucket, &marker, "".into(), "text/plain").await {
            tracing::info!(marker, %error, "the refusal was not announced");
        }
        Ok(outcome)
    }

    /// Ends a job that has no plan, unless it has already ended.
    async fn refuse(&self, result: JobResult) -> anyhow::Result<Outcome> {
        jobs::refuse(&self.store, &self.settings.results_bucket, &result).await?;
        Ok(Outcome::Refused { job: result.job, reason: result.reason.unwrap_or_default() })
    }

    async fn has_ended(&self, job: &JobId) -> anyhow::Result<bool> {
        let bucket = &self.settings.results_bucket;
        let result = self.store.read_intact::<JobResult>(bucket, &keys::result(job)).await?;
        Ok(result.is_some_and(|result| result.state.is_final()))
    }

    async fn exists(&self, key: &str) -> anyhow::Result<bool> {
        Ok(self.store.find(&self.settings.results_bucket, key).await?.is_some())
    }
}

fn is_transient(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(StoreError::Unreachable { .. }))
        || matches!(error.downcast_ref(), Some(vp_store::Error::S3(StoreError::Unreachable { .. })))
        || matches!(error.downcast_ref(), Some(CloudError::Unreachable { .. }))
        || matches!(error.downcast_ref(), Some(Failure::Interrupted(_)))
}
