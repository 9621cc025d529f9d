//! Commands about node groups: their size and their resizes.
//!
//! A new leader may decide on a state that lacks the last commands of the previous one. So each
//! command is checked again here, and a repeated one changes nothing.

use super::{events::Events, replacements, spec};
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

pub fn end_repair_series(state: &mut ClusterState, group: Group) -> Result<(), Rejection> {
    group_mut(state, group)?.repairs = None;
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
    // Instances of another type or image may be better than those that were faulty.
    if group_state.resize.as_ref().map_or(from, |old| &old.to) != to {
        group_state.repairs = None;
    }

    // Until a resize is done, not all instances have had its target.
    let earlier =
        group_state.resize.take().filter(|old| old.status != ResizeStatus::Done || from == to);
    let from = earlier.map_or_else(|| from.clone(), |old| old.from);
    events.record(group, EventKind::ResizeStarted { from: from.clone(), to: to.clone() });
    group_state.resize = Some(Resize { from, to: to.clone(), status: ResizeStatus::Running });
    group_state.join_failed = false;

    for node in state.nodes.values_mut().filter(|node| node.group == group) {
        node.kept = false;
    }
    keep_undrained_nodes(state, group, events);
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
    events.record(group, EventKind::ResizeHalted { why: why.clone() });
    keep_undrained_nodes(state, group, events);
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
        node.why_leaving() == Some(Leave::Resize)
            && node.lifecycle == Lifecycle::Draining
            && !node.is_terminating()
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

/// A node that a resize has chosen stays if its drain has not started.
fn keep_undrained_nodes(state: &mut ClusterState, group: Group, events: &mut Events) {
    for (id, node) in &mut state.nodes {
        if node.group == group && node.why_leaving() == Some(Leave::Resize) {
            replacements::cancel_before_drain(id, node, events);
        }
    }
}
