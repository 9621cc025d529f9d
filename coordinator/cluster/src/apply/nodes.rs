//! Commands about nodes: they join, are drained, cordoned, lost and fenced.

use std::collections::BTreeMap;

use super::{events::Events, groups::record_node_failure, lookup::node_mut, spec::create_slots};
use crate::model::{
    BrakeRelease, CLUSTER, ClusterState, EventKind, Lifecycle, Node, NodeId, Rejection, Session,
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
        new.group = old.group;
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
    node: &NodeId,
    draining: bool,
    events: &mut Events,
) -> Result<(), Rejection> {
    let record = node_mut(state, node)?;
    if record.leaving.is_some() && !draining {
        return Err(Rejection::NodeLeaves { node: node.clone() });
    }
    record.lifecycle = match (record.lifecycle, draining) {
        (Lifecycle::Ready | Lifecycle::Draining, true) => Lifecycle::Draining,
        (Lifecycle::Ready | Lifecycle::Draining, false) => Lifecycle::Ready,
        (lifecycle, _) => return Err(Rejection::NodeState { node: node.clone(), lifecycle }),
    };
    events.record(
        node,
        if draining { EventKind::NodeDrainStarted } else { EventKind::NodeDrainCancelled },
    );
    create_slots(state);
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
    record.cordoned = cordoned;
    events.record(node, if cordoned { EventKind::NodeCordoned } else { EventKind::NodeUncordoned });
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
