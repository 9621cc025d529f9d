//! Commands about node groups: their size, nodes that leave, and resizes.
//!
//! A new leader may decide on a state that lacks the last commands of the previous one. So each
//! command is checked again here, and a repeated one changes nothing.

use super::{events::Events, lookup::node_mut, spec};
use crate::model::{
    ClusterState, EventKind, Group, GroupState, Halt, Launch, Leave, Lifecycle, NodeId, Rejection,
    Resize, ResizeStatus,
};

fn group_mut(state: &mut ClusterState, group: Group) -> Result<&mut GroupState, Rejection> {
    state.groups.get_mut(&group).ok_or(Rejection::NoSuchGroup(group))
}

pub fn set_bounds(
    state: &mut ClusterState,
    group: Group,
    min: u32,
    max: u32,
    events: &mut Events,
) -> Result<(), Rejection> {
    let mut new_spec = state.spec.clone();
    let settings = new_spec.groups.get_mut(&group).ok_or(Rejection::NoSuchGroup(group))?;
    settings.min = min;
    settings.max = max;
    spec::replace(state, new_spec)?;

    let size = group_mut(state, group)?.size;
    events.record(group, EventKind::GroupBoundsChanged { min, max, size });
    Ok(())
}

/// Scales the workers to `to` nodes. `work_s` and `tasks` only explain the change in its event.
pub fn set_size(
    state: &mut ClusterState,
    group: Group,
    to: u32,
    work_s: u64,
    tasks: u32,
    events: &mut Events,
) -> Result<(), Rejection> {
    let settings = state.spec.groups.get(&group).ok_or(Rejection::NoSuchGroup(group))?;
    let is_allowed = group == Group::Workers && (settings.min..=settings.max).contains(&to);
    let size = &mut group_mut(state, group)?.size;
    if !is_allowed || *size == to {
        return Err(Rejection::SizeNotAllowed { group, size: to });
    }

    let from = std::mem::replace(size, to);
    events.record(group, EventKind::GroupScaled { from, to, work_s, tasks });
    Ok(())
}

pub fn leave(
    state: &mut ClusterState,
    id: &NodeId,
    why: Leave,
    events: &mut Events,
) -> Result<(), Rejection> {
    let node = state.nodes.get(id).ok_or_else(|| Rejection::NoSuchNode(id.clone()))?;
    if !node.is_live() {
        return Err(Rejection::NodeState { node: id.clone(), lifecycle: node.lifecycle });
    }

    let is_none_leaving = || state.nodes_of(node.group).all(|(_, other)| other.leaving.is_none());
    let is_allowed = match why {
        Leave::ScaleIn => state.shares(node.group).into_iter().any(|(zone, share)| {
            node.stays()
                && node.is_in(zone)
                && state.staying(node.group, zone).len() > share as usize
        }),
        Leave::Resize => {
            state.is_resizing(node.group) && state.is_outdated(node) && is_none_leaving()
        }
        Leave::Faulty(_) => node.stays(),
        Leave::Maintenance => is_none_leaving(),
        Leave::Spot | Leave::Terminating => why.overrides(node.leaving),
    };
    if !is_allowed {
        return Err(Rejection::NodeStays { node: id.clone() });
    }

    // The node that already leaves may use the surge, so a second one awaits no replacement.
    let is_second = node.group == Group::Core && !is_none_leaving();
    if matches!(why, Leave::Faulty(_)) {
        record_node_failure(state, id, events)?;
    }
    let node = node_mut(state, id)?;
    node.leaving = Some(why);
    if is_second || !why.awaits_replacement() {
        node.lifecycle = Lifecycle::Draining;
    }
    events.record(id, EventKind::NodeLeaving { why });
    Ok(())
}

pub fn drain_replaced(
    state: &mut ClusterState,
    id: &NodeId,
    events: &mut Events,
) -> Result<(), Rejection> {
    let node = node_mut(state, id)?;
    if node.leaving.is_none() || node.lifecycle != Lifecycle::Ready {
        return Err(Rejection::NodeStays { node: id.clone() });
    }
    node.lifecycle = Lifecycle::Draining;
    events.record(id, EventKind::NodeDrainStarted);
    Ok(())
}

pub fn record_failed_join(
    state: &mut ClusterState,
    group: Group,
    instance: &NodeId,
    events: &mut Events,
) -> Result<(), Rejection> {
    if state.nodes.contains_key(instance) {
        return Err(Rejection::NodeStays { node: instance.clone() });
    }
    group_mut(state, group)?.join_failed = true;
    events.record(group, EventKind::JoinFailed { instance: instance.clone() });
    if state.is_resizing(group) {
        halt(state, group, &Halt::NotJoined { instance: instance.clone() }, events)?;
    }
    Ok(())
}

/// Halts a resize if this node, which is faulty, lost or terminated, is one of its new instances.
pub fn record_node_failure(
    state: &mut ClusterState,
    id: &NodeId,
    events: &mut Events,
) -> Result<(), Rejection> {
    let node = state.nodes.get(id).ok_or_else(|| Rejection::NoSuchNode(id.clone()))?;
    if node.leaving.is_some() || !state.is_resizing(node.group) || state.is_outdated(node) {
        return Ok(());
    }
    halt(state, node.group, &Halt::NodeFailed { instance: id.clone() }, events)
}

/// Starts a resize, continues one that has halted, or changes its target.
pub fn start_resize(
    state: &mut ClusterState,
    group: Group,
    from: &Launch,
    to: &Launch,
    events: &mut Events,
) -> Result<(), Rejection> {
    match state.spec.groups.get_mut(&group) {
        Some(settings) => settings.instance_type.clone_from(&to.instance_type),
        None if group == Group::Coordinators => {}
        None => return Err(Rejection::NoSuchGroup(group)),
    }

    let group_state = state.groups.entry(group).or_default();
    let has_new_target = group_state.resize.as_ref().is_none_or(|old| old.to != *to);
    // Until a resize is done, not all instances have had its target.
    let earlier =
        group_state.resize.take().filter(|old| old.status != ResizeStatus::Done || from == to);
    let from = earlier.map_or_else(|| from.clone(), |old| old.from);
    events.record(group, EventKind::ResizeStarted { from: from.clone(), to: to.clone() });
    group_state.resize = Some(Resize { from, to: to.clone(), status: ResizeStatus::Running });
    group_state.join_failed = false;

    keep_undrained_nodes(state, group, has_new_target);
    cancel_needless_drains(state, group, events);
    Ok(())
}

pub fn halt(
    state: &mut ClusterState,
    group: Group,
    why: &Halt,
    events: &mut Events,
) -> Result<(), Rejection> {
    end_resize(state, group, ResizeStatus::Halted(why.clone()))?;
    keep_undrained_nodes(state, group, false);
    events.record(group, EventKind::ResizeHalted { why: why.clone() });
    Ok(())
}

pub fn finish_resize(
    state: &mut ClusterState,
    group: Group,
    events: &mut Events,
) -> Result<(), Rejection> {
    if state.nodes_of(group).any(|(_, node)| state.is_outdated(node)) {
        return Err(Rejection::NoResize(group));
    }
    end_resize(state, group, ResizeStatus::Done)?;
    events.record(group, EventKind::ResizeFinished);
    Ok(())
}

fn end_resize(state: &mut ClusterState, group: Group, end: ResizeStatus) -> Result<(), Rejection> {
    let resize = group_mut(state, group)?.resize.as_mut();
    let running = resize.filter(|resize| resize.status == ResizeStatus::Running);
    running.ok_or(Rejection::NoResize(group))?.status = end;
    Ok(())
}

/// After an undo, a node stays if it has the old type and still holds a slot that must move. Such a
/// drain may never end, for example because the slot does not fit on the new type.
fn cancel_needless_drains(state: &mut ClusterState, group: Group, events: &mut Events) {
    let needless = state.nodes_of(group).filter(|(id, node)| {
        node.leaving == Some(Leave::Resize)
            && node.lifecycle == Lifecycle::Draining
            && !state.is_outdated(node)
            && state.held_by(id).any(|(_, slot)| slot.node.is_none())
    });
    let needless: Vec<NodeId> = needless.map(|(id, _)| id.clone()).collect();

    for (id, node) in state.nodes.iter_mut().filter(|(id, _)| needless.contains(id)) {
        node.leaving = None;
        node.lifecycle = Lifecycle::Ready;
        events.record(id, EventKind::NodeDrainCancelled);
    }
    spec::create_slots(state);
}

/// A node that a resize has chosen stays if its drain has not started. With a new target, so does a
/// faulty node, because the replacement that it waits for may have an image that never works.
fn keep_undrained_nodes(state: &mut ClusterState, group: Group, has_new_target: bool) {
    for node in state.nodes.values_mut().filter(|node| node.group == group) {
        let is_faulty = matches!(node.leaving, Some(Leave::Faulty(_)));
        let is_optional = node.leaving == Some(Leave::Resize) || (is_faulty && has_new_target);
        if is_optional && node.lifecycle == Lifecycle::Ready {
            node.leaving = None;
        }
    }
}
