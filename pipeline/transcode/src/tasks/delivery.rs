//! Delivers the outputs of a batch's job to its destination.
//!
//! Such a job *stages* its outputs among its intermediate files, so nothing reaches the destination
//! before all are complete, and no second copy stays. The task that finishes the job also delivers.

use futures::{StreamExt, stream};
use vp_jobs::keys;
use vp_jobs::location::Location;
use vp_jobs::records::Output;
use vp_jobs::tasks::{Finished, Outcome, Task};
use vp_media::model::task::Work;
use vp_media::model::warning::{Warning, WarningCode};

use super::attempt::Attempt;
use crate::failure::Failure;
use crate::upload::UploadReader;

/// This report lists the outputs that wait for the captions.
const BEFORE_CAPTIONS_REPORT: &str = "before-captions";
/// This report lists all outputs, for the task `deliver`.
const UNDELIVERED_REPORT: &str = "undelivered";
/// Each file may occupy `Transcoder::part_bytes` of memory.
const CONCURRENT_FILES: usize = 4;
/// The warning about leftover files names this many of them.
const MAX_LEFTOVER_NAMES: usize = 10;

/// Files are delivered in this order, so that none refers to one that is still missing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Media,
    /// The WebVTT file of thumbnails refers to images.
    WebVtt,
    MediaPlaylists,
    /// These are the master playlists of HLS and the manifests of DASH.
    Manifests,
}

/// Delivers the outputs if `outcome` finishes a job with a destination. Returns what the driver
/// gets instead, which lists no outputs because the results bucket keeps none.
pub async fn deliver_if_finished(
    attempt: &Attempt<'_>,
    work: &Work,
    mut outcome: Outcome,
) -> Result<Outcome, Failure> {
    let Some(destination) = &attempt.plan.destination else { return Ok(outcome) };
    let Some(mut finished) = outcome.finished.take() else { return Ok(outcome) };
    let report_key = |name| keys::report(attempt.job, name);

    // The driver gets no result before the captions, because the job could then no longer fail.
    if !outcome.stages.is_empty() {
        attempt.store.write_json(&report_key(BEFORE_CAPTIONS_REPORT), &finished).await?;
        return Ok(outcome);
    }
    if matches!(work, Work::Captions(_)) {
        finished = attempt.read_report::<Finished>(BEFORE_CAPTIONS_REPORT).await?.merge(finished);
    }

    match deliver(attempt, &finished.outputs, destination).await {
        Ok(leftovers) => {
            if !leftovers.is_empty() {
                finished.warnings.push(warn_about_leftovers(&leftovers));
            }
            outcome.finished = Some(Finished { outputs: Vec::new(), ..finished });
        }
        Err(Failure::Cancelled) => return Err(Failure::Cancelled),
        Err(failure) if *work == Work::Deliver => return Err(failure),
        // If this task failed, the video might be transcoded again. So a task of its own retries.
        Err(_) => {
            attempt.store.write_json(&report_key(UNDELIVERED_REPORT), &finished).await?;
            attempt.ensure_open().await?;
            outcome.stages = vec![vec![Task::new("deliver", 0.0, Work::Deliver)]];
        }
    }
    Ok(outcome)
}

/// Restores the outcome of the task whose delivery has failed.
pub async fn read_undelivered(attempt: &Attempt<'_>) -> Result<Outcome, Failure> {
    let finished = attempt.read_report(UNDELIVERED_REPORT).await?;
    Ok(Outcome { finished: Some(finished), ..Outcome::default() })
}

/// Returns the names of the other files in the directory.
///
/// An attempt can pause for any time, and must not then overwrite what a newer job has delivered.
/// So it first notes the ETags, then checks that its job is current, and writes only over those
/// ETags. A newer delivery makes either the check or the write fail.
async fn deliver(
    attempt: &Attempt<'_>,
    outputs: &[Output],
    directory: &Location,
) -> Result<Vec<String>, Failure> {
    let is_sample = attempt.plan.sample_factor.is_some();
    if is_sample {
        return Ok(Vec::new());
    }

    let destinations = attempt.transcoder.destinations.as_ref();
    let destinations = destinations.ok_or_else(|| Failure::missing("the client for deliveries"))?;
    let old_etags = destinations.list_etags(directory).await?;
    let leftovers = find_leftovers(old_etags.keys(), directory, outputs);
    let find_old_etag =
        |output: &Output| old_etags.get(&directory.key(&output.name)).map(String::as_str);

    let mut pending = Vec::new();
    for output in outputs {
        if find_old_etag(output).is_none() || !destinations.is_delivered(output, directory).await {
            pending.push(output);
        }
    }
    if pending.is_empty() {
        return Ok(leftovers);
    }
    ensure_current(attempt).await?;

    let phase_of = |output: &&Output| choose_phase(attempt, &output.name);
    pending.sort_by_key(phase_of);
    for files in pending.chunk_by(|left, right| phase_of(left) == phase_of(right)) {
        let copies = stream::iter(files)
            .map(|output| destinations.deliver(output, directory, find_old_etag(output)));
        // The others go on after a failure, because a dropped copy would leave its parts behind.
        let results: Vec<_> = copies.buffer_unordered(CONCURRENT_FILES).collect().await;
        results.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(leftovers)
}

fn find_leftovers<'a>(
    keys: impl Iterator<Item = &'a String>,
    directory: &Location,
    outputs: &[Output],
) -> Vec<String> {
    keys.filter_map(|key| key.strip_prefix(&directory.prefix))
        // S3 allows both `a` and `a/b` as sources, so a subdirectory belongs to another video.
        .filter(|name| !name.is_empty() && !name.contains('/'))
        .filter(|name| outputs.iter().all(|output| output.name != *name))
        .map(str::to_owned)
        .collect()
}

fn warn_about_leftovers(names: &[String]) -> Warning {
    let mut list = names[..names.len().min(MAX_LEFTOVER_NAMES)].join(", ");
    if names.len() > MAX_LEFTOVER_NAMES {
        list += &format!(" and {} more", names.len() - MAX_LEFTOVER_NAMES);
    }

    let message = format!(
        "The destination still has files from an earlier delivery, which may be outdated: {list}. \
         Delete them unless you need them."
    );
    Warning::new(WarningCode::LeftoverFiles, message)
}

/// Fails if the job is closed or cancelled, or if its source was replaced or deleted.
async fn ensure_current(attempt: &Attempt<'_>) -> Result<(), Failure> {
    attempt.ensure_wanted().await?;
    UploadReader::new(attempt.store, &attempt.plan.upload()?.object).read(0..1).await?;
    Ok(())
}

fn choose_phase(attempt: &Attempt<'_>, file_name: &str) -> Phase {
    let is_named_in_recipe = attempt.plan.outputs.iter().any(|output| output.name == file_name);
    match file_name.rsplit('.').next() {
        Some("m3u8") if is_named_in_recipe => Phase::Manifests,
        Some("mpd") => Phase::Manifests,
        Some("m3u8") => Phase::MediaPlaylists,
        Some("vtt") => Phase::WebVtt,
        _ => Phase::Media,
    }
}
