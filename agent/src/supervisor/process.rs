//! Roles as child processes, on instances without systemd. Each runs in a session of its own and is
//! recorded on disk before it is reported, so that a later agent can adopt it. A pidfd reports its
//! end, even if it was adopted.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use fail::fail_point;
use nix::libc;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{End, Exit, Status, Supervisor, Unit, wait_for_exit};
use crate::clock::Instant;
use crate::durable::{FileError, make_directory, replace};
use crate::layout::Layout;
use crate::logs;
use crate::process_tree::{ProcessTree, is_alive, stat, wants_processor};
use crate::reconcile::Process;
use crate::slot::Slot;
use crate::watchdog::{SELF_EXE, SIGNAL_LEASE_EXPIRED};

/// A larger log is rotated, and one old file is kept.
const LOG_BYTES: u64 = 16 * 1024 * 1024;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Record {
    generation: u64,
    pid: i32,
    /// The start time in ticks since boot, which identifies the process together with the pid.
    start: u64,
    /// The kernel's boot id shows whether a reboot has ended the process.
    boot: String,
    started: Instant,
}

impl Record {
    /// Returns `None` if it is damaged. The agent then finds the process by the slot's environment
    /// variable and kills it.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

struct Child {
    record: Record,
    tree: ProcessTree,
    stopping: Option<Instant>,
    /// Its end was reported, and the rest of its process tree is being killed.
    ended: bool,
    /// This agent started it, and its first process is a watchdog.
    is_watchdog: bool,
}

pub struct Processes {
    layout: Layout,
    wake: Arc<Notify>,
    children: BTreeMap<Slot, Child>,
    exits: Vec<Exit>,
}

impl Processes {
    /// Adopts processes of an earlier agent, and kills processes of slots that have no record.
    /// `wake` is notified when a process ends.
    pub fn adopt(layout: Layout, wake: Arc<Notify>) -> Result<Self, FileError> {
        let boot = boot_id();
        let mut processes = Self { layout, wake, children: BTreeMap::new(), exits: Vec::new() };
        let directory = processes.layout.agent().join("processes");
        make_directory(&directory)?;
        for entry in fs::read_dir(&directory).map_err(FileError::of("read", &directory))? {
            let path = entry.map_err(FileError::of("read", &directory))?.path();
            let name = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".json"));
            let slot = name.and_then(|name| Slot::try_from(name.to_owned()).ok());
            let record = fs::read(&path).ok().and_then(|bytes| Record::read(&bytes));
            let (Some(slot), Some(record)) = (slot, record) else { continue };
            if record.boot == boot {
                let alive = is_alive(record.pid, record.start);
                tracing::info!(%slot, pid = record.pid, alive, "process adopted");
                processes.watch(&slot, record, false);
            } else {
                let _ = fs::remove_file(&path);
            }
        }
        fail_point!("supervisor::adopted");
        processes.kill_unrecorded();
        Ok(processes)
    }

    fn tree(&self, slot: &Slot, session: i32, leader_start: u64) -> ProcessTree {
        ProcessTree { session, leader_start, mark: self.layout.slot(slot).display().to_string() }
    }

    /// Kills processes without a record. An agent leaves one if it is killed between starting the
    /// process and recording it.
    fn kill_unrecorded(&self) {
        let directories =
            fs::read_dir(self.layout.root.join("slots")).into_iter().flatten().flatten();
        let slots = directories
            .flat_map(|directory| directory.file_name().into_string())
            .flat_map(Slot::try_from);
        for slot in slots.filter(|slot| !self.children.contains_key(slot)) {
            let tree = self.tree(&slot, 0, 0);
            let pids = tree.members();
            if !pids.is_empty() {
                tracing::warn!(%slot, ?pids, "killing processes without a record");
                tree.kill();
            }
        }
    }

    fn watch(&mut self, slot: &Slot, record: Record, is_watchdog: bool) {
        let tree = self.tree(slot, record.pid, record.start);
        let ended = wait_for_exit(record.pid);
        let wake = self.wake.clone();
        tokio::spawn(async move {
            ended.await;
            wake.notify_one();
        });
        let child = Child { record, tree, stopping: None, ended: false, is_watchdog };
        self.children.insert(slot.clone(), child);
    }
}

fn boot_id() -> String {
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    text.trim().to_owned()
}

/// Returns how a child process ended, which is unknown for an adopted one. The result is `None`
/// while other threads outlive its first one.
fn reap(pid: i32) -> Option<End> {
    match waitpid(Pid::from_raw(pid), Some(WaitPidFlag::WNOHANG)) {
        Ok(WaitStatus::StillAlive) => None,
        Ok(WaitStatus::Exited(_, code)) => Some(End::Exited(code)),
        Ok(WaitStatus::Signaled(_, signal, _)) => Some(End::Killed(signal)),
        _ => Some(End::Unknown),
    }
}

fn rotate(path: &Path) -> io::Result<()> {
    if fs::metadata(path)?.len() > LOG_BYTES {
        // It is copied and truncated, not renamed, because the role keeps the file open. Lines
        // written in between are lost.
        fs::copy(path, path.with_extension("log.1"))?;
        OpenOptions::new().write(true).open(path)?.set_len(0)?;
    }
    Ok(())
}

fn command_line(unit: &Unit) -> Vec<String> {
    let Some(deadline) = unit.deadline else { return unit.command.clone() };
    let flags = [
        SELF_EXE.to_owned(),
        "watchdog".to_owned(),
        format!("--slot={}", unit.slot),
        format!("--generation={}", unit.generation),
        format!("--deadline={}", deadline.0),
        format!("--nice={}", unit.nice),
        "--".to_owned(),
    ];
    [&flags[..], &unit.command].concat()
}

/// Builds the command with its watchdog and its log file.
fn build_command(layout: &Layout, unit: &Unit) -> Result<Command, FileError> {
    let path = layout.log_file(&unit.slot);
    let _ = rotate(&path);
    // Append mode allows the file to be truncated while the role writes.
    let log = OpenOptions::new().create(true).append(true).open(&path);
    let log = log.map_err(FileError::of("open", &path))?;
    logs::mark_start(&log);
    let error_log = log.try_clone().map_err(FileError::of("open", &path))?;
    let mut command = unit.prepare(layout, &command_line(unit))?;
    command.stdin(Stdio::null()).stdout(log).stderr(error_log);
    Ok(command)
}

impl Supervisor for Processes {
    fn start(&mut self, unit: &Unit) -> Result<(), FileError> {
        fail_point!("supervisor::start");
        let mut command = build_command(&self.layout, unit)?;
        let nice = if unit.deadline.is_some() { 0 } else { unit.nice };
        // SAFETY: between fork and exec only system calls are made, no allocation, no lock.
        unsafe {
            command.pre_exec(move || {
                nix::unistd::setsid()?;
                nix::sys::signal::SigSet::empty().thread_set_mask()?;
                libc::setpriority(libc::PRIO_PROCESS, 0, nice);
                Ok(())
            });
        }
        let child =
            command.spawn().map_err(FileError::of("run", command.get_program().as_ref()))?;
        fail_point!("supervisor::spawned");
        let pid = child.id() as i32;
        // Makes the OOM killer choose the role before the agent. A watchdog does this itself.
        if unit.deadline.is_none() {
            let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), "200");
        }
        let start = stat(pid).map_or(0, |stat| stat.start);
        let started = Instant::now();
        let record = Record { generation: unit.generation, pid, start, boot: boot_id(), started };
        let bytes = serde_json::to_vec(&record).unwrap_or_default();
        let recorded = replace(&self.layout.process_record(&unit.slot), &bytes);
        fail_point!("supervisor::recorded");
        self.watch(&unit.slot, record, unit.deadline.is_some());
        if recorded.is_err() {
            // The next agent could not adopt a process without a record.
            self.kill(&unit.slot, Instant::now());
        }
        recorded
    }

    fn stop(&mut self, slot: &Slot, signal: Signal, now: Instant) {
        if let Some(child) = self.children.get_mut(slot) {
            child.stopping.get_or_insert(now);
            if is_alive(child.record.pid, child.record.start) {
                let _ = kill(Pid::from_raw(child.record.pid), signal);
            }
        }
    }

    fn kill(&mut self, slot: &Slot, now: Instant) {
        if let Some(child) = self.children.get_mut(slot) {
            child.stopping.get_or_insert(now);
            child.tree.kill();
            // The tree lacks a process whose first thread has ended.
            if stat(child.record.pid).is_some_and(|stat| stat.start == child.record.start) {
                let _ = kill(Pid::from_raw(child.record.pid), Signal::SIGKILL);
            }
        }
    }

    fn status(&mut self, slot: &Slot) -> Status {
        let Some(child) = self.children.get_mut(slot) else { return Status::default() };
        let Record { generation, pid, start, started, .. } = child.record;
        let status = |process| Status { process, pid, started };
        let alive = status(match child.stopping {
            Some(since) => Process::Stopping { generation, since },
            None => Process::Running { generation },
        });
        if is_alive(pid, start) {
            return alive;
        }
        if !child.ended {
            let end = match reap(pid) {
                None => return alive,
                Some(End::Killed(SIGNAL_LEASE_EXPIRED)) if child.is_watchdog => End::LeaseExpired,
                Some(end) => end,
            };
            child.ended = true;
            let now = Instant::now();
            let ran = now.since(started);
            tracing::info!(%slot, pid, %end, asked = child.stopping.is_some(), "process ended");
            if child.stopping.is_none() {
                self.exits.push(Exit { slot: slot.clone(), at: now, ran, end });
            }
        }
        if !child.tree.members().is_empty() {
            return Status { pid: 0, ..status(Process::Orphans) };
        }
        self.children.remove(slot);
        let path = self.layout.process_record(slot);
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(%slot, %error, "cannot remove the record of an ended process");
        }
        Status::default()
    }

    fn wants_processor(&self, slot: &Slot) -> bool {
        self.children.get(slot).is_some_and(|child| wants_processor(child.tree.members()))
    }

    fn slots(&self) -> Vec<Slot> {
        self.children.keys().cloned().collect()
    }

    fn exits(&mut self) -> Vec<Exit> {
        std::mem::take(&mut self.exits)
    }

    fn housekeeping(&mut self) {
        for slot in self.children.keys() {
            if let Err(error) = rotate(&self.layout.log_file(slot)) {
                tracing::debug!(%slot, %error, "log not rotated");
            }
        }
    }
}
