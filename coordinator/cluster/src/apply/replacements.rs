//! Commands that begin, advance and cancel the replacement of a node.
//!
//! An operator's command may overtake the leader's, so each one is checked again here.

use super::{events::Events, lookup::node_mut};
use crate::model::{
    ClusterState, EventKind, GroupSpec, Leave, Lifecycle, Node, NodeId, Rejection, RepairSeries,
    Replacement, ReplacementPhase, Symptom,
};

/// The slots of a faulty node get this time to stop, because its tasks may never end.
const FAULTY_DRAIN_MS: u64 = 30_000;

pub fn begin(
    state: &mut ClusterState,
    id: &NodeId,
    why: Leave,
    events: &mut Events,
) -> Result<(), Rejection> {
    let node = state.nodes.get(id).ok_or_else(|| Rejection::NoSuchNode(id.clone()))?;
    if !node.is_live() {
        return Err(Rejection::NodeState { node: id.clone(), lifecycle: node.lifecycle });
    }
    if !may_leave(state, node, why) {
        return Err(Rejection::NodeStays { node: id.clone() });
    }

    let awaits_successor = why.awaits_replacement() && node.lifecycle == Lifecycle::Ready;
    let phase =
        if awaits_successor { ReplacementPhase::Launching } else { ReplacementPhase::Draining };
    if let Leave::Faulty(symptom) = why {
        count_repair(state, id, symptom, events.unix_ms);
    }
    enter_phase(state, id, why, phase, events.unix_ms)?;
    events.record(id, EventKind::NodeLeaving { why });
    Ok(())
}

fn may_leave(state: &ClusterState, node: &Node, why: Leave) -> bool {
    let is_held_back = state.repair_pause.is_some() || node.is_protected();
    if (is_held_back && !why.is_forced()) || node.is_terminating() {
        return false;
    }

    let is_none_leaving = || state.nodes_of(node.group).all(|(_, other)| other.leaving.is_none());
    match why {
        Leave::ScaleIn => state.shares(node.group).into_iter().any(|(zone, share)| {
            node.stays()
                && node.is_in(zone)
                && state.staying(node.group, zone).len() > share as usize
        }),
        Leave::Resize => {
            state.is_resizing(node.group) && state.is_outdated(node) && is_none_leaving()
        }
        Leave::Faulty(_) => node.stays() && node.fault.is_some(),
        Leave::Maintenance => is_none_leaving(),
        Leave::Spot | Leave::Terminating => why.overrides(node.why_leaving()),
    }
}

fn count_repair(state: &mut ClusterState, id: &NodeId, symptom: Symptom, unix_ms: u64) {
    let node = &state.nodes[id];
    let Some(group) = state.groups.get_mut(&node.group) else { return };

    let first = RepairSeries { since: state.revision, failed: 0, symptom, last_unix_ms: unix_ms };
    let series = group.repairs.get_or_insert(first);
    series.failed = series.failed.saturating_add(u32::from(node.joined_after(series.since)));
    series.symptom = symptom;
    series.last_unix_ms = unix_ms;
}

pub fn advance(
    state: &mut ClusterState,
    id: &NodeId,
    phase: ReplacementPhase,
    events: &mut Events,
) -> Result<(), Rejection> {
    let node = state.nodes.get(id).ok_or_else(|| Rejection::NoSuchNode(id.clone()))?;
    let may_advance = node.is_live() && !state.is_paused_for(node);
    let current = node.leaving.filter(|current| may_advance && current.phase < phase);
    let current = current.ok_or_else(|| Rejection::NodeStays { node: id.clone() })?;

    enter_phase(state, id, current.why, phase, events.unix_ms)?;
    match phase {
        ReplacementPhase::Draining => events.record(id, EventKind::NodeDrainStarted),
        ReplacementPhase::Vacating => events.record(id, EventKind::ReplacementTimedOut),
        ReplacementPhase::Launching | ReplacementPhase::Terminating => {}
    }
    Ok(())
}

/// Gives the drain of a leaving node its full time again, because one of its slots begins to stop.
pub fn extend_drain(state: &mut ClusterState, id: &NodeId, unix_ms: u64) -> Result<(), Rejection> {
    let node = node_mut(state, id)?;
    match node.leaving.filter(|_| node.lifecycle == Lifecycle::Draining) {
        Some(Replacement { why, phase, .. }) => enter_phase(state, id, why, phase, unix_ms),
        None => Ok(()),
    }
}

pub fn enter_phase(
    state: &mut ClusterState,
    id: &NodeId,
    why: Leave,
    phase: ReplacementPhase,
    unix_ms: u64,
) -> Result<(), Rejection> {
    let group = node_mut(state, id)?.group;
    let settings = state.spec.groups.get(&group);
    let timeout_s = settings.map_or(GroupSpec::DEFAULT_TIMEOUT_S, |settings| settings.timeout_s);
    let timeout_ms = match (why, phase) {
        (Leave::Faulty(_), ReplacementPhase::Draining | ReplacementPhase::Vacating) => {
            FAULTY_DRAIN_MS
        }
        _ => u64::from(timeout_s) * 1000,
    };

    let node = node_mut(state, id)?;
    let deadline_unix_ms = unix_ms.saturating_add(timeout_ms);
    node.leaving = Some(Replacement { why, phase, deadline_unix_ms });
    if phase > ReplacementPhase::Launching {
        node.lifecycle = Lifecycle::Draining;
    }
    Ok(())
}

/// Lets a live node stay if it still waits for its successor, which then leaves as surplus.
pub fn cancel_before_drain(id: &NodeId, node: &mut Node, events: &mut Events) {
    if node.leaving.is_some() && node.lifecycle == Lifecycle::Ready {
        node.leaving = None;
        events.record(id, EventKind::ReplacementCancelled);
    }
}
