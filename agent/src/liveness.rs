//! Decides when a process that does not respond is killed, and when it is started again.
//!
//! The agent asks a role three questions, as Kubernetes does:
//!
//! | question | key in `role.yaml` | a "no" means |
//! |---|---|---|
//! | startup: has it ever answered? | `liveness.startup_deadline_ms` | killed after this deadline |
//! | liveness: does it still answer? | `liveness.deadline_ms` | killed after this deadline |
//! | readiness: does it serve? | `probe` | reported; the leader decides what follows |
//!
//! The answers to the first two come from the liveness check.
//!
//! After it has killed a process, the agent starts it again under the same rules as any other. It
//! reports the hang as an exit, and the leader decides whether the slot moves
//! (`vp_cluster::symptoms`).

use std::time::Duration;

use vp_common::role::Liveness;

use crate::clock::Instant;
use crate::probes::Health;

/// Hangs with less time than this between them are counted together.
pub const WINDOW: Duration = Duration::from_secs(600);

/// See [`is_hung`].
pub const BUSY_FACTOR: u32 = 10;

const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

/// A process that was killed because it did not respond.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hang {
    /// When it was killed.
    pub at: Instant,
    /// The number of hangs in a row, each within [`WINDOW`] after the previous one.
    pub count: u32,
}

impl Hang {
    /// Returns the hang that follows `before`.
    pub fn after(before: Option<&Self>, at: Instant) -> Self {
        let recent = before.filter(|before| before.is_recent(at));
        Self { at, count: recent.map_or(0, |before| before.count).saturating_add(1) }
    }

    /// Whether it still counts, and is reported.
    pub fn is_recent(&self, now: Instant) -> bool {
        now.since(self.at) < WINDOW
    }

    /// The role is not started again before this time. The first restart is immediate.
    pub fn pause_ends(&self) -> Instant {
        let doublings = self.count.checked_sub(2).map(|doublings| doublings.min(10));
        let pause = doublings.map_or(Duration::ZERO, |doublings| FIRST_PAUSE * (1 << doublings));
        self.at.after(pause.min(LONGEST_PAUSE))
    }
}

/// Whether to kill a process that has run for `ran`. `health` is the result of its liveness check.
///
/// An agent that adopts a process does not know whether it has answered before. It waits for the
/// startup deadline, counted from the start of the process.
///
/// A process that `wants_processor` is slow because the machine is busy, or computes without end.
/// It gets [`BUSY_FACTOR`] times the deadline.
pub fn is_hung(
    liveness: &Liveness,
    health: &Health,
    ran: Duration,
    wants_processor: impl FnOnce() -> bool,
) -> bool {
    let startup_over =
        health.ever_good || ran >= Duration::from_millis(liveness.startup_deadline_ms);
    let deadline = Duration::from_millis(liveness.deadline_ms);
    startup_over
        && health.unanswered >= deadline
        && (health.unanswered >= deadline * BUSY_FACTOR || !wants_processor())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health(ever_good: bool, unanswered_s: u64) -> Health {
        Health { ever_good, unanswered: Duration::from_secs(unanswered_s), ..Health::default() }
    }

    #[test]
    fn a_process_is_killed_after_its_deadline_and_while_it_starts_after_the_longer_one() {
        let role =
            "{startup_deadline_ms: 600000, deadline_ms: 30000, probe: {tcp: {port: 1, expect: x}}}";
        let liveness: Liveness = vp_common::parse_yaml(role).unwrap();
        for (answered, unanswered_s, ran_s, killed) in [
            (true, 29, 9000, false),
            (true, 30, 40, true),
            (false, 599, 599, false),
            (false, 600, 600, true),
            // An agent that has just adopted a process waits for the short deadline as well.
            (false, 10, 9000, false),
            (false, 30, 9000, true),
        ] {
            let hung = is_hung(
                &liveness,
                &health(answered, unanswered_s),
                Duration::from_secs(ran_s),
                || false,
            );
            assert_eq!(hung, killed, "{answered} {unanswered_s} {ran_s}");
        }
        // A process gets longer if it waits for a processor, or computes without end.
        for (unanswered_s, killed) in [(30, false), (299, false), (300, true)] {
            let hung =
                is_hung(&liveness, &health(true, unanswered_s), Duration::from_secs(9000), || true);
            assert_eq!(hung, killed, "{unanswered_s}");
        }
    }

    #[test]
    fn the_first_restart_is_immediate_and_pauses_grow_while_hangs_follow_each_other() {
        let mut hang = None;
        let mut now = Instant(1_000_000_000_000);
        let mut pauses = Vec::new();
        for _ in 0..8 {
            let next = Hang::after(hang.as_ref(), now);
            pauses.push(next.pause_ends().since(now).as_secs());
            now = now.after(Duration::from_secs(599));
            hang = Some(next);
        }
        assert_eq!(pauses, [0, 10, 20, 40, 80, 160, 300, 300]);
        let later = now.after(Duration::from_secs(1));
        assert_eq!(Hang::after(hang.as_ref(), later).count, 1, "after ten quiet minutes");
    }
}
