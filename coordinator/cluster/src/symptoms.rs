//! Decides that a slot is not healthy by its deadline, which is the only trigger of its repair.
//! `planner::ladder` decides what follows.

use std::collections::BTreeMap;

use crate::{
    checks::{self, find_failed_need, find_obstacle},
    ensembles::start_gates,
    health::{are_dependencies_serving, is_healthy, is_saturated, serving},
    model::{
        ClusterState, End, Fencing, GateReason, Group, Membership, Observations, ObservedSlot,
        ObservedVolume, Outage, Phase, RepairTimers, Slot, SlotId, Symptom, reconcile_timers,
    },
};

/// In this time an agent restarts a process that hangs, and a Spark worker finds a new master.
pub const DEADLINE_MS: u64 = 45_000;
/// A slot that has failed gets this time to stop. Others may use a long timeout of their role.
const STOP_DEADLINE_MS: u64 = 120_000;
/// A process that is killed ends within this time, unless it waits for a disk.
const KILL_DEADLINE_MS: u64 = 30_000;
/// By then the leader has forced a stuck detachment and a stuck attachment, in two minutes each.
pub const VOLUME_DEADLINE_MS: u64 = 300_000;
/// After this time, neither an empty disk nor saturated CPUs explain why a slot does not serve.
pub const SLOW_DEADLINE_MS: u64 = 600_000;

/// So many exits in a row end the deadline early. Fewer are normal: a Spark master exits when its
/// ZooKeeper session has ended, a broker while ZooKeeper has no quorum. The fifth exit follows at
/// least 7.5 s after the first, because the agent doubles its pause before each start.
pub const CRASH_LOOP_EXITS: u32 = 5;
/// So many recent hangs show that another start on the same node does not help.
pub const HANG_LOOP_HANGS: u32 = 2;

/// ZooKeeper and Kafka exit when they cannot write, and a broker's segment has this size.
const FULL_VOLUME_BYTES: u64 = 128 << 20;

/// Returns what is wrong with a slot that has missed its deadline, or that of a check.
pub fn find_symptom(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> Option<Symptom> {
    if let Some(obstacle) = find_obstacle(state, obs, id, slot) {
        let ends_anyway = state.is_surplus(id) && !is_release_overdue(obs, id, slot);
        return (!ends_anyway).then(|| obstacle.check.symptom());
    }

    let is_heard = slot.holder.as_ref().is_some_and(|holder| obs.is_heard(holder));
    if !is_heard || !is_out_of_service(state, obs, id, slot) {
        return None;
    }

    let report = obs.slot(id, slot.generation).filter(|_| !slot.releasing);
    if let Some(symptom) = report.and_then(find_restart_loop) {
        return Some(symptom);
    }

    let outage = find_outage(obs, id, slot)?;
    let is_overdue = match find_extended_deadline_ms(state, obs, id, slot) {
        Some(deadline_ms) => obs.elapsed_ms(outage.since_ms) >= deadline_ms,
        None => obs.elapsed_ms(outage.slow_ms) >= DEADLINE_MS,
    };
    if !is_overdue {
        return None;
    }
    Some(if awaits_volume(state, obs, id, slot) {
        Symptom::VolumeStuck
    } else {
        Symptom::Unhealthy
    })
}

/// Recognizes a loop only between two starts, because a start that is under way may succeed.
fn find_restart_loop(report: &ObservedSlot) -> Option<Symptom> {
    // A Spark worker exits with 0 to clean up after a job that has filled its disk.
    let is_deliberate = report.last_exit.as_ref().is_some_and(|exit| exit.end == End::Code(0));

    if report.phase != Phase::Backoff || is_deliberate {
        None
    } else if report.recent_hangs >= HANG_LOOP_HANGS {
        Some(Symptom::HangLoop)
    } else {
        (report.consecutive_exits >= CRASH_LOOP_EXITS).then_some(Symptom::CrashLoop)
    }
}

fn find_outage(obs: &Observations, id: &SlotId, slot: &Slot) -> Option<Outage> {
    let outage = obs.repair.outages.get(id).copied()?;
    let is_current = outage.generation == slot.generation && outage.is_releasing == slot.releasing;
    is_current.then_some(outage)
}

/// Whether a slot has been asked to stop, and has had the time that a killed process needs to end.
pub(crate) fn is_release_overdue(obs: &Observations, id: &SlotId, slot: &Slot) -> bool {
    let outage = find_outage(obs, id, slot).filter(|outage| outage.is_releasing);
    outage.is_some_and(|outage| obs.elapsed_ms(outage.since_ms) >= KILL_DEADLINE_MS)
}

/// Whether a slot should serve and does not, for a reason that a restart or another node may cure.
pub(crate) fn is_out_of_service(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> bool {
    let has_live_holder = state.holder(slot).is_some_and(|(_, node)| node.is_live());
    if !has_live_holder || is_healthy(state, obs, id, slot) {
        return false;
    }

    // A process that was killed for a failing check is reported under its earlier generation.
    let is_killed = find_obstacle(state, obs, id, slot).is_some();
    let is_stopping = is_killed || obs.phase(id, slot.generation) == Phase::Stopping;

    // Nothing excuses a process that does not end, except the tasks that a worker finishes.
    if slot.releasing && is_stopping {
        return state.role(id).is_some_and(|role| role.group == Group::Core);
    }

    let stops_as_planned = state.has_lost_volume(id, slot)
        || state.is_surplus(id)
        || (slot.releasing && slot.current_failure().is_none());
    !stops_as_planned
        && !is_volume_at_fault(obs, id, slot)
        && !waits_for_others(state, obs, id, slot)
}

/// Whether a slot's volume has failed or makes its process exit, as it would on any node.
fn is_volume_at_fault(obs: &Observations, id: &SlotId, slot: &Slot) -> bool {
    let observed = slot.volume.as_ref().and_then(|volume| obs.volumes.get(&volume.id));
    let causes_exits = obs.slot(id, slot.generation).is_some_and(|report| {
        let is_full = report.volume.is_some_and(|space| space.free_bytes < FULL_VOLUME_BYTES);
        report.consecutive_exits > 0 && (report.has_damaged_data || is_full)
    });
    causes_exits || observed == Some(&ObservedVolume::Failing)
}

fn waits_for_others(state: &ClusterState, obs: &Observations, id: &SlotId, slot: &Slot) -> bool {
    let is_in_outage = find_failed_need(state, obs, id, slot).is_some();
    if is_in_outage || !are_dependencies_serving(state, obs, &id.role) {
        return true;
    }

    match obs.phase(id, slot.generation) {
        Phase::Starting | Phase::Unhealthy => awaits_majority(state, obs, id, slot),
        Phase::Unknown | Phase::Waiting => match start_gates::check(state, obs, id) {
            None => false,
            Some(gate) => match gate.reason {
                GateReason::VolumeNotAttached { volume, .. } => {
                    let is_elsewhere =
                        matches!(obs.volumes.get(&volume), Some(ObservedVolume::AttachedTo(_)));
                    is_elsewhere || obs.is_ec2_failing
                }
                _ => true,
            },
        },
        _ => false,
    }
}

/// Without a majority, an intact member of ZooKeeper or etcd fails its probe, unlike a broker. That
/// does not excuse a member that had failed on its node before.
pub(crate) fn awaits_majority(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> bool {
    let has_failed_here =
        slot.failures.last().is_some_and(|failure| slot.holder.as_ref() == Some(&failure.node));
    let needs_majority = state.has_peers(id) && !state.has_membership(id, Membership::Kafka);
    needs_majority && !has_failed_here && !serving(state, obs, &id.role)
}

fn awaits_volume(state: &ClusterState, obs: &Observations, id: &SlotId, slot: &Slot) -> bool {
    let is_started = !matches!(obs.phase(id, slot.generation), Phase::Unknown | Phase::Waiting);
    let gate = start_gates::check(state, obs, id).map(|gate| gate.reason);
    !is_started && matches!(gate, Some(GateReason::VolumeNotAttached { .. }))
}

/// Returns the longer deadline of a slot that has a reason to be slow just now.
fn find_extended_deadline_ms(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> Option<u64> {
    let report = obs.slot(id, slot.generation);
    let phase = obs.phase(id, slot.generation);
    let is_busy = slot.holder.as_ref().is_some_and(|holder| is_saturated(obs, holder));
    let is_catching_up = phase == Phase::Unhealthy
        && !slot.initialized
        && state.role(id).is_some_and(|role| role.fencing == Fencing::Quorum);

    if phase == Phase::Starting {
        // The agent limits each start, but not how often a process exits on purpose.
        let keeps_exiting = report.is_some_and(|last| last.consecutive_exits >= CRASH_LOOP_EXITS);
        Some(if keeps_exiting { SLOW_DEADLINE_MS } else { u64::MAX })
    } else if awaits_volume(state, obs, id, slot) {
        Some(VOLUME_DEADLINE_MS)
    } else if phase == Phase::Stopping && slot.current_failure().is_some() && !is_busy {
        Some(STOP_DEADLINE_MS)
    } else {
        (is_busy || is_catching_up || phase == Phase::Stopping).then_some(SLOW_DEADLINE_MS)
    }
}

/// Whether a slot serves, and has neither exited nor hung lately.
pub(crate) fn is_steady(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> bool {
    let report = obs.slot(id, slot.generation);
    let has_ended = report.is_some_and(|last| last.consecutive_exits + last.recent_hangs > 0);
    is_healthy(state, obs, id, slot) && !has_ended
}

/// Updates the timers on which repairs depend. The leader calls this in each pass.
pub fn update_timers(state: &ClusterState, obs: &Observations, timers: &mut RepairTimers) {
    let mut outages = BTreeMap::new();
    let mut steady = Vec::new();
    for (id, slot) in &state.slots {
        if is_out_of_service(state, obs, id, slot) {
            outages.insert(id.clone(), continue_outage(state, obs, id, slot));
        } else if !slot.failures.is_empty() && is_steady(state, obs, id, slot) {
            steady.push(id.clone());
        }
    }
    timers.outages = outages;
    reconcile_timers(&mut timers.steady_since_ms, steady, obs.now_ms);

    let full_nodes = state.nodes.keys().filter(|id| obs.root_disk(id).is_full());
    reconcile_timers(&mut timers.disk_full_since_ms, full_nodes.cloned().collect(), obs.now_ms);
    checks::record_brokers(state, obs, &mut timers.broker_since_ms);
}

fn continue_outage(state: &ClusterState, obs: &Observations, id: &SlotId, slot: &Slot) -> Outage {
    let mut outage = find_outage(obs, id, slot).unwrap_or(Outage {
        generation: slot.generation,
        is_releasing: slot.releasing,
        since_ms: obs.now_ms,
        slow_ms: obs.now_ms,
    });

    // The time in which a holder is silent says nothing about its slots.
    let is_heard = slot.holder.as_ref().is_some_and(|holder| obs.is_heard(holder));
    if !is_heard || find_extended_deadline_ms(state, obs, id, slot).is_some() {
        outage.slow_ms = obs.now_ms;
    }
    outage
}
