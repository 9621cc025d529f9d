//! A separate process that waits for the end of the watchdog and then kills what is left of the
//! slot. So the role and its children die with the watchdog even if no agent runs: the kernel's
//! parent-death signal only reaches the role's first process, not its children.

use std::os::fd::AsFd;

use nix::poll::{PollFd, PollFlags};

use super::{WatchdogError, block_endings, wait};
use crate::process_tree::{ProcessTree, SLOT_ENV};

/// Waits for the end of the watchdog, whose pidfd is the standard input. Then kills all processes
/// of the slot except the caller. The watchdog's pid and start time (`since`, ticks since boot)
/// identify its session.
pub fn run(watchdog: i32, since: u64) -> Result<(), WatchdogError> {
    vp_common::process::protect();
    // Signals to the whole session are meant for the role; the watchdog forwards them.
    let _signals = block_endings()?;
    wait(&mut [PollFd::new(std::io::stdin().as_fd(), PollFlags::POLLIN)])?;
    let tree = ProcessTree {
        session: watchdog,
        leader_start: since,
        mark: std::env::var(SLOT_ENV).unwrap_or_default(),
    };
    tree.kill_until_empty(None);
    Ok(())
}
