//! The agent's only decisions: computes the steps from the assignments and the current state. Pure:
//! no clock, no disk, no processes.
//!
//! The control loop calls it again after each step, with the newly observed state. It remembers
//! nothing. If everything is as assigned, there are no steps.

use std::collections::BTreeMap;
use std::time::Duration;

use vp_common::role::Fencing;

use crate::clock::Instant;
use crate::slot::Slot;

#[cfg(test)]
mod tests;

/// The assignment of one slot to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// The fencing token of this assignment.
    pub generation: u64,
    /// What happens if two copies run.
    pub fencing: Fencing,
    /// Id of its volume.
    pub volume: Option<String>,
    /// Whether the start gate is open. It is checked only before a start, never to stop a role.
    pub start: bool,
    /// Which gate is closed, for people.
    pub waiting_on: String,
    /// Stop the role and release the slot.
    pub stop: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Process {
    /// No process is left.
    #[default]
    None,
    Running {
        generation: u64,
    },
    /// It was asked to stop.
    Stopping {
        generation: u64,
        /// When it was asked.
        since: Instant,
    },
    /// Its first process has ended, but others of its session may still run.
    Orphans,
}

/// The current state of one slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observed {
    pub process: Process,
    /// Highest accepted generation, stored on disk.
    pub accepted: u64,
    /// Highest released generation, stored on disk.
    pub released: u64,
    /// Deadline of its lease, if it was acknowledged since the agent started.
    pub lease: Option<Instant>,
    pub volume_there: bool,
    pub known_role: bool,
    /// Its last crash, and how many there were in a row.
    pub crashed: Option<(Instant, u32)>,
    /// It runs and does not respond (`liveness`).
    pub hung: bool,
    /// End of the backoff after it was killed for not responding.
    pub hang_pause_ends: Option<Instant>,
    /// How long it may take to stop before the agent kills it. `None`: until it is `hung`.
    pub stop_timeout: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Start {
        generation: u64,
        /// Killed at this time unless its lease is renewed; exclusive slots only.
        deadline: Option<Instant>,
    },
    Stop,
    Kill,
    /// It does not respond: kill all its processes. It restarts as after a crash.
    KillHung,
    /// Record on disk that it is released, then report it.
    Release {
        /// Up to this generation.
        generation: u64,
    },
    /// Nothing can be done yet.
    Wait(Waiting),
}

/// What a slot waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Waiting {
    /// A start gate of the coordinators.
    Gate(String),
    Volume(String),
    /// The first acknowledgement of its lease.
    Lease,
    /// The backoff after a crash, until this time.
    Backoff(Instant),
    /// An image that has the role.
    Role,
    /// The assignment is older than what was accepted or released here, so it never starts.
    Refused {
        generation: u64,
        known: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub slot: Slot,
    pub action: Action,
}

const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(15);

/// The backoff before start number `crashes + 1`: 0.5 s, doubled up to 15 s.
pub fn pause(crashes: u32) -> Duration {
    let doubled = FIRST_PAUSE.saturating_mul(1 << crashes.saturating_sub(1).min(10));
    doubled.min(LONGEST_PAUSE)
}

/// The steps from the current state to the assignments, in the order of slot names. `observed`
/// must contain every slot that is assigned or known here.
pub fn reconcile(
    desired: &BTreeMap<Slot, Assignment>,
    observed: &BTreeMap<Slot, Observed>,
    now: Instant,
) -> Vec<Step> {
    let mut steps = Vec::new();
    for (slot, seen) in observed {
        let action = match desired.get(slot) {
            Some(wanted) => one(wanted, seen, now),
            // The slot was fenced or removed: stop it, without a release.
            None => end(seen, now),
        };
        steps.extend(action.map(|action| Step { slot: slot.clone(), action }));
    }
    steps
}

fn one(wanted: &Assignment, seen: &Observed, now: Instant) -> Option<Action> {
    if wanted.generation < seen.accepted {
        // The running process, if any, has a newer generation: this assignment is outdated.
        return Some(refused(wanted, seen.accepted));
    }
    if wanted.stop {
        return match seen.process {
            Process::None if seen.released >= wanted.generation => None,
            Process::None => Some(Action::Release { generation: wanted.generation }),
            _ => end(seen, now),
        };
    }
    if wanted.generation <= seen.released {
        return match seen.process {
            Process::None => Some(refused(wanted, seen.released)),
            _ => end(seen, now),
        };
    }
    match seen.process {
        Process::Running { generation } if generation == wanted.generation => {
            keep(wanted, seen, now)
        }
        Process::None => Some(start(wanted, seen, now)),
        _ => end(seen, now),
    }
}

/// Keeps a running slot even if its gates are closed. Kills an exclusive one when its lease has
/// expired, in addition to its watchdog. After a restart of the agent the lease is unknown, and
/// only the watchdog decides.
fn keep(wanted: &Assignment, seen: &Observed, now: Instant) -> Option<Action> {
    if wanted.fencing == Fencing::Exclusive && seen.lease.is_some_and(|deadline| deadline <= now) {
        return Some(Action::Kill);
    }
    seen.hung.then_some(Action::KillHung)
}

fn end(seen: &Observed, now: Instant) -> Option<Action> {
    match seen.process {
        Process::None => None,
        Process::Running { .. } => Some(Action::Stop),
        Process::Stopping { since, .. } => {
            let is_over = seen.stop_timeout.map_or(seen.hung, |limit| now.since(since) >= limit);
            is_over.then_some(Action::Kill)
        }
        Process::Orphans => Some(Action::Kill),
    }
}

fn start(wanted: &Assignment, seen: &Observed, now: Instant) -> Action {
    if !seen.known_role {
        return Action::Wait(Waiting::Role);
    }
    if !wanted.start {
        return Action::Wait(Waiting::Gate(wanted.waiting_on.clone()));
    }
    if let Some(volume) = wanted.volume.as_ref().filter(|_| !seen.volume_there) {
        return Action::Wait(Waiting::Volume(volume.clone()));
    }
    let crash_pause_ends = seen.crashed.map(|(at, crashes)| at.after(pause(crashes)));
    if let Some(until) = crash_pause_ends.max(seen.hang_pause_ends).filter(|until| now < *until) {
        return Action::Wait(Waiting::Backoff(until));
    }
    let exclusive = wanted.fencing == Fencing::Exclusive;
    let deadline = seen.lease.filter(|deadline| exclusive && *deadline > now);
    if exclusive && deadline.is_none() {
        return Action::Wait(Waiting::Lease);
    }
    Action::Start { generation: wanted.generation, deadline }
}

fn refused(wanted: &Assignment, known: u64) -> Action {
    Action::Wait(Waiting::Refused { generation: wanted.generation, known })
}
