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
use crate::live::{is_end_marker, require_chunk};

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
    let mut around = Surroundings { chunk, previous: None, neighbours: Vec::new() };
    if is_end_marker(chunk) || renditions.find_functions(entry_point).next().is_none() {
        return Ok(around);
    }
    if let Some(number) = chunk.number.checked_sub(1) {
        let previous = attempt.transcoder.read_segment(attempt.job, number).await?;
        around.previous = Some(require_chunk(&previous)?.clone());
    }

    let source = attempt.source()?;
    let job = attempt.commands(source, renditions);
    let commands = LiveCommands { job, track: live::video_track(source)?, around: &around };
    let wanted = commands.find_decoded_ticks(entry_point);

    let mut first = chunk.clone();
    while first.number > 0 && wanted.start < first.ticks.start {
        let Some(earlier) = fetch_neighbour(attempt, first.number - 1, &mut around).await? else {
            break;
        };
        first = earlier;
    }
    around.neighbours.reverse();

    let mut last = chunk.clone();
    while last.ticks.end < wanted.end {
        let Some(later) = fetch_neighbour(attempt, last.number + 1, &mut around).await? else {
            break;
        };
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
    let key = keys::segment(attempt.job, &number.to_string());
    let Some(segment) = attempt.store.read_json::<Segment>(&key).await? else { return Ok(None) };

    let chunk = require_chunk(&segment)?;
    if fetch_video(attempt, &segment, &neighbour_file(number)).await? {
        around.neighbours.push(chunk.clone());
    }
    Ok(Some(chunk.clone()))
}
