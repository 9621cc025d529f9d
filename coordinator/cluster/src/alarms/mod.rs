//! Alarms: conditions that an operator should examine, for as long as they last.

mod infrastructure;
mod probes;
mod tracker;

use std::collections::BTreeMap;

pub use self::{
    infrastructure::{
        find_blocked_resizes, find_brake_alarm, find_coordinator_alarms,
        find_expiring_certificates, find_low_volumes, find_pod_alarms,
    },
    probes::S3Probes,
    tracker::{AlarmTracker, Notification},
};
use crate::{
    crash_loops::CRASH_LOOP_EXITS,
    failure_detector::hangs,
    groups::{self, FIRST_START_ALARM_DELAY_MS},
    health::{self, is_damaged, is_healthy},
    model::{
        Alarm, AlarmKind, ClusterState, ExternalText, Observations, RoleName, RoleSpec, Slot,
        SlotId,
    },
    planner::rebuilds::check_rebuild,
};

/// How long a slot that was healthy before may be unhealthy without an alarm. Most moves take less.
pub const ALARM_DELAY_MS: u64 = 15_000;

/// Records since when wanted slots have been unhealthy.
pub fn record_unhealthy(
    state: &ClusterState,
    obs: &Observations,
    unhealthy_since_ms: &mut BTreeMap<SlotId, u64>,
) {
    let unhealthy = |id: &SlotId| {
        state.slots.get(id).is_some_and(|slot| !state.is_surplus(id) && !is_healthy(obs, id, slot))
    };
    unhealthy_since_ms.retain(|id, _| unhealthy(id));
    for id in state.slots.keys().filter(|id| unhealthy(id)) {
        unhealthy_since_ms.entry(id.clone()).or_insert(obs.now_ms);
    }
}

/// Returns the alarms of nodes, roles and slots, causes before their effects.
pub fn active_alarms(state: &ClusterState, obs: &Observations) -> Vec<Alarm> {
    let roles = health::sort_roles_by_dependency(state).into_iter().filter_map(|(name, role)| {
        let kind =
            check_minimum(state, obs, name, role).or_else(|| check_serving(state, obs, name))?;
        Some(Alarm::new(name, kind))
    });
    let slots = state.slots.iter().filter_map(|(id, slot)| {
        let kind = find_hang_loop(obs, id, slot)
            .or_else(|| find_blocked_rebuild(state, obs, id, slot))
            .or_else(|| find_crash_loop(obs, id, slot))
            .or_else(|| health::reported_alarm(obs, id, slot))?;
        Some(Alarm::new(id, kind))
    });
    // What a running process reports, such as stalled jobs, usually follows from the others.
    let (reported, restart_loops): (Vec<_>, Vec<_>) =
        slots.partition(|alarm| matches!(alarm.kind, AlarmKind::Reported { .. }));
    let instances =
        health::low_disks(state, obs).into_iter().chain(groups::find_alarms(state, obs));
    instances.chain(restart_loops).chain(roles).chain(reported).collect()
}

/// Disposable roles have no such alarm, because their slots move as soon as a lease has expired.
fn check_minimum(
    state: &ClusterState,
    obs: &Observations,
    name: &RoleName,
    role: &RoleSpec,
) -> Option<AlarmKind> {
    let service = health::service(state, obs, name)?;
    let founded = state.slots_of(name).any(|(_, slot)| slot.initialized);
    let is_short = !role.lease_is_proof() && founded && service.healthy < role.min as usize;
    is_short.then_some(AlarmKind::BelowMinimum { healthy: service.healthy as u64, min: role.min })
}

fn check_serving(state: &ClusterState, obs: &Observations, name: &RoleName) -> Option<AlarmKind> {
    let overdue = |(id, slot): &(&SlotId, &Slot)| {
        let served = slot.initialized || slot.proof.is_some();
        let delay_ms = if served { ALARM_DELAY_MS } else { FIRST_START_ALARM_DELAY_MS };
        obs.unhealthy_since_ms
            .get(*id)
            .is_some_and(|since_ms| obs.elapsed_ms(*since_ms) >= delay_ms)
    };
    let mut overdue = state.slots_of(name).filter(overdue);
    let (slot, details) = overdue.next()?;
    Some(AlarmKind::NotServing {
        slot: slot.clone(),
        node: details.holder.clone(),
        others: overdue.count() as u64,
    })
}

fn find_blocked_rebuild(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> Option<AlarmKind> {
    if !is_damaged(state, obs, id, slot) || is_healthy(obs, id, slot) {
        return None;
    }
    let reason = check_rebuild(state, obs, id, slot).err()?;
    Some(AlarmKind::RebuildBlocked { gate: ExternalText::new(reason) })
}

fn find_crash_loop(obs: &Observations, id: &SlotId, slot: &Slot) -> Option<AlarmKind> {
    let holder = slot.holder.as_ref()?;
    let report = obs.slot(id, slot.generation)?;
    let kind = AlarmKind::CrashLoop { node: holder.clone(), exits: report.consecutive_exits };
    (report.consecutive_exits >= CRASH_LOOP_EXITS).then_some(kind)
}

fn find_hang_loop(obs: &Observations, id: &SlotId, slot: &Slot) -> Option<AlarmKind> {
    let hang = obs.slot(id, slot.generation).and_then(|report| report.hang.as_ref());
    let log = hang.map_or("", |hang| hang.log.as_str()).lines().map(ExternalText::new).collect();
    let hangs = slot.hangs.iter().map(|(node, hangs)| (node.clone(), hangs.count)).collect();
    hangs::persists(slot).then_some(AlarmKind::HangLoop { hangs, log })
}
