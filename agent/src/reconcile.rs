//! Makes the agent's only decisions, by computing steps from the assignments and the current state.
//! It uses no clock, disk or process.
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
    /// The id of its volume.
    pub volume: Option<String>,
    /// Whether the start gate is open. It is checked only before a start, never to stop a role.
    pub start: bool,
    /// This tells people which gate is closed.
    pub waiting_on: String,
    /// Whether the agent must stop the role and release the slot.
    pub stop: bool,
    /// The role cannot work on this node, so it has nothing to finish when it is stopped.
    pub is_obstructed: bool,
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
        since: Instant,
    },
    /// Its first process has ended, but others of its session may still run.
    Orphans,
}

/// The current state of one slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observed {
    pub process: Process,
    /// The highest accepted generation, stored on disk.
    pub accepted: u64,
    /// The highest released generation, stored on disk.
    pub released: u64,
    /// The deadline of its lease, if it was acknowledged since the agent started.
    pub lease: Option<Instant>,
    pub has_volume: bool,
    pub known_role: bool,
    /// The time of its last crash, and the number of crashes in a row.
    pub crashed: Option<(Instant, u32)>,
    /// It runs and does not respond (`liveness`).
    pub hung: bool,
    /// The end of the backoff after it was killed for not responding.
    pub hang_pause_ends: Option<Instant>,
    /// How long it may take to stop. Without a limit, it is killed only once it is `hung`.
    pub stop_timeout: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Start {
        generation: u64,
        /// An exclusive slot is killed at this time unless its lease is renewed.
        deadline: Option<Instant>,
    },
    Stop,
    Kill,
    /// Kills all processes of a role that does not respond. It then restarts as after a crash.
    KillHung,
    /// Records on disk that the slot is released up to this generation, and then reports that.
    Release {
        generation: u64,
    },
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

const FIRST_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(15);

/// Returns the pause after so many crashes in a row. It doubles with each of them.
pub fn compute_backoff(crashes: u32) -> Duration {
    let doubled = FIRST_BACKOFF.saturating_mul(1 << crashes.saturating_sub(1).min(10));
    doubled.min(MAX_BACKOFF)
}

/// Returns the steps from the current state to the assignments, in the order of slot names.
/// `slots` must contain every slot that is assigned or known here.
pub fn reconcile(
    desired: &BTreeMap<Slot, Assignment>,
    slots: &BTreeMap<Slot, Observed>,
    now: Instant,
) -> Vec<Step> {
    let mut steps = Vec::new();
    for (slot, observed) in slots {
        let action = match desired.get(slot) {
            Some(assignment) => reconcile_slot(assignment, observed, now),
            // The slot was fenced or removed, so it stops without a release.
            None => plan_stop(observed, now),
        };
        steps.extend(action.map(|action| Step { slot: slot.clone(), action }));
    }
    steps
}

fn reconcile_slot(assignment: &Assignment, observed: &Observed, now: Instant) -> Option<Action> {
    if assignment.generation < observed.accepted {
        // A newer generation has been accepted, so this assignment is outdated.
        return Some(refuse(assignment, observed.accepted));
    }
    if assignment.stop {
        return match observed.process {
            Process::None if observed.released >= assignment.generation => None,
            Process::None => Some(Action::Release { generation: assignment.generation }),
            _ => plan_stop(observed, now),
        };
    }
    if assignment.generation <= observed.released {
        return match observed.process {
            Process::None => Some(refuse(assignment, observed.released)),
            _ => plan_stop(observed, now),
        };
    }
    match observed.process {
        Process::Running { generation } if generation == assignment.generation => {
            check_running(assignment, observed, now)
        }
        Process::None => Some(plan_start(assignment, observed, now)),
        _ => plan_stop(observed, now),
    }
}

/// Keeps a running slot even if its gates are closed. Kills an exclusive one when its lease has
/// expired, in addition to its watchdog. After a restart of the agent the lease is unknown, and
/// only the watchdog decides.
fn check_running(assignment: &Assignment, observed: &Observed, now: Instant) -> Option<Action> {
    if assignment.fencing == Fencing::Exclusive
        && observed.lease.is_some_and(|deadline| deadline <= now)
    {
        return Some(Action::Kill);
    }
    observed.hung.then_some(Action::KillHung)
}

fn plan_stop(observed: &Observed, now: Instant) -> Option<Action> {
    match observed.process {
        Process::None => None,
        Process::Running { .. } => Some(Action::Stop),
        Process::Stopping { since, .. } => {
            let is_over =
                observed.stop_timeout.map_or(observed.hung, |limit| now.since(since) >= limit);
            is_over.then_some(Action::Kill)
        }
        Process::Orphans => Some(Action::Kill),
    }
}

fn plan_start(assignment: &Assignment, observed: &Observed, now: Instant) -> Action {
    if !observed.known_role {
        return Action::Wait(Waiting::Role);
    }
    if !assignment.start {
        return Action::Wait(Waiting::Gate(assignment.waiting_on.clone()));
    }
    if let Some(volume) = assignment.volume.as_ref().filter(|_| !observed.has_volume) {
        return Action::Wait(Waiting::Volume(volume.clone()));
    }
    let crash_pause_ends =
        observed.crashed.map(|(crashed_at, crashes)| crashed_at.after(compute_backoff(crashes)));
    if let Some(until) = crash_pause_ends.max(observed.hang_pause_ends).filter(|until| now < *until)
    {
        return Action::Wait(Waiting::Backoff(until));
    }
    let is_exclusive = assignment.fencing == Fencing::Exclusive;
    let deadline = observed.lease.filter(|deadline| is_exclusive && *deadline > now);
    if is_exclusive && deadline.is_none() {
        return Action::Wait(Waiting::Lease);
    }
    Action::Start { generation: assignment.generation, deadline }
}

fn refuse(assignment: &Assignment, known: u64) -> Action {
    Action::Wait(Waiting::Refused { generation: assignment.generation, known })
}
