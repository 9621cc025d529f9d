//! Waits for a job, and shows its progress as a bar or as lines.

use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar};
use vp_aws::s3::StoreError;
use vp_jobs::{JobId, keys};
use vp_store::Store;
use vp_store::jobs::{self, Job, JobState};

use crate::failure::Failure;
use crate::terminal::{Screen, add_chunks_bar, set_chunk_progress};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Reading a job takes six requests, but one tells whether it has ended, so that is asked more.
const END_CHECKS_PER_POLL: u32 = 6;

/// Polls a job until it has finished. It keeps trying while S3 does not respond.
pub async fn wait_until_finished(
    store: &Store,
    id: &JobId,
    name: &str,
    bars: &MultiProgress,
    screen: &Screen,
) -> Result<Job, Failure> {
    let bar = add_chunks_bar(bars, name);
    let mut printed_step = None;
    loop {
        let job = read_when_reachable(store, id, &bar).await?;
        let state = describe_state(&job);
        bar.set_message(state.clone());
        if let Some(total) = job.chunks_total {
            set_chunk_progress(&bar, job.chunks_done, total);
        }

        // Without a terminal, each state and each tenth of the chunks gets one line.
        let tenths = (job.chunks_done * 10).checked_div(job.chunks_total.unwrap_or(0));
        let step = Some((state.clone(), tenths.unwrap_or(0)));
        if !screen.can_draw_bars() && printed_step != step {
            let chunks = job.format_chunks().map(|count| format!(", {count} chunks"));
            screen.note(&format!("{name}: {state}{}", chunks.unwrap_or_default()));
            printed_step = step;
        }

        if job.is_finished() {
            bar.finish_and_clear();
            return Ok(job);
        }
        wait_for_next_poll(store, id).await;
    }
}

/// Waits for [`POLL_INTERVAL`], unless the job is closed sooner or S3 fails.
async fn wait_for_next_poll(store: &Store, id: &JobId) {
    for _ in 0..END_CHECKS_PER_POLL {
        tokio::time::sleep(POLL_INTERVAL / END_CHECKS_PER_POLL).await;
        let closed = store.objects.head(&store.results, &keys::closed(id)).await;
        if !matches!(closed, Err(StoreError::NotFound { .. })) {
            return;
        }
    }
}

async fn read_when_reachable(store: &Store, id: &JobId, bar: &ProgressBar) -> Result<Job, Failure> {
    loop {
        match jobs::read(store, id).await {
            Err(StoreError::Unreachable { .. }) => bar.set_message("no response"),
            result => return Ok(result?),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Describes the job's state, with the reason why it waits or the percentage of an unchunked job.
fn describe_state(job: &Job) -> String {
    match (job.state, &job.reason, job.progress) {
        (_, _, Some(progress)) if job.lacks_only_captions() => {
            format!("the video is ready; captions, {:.0} %", progress * 100.0)
        }
        (JobState::Queued | JobState::Processing, Some(reason), _) => {
            format!("waiting ({})", reason.trim_end_matches('.'))
        }
        (JobState::Processing, None, Some(progress)) => {
            format!("processing, {:.0} %", progress * 100.0)
        }
        (state, ..) => state.to_string(),
    }
}
