//! Encodes the segments of a broadcast, and sums them up when it has ended.

use std::collections::BTreeSet;
use std::fs;

use futures::{StreamExt, TryStreamExt, stream};
use vp_jobs::keys;
use vp_jobs::tasks::{Outcome, Request, Task};
use vp_media::encode::files::{AUDIO_INPUT, INPUT};
use vp_media::encode::live::{LiveCommands, LiveInputs};
use vp_media::live;
use vp_media::model::function::EntryPoint;
use vp_media::model::live_chunk::{LiveChunk, Totals};
use vp_media::model::losses::{Loss, Losses};
use vp_media::model::renditions::Renditions;
use vp_media::model::source::Source;
use vp_media::package::collect::{Artifact, Collector};
use vp_media::package::hls::{LIVE, LIVE_PREFIX, write_live_master};
use vp_media::package::report::Report;

use super::attempt::Attempt;
use super::function::{self, FunctionFailure};
use super::live_input::{fetch_surroundings, read_input};
use crate::failure::Failure;
use crate::live::is_end_marker;
use crate::store::CONCURRENT_REQUESTS;

/// What the passes of a chunk have made.
struct Encoded {
    report: Report,
    artifacts: Vec<Artifact>,
    /// Why some or all frames are black.
    function_failure: Option<FunctionFailure>,
}

/// Encodes one segment. Lost or damaged input must not fail the broadcast, so black frames or
/// silence take its place.
pub async fn encode_chunk(
    attempt: &Attempt<'_>,
    request: &Request,
    chunk: &LiveChunk,
    sha256: &str,
) -> Result<Outcome, Failure> {
    // The task's blocks can include those of later segments, which its transform waits for.
    let own_blocks = match attempt.plan.spec.recipe.transform {
        Some(_) if !request.task.blocks.is_empty() => {
            attempt.transcoder.read_segment(attempt.job, chunk.number).await?.task.blocks
        }
        _ => request.task.blocks.clone(),
    };
    let input = read_input(attempt, &own_blocks, sha256).await?;
    let (video, audio) = input
        .as_ref()
        .and_then(|input| input.split_at_checked(chunk.video_bytes as usize))
        .unwrap_or_default();
    fs::write(attempt.tools.scratch.path(INPUT), video)?;
    fs::write(attempt.tools.scratch.path(AUDIO_INPUT), audio)?;

    let source = attempt.source()?;
    let renditions = live::plan_renditions(&attempt.plan.spec.recipe, source)?;
    let around = fetch_surroundings(attempt, &renditions, chunk, EntryPoint::Transform).await?;
    let job = attempt.commands(source, &renditions);
    let commands = LiveCommands { job, track: live::video_track(source)?, around: &around };
    let encode = |inputs| encode_or_blacken(attempt, &commands, request.dropped_renditions, inputs);

    let available = LiveInputs { has_video: !video.is_empty(), has_audio: !audio.is_empty() };
    let mut result = Box::pin(encode(available)).await;
    let mut has_lost_input = input.is_none();
    for inputs in list_fallbacks(available) {
        if matches!(result, Err(Failure::Bad(_) | Failure::Crashed(_))) && attempt.try_degrade() {
            result = Box::pin(encode(inputs)).await;
            has_lost_input = true;
        }
    }

    let Encoded { mut report, artifacts, function_failure } = result?;
    report.function_failure = function_failure.as_ref().map(|failure| failure.reason.clone());
    if has_lost_input {
        report.losses = Losses::default();
        report.losses.add(Loss::EmptySegments, 1);
    }

    if renditions.transform().is_some() {
        attempt.store_video_results(&renditions, report, artifacts).await?;
    } else {
        if report.has_closed_captions {
            // The master playlist was written before any frame was decoded.
            let master = write_live_master(&renditions, true);
            attempt.store.write(&keys::artifact(attempt.job, LIVE), master).await?;
        }
        attempt.store_results(&report, &artifacts).await?;
    }
    Ok(function_failure.map(FunctionFailure::into_outcome).unwrap_or_default())
}

/// Lists the ways to leave out some of the available inputs, the best one first.
fn list_fallbacks(available: LiveInputs) -> Vec<LiveInputs> {
    let only_video = LiveInputs { has_video: true, has_audio: false };
    let only_audio = LiveInputs { has_video: false, has_audio: true };
    let nothing = LiveInputs { has_video: false, has_audio: false };
    match (available.has_video, available.has_audio) {
        (true, true) => vec![only_video, only_audio, nothing],
        (true, false) | (false, true) => vec![nothing],
        (false, false) => Vec::new(),
    }
}

/// If the transform cannot go on, the segment is encoded without opening its video, so that no
/// unprocessed frame can get out.
async fn encode_or_blacken(
    attempt: &Attempt<'_>,
    commands: &LiveCommands<'_>,
    dropped_renditions: usize,
    inputs: LiveInputs,
) -> Result<Encoded, Failure> {
    let result = encode_inputs(attempt, commands, dropped_renditions, inputs).await;
    let Err(Failure::Function { reason, traceback }) = result else { return result };

    let only_audio = LiveInputs { has_video: false, ..inputs };
    let mut black = encode_inputs(attempt, commands, dropped_renditions, only_audio).await?;
    // No frame counts as undecodable, because none was tried.
    black.report.losses = Losses::default();
    Ok(Encoded { function_failure: Some(FunctionFailure { reason, traceback }), ..black })
}

async fn encode_inputs(
    attempt: &Attempt<'_>,
    commands: &LiveCommands<'_>,
    dropped_renditions: usize,
    inputs: LiveInputs,
) -> Result<Encoded, Failure> {
    let mut exits = Vec::new();
    let mut function_failure = None;
    for pass in commands.list_passes(dropped_renditions, inputs) {
        let (exit, failure) = function::run_checked(attempt, pass).await?;
        exits.push(exit);
        function_failure = failure;
    }

    // The artifacts of all tasks share a prefix, so that the web app can compute their names.
    let LiveCommands { job, track, around } = commands;
    let collector = Collector::new(job.source, job.renditions, &attempt.tools.scratch, LIVE_PREFIX);
    let (mut report, artifacts) =
        collector.collect_live_chunk(track, around.chunk, dropped_renditions)?;

    let is_damaged = exits.iter().any(|exit| exit.has_skipped_packets);
    report.losses.add(Loss::DamagedSegments, is_damaged.into());
    report.has_closed_captions = exits.iter().any(|exit| exit.has_closed_captions);
    Ok(Encoded { report, artifacts, function_failure })
}

pub struct EndedBroadcast {
    /// The planned source, with its final duration and with warnings about what was lost.
    pub source: Source,
    pub renditions: Renditions,
    /// The number of each segment with the name of its task, and then likewise for their rows.
    pub tasks: Vec<(u64, String)>,
}

pub async fn read_ended_broadcast(attempt: &Attempt<'_>) -> Result<EndedBroadcast, Failure> {
    let planned_source = attempt.source()?;
    let renditions = live::plan_renditions(&attempt.plan.spec.recipe, planned_source)?;
    let Some(last_chunk) = attempt.transcoder.read_last_chunk(attempt.job).await? else {
        return Err(Failure::Broken("the broadcast has no segment".to_owned()));
    };
    let numbers = 0..=last_chunk.number;
    let mut tasks: Vec<_> =
        numbers.clone().map(|number| (number, LiveChunk::task_name(number))).collect();
    if renditions.find_functions(EntryPoint::Rows).next().is_some() {
        let with_video =
            numbers.filter(|number| *number < last_chunk.number || !is_end_marker(&last_chunk));
        tasks.extend(with_video.map(|number| (number, LiveChunk::rows_task_name(number))));
    }
    let duration_s = last_chunk.start_s() + last_chunk.video_s();

    // If live ingest never returns, the driver ends the broadcast without the marker.
    let has_ingest_failed = !is_end_marker(&last_chunk);
    let Totals { frames, highest_rate, mut losses } = last_chunk.totals;
    losses.add(Loss::IngestFailures, has_ingest_failed.into());

    let mut source = live::with_duration(planned_source, duration_s, frames, highest_rate);
    source.warnings = losses.explain();
    Ok(EndedBroadcast { source, renditions, tasks })
}

/// Finds the tasks of the segments that were skipped, or lack some renditions or their rows.
pub async fn find_unfinished_tasks(
    attempt: &Attempt<'_>,
    broadcast: &EndedBroadcast,
) -> Result<Vec<Task>, Failure> {
    let job = attempt.job;
    let reports: BTreeSet<_> =
        attempt.store.list(&keys::report(job, "")).await?.into_iter().collect();
    let unfinished =
        broadcast.tasks.iter().filter(|(_, name)| !reports.contains(&keys::report(job, name)));

    let read_task = async |(number, name): &(u64, String)| {
        let segment = attempt.transcoder.read_segment(job, *number).await?;
        Ok(segment.rows.filter(|rows| rows.name == *name).unwrap_or(segment.task))
    };
    stream::iter(unfinished).map(read_task).buffered(CONCURRENT_REQUESTS).try_collect().await
}
