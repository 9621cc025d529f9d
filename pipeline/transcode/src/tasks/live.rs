//! Encodes the segments of a broadcast.

use std::fs;

use vp_jobs::keys;
use vp_jobs::tasks::{Outcome, Request};
use vp_media::encode::files::{AUDIO_INPUT, INPUT};
use vp_media::encode::live::{LiveCommands, LiveInputs};
use vp_media::live;
use vp_media::model::function::EntryPoint;
use vp_media::model::live_chunk::LiveChunk;
use vp_media::model::losses::{Loss, Losses};
use vp_media::model::renditions::Renditions;
use vp_media::package::collect::{Artifact, Collector};
use vp_media::package::hls::{LIVE, LIVE_PREFIX, write_live_master};
use vp_media::package::report::Report;

use super::attempt::Attempt;
use super::function::{self, FunctionFailure};
use super::live_input::{fetch_surroundings, read_input};
use crate::failure::Failure;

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
    // The driver takes the blocks from a task that it has given up. Otherwise they can include
    // those of later segments, which a transform waits for.
    let mut own_blocks = request.task.blocks.clone();
    if (own_blocks.is_empty() || attempt.plan.spec.recipe.transform.is_some())
        && let Some(segment) = attempt.transcoder.find_segment(attempt.job, chunk.number).await?
    {
        own_blocks = segment.task.blocks;
    }
    let is_given_up = request.task.blocks.is_empty() && !own_blocks.is_empty();

    let input = read_input(attempt, &own_blocks, sha256).await?;
    let (video, audio) = input
        .as_ref()
        .and_then(|input| input.split_at_checked(chunk.video_bytes as usize))
        .unwrap_or_default();
    // The video or its transform is the likely cause, so the audio gets another chance.
    let video = if is_given_up { &[] } else { video };
    fs::write(attempt.tools.scratch.path(INPUT), video)?;
    fs::write(attempt.tools.scratch.path(AUDIO_INPUT), audio)?;

    let source = attempt.source()?;
    let renditions = live::plan_renditions(&attempt.plan.spec.recipe, source)?;
    let around = fetch_surroundings(attempt, &renditions, chunk, EntryPoint::Transform).await?;
    let job = attempt.commands(source, &renditions);
    let commands = LiveCommands { job, track: live::video_track(source)?, around: &around };
    let encode = |inputs| encode_or_blacken(attempt, &commands, request.dropped_renditions, inputs);

    let available = LiveInputs {
        // Copied video is not decoded, so it cannot be why ffmpeg fails.
        has_video: !video.is_empty() && !renditions.copies_video(),
        has_audio: !audio.is_empty(),
    };
    let mut result = Box::pin(encode(available)).await;
    let mut has_lost_input = input.is_none() || is_given_up;
    for inputs in list_fallbacks(available) {
        let is_undecodable = matches!(result, Err(Failure::Bad(_) | Failure::Crashed(_)));
        if (is_given_up && result.is_err()) || (is_undecodable && attempt.try_degrade()) {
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

    let (init_segments, segments) =
        artifacts.into_iter().partition(|artifact| artifact.ranges.is_empty());
    store_shared_files(attempt, &renditions, &report, init_segments).await?;
    store_segments(attempt, &renditions, report, segments).await?;
    Ok(function_failure.map(FunctionFailure::into_outcome).unwrap_or_default())
}

/// Writes what players need for all segments, unless it exists. A broadcast can outlast these
/// files, because intermediate files expire.
async fn store_shared_files(
    attempt: &Attempt<'_>,
    renditions: &Renditions,
    report: &Report,
    init_segments: Vec<Artifact>,
) -> Result<(), Failure> {
    for Artifact { name, header, .. } in init_segments {
        let key = keys::artifact(attempt.job, &name);
        if attempt.store.get(&key).await?.is_none() {
            attempt.store.write(&key, header).await?;
        }
    }

    // Only decoding reveals closed captions, and not every segment has some.
    let has_captions = report.has_closed_captions && renditions.transform().is_none();
    let master = write_live_master(renditions, has_captions);
    let key = keys::artifact(attempt.job, LIVE);
    let stored = attempt.store.get(&key).await?;
    if stored.is_none_or(|stored| has_captions && stored != master) {
        attempt.store.write(&key, master).await?;
    }
    Ok(())
}

async fn store_segments(
    attempt: &Attempt<'_>,
    renditions: &Renditions,
    mut report: Report,
    artifacts: Vec<Artifact>,
) -> Result<(), Failure> {
    let segments = report.encoded.iter_mut().flat_map(|encoded| &mut encoded.segments);
    for (segment, artifact) in segments.zip(&artifacts) {
        segment.crc32 = Some(crc32fast::hash(&attempt.tools.scratch.read_artifact(artifact)?));
    }

    if renditions.transform().is_some() {
        attempt.store_video_results(renditions, report, artifacts).await
    } else {
        attempt.store_results(&report, &artifacts).await
    }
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
