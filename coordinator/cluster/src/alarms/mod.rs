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
    checks,
    groups::{self, FIRST_START_ALARM_DELAY_MS},
    health::{self, SlotHealth, is_damaged, is_healthy},
    model::{
        Alarm, AlarmKind, CLUSTER, ClusterState, ExternalText, Observations, RoleName, RoleSpec,
        Slot, SlotId, reconcile_timers,
    },
    planner::rebuilds::check_rebuild,
    progress,
    symptoms::{CRASH_LOOP_EXITS, is_steady},
};

/// How long a slot that was healthy before may be unhealthy without an alarm. Most moves take less.
pub const ALARM_DELAY_MS: u64 = 15_000;

/// Records since when wanted slots have been unhealthy. Those of a silent node are left out,
/// because they are unknown until it is heard or lost.
pub fn record_unhealthy(
    state: &ClusterState,
    obs: &Observations,
    unhealthy_since_ms: &mut BTreeMap<SlotId, u64>,
) {
    let unhealthy = state.slots.iter().filter(|(id, slot)| {
        let is_silent = state
            .holder(slot)
            .is_some_and(|(holder, node)| node.is_live() && !obs.is_heard(holder));
        !state.is_surplus(id) && !is_silent && !is_healthy(state, obs, id, slot)
    });
    reconcile_timers(unhealthy_since_ms, unhealthy.map(|(id, _)| id.clone()).collect(), obs.now_ms);
}

/// Returns the alarms of nodes, roles and slots, causes before their effects.
pub fn active_alarms(state: &ClusterState, obs: &Observations) -> Vec<Alarm> {
    let roles = health::sort_roles_by_dependency(state).into_iter().filter_map(|(name, role)| {
        let kind =
            check_minimum(state, obs, name, role).or_else(|| check_serving(state, obs, name))?;
        Some(Alarm::new(name, kind))
    });
    let slots = state.slots.iter().filter_map(|(id, slot)| {
        let kind = find_blocked_rebuild(state, obs, id, slot)
            .or_else(|| find_crash_loop(obs, id, slot))
            .or_else(|| health::reported_alarm(obs, id, slot))?;
        Some(Alarm::new(id, kind))
    });
    // This one shows only after a delay, so it must not hide the others meanwhile.
    let failed_repairs = state
        .slots
        .iter()
        .filter_map(|(id, slot)| Some(Alarm::new(id, find_failed_repair(state, obs, id, slot)?)));

    // What a running process reports, such as stalled jobs, usually follows from the others.
    let (reported, restart_loops): (Vec<_>, Vec<_>) =
        slots.partition(|alarm| matches!(alarm.kind, AlarmKind::Reported { .. }));
    let stall = progress::find_stall(state, obs).map(|kind| Alarm::new(CLUSTER, kind));

    let instances = checks::find_alarms(state, obs).into_iter();
    let instances =
        instances.chain(health::low_disks(state, obs)).chain(groups::find_alarms(state, obs));
    let services = restart_loops.into_iter().chain(failed_repairs).chain(roles);
    instances.chain(services).chain(stall).chain(reported).collect()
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
    // A slot that was down has not recovered just because its new holder has yet to report it.
    let unknown = state.slots_of(name).filter(|(id, slot)| {
        health::assess(state, obs, id, slot) == SlotHealth::Unknown
            && !obs.unhealthy_since_ms.contains_key(*id)
    });
    let may_be_healthy = service.healthy + unknown.count();
    let is_short = !role.lease_is_proof() && founded && may_be_healthy < role.min as usize;
    is_short.then_some(AlarmKind::BelowMinimum { healthy: service.healthy as u64, min: role.min })
}

fn check_serving(state: &ClusterState, obs: &Observations, name: &RoleName) -> Option<AlarmKind> {
    let overdue = |(id, slot): &(&SlotId, &Slot)| {
        // The timers are those of the previous pass.
        if is_healthy(state, obs, id, slot) {
            return false;
        }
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
    if !is_damaged(state, obs, id, slot) || is_healthy(state, obs, id, slot) {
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

/// This is the ladder's last step. The alarm lasts through the attempts that follow it.
fn find_failed_repair(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> Option<AlarmKind> {
    let failure = slot.current_failure()?;
    let (holder, node) = state.holder(slot)?;

    let is_under_repair = node.leaving.is_some() || !node.is_live() || state.is_surplus(id);
    let still_fails = obs.is_heard(holder) && !is_steady(state, obs, id, slot);
    let kind = AlarmKind::RepairFailed { node: holder.clone(), symptom: failure.symptom };
    (still_fails && !is_under_repair).then_some(kind)
}
