//! What a region may do on a kernel without Landlock.
//!
//! A region does not remember the opt-in, because the demo gives it for vp's own samples only. So
//! every command that starts the region, or uses its keys, needs it again.

use vp_sandbox::{Confinement, has_landlock};

use super::error::RegionError;
use super::options::UpOptions;

/// Fails if the kernel has no Landlock, and the user has not accepted that.
pub fn check_confinement() -> Result<Confinement, RegionError> {
    Confinement::check().map_err(|refusal| RegionError::Unready(vec![refusal.to_string()]))
}

pub(super) fn check_options(options: &UpOptions) -> Result<(), RegionError> {
    if let Some(need) = find_need_for_landlock(options)
        && !has_landlock()
    {
        let problem = format!("Landlock is not available (docs/start/computers.md), and {need}");
        return Err(RegionError::Unready(vec![problem]));
    }
    check_confinement().map(drop)
}

/// The opt-in covers neither other people's files, nor a cluster that runs like a deployed one.
fn find_need_for_landlock(options: &UpOptions) -> Option<&'static str> {
    if options.listen.is_some() {
        Some("--listen always needs it: use --no-listen")
    } else if options.is_empty {
        Some("a deployed cluster always needs it: leave out --empty")
    } else if options.machines.is_some() {
        Some("machines always need it: use --instances processes")
    } else {
        None
    }
}
