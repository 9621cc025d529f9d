//! Encodes the segments that make all renditions of an HLS output begin and end together.

use vp_media::encode::command::Commands;
use vp_media::package::padding::{Padding, find_gaps};
use vp_media::package::report::Report;

use super::attempt::Attempt;
use crate::failure::Failure;

/// Fills each gap, and stores its segments as artifacts.
pub async fn fill_gaps(
    attempt: &Attempt<'_>,
    commands: &Commands<'_>,
    reports: &[Report],
) -> Result<Vec<Padding>, Failure> {
    let mut paddings = Vec::new();
    for gap in find_gaps(commands, reports)? {
        if let Some(neighbour) = &gap.neighbour {
            attempt.fetch_input(neighbour).await?;
        }
        attempt.tools.run_ffmpeg(gap.build_command(commands)).await?;

        let (padding, artifacts) = gap.collect(commands, &attempt.tools.scratch)?;
        attempt.store_artifacts(&artifacts).await?;
        // A late attempt must not leave these artifacts behind.
        attempt.ensure_open().await?;
        paddings.push(padding);
    }
    Ok(paddings)
}
