//! Runs one task of a job. A task stores its artifacts and then a report, which later tasks read.

mod attempt;
mod captions;
mod encode;
mod live;
mod loudness;
mod outputs;
mod speech_to_text;

use std::time::{Duration, Instant};

use vp_jobs::tasks::{Outcome, Request};
use vp_jobs::{JobId, keys};
use vp_media::model::task::Work;

use self::attempt::Attempt;
use crate::failure::Failure;
use crate::transcoder::Transcoder;

/// A cancelled job's ffmpegs end after about this time. Each check costs a request to the store.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Transcoder {
    /// Runs a task. If the future is dropped, ffmpeg is killed and the temporary files are deleted.
    pub async fn run(&self, request: &Request) -> Outcome {
        let started_at = Instant::now();
        let result = tokio::select! {
            result = Box::pin(self.dispatch(request)) => result,
            () = self.wait_for_cancellation(&request.plan.job) => Err(Failure::Cancelled),
        };

        let outcome = result.unwrap_or_else(|failure| Outcome {
            state: failure.task_state(),
            reason: Some(failure.to_string()),
            ..Outcome::default()
        });
        Outcome { spent_s: started_at.elapsed().as_secs_f64(), ..outcome }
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

    async fn dispatch(&self, request: &Request) -> Result<Outcome, Failure> {
        let attempt = &Attempt::new(self, request)?;
        match &request.task.work {
            Work::Video(chunk) => encode::encode_video_chunk(attempt, chunk).await?,
            Work::Audio(chunk) => encode::encode_audio_chunk(attempt, chunk).await?,
            Work::Unchunked => encode::encode_unchunked(attempt).await?,
            Work::Measure { chunk, pass } => loudness::measure_chunk(attempt, chunk, *pass).await?,
            Work::Gain { pass } => loudness::finish_pass(attempt, *pass).await?,
            Work::Live { chunk, sha256 } => {
                let input = live::read_input(attempt, &request.task.blocks, sha256).await?;
                live::encode_chunk(attempt, chunk, input, request.dropped_renditions).await?;
            }
            Work::Part(part) => outputs::write_part(attempt, part).await?,

            // These tasks can finish the job or add stages to it, so they have their own outcomes.
            Work::Assemble => return outputs::assemble(attempt).await,
            Work::Complete => return outputs::complete(attempt).await,
            Work::Captions(step) => return captions::run_step(attempt, *step).await,
        }
        Ok(Outcome { upload_bytes: attempt.upload_bytes(), ..Outcome::default() })
    }
}
