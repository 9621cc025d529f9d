//! Commands about failed slots, faulty nodes, and an operator's pause of their repair.

use super::{
    events::Events,
    groups::record_node_failure,
    lookup::{node_mut, slot_at, slot_mut},
    replacements,
};
use crate::model::{
    CLUSTER, ClusterState, EventKind, Failure, Fault, Generation, Leave, NodeId, Rejection,
    RepairPause, SlotId, Symptom,
};

/// A slot keeps this many failures, which is more than the longest backoff needs.
const MAX_FAILURES: usize = 12;
/// A forgotten pause must not leave a cluster without repairs for longer than a week.
const MAX_PAUSE_S: u64 = 7 * 24 * 3600;

pub fn record_failure(
    state: &mut ClusterState,
    id: &SlotId,
    generation: Generation,
    symptom: Symptom,
    events: &mut Events,
) -> Result<(), Rejection> {
    let slot = slot_at(state, id, generation)?;
    let node = slot.holder.clone().ok_or_else(|| Rejection::NoHolder { slot: id.clone() })?;
    if slot.current_failure().is_some() {
        return Ok(());
    }

    // The first failure stays, because it may be the only one on another node.
    if slot.failures.len() == MAX_FAILURES {
        slot.failures.remove(1);
    }
    events.record(id, EventKind::SlotFailed { node: node.clone(), symptom });
    slot.failures.push(Failure { node, generation, symptom, unix_ms: events.unix_ms });
    Ok(())
}

pub fn forget_failures(state: &mut ClusterState, id: &SlotId) -> Result<(), Rejection> {
    slot_mut(state, id)?.failures.clear();
    Ok(())
}

/// Marks a node as faulty, or as sound again. A sound node stays unless its drain has begun.
pub fn set_fault(
    state: &mut ClusterState,
    id: &NodeId,
    fault: Option<&Fault>,
    events: &mut Events,
) -> Result<(), Rejection> {
    let node = node_mut(state, id)?;
    node.fault = fault.cloned();

    if let Some(fault) = fault {
        events.record(id, EventKind::NodeFaulty { symptom: fault.symptom });
        return record_node_failure(state, id, events);
    }

    events.record(id, EventKind::NodeSound);
    if matches!(node.why_leaving(), Some(Leave::Faulty(_))) {
        replacements::cancel_before_drain(id, node, events);
    }
    Ok(())
}

/// Pauses all voluntary disruption for `seconds` from now, in place of any earlier pause.
pub fn pause(
    state: &mut ClusterState,
    by: &str,
    seconds: u64,
    events: &mut Events,
) -> Result<(), Rejection> {
    if !(1..=MAX_PAUSE_S).contains(&seconds) {
        return Err(Rejection::PauseLength);
    }
    let since_unix_ms = events.unix_ms;
    let until_unix_ms = since_unix_ms.saturating_add(seconds * 1000);
    state.repair_pause = Some(RepairPause { by: by.to_owned(), since_unix_ms, until_unix_ms });
    events.record(CLUSTER, EventKind::RepairsPaused { by: by.to_owned(), seconds });
    Ok(())
}

pub fn resume(state: &mut ClusterState, events: &mut Events) -> Result<(), Rejection> {
    state.repair_pause.take().ok_or(Rejection::NotPaused)?;
    events.record(CLUSTER, EventKind::RepairsResumed);
    Ok(())
}

/// Ends a pause whose time is over. An operator may have extended it since the leader looked.
pub fn expire_pause(state: &mut ClusterState, events: &mut Events) -> Result<(), Rejection> {
    if state.repair_pause.as_ref().is_some_and(|pause| !pause.is_over(events.unix_ms)) {
        return Ok(());
    }
    resume(state, events)
}
