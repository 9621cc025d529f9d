//! The binaries of a slot's two units. systemd writes their errors to the journal.

use std::convert::Infallible;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::time::Duration;

use anyhow::{Context, Result};

use super::{Record, user};
use crate::layout::Layout;
use crate::slot::Slot;
use crate::supervisor::Unit;
use crate::unit_names::{needs_root, role_unit};
use crate::{logs, volume, watchdog};

const NOT_ASSIGNED: &str = "only the agent starts this unit";
/// `vp-volume@SLOT` keeps this link, because the slot's record may be gone when the unit ends.
const MOUNT_LINK: &str = "mounted";
const UNMOUNT_RETRY: Duration = Duration::from_secs(2);

/// Runs as root in `vp-role@SLOT` or `vp-root-role@SLOT`, and becomes the role's process.
pub fn exec_role(layout: &Layout, slot: &Slot) -> Result<Infallible> {
    logs::mark_start(std::io::stderr());
    let unit: Unit = Record::read(slot).context(NOT_ASSIGNED)?.unit;
    if let Some(deadline) = unit.deadline {
        // This extends nothing. It proves that a watchdog runs, which will find this process.
        watchdog::renew(&unit.run_dir, unit.generation, deadline)
            .context("an exclusive role does not start without its watchdog")?;
    }
    let mut command = unit.prepare(layout, &unit.command)?;
    if !needs_root(slot) {
        user::apply(layout, &unit, &mut command)?;
    }
    Err(command.exec()).context("cannot run the role's program")
}

/// Runs in `vp-volume@SLOT`, before the role starts.
pub fn mount(layout: &Layout, slot: &Slot) -> Result<()> {
    let unit: Unit = Record::read(slot).context(NOT_ASSIGNED)?.unit;
    let Some(id) = unit.volume else { return Ok(()) };
    std::os::unix::fs::symlink(layout.volume(&id), MOUNT_LINK)?;
    volume::mount(&id, &layout.volume(&id))
}

/// Runs in `vp-volume@SLOT`, after the role has ended. Waits as long as something uses the volume.
pub fn unmount() -> Result<()> {
    let Ok(directory) = std::fs::read_link(MOUNT_LINK) else { return Ok(()) };
    while let Err(error) = volume::unmount(&directory) {
        // A failed message must not end the wait.
        let _ = writeln!(std::io::stderr(), "{error:#}");
        std::thread::sleep(UNMOUNT_RETRY);
    }
    Ok(())
}

/// Runs in `vp-watchdog@SLOT`, kills the role when its lease expires, and returns the exit code.
pub fn run_watchdog(slot: &Slot) -> Result<i32> {
    let unit: Unit = Record::read(slot).context(NOT_ASSIGNED)?.unit;
    let deadline = unit.deadline.context("this role needs no lease")?;
    std::env::set_current_dir(&unit.run_dir).context("cannot enter the slot's run directory")?;
    Ok(watchdog::run_beside(&role_unit(slot), unit.generation, deadline)?)
}
