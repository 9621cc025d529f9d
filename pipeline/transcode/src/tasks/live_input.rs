//! Fetches the input of a live chunk, and that of the neighbours which a function wants to see.

use std::fs;

use futures::future::try_join_all;
use vp_jobs::tasks::Segment;
use vp_jobs::{hash, keys};
use vp_media::encode::files::neighbour_file;
use vp_media::encode::live::LiveCommands;
use vp_media::live;
use vp_media::model::function::EntryPoint;
use vp_media::model::live_chunk::{LiveChunk, Surroundings};
use vp_media::model::renditions::Renditions;
use vp_media::model::task::Work;

use super::attempt::Attempt;
use crate::failure::Failure;
use crate::live::require_chunk;

/// No function reaches nearly so many segments.
const MAX_NEIGHBOURS: u64 = 90;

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

/// Writes the video of a segment to this file. Returns false if it has none, or if it is lost.
pub async fn fetch_video(
    attempt: &Attempt<'_>,
    segment: &Segment,
    file: &str,
) -> Result<bool, Failure> {
    let Work::Live { chunk, sha256 } = &segment.task.work else { return Ok(false) };
    let input = read_input(attempt, &segment.task.blocks, sha256).await?.unwrap_or_default();
    let video = input.get(..chunk.video_bytes as usize).unwrap_or_default();

    fs::write(attempt.tools.scratch.path(file), video)?;
    Ok(!video.is_empty())
}

/// Fetches the chunks that the functions with this entry point need beside `chunk`.
pub async fn fetch_surroundings<'a>(
    attempt: &Attempt<'_>,
    renditions: &Renditions,
    chunk: &'a LiveChunk,
    entry_point: EntryPoint,
) -> Result<Surroundings<'a>, Failure> {
    let mut around = Surroundings { chunk, neighbours: Vec::new() };
    if chunk.is_end_marker() || renditions.find_functions(entry_point).next().is_none() {
        return Ok(around);
    }

    // A neighbour with sparse frames widens the interval.
    let source = attempt.source()?;
    let track = live::video_track(source)?;
    let find_wanted = |around: &Surroundings<'_>| {
        let job = attempt.commands(source, renditions);
        LiveCommands { job, track, around }.find_decoded_ticks(entry_point)
    };

    let mut first = chunk.clone();
    while first.sent.previous_tick >= Some(find_wanted(&around).start)
        && chunk.number - first.number < MAX_NEIGHBOURS.min(chunk.number)
        && let Some(earlier) = fetch_neighbour(attempt, first.number - 1, &mut around).await?
    {
        first = earlier;
    }
    around.neighbours.reverse();

    let mut last = chunk.clone();
    while last.sent.ticks.end < find_wanted(&around).end
        && last.number - chunk.number < MAX_NEIGHBOURS
        && let Some(later) = fetch_neighbour(attempt, last.number + 1, &mut around).await?
    {
        last = later;
    }
    Ok(around)
}

/// Returns the chunk with this number if it exists, and makes it a neighbour if it has its video.
async fn fetch_neighbour(
    attempt: &Attempt<'_>,
    number: u64,
    around: &mut Surroundings<'_>,
) -> Result<Option<LiveChunk>, Failure> {
    let Some(segment) = attempt.transcoder.find_segment(attempt.job, number).await? else {
        return Ok(None);
    };

    let chunk = require_chunk(&segment)?;
    if fetch_video(attempt, &segment, &neighbour_file(number)).await? {
        around.neighbours.push(chunk.clone());
    }
    Ok(Some(chunk.clone()))
}
