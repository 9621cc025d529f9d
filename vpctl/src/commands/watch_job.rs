//! Waits for a job, and shows its progress as a bar or as lines.

use std::time::Duration;

use indicatif::MultiProgress;
use vp_cloud::s3::StoreError;
use vp_jobs::JobId;

use super::results::{self, Job};
use crate::context::Pipeline;
use crate::failure::Failure;
use crate::terminal::{Screen, counts_segments, segments_bar};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns when the job is over. Tries again if the store does not answer.
pub async fn until_over(
    pipeline: &Pipeline,
    job: &JobId,
    name: &str,
    bars: &MultiProgress,
    screen: &Screen,
) -> Result<Job, Failure> {
    let bar = segments_bar(bars, name);
    let mut printed = None;
    loop {
        match results::read(pipeline, job).await {
            Ok(view) => {
                bar.set_message(state(&view));
                if let Some(total) = view.segments_total {
                    counts_segments(&bar, view.segments_done, total);
                }
                // One line for each state, and for each tenth of the segments.
                let tenths =
                    (view.segments_done * 10).checked_div(view.segments_total.unwrap_or(0));
                let step = Some((state(&view), tenths.unwrap_or(0)));
                if !screen.is_live() && printed != step {
                    let count = view.segments().map(|count| format!(", {count} segments"));
                    screen.note(&format!("{name}: {}{}", state(&view), count.unwrap_or_default()));
                    printed = step;
                }
                if view.is_over() {
                    bar.finish_and_clear();
                    return Ok(view);
                }
            }
            Err(Failure::Store(StoreError::Unreachable { .. })) => bar.set_message("no answer"),
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The job's state, with the reason why it makes no progress, or with the percentage for a video
/// that is transcoded as a whole.
fn state(view: &Job) -> String {
    match (view.state.as_str(), &view.reason, view.progress) {
        (_, _, Some(progress)) if view.lacks_only_captions() => {
            format!("the video is ready; captions, {:.0} %", progress * 100.0)
        }
        ("queued" | "processing", Some(reason), _) => {
            format!("waiting ({})", reason.trim_end_matches('.'))
        }
        ("processing", None, Some(progress)) => format!("processing, {:.0} %", progress * 100.0),
        (state, ..) => state.to_owned(),
    }
}
