//! Makes the rows of one segment of a broadcast.
//!
//! Followers read these rows at once, and a function need not be deterministic. So each output's
//! part is written only if it does not exist, and the archive is joined from the same objects.

use std::io::Read;

use serde::Deserialize;
use vp_jobs::keys;
use vp_jobs::tasks::Outcome;
use vp_media::encode::files::{INPUT, rows_file};
use vp_media::encode::live::LiveCommands;
use vp_media::live;
use vp_media::model::function::EntryPoint;
use vp_media::model::renditions::{Package, Renditions};
use vp_media::package::collect::MAX_ROWS_BYTES;

use super::attempt::Attempt;
use super::function::{self, FunctionFailure};
use super::live_input::LiveInput;
use crate::failure::Failure;
use crate::runner::shorten;

const LOST_INPUT: &str =
    "A function got no frames, because they were lost or could not be decoded.";
pub const EXPIRED_INPUT: &str =
    "The video was deleted before the function reached it. Allow more workers, or speed it up.";
const GIVEN_UP: &str = "A function could not run, because its task failed on every attempt. \
    It may need more memory than the workers have.";

pub async fn write_rows(
    attempt: &Attempt<'_>,
    number: u64,
    is_given_up: bool,
) -> Result<Outcome, Failure> {
    let source = attempt.source()?;
    let renditions = attempt.plan_live_renditions()?;
    let to_key = |name| keys::live_rows(attempt.job, name, &number.to_string());

    // A new driver repeats the tasks that were done out of order.
    let mut is_done = true;
    for (name, _) in list_rows_outputs(&renditions) {
        is_done = is_done && attempt.store.get(&to_key(name)).await?.is_some();
    }
    if is_done {
        return Ok(Outcome::default());
    }

    let mut input = LiveInput::new(attempt);
    // If the segment is gone, `pack` writes its gap.
    let Some((stored, _)) = input.fetch(number).await? else { return Ok(Outcome::default()) };
    let chunk = &stored.record.chunk;
    let gap_reason = if is_given_up {
        Some(GIVEN_UP)
    } else {
        (!input.write_video(chunk, INPUT).await?).then_some(LOST_INPUT)
    };
    let around = input.fetch_surroundings(&renditions, chunk, EntryPoint::Rows).await?;
    let job = attempt.commands(source, &renditions);
    let commands = LiveCommands { job, track: live::video_track(source)?, around: &around };

    let mut first_failure = None;
    for index in renditions.find_functions(EntryPoint::Rows) {
        let (mut rows, mut failure) = call_function(attempt, &commands, index, gap_reason).await?;

        for (name, _) in list_rows_outputs(&renditions).filter(|(_, function)| *function == index) {
            let key = to_key(name);
            if !attempt.store.put_if_absent(&key, rows.clone().into()).await? {
                rows = attempt.store.require(&key).await?.into();
                failure = find_gap(&rows);
            }
        }
        first_failure = first_failure.or(failure);
    }

    attempt.ensure_open().await?;
    Ok(first_failure.map(FunctionFailure::into_outcome).unwrap_or_default())
}

/// Lists the name of each `rows` output with the index of its function, in the order of the plan.
pub fn list_rows_outputs(renditions: &Renditions) -> impl Iterator<Item = (&str, usize)> {
    renditions.packages.iter().filter_map(|(name, package)| match package {
        Package::Rows { function } => Some((name.as_str(), *function)),
        _ => None,
    })
}

/// Finds the first failure in the rows of a segment.
pub fn find_gap(rows: &[u8]) -> Option<FunctionFailure> {
    #[derive(Deserialize)]
    struct GapRow {
        vp_gap: Gap,
    }
    #[derive(Deserialize)]
    struct Gap {
        reason: String,
    }

    let mut lines = rows.split(|byte| *byte == b'\n');
    let row = lines.find_map(|line| serde_json::from_slice::<GapRow>(line).ok())?;
    let cause = shorten(&row.vp_gap.reason);
    let reason = format!("A function failed: {}.", cause.trim_end_matches('.'));
    Some(FunctionFailure { reason, traceback: None })
}

/// Returns the rows of one function, and why they have a gap. With a `gap_reason` it is not called.
async fn call_function(
    attempt: &Attempt<'_>,
    commands: &LiveCommands<'_>,
    index: usize,
    gap_reason: Option<&str>,
) -> Result<(Vec<u8>, Option<FunctionFailure>), Failure> {
    let Some(pass) = commands.create_rows_pass(index) else { return Ok((Vec::new(), None)) };
    let fail_with = |reason: &str| FunctionFailure { reason: reason.to_owned(), traceback: None };
    if let Some(reason) = gap_reason {
        return Ok((commands.write_gap(index, reason), Some(fail_with(reason))));
    }

    let failure = match function::run_checked(attempt, pass).await {
        Ok((_, failure)) => {
            let mut rows = Vec::new();
            let file = attempt.tools.scratch.open_file(&rows_file(index))?;
            file.take(MAX_ROWS_BYTES).read_to_end(&mut rows)?;
            return Ok((rows, failure));
        }
        Err(Failure::Function { reason, traceback }) => FunctionFailure { reason, traceback },
        Err(Failure::Bad(_) | Failure::Crashed(_)) if attempt.try_degrade() => {
            fail_with(LOST_INPUT)
        }
        Err(failure) => return Err(failure),
    };
    Ok((commands.write_gap(index, &failure.reason), Some(failure)))
}
