//! Finds the exits of processes that are not recorded yet. Agents report the last exit of each
//! slot, and restart the process themselves.
//!
//! A crash loop must not fill the Raft log, so each slot has a rate limit. An exit above the limit
//! is recorded later, unless a newer one follows. The event of the newer one counts it.

use std::collections::BTreeMap;

use crate::model::{ClusterState, Command, Observations, SlotId};

/// So many exits of a slot are recorded at once.
pub const BURST: u64 = 5;
/// After a burst, one exit is recorded in each such interval.
pub const INTERVAL_MS: u64 = 300_000;

/// For each slot, the time on the leader's clock from which it has its whole burst again.
pub type ExitLimits = BTreeMap<SlotId, u64>;

pub fn new_exits(
    state: &ClusterState,
    obs: &Observations,
    limits: &mut ExitLimits,
) -> Vec<Command> {
    limits.retain(|_, full_ms| *full_ms > obs.now_ms);
    let mut commands = Vec::new();
    for (id, slot) in &state.slots {
        let reported = obs.slot(id, slot.generation).and_then(|report| report.last_exit.as_ref());
        let Some(exit) = reported.filter(|exit| slot.last_exit.as_ref() != Some(exit)) else {
            continue;
        };
        let full_ms = limits.entry(id.clone()).or_insert(obs.now_ms);
        if *full_ms - obs.now_ms <= (BURST - 1) * INTERVAL_MS {
            *full_ms += INTERVAL_MS;
            commands.push(Command::SlotExited { slot: id.clone(), exit: exit.clone() });
        }
    }
    commands
}
