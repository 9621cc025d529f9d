//! The version of the rules that `apply` follows.
//!
//! All coordinators must compute equal states from the log, also while they run different binary
//! versions. So a changed rule gets a new version number. It comes into force with
//! `RaiseApplyVersion`, when an operator finalizes the upgrade. Until then, the cluster can be
//! rolled back. `docs/internals/formats.md` has the rules for developers.
//!
//! | version | rules |
//! |---|---|
//! | 0 | the first release |
//! | 1 | as 0, but the plans of jobs can copy tracks, and leave out renditions and frames |

use super::events::Events;
use crate::model::{COORDINATORS, ClusterState, Command, EventKind, Rejection, ResizeStatus};

/// The newest version that this binary supports. It stops when a newer one comes into force.
pub const LATEST: u32 = 1;

/// In the name of a machine image, this precedes the newest version that its binaries support.
const IMAGE_LABEL: &str = "/apply-version-";

impl Command {
    pub fn check_rules(&self, apply_version: u32) -> Result<(), Rejection> {
        check(self.needs(), apply_version)
    }
}

pub fn check(needs: u32, current: u32) -> Result<(), Rejection> {
    if needs <= current {
        return Ok(());
    }
    Err(Rejection::VersionTooOld { needs, current })
}

pub(crate) fn raise(
    state: &mut ClusterState,
    to: u32,
    events: &mut Events,
) -> Result<(), Rejection> {
    if to <= state.apply_version {
        return Err(Rejection::VersionInForce { version: to });
    }
    if let Some((id, member)) =
        state.coordinators.members.iter().find(|(_, member)| member.max_apply_version < to)
    {
        return Err(Rejection::MemberTooOld { member: *id, supports: member.max_apply_version });
    }
    // A rollback that has not replaced a coordinator yet shows only as a resize.
    for (group, group_state) in &state.groups {
        if group_state.resize.as_ref().is_some_and(|resize| resize.status != ResizeStatus::Done) {
            return Err(Rejection::ResizeUnfinished(*group));
        }
    }

    events.record(COORDINATORS, EventKind::ApplyVersionRaised { from: state.apply_version, to });
    state.apply_version = to;
    Ok(())
}

/// Checks whether a release whose [`LATEST`] is `supports` may run while `current` is in force.
///
/// # Errors
/// An older release cannot read what the cluster has stored. One that skips a version may write
/// records that the running release cannot read.
pub fn check_release(supports: u32, current: u32) -> Result<(), Rejection> {
    if supports < current {
        return Err(Rejection::ReleaseTooOld { supports, current });
    }
    if supports > current.saturating_add(1) {
        return Err(Rejection::ReleaseTooNew { supports, current });
    }
    Ok(())
}

/// Adds a release's version to the name of its image, so that it is known before an instance boots.
pub fn label_image(name: &str, supports: u32) -> String {
    format!("{name}{IMAGE_LABEL}{supports}")
}

/// Returns the version that [`label_image`] has added to a name, if any.
pub fn parse_image_label(name: &str) -> Option<u32> {
    name.rsplit_once(IMAGE_LABEL)?.1.parse().ok()
}
