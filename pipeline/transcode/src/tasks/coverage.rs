//! The check with which each task that transcodes an upload ends.

use vp_media::encode::command::Commands;
use vp_media::package::coverage::{Coverage, Scope};
use vp_media::package::report::Report;

use super::attempt::Attempt;
use crate::failure::Failure;
use crate::tools::Exit;

/// Adds to `report` what its results lack. `exit` is that of the ffmpeg which has read `file`.
pub async fn check(
    attempt: &Attempt<'_>,
    commands: &Commands<'_>,
    scope: Scope<'_>,
    file: &str,
    exit: &Exit,
    report: Report,
) -> Result<Report, Failure> {
    let coverage = Coverage { commands, scope, log: &exit.decoding };

    let mut all_discards = Vec::new();
    for (arguments, mut discards) in coverage.list_inquiries(file) {
        Box::pin(attempt.tools.run_ffprobe(arguments, |line| discards.add_line(line))).await?;
        all_discards.push(discards);
    }
    Ok(Report { flaws: coverage.find_flaws(&report, all_discards), ..report })
}
