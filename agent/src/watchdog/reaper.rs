//! A separate process that waits for the end of the watchdog and then kills what is left of the
//! slot. So the role and its children die with the watchdog even if no agent runs: the kernel's
//! parent-death signal only reaches the role's first process, not its children.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

use nix::poll::{PollFd, PollFlags};

use super::{SELF_EXE, WatchdogError, block_endings, system, wait};
use crate::supervisor::process_tree::{ProcessTree, SLOT_ENV, pidfd};

/// This must be called before the role starts. The reaper's standard input is a pidfd of the
/// watchdog, so it notices the watchdog's end however early that is. In its own process group it
/// gets no signals that the role sends to its group.
pub(super) fn start(slot: &str, watchdog: &ProcessTree) -> Result<Child, WatchdogError> {
    let ended: OwnedFd = pidfd(watchdog.session).map_err(system("open a pidfd of itself"))?;
    let mut command = Command::new(SELF_EXE);
    let pid = watchdog.session.to_string();
    let since = watchdog.leader_start.to_string();
    command.args(["reaper", "--slot", slot, "--watchdog", &pid, "--since", &since]);
    command.stdin(ended).process_group(0).spawn().map_err(system("start its reaper"))
}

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
