//! Commands about nodes: they join, are drained, cordoned, lost and fenced.

use std::collections::BTreeMap;

use super::{
    events::Events,
    groups::{halt, record_node_failure},
    lookup::node_mut,
    replacements,
    spec::create_slots,
};
use crate::model::{
    BrakeRelease, CLUSTER, ClusterState, EventKind, Halt, Leave, Lifecycle, Node, NodeId,
    Rejection, ReplacementPhase, Session,
};

pub fn register(
    state: &mut ClusterState,
    id: &NodeId,
    mut new: Node,
    events: &mut Events,
) -> Result<(), Rejection> {
    if let Some(old) = state.nodes.get(id) {
        if !old.is_live() {
            return Err(Rejection::NodeState { node: id.clone(), lifecycle: old.lifecycle });
        }
        if old.zone != new.zone {
            return Err(Rejection::NodeChangedZone { node: id.clone(), zone: old.zone.clone() });
        }
        // An instance with a new session keeps its slots, so an agent restart moves nothing.
        new.lifecycle = old.lifecycle;
        new.cordoned = old.cordoned;
        new.kept = old.kept;
        new.group = old.group;
        new.fault.clone_from(&old.fault);
        new.leaving = old.leaving;
        events.record(id, EventKind::NodeRejoined { session: new.session });
    } else {
        let Node { address, zone, instance_type, .. } = new.clone();
        events.record(id, EventKind::NodeJoined { address, zone, instance_type });
        if let Some(group) = state.groups.get_mut(&new.group) {
            group.join_failed = false;
        }
    }
    state.nodes.insert(id.clone(), new);
    create_slots(state);
    remove_from_brake_release(state, id);
    Ok(())
}

/// Records that all leases of the node have expired, unless it has a new session by now.
pub fn mark_lost(
    state: &mut ClusterState,
    node: &NodeId,
    session: Session,
    silent_ms: u64,
    events: &mut Events,
) -> Result<(), Rejection> {
    let record = node_mut(state, node)?;
    check_session(node, record, session)?;
    if !record.is_live() {
        return Err(Rejection::NodeState { node: node.clone(), lifecycle: record.lifecycle });
    }
    record.lifecycle = Lifecycle::Lost;
    events.record(node, EventKind::NodeLost { silent_ms });
    record_node_failure(state, node, events)
}

pub fn mark_fenced(
    state: &mut ClusterState,
    node: &NodeId,
    events: &mut Events,
) -> Result<(), Rejection> {
    let record = node_mut(state, node)?;
    if record.lifecycle == Lifecycle::Fenced {
        return Err(Rejection::NodeState { node: node.clone(), lifecycle: record.lifecycle });
    }
    let was_live = record.is_live();
    record.lifecycle = Lifecycle::Fenced;
    events.record(node, EventKind::NodeFenced { confirmed_by: None });
    remove_from_brake_release(state, node);
    if was_live { record_node_failure(state, node, events) } else { Ok(()) }
}

/// Like [`mark_fenced`], but confirmed by an admin, because EC2 lists a terminated instance only
/// for an hour. Only a lost node can be confirmed. While the brake is on, no further node becomes
/// lost before an operator confirms it as down ([`release_brake`]).
pub fn confirm_terminated(
    state: &mut ClusterState,
    node: &NodeId,
    session: Session,
    by: &str,
    events: &mut Events,
) -> Result<(), Rejection> {
    let record = node_mut(state, node)?;
    check_session(node, record, session)?;
    if record.lifecycle != Lifecycle::Lost {
        return Err(Rejection::NodeState { node: node.clone(), lifecycle: record.lifecycle });
    }
    record.lifecycle = Lifecycle::Fenced;
    record.confirmed_terminated_by = Some(by.to_owned());
    events.record(node, EventKind::NodeFenced { confirmed_by: Some(by.to_owned()) });
    remove_from_brake_release(state, node);
    Ok(())
}

pub fn drain(
    state: &mut ClusterState,
    id: &NodeId,
    draining: bool,
    events: &mut Events,
) -> Result<(), Rejection> {
    let node = node_mut(state, id)?;
    if !node.is_live() {
        return Err(Rejection::NodeState { node: id.clone(), lifecycle: node.lifecycle });
    }
    if !draining {
        return undo_drain(state, id, events);
    }

    node.lifecycle = Lifecycle::Draining;
    node.kept = false;
    events.record(id, EventKind::NodeDrainStarted);
    match node.leaving.filter(|replacement| replacement.phase == ReplacementPhase::Launching) {
        Some(replacement) => {
            let phase = ReplacementPhase::Draining;
            replacements::enter_phase(state, id, replacement.why, phase, events.unix_ms)
        }
        None => Ok(()),
    }
}

/// Returns a node to service. If vp wanted to replace it, the node is kept from now on, because vp
/// would otherwise choose it again at once.
fn undo_drain(state: &mut ClusterState, id: &NodeId, events: &mut Events) -> Result<(), Rejection> {
    let node = node_mut(state, id)?;
    let why = node.why_leaving();
    if node.is_bound_to_leave() {
        return Err(Rejection::NodeLeaves { node: id.clone() });
    }

    node.lifecycle = Lifecycle::Ready;
    node.leaving = None;
    node.kept |= why.is_some();
    // The leader finds the fault again if it still shows.
    node.fault = None;
    events.record(id, EventKind::NodeDrainCancelled);

    let group = node.group;
    create_slots(state);
    if why == Some(Leave::Resize) && state.is_resizing(group) {
        halt(state, group, &Halt::NodeKept { instance: id.clone() }, events)?;
    }
    Ok(())
}

pub fn cordon(
    state: &mut ClusterState,
    node: &NodeId,
    cordoned: bool,
    events: &mut Events,
) -> Result<(), Rejection> {
    let record = node_mut(state, node)?;
    if record.cordoned == cordoned {
        return Err(Rejection::CordonUnchanged { node: node.clone(), cordoned });
    }
    if cordoned && record.is_bound_to_leave() {
        return Err(Rejection::NodeLeaves { node: node.clone() });
    }

    record.cordoned = cordoned;
    events.record(node, if cordoned { EventKind::NodeCordoned } else { EventKind::NodeUncordoned });
    if cordoned && record.is_live() && record.leaving.take().is_some() {
        record.lifecycle = Lifecycle::Ready;
        events.record(node, EventKind::ReplacementCancelled);
        create_slots(state);
    }
    Ok(())
}

/// An operator confirms that these nodes are down, each with its current session. A new release
/// replaces the previous one.
pub fn release_brake(
    state: &mut ClusterState,
    by: &str,
    nodes: &BTreeMap<NodeId, Session>,
    events: &mut Events,
) -> Result<(), Rejection> {
    if nodes.is_empty() {
        return Err(Rejection::NothingToRelease);
    }
    for (id, session) in nodes {
        let record = node_mut(state, id)?;
        check_session(id, record, *session)?;
        if record.lifecycle == Lifecycle::Fenced {
            return Err(Rejection::NodeState { node: id.clone(), lifecycle: record.lifecycle });
        }
    }
    state.brake_release =
        Some(BrakeRelease { by: by.to_owned(), unix_ms: events.unix_ms, nodes: nodes.clone() });
    events.record(
        CLUSTER,
        EventKind::BrakeReleased { by: by.to_owned(), nodes: nodes.keys().cloned().collect() },
    );
    Ok(())
}

pub fn mark_recovered(
    state: &mut ClusterState,
    node: &NodeId,
    events: &mut Events,
) -> Result<(), Rejection> {
    if !remove_from_brake_release(state, node) {
        return Err(Rejection::NotInBrakeRelease { node: node.clone() });
    }
    events.record(node, EventKind::NodeRecovered);
    Ok(())
}

/// Removes a node from the release of the brake. Returns whether the release named it.
pub fn remove_from_brake_release(state: &mut ClusterState, node: &NodeId) -> bool {
    let Some(release) = &mut state.brake_release else { return false };
    let named = release.nodes.remove(node).is_some();
    if release.nodes.is_empty() {
        state.brake_release = None;
    }
    named
}

fn check_session(id: &NodeId, node: &Node, given: Session) -> Result<(), Rejection> {
    if node.session != given {
        return Err(Rejection::OtherSession { node: id.clone(), given, current: node.session });
    }
    Ok(())
}
