//! Stands in for a PID namespace where the host forbids one. The subreaper is the only child of the
//! instance's init, and inherits every orphan of the instance. When init dies, it kills them all.
//!
//! This proof of death is weaker than the kernel's: the processes outlive init for a moment, and
//! if somebody kills the subreaper itself, they keep running unnoticed.

use std::fs::File;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{wait, waitpid};
use nix::unistd::{ForkResult, Pid, fork, getpid};

use super::disk::Disk;
use crate::process;

const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(10);

/// Locks the instance's directory. The subreaper inherits the lock, and holds it until it exits.
pub(super) fn lock(disk: &Disk) -> anyhow::Result<File> {
    let directory = open(disk)?;
    directory.lock_shared().context("locking the instance's directory")?;
    Ok(directory)
}

/// Waits until the instance has no subreaper.
pub(super) async fn wait_for_exit(disk: &Disk) -> anyhow::Result<()> {
    let directory = open(disk)?;
    let begun = Instant::now();
    while directory.try_lock().is_err() {
        ensure!(
            begun.elapsed() < EXIT_TIMEOUT,
            "processes of {} still run",
            disk.directory.display()
        );
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

fn open(disk: &Disk) -> anyhow::Result<File> {
    File::open(&disk.directory).with_context(|| format!("opening {}", disk.directory.display()))
}

/// Forks, and returns only in the child, which is the subreaper. It gets SIGCHLD also when its
/// parent dies. Must be called while the process has a single thread.
pub(super) fn start() -> nix::Result<()> {
    // SAFETY: the process has one thread, so the child may continue like an ordinary program.
    if let ForkResult::Parent { child } = unsafe { fork() }? {
        waitpid(child, None)?;
        std::process::exit(1);
    }
    prctl::set_child_subreaper(true)?;
    prctl::set_pdeathsig(Signal::SIGCHLD)
}

/// Kills one generation after another, because the children of each become the subreaper's own.
/// No pid can be reused meanwhile, since only the caller reaps these processes.
pub(super) fn kill_descendants() {
    loop {
        for child in process::children(getpid().as_raw()) {
            let _ = kill(Pid::from_raw(child), Signal::SIGKILL);
        }
        if wait() == Err(Errno::ECHILD) {
            return;
        }
    }
}
