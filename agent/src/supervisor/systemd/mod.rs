//! Roles as systemd units, on machines.
//!
//! ```text
//! agent: writes /run/vp/SLOT
//!   └─ D-Bus, polkit ─> systemd ─> vp-watchdog@SLOT (exclusive roles only), then vp-role@SLOT
//! ```
//!
//! A role has its own limits, user and sandbox, and it keeps running when the agent restarts.
//! The file exists as long as a process of the slot may run, so the next agent
//! knows what to adopt. One task for each slot talks to systemd, so the control loop never waits.

pub mod binaries;
mod bus;
mod user;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use self::bus::{Service, State};
use super::{End, Exit, Status, Supervisor, Unit, wait_for_exit};
use crate::clock::Instant;
use crate::durable::{FileError, remove_file, replace_volatile};
use crate::process_tree::{of_unit, wants_processor};
use crate::reconcile::Process;
use crate::slot::Slot;
use crate::unit_names::{role_unit, volume_unit, watchdog_unit};
use crate::watchdog::EXIT_LEASE_EXPIRED;

/// This is in memory, so it is empty after a boot, and writable when the disk is full.
const RECORDS: &str = "/run/vp";
/// systemd is polled this often while a unit starts or ends.
const POLL: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_secs(1);
/// This is the default of other D-Bus clients.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);

/// Adoption ignores `unit`, so that a newer agent may change [`Unit`] without restarting the roles.
#[derive(Serialize, Deserialize)]
struct Record<U> {
    unit: U,
    generation: u64,
    started: Instant,
}

fn record_path(slot: &Slot) -> PathBuf {
    Path::new(RECORDS).join(slot.to_string())
}

impl<U: DeserializeOwned> Record<U> {
    fn read(slot: &Slot) -> Result<Self, FileError> {
        let path = record_path(slot);
        let record = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        record.map_err(FileError::of("read", &path))
    }
}

/// What a slot's task has observed.
#[derive(Clone)]
enum Progress {
    /// `pid` is 0 until the unit has started.
    Running { pid: i32 },
    /// No process is left.
    Ended(End),
}

struct Child {
    generation: u64,
    started: Instant,
    stopping: Option<Instant>,
    signal: watch::Sender<Signal>,
    progress: watch::Receiver<Progress>,
}

pub struct Units {
    wake: Arc<Notify>,
    children: BTreeMap<Slot, Child>,
    exits: Vec<Exit>,
}

impl Units {
    /// Adopts the units of an earlier agent. `wake` is notified when a unit has started or ended.
    pub fn adopt(wake: Arc<Notify>) -> Result<Self, FileError> {
        let mut units = Self { wake, children: BTreeMap::new(), exits: Vec::new() };
        let unreadable = || FileError::of("read", Path::new(RECORDS));
        for entry in fs::read_dir(RECORDS).map_err(unreadable())? {
            let name = entry.map_err(unreadable())?.file_name();
            let Ok(slot) = Slot::try_from(name.to_string_lossy().into_owned()) else { continue };
            // No assignment has generation 0, so the agent stops a unit whose record is damaged.
            let (generation, started) = Record::<IgnoredAny>::read(&slot)
                .map_or((0, Instant::now()), |record| (record.generation, record.started));
            tracing::info!(%slot, generation, "unit adopted");
            tokio::spawn(units.add(slot, generation, started).run(None));
        }
        Ok(units)
    }

    fn add(&mut self, slot: Slot, generation: u64, started: Instant) -> Task {
        // The task reads only later values.
        let (signal, signals) = watch::channel(Signal::SIGTERM);
        let (observed, progress) = watch::channel(Progress::Running { pid: 0 });
        let child = Child { generation, started, stopping: None, signal, progress };
        self.children.insert(slot.clone(), child);
        Task { slot, signals, observed, wake: self.wake.clone() }
    }
}

impl Supervisor for Units {
    fn start(&mut self, unit: &Unit) -> Result<(), FileError> {
        let record =
            Record { unit: unit.clone(), generation: unit.generation, started: Instant::now() };
        let bytes = serde_json::to_vec(&record).unwrap_or_default();
        replace_volatile(&record_path(&unit.slot), &bytes)?;
        let task = self.add(unit.slot.clone(), unit.generation, record.started);
        tokio::spawn(task.run(Some(record.unit)));
        Ok(())
    }

    fn stop(&mut self, slot: &Slot, signal: Signal, now: Instant) {
        if let Some(child) = self.children.get_mut(slot) {
            child.stopping.get_or_insert(now);
            child.signal.send_replace(signal);
        }
    }

    fn kill(&mut self, slot: &Slot, now: Instant) {
        self.stop(slot, Signal::SIGKILL, now);
    }

    fn status(&mut self, slot: &Slot) -> Status {
        let Some(child) = self.children.get(slot) else { return Status::default() };
        let Child { generation, started, stopping, .. } = *child;
        let progress = child.progress.borrow().clone();
        match progress {
            Progress::Running { pid } => {
                let process = match stopping {
                    Some(since) => Process::Stopping { generation, since },
                    None => Process::Running { generation },
                };
                Status { process, pid, started }
            }
            Progress::Ended(end) => {
                tracing::info!(%slot, %end, asked = stopping.is_some(), "unit ended");
                self.children.remove(slot);
                if stopping.is_none() {
                    let slot = slot.clone();
                    let at = Instant::now();
                    self.exits.push(Exit { slot, at, ran: at.since(started), end });
                }
                Status::default()
            }
        }
    }

    fn wants_processor(&self, slot: &Slot) -> bool {
        wants_processor(of_unit(&role_unit(slot)))
    }

    fn slots(&self) -> Vec<Slot> {
        self.children.keys().cloned().collect()
    }

    fn exits(&mut self) -> Vec<Exit> {
        std::mem::take(&mut self.exits)
    }
}

/// Returns when the unit has ended.
async fn stop_unit(unit: &Service) -> zbus::Result<()> {
    while unit.state().await? != State::Ended {
        unit.stop().await?;
        sleep(POLL).await;
    }
    Ok(())
}

/// Follows the units of one slot from their start to their end.
struct Task {
    slot: Slot,
    signals: watch::Receiver<Signal>,
    observed: watch::Sender<Progress>,
    wake: Arc<Notify>,
}

impl Task {
    /// Starts `unit`, which is `None` if an earlier agent has started it.
    async fn run(mut self, unit: Option<Unit>) {
        // This is kept until the end, so that systemd remembers an exit right after the start.
        let started = match unit {
            Some(unit) => Some(self.start(&unit).await),
            None => None,
        };
        // A failed start is followed too, because systemd may have executed the call anyway.
        let end = loop {
            match self.follow().await {
                Ok(ended) => break ended,
                Err(error) => tracing::warn!(slot = %self.slot, %error, "call to systemd failed"),
            }
            sleep(RETRY).await;
        };
        // After a failed start, the watchdog's exit code may be that of an earlier run.
        self.report(Progress::Ended(match &started {
            Some(Err(error)) => End::NotStarted(error.to_string()),
            _ => end,
        }));
    }

    /// Loads the units of the role, its watchdog and its volume, on a new connection.
    async fn connect(&self) -> zbus::Result<[Service; 3]> {
        let bus = zbus::connection::Builder::system().method_timeout(CALL_TIMEOUT).build().await?;
        let role = Service::load(&bus, role_unit(&self.slot)).await?;
        if let Err(error) = role.keep_loaded().await {
            tracing::info!(slot = %self.slot, %error, "an exit with code 0 will be unknown");
        }
        let watchdog = Service::load(&bus, watchdog_unit(&self.slot)).await?;
        Ok([role, watchdog, Service::load(&bus, volume_unit(&self.slot)).await?])
    }

    async fn start(&self, unit: &Unit) -> zbus::Result<Service> {
        let [role, watchdog, _] = self.connect().await?;
        role.set_limits(unit.limits, unit.nice).await?;
        if unit.deadline.is_some() {
            // The role's unit is ordered after it.
            watchdog.restart().await?;
        }
        role.restart().await?;
        Ok(role)
    }

    /// Waits until all units have ended. Returns how the role ended.
    async fn follow(&mut self) -> zbus::Result<End> {
        let [role, watchdog, volume] = self.connect().await?;
        self.wait_for_end(&role).await?;
        // This happens while the record exists, so that the next agent would wait for it too.
        stop_unit(&volume).await?;
        if let Err(error) = remove_file(&record_path(&self.slot)) {
            tracing::warn!(slot = %self.slot, %error, "cannot remove the record of an ended unit");
        }
        // A delayed start fails without the record, but one may have read it just now.
        self.wait_for_end(&role).await?;
        stop_unit(&volume).await?;
        stop_unit(&watchdog).await?;
        if watchdog.end().await? == End::Exited(EXIT_LEASE_EXPIRED) {
            return Ok(End::LeaseExpired);
        }
        role.end().await
    }

    /// Forwards signals until no process of the role is left.
    async fn wait_for_end(&mut self, role: &Service) -> zbus::Result<()> {
        loop {
            match role.state().await? {
                // systemd gives up on a process that waits for a disk, but it could still write.
                State::Ended if of_unit(&role_unit(&self.slot)).is_empty() => return Ok(()),
                State::Ended => sleep(RETRY).await,
                State::Changing => {}
                State::Running { pid } => {
                    self.report(Progress::Running { pid });
                    tokio::select! {
                        () = wait_for_exit(pid) => {}
                        Ok(()) = self.signals.changed() => {
                            let signal = *self.signals.borrow();
                            // After an error, the next connection sends the signal again.
                            role.signal(signal).await.inspect_err(|_| self.signals.mark_changed())?;
                        }
                    }
                }
            }
            sleep(POLL).await;
        }
    }

    fn report(&self, progress: Progress) {
        self.observed.send_replace(progress);
        self.wake.notify_one();
    }
}
