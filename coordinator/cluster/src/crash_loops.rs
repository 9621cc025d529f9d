//! Remembers on which nodes a slot was in a crash loop, so that the planner tries the others.
//!
//! This is not replicated, because a new leader at worst tries each node once more.

use crate::{
    health::{are_dependencies_serving, is_healthy},
    model::{ClusterState, CrashLoops, Observations, Phase, Slot, SlotId},
};

/// So many exits in a row are a crash loop. Fewer are normal: a Spark master exits when its
/// ZooKeeper session has ended, a broker while ZooKeeper has no quorum. The fifth exit follows at
/// least 7.5 s after the first, because the agent doubles its pause before each start.
pub const CRASH_LOOP_EXITS: u32 = 5;

/// A crashing slot tries each node at most once in this time.
pub const RETRY_AFTER_MS: u64 = 600_000;

/// A slot has recovered if it is healthy and has no exits this long after its last crash loop.
pub const RECOVERED_AFTER_MS: u64 = 60_000;

/// ZooKeeper and Kafka exit when they cannot write, and a broker's segment has this size.
const FULL_VOLUME_BYTES: u64 = 128 << 20;

/// Whether a slot is in a crash loop that its node may cause, because neither its volume nor
/// another role explains it.
pub(crate) fn may_blame_node(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> bool {
    let Some(report) = obs.slot(id, slot.generation) else { return false };
    let is_volume_full = report.volume.is_some_and(|space| space.free_bytes < FULL_VOLUME_BYTES);
    report.consecutive_exits >= CRASH_LOOP_EXITS
        && !report.has_damaged_data
        && !is_volume_full
        && are_dependencies_serving(state, obs, &id.role)
}

/// Whether a slot should try another node now. A start that is under way may still succeed.
pub(crate) fn should_move(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> bool {
    slot.node.is_none()
        && obs.phase(id, slot.generation) == Phase::Backoff
        && may_blame_node(state, obs, id, slot)
}

/// Records the current crash loops, and forgets those of slots that have recovered.
pub fn record(state: &ClusterState, obs: &Observations, crash_loops: &mut CrashLoops) {
    crash_loops.retain(|id, nodes| {
        let Some(slot) = state.slots.get(id) else { return false };
        let report = obs.slot(id, slot.generation);
        let has_exits = report.is_some_and(|report| report.consecutive_exits > 0);
        let is_recent = nodes.values().any(|at_ms| obs.elapsed_ms(*at_ms) < RECOVERED_AFTER_MS);
        is_recent || has_exits || !is_healthy(obs, id, slot)
    });

    for (id, slot) in &state.slots {
        if let Some(holder) = &slot.holder
            && should_move(state, obs, id, slot)
        {
            crash_loops.entry(id.clone()).or_default().insert(holder.clone(), obs.now_ms);
        }
    }
}
