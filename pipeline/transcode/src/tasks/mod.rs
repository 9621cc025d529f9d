//! Runs one task of a job. A task stores its artifacts and then a report, which later tasks read.

mod alpha;
mod attempt;
mod captions;
mod coverage;
mod delivery;
mod encode;
mod function;
mod indexing;
mod joining;
mod layout;
mod live;
mod live_input;
mod live_rows;
mod loudness;
mod outputs;
mod pack;
mod padding;
mod recording;
mod repackage;
mod speech_to_text;
mod trial;

use std::time::{Duration, Instant};

use vp_jobs::tasks::{Outcome, Request};
use vp_jobs::{JobId, keys};
use vp_media::model::task::Work;

use self::attempt::Attempt;
use crate::canary::wait_for_crawl;
use crate::failure::Failure;
use crate::transcoder::Transcoder;

/// A cancelled job's ffmpegs end within this time, even if no driver stops their tasks. Each check
/// costs a request to the store, from every core of the cluster.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_secs(4);

impl Transcoder {
    /// Runs a task. If the future is dropped, ffmpeg is killed and the temporary files are deleted.
    pub async fn run(&self, request: &Request) -> Outcome {
        let started_at = Instant::now();
        let is_foreign = request.plan.is_foreign();
        let result =
            self.try_run(request).await.map_err(|failure| failure.resolve_refusal(is_foreign));

        let outcome = result.unwrap_or_else(Failure::into_outcome);
        Outcome { spent_s: started_at.elapsed().as_secs_f64(), ..outcome }
    }

    async fn try_run(&self, request: &Request) -> Result<Outcome, Failure> {
        let attempt = &Attempt::new(self, request)?;
        let outcome = tokio::select! {
            result = Box::pin(Self::dispatch(attempt, request)) => result?,
            () = self.wait_for_cancellation(&request.plan.job) => return Err(Failure::Cancelled),
            failure = wait_for_crawl(&attempt.tools), if self.is_replaceable => return Err(failure),
        };

        // The worker does not cancel a delivery, because that would leave half a result. The driver
        // can still stop the task, and the next attempt or batch then delivers the rest.
        let delivery = delivery::deliver_if_finished(attempt, &request.task.work, outcome);
        let outcome = Box::pin(delivery).await?;
        Ok(Outcome { is_degraded: attempt.is_degraded(), ..outcome })
    }

    async fn wait_for_cancellation(&self, job: &JobId) {
        loop {
            tokio::time::sleep(CANCEL_CHECK_INTERVAL).await;
            // Errors are ignored, because a short outage must not cost the work that is done.
            if let Ok(Some(_)) = self.store.get(&keys::cancel(job)).await {
                return;
            }
        }
    }

    async fn dispatch(attempt: &Attempt<'_>, request: &Request) -> Result<Outcome, Failure> {
        match &request.task.work {
            Work::Index(part) => indexing::index_part(attempt, part).await?,
            Work::Plan { is_small } => indexing::plan(attempt, *is_small).await?,
            Work::Video(chunk) => encode::encode_video_chunk(attempt, chunk).await?,
            Work::Audio(chunk) => encode::encode_audio_chunk(attempt, chunk).await?,
            Work::Measure { chunk, pass } => loudness::measure_chunk(attempt, chunk, *pass).await?,
            Work::Gain { pass } => loudness::finish_pass(attempt, *pass).await?,
            Work::Part(part) => outputs::write_part(attempt, part).await?,
            // Such a job has nothing to encode, so `assemble` does all of its work.
            Work::Unchunked if request.plan.media_of.is_some() => {}

            // These tasks are done even if their function fails, and their outcomes say so.
            Work::Live { number } => return live::encode_segment(attempt, request, *number).await,
            Work::LiveRows { number } => {
                return live_rows::write_rows(attempt, *number, request.is_given_up).await;
            }

            Work::Pack => {
                let range = request.pack.as_ref().ok_or_else(|| Failure::missing("the range"))?;
                return pack::pack(attempt, range).await;
            }

            // These tasks can finish the job or add stages to it, so they have their own outcomes.
            Work::Unchunked => {
                let (report, artifacts) = encode::encode_unchunked(attempt).await?;
                let outcome = outputs::finish_unchunked(attempt, report, artifacts).await?;
                return Ok(Outcome { upload_bytes: attempt.upload_bytes(), ..outcome });
            }
            Work::Assemble => return outputs::assemble(attempt).await,
            Work::Complete => return outputs::complete(attempt).await,
            Work::Captions(step) => return captions::run_step(attempt, *step).await,
            Work::Deliver => return delivery::read_undelivered(attempt).await,
        }
        Ok(Outcome { upload_bytes: attempt.upload_bytes(), ..Outcome::default() })
    }
}
