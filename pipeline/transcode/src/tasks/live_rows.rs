//! Makes the rows of one segment of a broadcast.
//!
//! Followers read these rows at once, and a function need not be deterministic. So each output's
//! part is written only if it does not exist, and the final file is joined from the same objects.

use std::io::Read;

use serde::Deserialize;
use vp_jobs::keys;
use vp_jobs::tasks::{Outcome, Task};
use vp_media::encode::files::{INPUT, rows_file};
use vp_media::encode::live::LiveCommands;
use vp_media::live;
use vp_media::model::function::EntryPoint;
use vp_media::model::renditions::Package;
use vp_media::model::task::Extent;
use vp_media::package::collect::MAX_ROWS_BYTES;
use vp_media::package::report::Report;

use super::attempt::Attempt;
use super::function::{self, FunctionFailure};
use super::live_input::{fetch_surroundings, fetch_video};
use crate::failure::Failure;
use crate::live::require_chunk;
use crate::runner::shorten;

const LOST_INPUT: &str =
    "A function got no frames, because they were lost or could not be decoded.";
const GIVEN_UP: &str = "A function could not run, because its task failed on every attempt. \
    It may need more memory than the workers have.";

pub async fn write_rows(
    attempt: &Attempt<'_>,
    task: &Task,
    number: u64,
) -> Result<Outcome, Failure> {
    // A new driver repeats the tasks that were done out of order.
    if attempt.find_report::<Report>(attempt.name).await?.is_some() {
        return Ok(Outcome::default());
    }

    let source = attempt.source()?;
    let renditions = live::plan_renditions(&attempt.plan.spec.recipe, source)?;
    let segment = attempt.transcoder.read_segment(attempt.job, number).await?;
    let chunk = require_chunk(&segment)?;

    // The driver takes the blocks from a task that it has given up.
    let gap_reason = if task.blocks.is_empty() {
        Some(GIVEN_UP)
    } else {
        let has_video = fetch_video(attempt, &segment, INPUT).await?;
        (!has_video).then_some(LOST_INPUT)
    };
    let around = fetch_surroundings(attempt, &renditions, chunk, EntryPoint::Rows).await?;
    let job = attempt.commands(source, &renditions);
    let commands = LiveCommands { job, track: live::video_track(source)?, around: &around };

    let mut report = Report::default();
    let mut first_failure = None;
    for index in renditions.find_functions(EntryPoint::Rows) {
        let (mut rows, mut failure) = call_function(attempt, &commands, index, gap_reason).await?;

        let package = Package::Rows { function: index };
        for (name, _) in renditions.packages.iter().filter(|(_, other)| *other == package) {
            let key = keys::live_rows(attempt.job, name, &number.to_string());
            if !attempt.store.put_if_absent(&key, rows.clone().into()).await? {
                rows = attempt.store.require(&key).await?.into();
                failure = find_gap(&rows);
            }
            if !rows.is_empty() {
                let artifact = key.trim_start_matches(&keys::artifact(attempt.job, ""));
                report.rows.insert(index, Extent::from_artifact(artifact, rows.len() as u64));
            }
        }
        first_failure = first_failure.or(failure);
    }

    report.function_failure = first_failure.as_ref().map(|failure| failure.reason.clone());
    attempt.store_report(&report).await?;
    Ok(first_failure.map(FunctionFailure::into_outcome).unwrap_or_default())
}

/// Finds the first failure in the rows of another attempt, which may have died before its report.
fn find_gap(rows: &[u8]) -> Option<FunctionFailure> {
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
