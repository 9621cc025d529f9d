//! Starts and stops the roles' processes. It makes no decisions. On instances with systemd, systemd
//! starts them (`systemd`); on others the agent does (`process`).

pub mod process;
pub mod systemd;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use tokio::io::unix::AsyncFd;
use vp_common::with_causes;

use crate::clock::Instant;
use crate::durable::{FileError, make_directory, remove_directory};
use crate::layout::Layout;
pub use crate::process_tree::End;
use crate::process_tree::{SLOT_ENV, pidfd};
use crate::reconcile::Process;
use crate::slot::Slot;

/// A role's process, ready to be started.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Unit {
    pub slot: Slot,
    pub generation: u64,
    pub command: Vec<String>,
    /// The whole environment.
    pub environment: BTreeMap<String, String>,
    /// The working directory, which also contains the watchdog's socket.
    pub run_dir: PathBuf,
    pub data_dir: PathBuf,
    /// The id of the volume that has `data_dir`.
    pub volume: Option<String>,
    pub nice: i32,
    /// Only systemd enforces them.
    pub limits: Limits,
    /// If this is set, a watchdog kills the process then, unless the lease is renewed.
    pub deadline: Option<Instant>,
}

/// What all processes of a slot may use together.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Limits {
    pub vcpus: u32,
    pub memory_mib: u64,
}

impl Unit {
    /// Makes the directories that belong to the role's user, and returns `command_line` with the
    /// role's environment and working directory. No process of the slot may run.
    fn prepare(&self, layout: &Layout, command_line: &[String]) -> Result<Command, FileError> {
        let slot = &self.slot;
        let temporary = layout.temp_dir(&self.slot);
        if let Err(error) = remove_directory(&temporary) {
            tracing::warn!(%slot, error = with_causes(&error), "old temporary files not removed");
        }
        make_directory(&temporary)?;
        make_directory(&self.data_dir)?;
        let mut words = command_line.iter();
        let mut command = Command::new(words.next().map_or("", String::as_str));
        command.args(words).current_dir(&self.run_dir);
        command.env_clear().envs(&self.environment).env(SLOT_ENV, layout.slot(slot));
        Ok(command)
    }
}

/// Waits for the end of a process, which need not be a child.
fn wait_for_exit(pid: i32) -> impl Future<Output = ()> {
    // SAFETY: the AsyncFd owns the descriptor, so nobody closes or replaces it meanwhile.
    let watched = pidfd(pid).ok().and_then(|fd| unsafe { AsyncFd::register(fd) }.ok());
    async {
        // Without a pidfd, the process has already ended.
        if let Some(fd) = watched {
            let _ = fd.readable().await;
        }
    }
}

/// A process that ended although nobody stopped it.
#[derive(Debug, Clone)]
pub struct Exit {
    pub slot: Slot,
    /// When the agent noticed it.
    pub at: Instant,
    /// How long it ran, as far as known.
    pub ran: std::time::Duration,
    pub end: End,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Status {
    pub process: Process,
    /// The id of the first process, or 0 if there is none.
    pub pid: i32,
    pub started: Instant,
}

/// Runs the roles' processes. Calls return at once; their effect shows in `status` later.
pub trait Supervisor {
    /// Starts a process for a slot that has none.
    fn start(&mut self, unit: &Unit) -> Result<(), FileError>;

    /// Asks the slot's first process to stop.
    fn stop(&mut self, slot: &Slot, signal: Signal, now: Instant);

    /// Kills all processes of the slot. It is called again until none is left.
    fn kill(&mut self, slot: &Slot, now: Instant);

    fn status(&mut self, slot: &Slot) -> Status;

    /// Whether the slot's processes run or wait for a processor.
    fn wants_processor(&self, slot: &Slot) -> bool;

    /// Lists all slots with a process or a record.
    fn slots(&self) -> Vec<Slot>;

    /// Returns the unexpected ends of processes since the last call.
    fn exits(&mut self) -> Vec<Exit>;

    /// Rotates logs. It is called every few seconds.
    fn housekeeping(&mut self) {}
}
