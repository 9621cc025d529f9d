//! Encodes the segments of a broadcast, and sums them up when it has ended.

use std::collections::BTreeSet;
use std::fs;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use vp_jobs::tasks::Task;
use vp_jobs::{hash, keys};
use vp_media::encode::command::LiveInputs;
use vp_media::encode::files::{AUDIO_INPUT, INPUT};
use vp_media::live;
use vp_media::model::live_chunk::{LiveChunk, Totals};
use vp_media::model::losses::{Loss, Losses};
use vp_media::model::renditions::Renditions;
use vp_media::model::source::Source;
use vp_media::package::collect::{Artifact, Collector};
use vp_media::package::hls::{LIVE, LIVE_PREFIX, write_live_master};
use vp_media::package::report::Report;

use super::attempt::Attempt;
use crate::failure::Failure;
use crate::live::is_end_marker;
use crate::store::CONCURRENT_REQUESTS;

/// Joins the blocks with a chunk's input. Returns `None` if one is missing or has wrong content.
pub async fn read_input(
    attempt: &Attempt<'_>,
    blocks: &[u64],
    sha256: &str,
) -> Result<Option<Vec<u8>>, Failure> {
    let read =
        async |block: &u64| attempt.store.get(&keys::block(attempt.job, &block.to_string())).await;
    let contents = try_join_all(blocks.iter().map(read)).await?;
    let input = contents.into_iter().flatten().collect::<Vec<_>>().concat();
    Ok((hash::digest(&input) == sha256).then_some(input))
}

/// Encodes one segment. Lost or damaged input must not fail the broadcast, so black frames or
/// silence take its place.
pub async fn encode_chunk(
    attempt: &Attempt<'_>,
    chunk: &LiveChunk,
    input: Option<Vec<u8>>,
    dropped_renditions: usize,
) -> Result<(), Failure> {
    let (video, audio) = input
        .as_ref()
        .and_then(|input| input.split_at_checked(chunk.video_bytes as usize))
        .unwrap_or_default();
    fs::write(attempt.tools.scratch.path(INPUT), video)?;
    fs::write(attempt.tools.scratch.path(AUDIO_INPUT), audio)?;

    let available = LiveInputs { has_video: !video.is_empty(), has_audio: !audio.is_empty() };
    let mut result = encode_inputs(attempt, chunk, dropped_renditions, available).await;
    let mut has_lost_input = input.is_none();
    for inputs in list_fallbacks(available) {
        if matches!(result, Err(Failure::Bad(_) | Failure::Crashed(_))) && attempt.try_degrade() {
            result = encode_inputs(attempt, chunk, dropped_renditions, inputs).await;
            has_lost_input = true;
        }
    }

    let (mut report, artifacts) = result?;
    if has_lost_input {
        report.losses = Losses::default();
        report.losses.add(Loss::EmptySegments, 1);
    }
    if report.has_closed_captions {
        declare_closed_captions(attempt).await?;
    }
    attempt.store_results(&report, &artifacts).await
}

/// Replaces the master playlist, which was written before any frame was decoded.
async fn declare_closed_captions(attempt: &Attempt<'_>) -> Result<(), Failure> {
    let renditions = live::plan_renditions(&attempt.plan.spec.recipe, attempt.source()?)?;
    let master = write_live_master(&renditions, true);
    attempt.store.write(&keys::artifact(attempt.job, LIVE), master).await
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

async fn encode_inputs(
    attempt: &Attempt<'_>,
    chunk: &LiveChunk,
    dropped_renditions: usize,
    inputs: LiveInputs,
) -> Result<(Report, Vec<Artifact>), Failure> {
    let source = attempt.source()?;
    let renditions = live::plan_renditions(&attempt.plan.spec.recipe, source)?;
    let track = live::video_track(source)?;

    let commands = attempt.commands(source, &renditions);
    let arguments = commands.encode_live_chunk(track, chunk, dropped_renditions, inputs);
    let exit = attempt.tools.run_ffmpeg(arguments).await?;

    // The artifacts of all tasks share a prefix, so that the web app can compute their names.
    let collector = Collector::new(source, &renditions, &attempt.tools.scratch, LIVE_PREFIX);
    let (mut report, artifacts) = collector.collect_live_chunk(track, chunk, dropped_renditions)?;
    report.losses.add(Loss::DamagedSegments, exit.has_skipped_packets.into());
    report.has_closed_captions = exit.has_closed_captions;
    Ok((report, artifacts))
}

pub struct EndedBroadcast {
    /// The planned source, with its final duration and with warnings about what was lost.
    pub source: Source,
    pub renditions: Renditions,
    /// The task of each segment, in order.
    pub task_names: Vec<String>,
}

pub async fn read_ended_broadcast(attempt: &Attempt<'_>) -> Result<EndedBroadcast, Failure> {
    let planned_source = attempt.source()?;
    let renditions = live::plan_renditions(&attempt.plan.spec.recipe, planned_source)?;
    let Some(last_chunk) = attempt.transcoder.read_last_chunk(attempt.job).await? else {
        return Err(Failure::Broken("the broadcast has no segment".to_owned()));
    };
    let task_names = (0..=last_chunk.number).map(LiveChunk::task_name).collect();
    let duration_s = last_chunk.start_s() + last_chunk.video_s();

    // If live ingest never returns, the driver ends the broadcast without the marker.
    let has_ingest_failed = !is_end_marker(&last_chunk);
    let Totals { frames, highest_rate, mut losses } = last_chunk.totals;
    losses.add(Loss::IngestFailures, has_ingest_failed.into());

    let mut source = live::with_duration(planned_source, duration_s, frames, highest_rate);
    source.warnings = losses.explain();
    Ok(EndedBroadcast { source, renditions, task_names })
}

/// Finds the tasks of the segments that were skipped, or encoded without some renditions.
pub async fn find_unfinished_tasks(
    attempt: &Attempt<'_>,
    broadcast: &EndedBroadcast,
) -> Result<Vec<Task>, Failure> {
    let job = attempt.job;
    let reports: BTreeSet<_> =
        attempt.store.list(&keys::report(job, "")).await?.into_iter().collect();
    let reads = broadcast
        .task_names
        .iter()
        .enumerate()
        .filter(|(_, name)| !reports.contains(&keys::report(job, name)))
        .map(|(number, _)| attempt.transcoder.read_segment(job, number));

    let segments = stream::iter(reads).buffered(CONCURRENT_REQUESTS);
    segments.map_ok(|segment| segment.task).try_collect().await
}
