//! Builds the heartbeat's report of a slot from its process and probe, without any I/O.

use std::time::Duration;

use vp_proto::v1::{self, Phase, SlotObservation};

use crate::clock::Instant;
use crate::generations::Known;
use crate::liveness::Hang;
use crate::probes::Health;
use crate::reconcile::{Assignment, Process, Waiting};
use crate::slot::Slot;
use crate::supervisor::Status;

/// A single failed probe is ignored as noise of a busy machine.
const FAILURES_THAT_COUNT: u32 = 2;

const MIN_STEADY_RUN: Duration = Duration::from_secs(30);

/// Returns the run time after which a process is steady, which resets its crash count. It is longer
/// than the start timeout, so that a process that always ends while starting is never steady.
pub fn steady_after(start_timeout: Duration) -> Duration {
    MIN_STEADY_RUN.max(start_timeout)
}

/// The input of a slot's report.
pub struct Facts<'a> {
    pub slot: &'a Slot,
    /// The assigned generation, or the running one if nothing is assigned.
    pub generation: u64,
    pub released: bool,
    pub status: Status,
    /// Its readiness, while it runs.
    pub health: Option<Health>,
    /// It has not answered its liveness probe yet, like a broker that recovers its log. It is then
    /// "starting" until the agent kills it.
    pub is_loading: bool,
    pub waiting: Option<&'a Waiting>,
    pub failure: &'a str,
    /// The number of starts after the first.
    pub restarts: u32,
    /// The number of crashes in a row, without a steady run in between.
    pub ends: u32,
    /// Until the process has run for this long, a failing probe means "starting".
    pub start_timeout: Duration,
    /// The last time its process was killed for not responding.
    pub hang: Option<&'a Hang>,
    pub last_exit: Option<&'a v1::Exit>,
}

impl Waiting {
    pub fn sentence(&self, now: Instant) -> String {
        match self {
            Self::Gate(gate) => format!("waiting: {gate}"),
            Self::Volume(volume) => format!("waiting for volume {volume} to be attached"),
            Self::Lease => "waiting for the coordinators to grant its lease".into(),
            Self::Backoff(until) => format!("restarts in {:.1} s", until.since(now).as_secs_f64()),
            Self::Role => "this image has no such role".into(),
            Self::Refused { generation, known } => {
                format!("generation {generation} is refused: {known} was accepted or released here")
            }
        }
    }
}

/// What the agent claims about an assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotState {
    /// It holds the slot and requests a renewal of its lease.
    Holds,
    Released {
        generation: u64,
    },
}

/// Returns `None` if the assignment is older than what was accepted or released here.
pub fn claim(wanted: &Assignment, known: Known) -> Option<SlotState> {
    if wanted.stop && known.released >= wanted.generation {
        return Some(SlotState::Released { generation: wanted.generation });
    }
    (wanted.generation >= known.accepted && wanted.generation > known.released)
        .then_some(SlotState::Holds)
}

pub fn observation(facts: &Facts<'_>, now: Instant) -> SlotObservation {
    let (phase, generation) = match facts.status.process {
        Process::Running { generation } => (classify_running(facts, now), generation),
        Process::Stopping { generation, .. } => (Phase::Stopping, generation),
        Process::Orphans => (Phase::Stopping, facts.generation),
        Process::None if facts.released => (Phase::Stopped, facts.generation),
        Process::None => match facts.waiting {
            Some(Waiting::Backoff(_)) => (Phase::Backoff, facts.generation),
            _ => (Phase::Waiting, facts.generation),
        },
    };
    let health = facts.health.clone().unwrap_or_default();
    let waits = facts.waiting.map(|waiting| waiting.sentence(now)).unwrap_or_default();
    let message = match phase {
        Phase::Healthy => String::new(),
        Phase::Starting | Phase::Unhealthy => health.message,
        _ if facts.failure.is_empty() => waits,
        _ if waits.is_empty() => facts.failure.to_owned(),
        _ => format!("{}; {waits}", facts.failure),
    };
    SlotObservation {
        slot: Some(facts.slot.to_wire()),
        generation,
        phase: phase as i32,
        message,
        pid: facts.status.pid,
        restarts: facts.restarts,
        consecutive_exits: if runs_steadily(facts, now) { 0 } else { facts.ends },
        facts: health.facts.into_iter().collect(),
        recent_hangs: facts.hang.filter(|hang| hang.is_recent(now)).map_or(0, |hang| hang.count),
        last_exit: facts.last_exit.cloned(),
        // The executor adds this, because measuring it is I/O.
        volume: None,
    }
}

fn runs_steadily(facts: &Facts<'_>, now: Instant) -> bool {
    matches!(facts.status.process, Process::Running { .. })
        && now.since(facts.status.started) >= steady_after(facts.start_timeout)
}

fn classify_running(facts: &Facts<'_>, now: Instant) -> Phase {
    let Some(health) = &facts.health else { return Phase::Starting };
    let overdue = now.since(facts.status.started) > facts.start_timeout && !facts.is_loading;
    match (health.ever_good, health.failures) {
        (true, failures) if failures < FAILURES_THAT_COUNT => Phase::Healthy,
        (true, _) => Phase::Unhealthy,
        (false, failures) if overdue && failures > 0 => Phase::Unhealthy,
        (false, _) => Phase::Starting,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A process of this age has not answered its liveness probe yet.
    const LOADING_S: u64 = 500;

    /// Reports a slot that has crashed seven times in a row, and may take a minute to start.
    fn report(
        process: Process,
        health: Option<Health>,
        waiting: Option<Waiting>,
        ran_s: u64,
    ) -> SlotObservation {
        let slot = Slot::new("kafka", 1).unwrap();
        let now = Instant(1_000_000_000_000);
        let facts = Facts {
            slot: &slot,
            generation: 3,
            released: false,
            status: Status { process, pid: 1, started: Instant(now.0 - ran_s * 1_000_000_000) },
            health,
            is_loading: ran_s == LOADING_S,
            waiting: waiting.as_ref(),
            failure: "",
            restarts: 7,
            ends: 7,
            start_timeout: Duration::from_secs(60),
            hang: None,
            last_exit: None,
        };
        observation(&facts, now)
    }

    fn phase(
        process: Process,
        health: Option<Health>,
        waiting: Option<Waiting>,
        ran_s: u64,
    ) -> Phase {
        report(process, health, waiting, ran_s).phase()
    }

    const RUNNING: Process = Process::Running { generation: 3 };

    fn health(ever_good: bool, failures: u32) -> Option<Health> {
        Some(Health { ever_good, failures, ..Health::default() })
    }

    #[test]
    fn a_role_is_starting_until_its_probe_was_good_or_its_time_is_up() {
        assert_eq!(phase(RUNNING, None, None, 1), Phase::Starting);
        assert_eq!(phase(RUNNING, health(false, 9), None, 59), Phase::Starting);
        assert_eq!(phase(RUNNING, health(false, 9), None, 61), Phase::Unhealthy);
        assert_eq!(phase(RUNNING, health(false, 9), None, LOADING_S), Phase::Starting);
        assert_eq!(phase(RUNNING, health(true, 0), None, 1), Phase::Healthy);
    }

    #[test]
    fn one_bad_answer_is_noise_and_two_are_unhealthy() {
        assert_eq!(phase(RUNNING, health(true, 1), None, 5), Phase::Healthy);
        assert_eq!(phase(RUNNING, health(true, 2), None, 5), Phase::Unhealthy);
    }

    #[test]
    fn crashes_in_a_row_are_reported_until_a_process_runs_steadily() {
        let ends = |process, ran_s| report(process, None, None, ran_s).consecutive_exits;
        assert_eq!((ends(RUNNING, 59), ends(RUNNING, 60)), (7, 0));
        assert_eq!(ends(Process::None, 61), 7, "a process that does not run is not steady");
    }
}
