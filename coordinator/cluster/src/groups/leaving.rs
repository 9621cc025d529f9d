//! Which live nodes leave their group, and when their drain starts.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use super::{Decision, Managed, demand::running_tasks};
use crate::{
    failure_detector::suspected_after_ms,
    health::{is_healthy, is_pod_healthy},
    model::{
        ClusterState, Command, EventKind, Gate, GateReason, Group, Leave, Lifecycle, Node, NodeId,
        Notice, Observations, Rejection, Resize, ResizeStatus, SlotId, Zone,
    },
};

/// Whether a type with this memory can replace each node of the group.
///
/// # Errors
/// It is too small.
pub fn check_resize(state: &ClusterState, group: Group, memory_mib: u32) -> Result<(), Rejection> {
    let mut reserved: BTreeMap<&NodeId, u32> = BTreeMap::new();
    for (id, slot) in &state.slots {
        if let (Some(holder), Some(role)) = (&slot.holder, state.role(id))
            && role.group == group
        {
            let sum = reserved.entry(holder).or_default();
            *sum = sum.saturating_add(role.memory_mib);
        }
    }
    // A group may have no node now.
    let on_each = state.spec.roles.values().filter(|role| role.group == group && role.per_node);
    let on_each = on_each.fold(0, |sum: u32, role| sum.saturating_add(role.memory_mib));
    let needs_mib = reserved.into_values().fold(on_each, u32::max);
    if needs_mib > memory_mib {
        return Err(Rejection::TypeTooSmall { group, needs_mib, memory_mib });
    }
    Ok(())
}

/// The nodes that are drained, or whose per-node slots are not all healthy.
pub(super) fn unready<'a>(state: &'a ClusterState, obs: &Observations) -> BTreeSet<&'a NodeId> {
    let unhealthy = state.slots.iter().filter(|(id, slot)| !is_healthy(obs, id, slot));
    let drained = state.nodes.iter().filter(|(_, node)| node.lifecycle != Lifecycle::Ready);
    unhealthy.filter_map(|(_, slot)| slot.node.as_ref()).chain(drained.map(|(id, _)| id)).collect()
}

impl<'a> Managed<'a> {
    pub(super) fn choose_leavers(self, decision: &mut Decision) {
        let before = decision.commands.len();
        self.follow_notices(decision);
        self.continue_leaving(decision);
        // These choices depend on the size and on who leaves, so they wait for the next pass.
        if before == 0 && decision.commands.is_empty() {
            for (zone, share) in self.state.shares(self.group) {
                self.remove_surplus(zone, share, decision);
            }
        }
        if decision.commands.is_empty() {
            self.replace_next(decision);
        }
    }

    fn notice(self, id: &NodeId) -> Option<Notice> {
        self.obs.nodes.get(id)?.notice
    }

    fn follow_notices(self, decision: &mut Decision) {
        for (id, node) in self.state.nodes_of(self.group).filter(|(_, node)| node.is_live()) {
            let why = match self.notice(id) {
                Some(Notice::Spot) => Leave::Spot,
                Some(Notice::Terminating) => Leave::Terminating,
                // Only an event: the replacement would often get the same advice.
                Some(Notice::Rebalance) => {
                    let subject = id.to_string();
                    let event = EventKind::RebalanceAdvised;
                    if !self.state.events.iter().any(|old| old.kind == event && old.subject == id.0)
                    {
                        decision.commands.push(Command::RecordEvent { subject, event });
                    }
                    continue;
                }
                Some(Notice::Maintenance) | None => continue,
            };
            // The leader's own termination of an empty node is announced too.
            let has_left = node.has_left(self.state.held_by(id).next().is_some());
            if node.leaving < Some(why) && !has_left {
                decision.commands.push(Command::NodeLeaves { node: id.clone(), why });
            }
        }
    }

    /// Starts the drain of a node whose replacement is ready, and says what the others wait for.
    fn continue_leaving(self, decision: &mut Decision) {
        let state = self.state;
        let tasks = running_tasks(self.state, self.obs);
        let unusable = LazyCell::new(|| self.unusable_workers());
        let leaves = |(_, node): &(&NodeId, &Node)| node.is_live() && node.leaving.is_some();
        for (id, node) in state.nodes_of(self.group).filter(leaves) {
            let reason = if node.lifecycle == Lifecycle::Ready {
                if self.is_replaced(node) || unusable.contains(id) {
                    decision.commands.push(Command::DrainReplaced { node: id.clone() });
                    continue;
                }
                GateReason::ReplacementNotReady
            } else {
                match (state.held_by(id).next(), tasks.get(node.address.as_str())) {
                    (None, _) => GateReason::NotTerminated,
                    (_, Some(tasks)) => GateReason::TasksRunning { tasks: *tasks },
                    (Some((slot, _)), None) => GateReason::SlotRemains { slot: slot.clone() },
                }
            };
            decision.gates.push(Gate::new(id, reason));
        }
    }

    /// Whether its Auto Scaling group has enough ready nodes without it.
    fn is_replaced(self, node: &Node) -> bool {
        let unready = unready(self.state, self.obs);
        self.state.shares(self.group).into_iter().any(|(zone, share)| {
            let staying = self.state.staying(self.group, zone).into_iter();
            let ready = staying.filter(|(id, _)| !unready.contains(id) && self.is_heard(id));
            node.is_in(zone) && ready.count() >= share as usize
        })
    }

    /// Such nodes have no data and get no tasks, so nothing is lost if they leave first.
    fn unusable_workers(self) -> BTreeSet<&'a NodeId> {
        if self.group == Group::Workers { unready(self.state, self.obs) } else { BTreeSet::new() }
    }

    fn is_heard(self, id: &NodeId) -> bool {
        let heartbeat_ms = self.obs.nodes.get(id).and_then(|seen| seen.last_heartbeat_ms);
        let limit_ms = suspected_after_ms(self.obs.lease_ms);
        heartbeat_ms.is_some_and(|at_ms| self.obs.now_ms.saturating_sub(at_ms) <= limit_ms)
    }

    /// Nodes beyond the size leave: those without data first, then idle ones.
    fn remove_surplus(self, zone: Option<&Zone>, share: u32, decision: &mut Decision) {
        let state = self.state;
        let obs = self.obs;
        let mut staying = state.staying(self.group, zone);
        let surplus = staying.len().saturating_sub(share as usize);
        // AWS replaces a dead instance, and its replacement may join before the death is noticed.
        let joined = obs.scaling.last_join.get(&self.group);
        let is_counted = joined.is_some_and(|(session, at_ms)| {
            obs.now_ms.saturating_sub(*at_ms) >= obs.lease_ms
                && staying.iter().all(|(id, node)| node.session <= *session && self.is_heard(id))
        });
        if surplus == 0 || !is_counted {
            return;
        }
        let tasks = running_tasks(state, obs);
        let unready = unready(state, obs);
        let with_data =
            state.slots.iter().filter(|(id, slot)| slot.volume.is_some() && !state.is_surplus(id));
        let with_data: Vec<&NodeId> =
            with_data.filter_map(|(_, slot)| slot.holder.as_ref()).collect();
        // After an undo, the node that was to replace another one is the surplus.
        let outdated_first = state.is_resizing(self.group)
            && staying.iter().all(|(id, node)| state.is_outdated(node) || !unready.contains(id));
        staying.sort_by_cached_key(|(id, node)| {
            let is_current = !state.is_outdated(node);
            let volumes = with_data.iter().filter(|holder| *holder == id).count();
            let tasks = tasks.get(node.address.as_str()).copied();
            (tasks, outdated_first && is_current, volumes, !unready.contains(id), is_current)
        });
        let leave =
            |(id, _): (&NodeId, _)| Command::NodeLeaves { node: id.clone(), why: Leave::ScaleIn };
        decision.commands.extend(staying.into_iter().take(surplus).map(leave));
    }

    /// Chooses the next node for maintenance or for a resize. Only one is replaced at a time, and
    /// only while everything on the other nodes is healthy.
    fn replace_next(self, decision: &mut Decision) {
        let resize = self.now.resize.as_ref().filter(|resize| self.may_continue(resize, decision));
        let why = |id: &NodeId, node: &Node| match self.notice(id) {
            Some(Notice::Maintenance) => Some(Leave::Maintenance),
            _ => (resize.is_some() && self.state.is_outdated(node)).then_some(Leave::Resize),
        };
        let nodes = || self.state.nodes_of(self.group);
        let mut due: Vec<_> = nodes().filter_map(|(id, node)| Some((id, why(id, node)?))).collect();
        if (due.is_empty() && resize.is_none()) || nodes().any(|(_, node)| node.leaving.is_some()) {
            return;
        }
        let is_complete = nodes().all(|(id, node)| node.is_live() && self.is_heard(id))
            && nodes().count() == self.now.size as usize
            && self.unjoined().next().is_none();
        if !is_complete {
            return self.block(decision, GateReason::GroupIncomplete);
        }
        let unhealthy = self.unhealthy();
        let unusable = self.unusable_workers();
        // The node may be the cause, for example because its type is too small.
        let is_alone = |id: &NodeId| unhealthy.iter().all(|(_, node)| *node == Some(id));
        // An image may break all workers. An unhealthy replacement still blocks the next one.
        due.sort_by_cached_key(|(id, _)| !unusable.contains(id));
        let is_due = |id: &NodeId| due.iter().any(|(other, _)| *other == id);
        let only_due_fail = unhealthy.iter().all(|(_, node)| node.is_some_and(is_due));
        let is_safe = |id: &NodeId| is_alone(id) || (only_due_fail && unusable.contains(id));
        match (due.iter().find(|(id, _)| is_safe(id)), unhealthy.first()) {
            (Some(&(id, why)), _) => {
                decision.commands.push(Command::NodeLeaves { node: id.clone(), why });
            }
            (None, Some((name, _))) => {
                self.block(decision, GateReason::ServiceUnhealthy { name: name.clone() });
            }
            (None, None) => decision.commands.push(Command::FinishResize { group: self.group }),
        }
    }

    /// Whether a resize runs, and new instances would get its type and image.
    fn may_continue(self, resize: &Resize, decision: &mut Decision) -> bool {
        let mut templates = self.auto_scaling().map(|(_, seen)| seen.template.as_ref()).peekable();
        let reason = match &resize.status {
            ResizeStatus::Done => return false,
            ResizeStatus::Halted(why) => GateReason::ResizeHalted { why: why.clone() },
            ResizeStatus::Running => {
                if templates.peek().is_some() && templates.all(|one| one == Some(&resize.to)) {
                    return true;
                }
                GateReason::TemplateDiffers { to: resize.to.clone() }
            }
        };
        self.block(decision, reason);
        false
    }

    /// The slots and pods of the group that are not healthy, each with its node.
    fn unhealthy(self) -> Vec<(String, Option<&'a NodeId>)> {
        let state = self.state;
        let obs = self.obs;
        let is_ours = |id: &SlotId| state.role(id).is_some_and(|role| role.group == self.group);
        let slots = state.slots.iter().filter(|(id, slot)| {
            is_ours(id) && !state.is_surplus(id) && !is_healthy(obs, id, slot)
        });
        let pods = obs.workloads.values().flat_map(|workload| &workload.pods);
        let pods = pods.filter(|pod| self.group == Group::Core && !is_pod_healthy(state, pod));
        let slots = slots.map(|(id, slot)| (id.to_string(), slot.holder.as_ref()));
        slots.chain(pods.map(|pod| (pod.name.clone(), pod.node.as_ref()))).collect()
    }
}
