//! Which live nodes begin to leave their group.

use std::collections::BTreeMap;

use super::managed::{Decision, ManagedGroup, find_unready_nodes};
use crate::{
    driver_facts::read_running_tasks,
    health::{is_healthy, is_pod_healthy},
    model::{
        ClusterState, Command, EventKind, Gate, GateReason, Group, Leave, NodeId, Notice,
        Rejection, Resize, ResizeStatus, SlotId, Zone,
    },
};

/// Checks that an instance type with this much memory can replace each node of the group.
///
/// # Errors
/// Returns [`Rejection::TypeTooSmall`] if the roles of a node reserve more memory than that.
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

    // The per-node roles must fit even if the group has no node at the moment.
    let per_node_roles =
        state.spec.roles.values().filter(|role| role.group == group && role.per_node);
    let per_node_mib = per_node_roles.fold(0, |sum: u32, role| sum.saturating_add(role.memory_mib));
    let needs_mib = reserved.into_values().fold(per_node_mib, u32::max);
    if needs_mib > memory_mib {
        return Err(Rejection::TypeTooSmall { group, needs_mib, memory_mib });
    }
    Ok(())
}

/// What removing a node costs. The fields are in order of priority, and the cheapest node leaves.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RemovalCost {
    is_protected: bool,
    is_sound: bool,
    running_tasks: Option<u32>,
    sets_resize_back: bool,
    volumes: usize,
    is_ready: bool,
    is_up_to_date: bool,
}

impl<'a> ManagedGroup<'a> {
    pub(super) fn choose_leavers(self, decision: &mut Decision) {
        self.follow_notices(decision);
        if decision.commands.is_empty() {
            self.continue_replacements(decision);
        }

        // These choices depend on the size and on who leaves, so they wait for the next pass.
        if decision.commands.is_empty() {
            for (zone, share) in self.count_needed_nodes() {
                self.remove_surplus(zone, share, decision);
            }
        }
        if decision.commands.is_empty() {
            self.replace_faulty_node(decision);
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
                // The node stays, because its replacement would often get the same advice.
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
            if why.overrides(node.why_leaving()) && !node.is_terminating() {
                decision.commands.push(Command::NodeLeaves { node: id.clone(), why });
            }
        }
    }

    /// Makes the nodes beyond the share of a zone leave, in the order of their [`RemovalCost`].
    fn remove_surplus(self, zone: Option<&Zone>, share: u32, decision: &mut Decision) {
        let state = self.state;
        let obs = self.obs;
        let mut staying = state.staying(self.group, zone);
        let surplus = staying.len().saturating_sub(share as usize);

        // AWS replaces a dead instance, and its replacement may join before the death is noticed.
        let last_join = obs.scaling.last_join.get(&self.group);
        let is_count_reliable = last_join.is_some_and(|(session, at_ms)| {
            obs.elapsed_ms(*at_ms) >= obs.lease_ms
                && staying
                    .iter()
                    .all(|(id, node)| node.session <= *session && self.obs.is_heard(id))
        });
        if surplus == 0 || !is_count_reliable {
            return;
        }

        let tasks = read_running_tasks(state, obs);
        let unready = find_unready_nodes(state, obs);
        let slots_with_data =
            state.slots.iter().filter(|(id, slot)| slot.volume.is_some() && !state.is_surplus(id));
        let volume_holders: Vec<&NodeId> =
            slots_with_data.filter_map(|(_, slot)| slot.holder.as_ref()).collect();

        // After an undo, the node that was to replace another one is the surplus.
        let outdated_first = state.is_resizing(self.group)
            && staying.iter().all(|(id, node)| state.is_outdated(node) || !unready.contains(id));
        staying.sort_by_cached_key(|(id, node)| {
            let is_up_to_date = !state.is_outdated(node);
            RemovalCost {
                is_protected: node.is_protected(),
                is_sound: node.fault.is_none(),
                running_tasks: tasks.get(node.address.as_str()).map(|tasks| tasks.count),
                sets_resize_back: outdated_first && is_up_to_date,
                volumes: volume_holders.iter().filter(|holder| *holder == id).count(),
                is_ready: !unready.contains(id),
                is_up_to_date,
            }
        });

        for (id, _) in staying.into_iter().take(surplus) {
            self.make_leave(id, Leave::ScaleIn, decision);
        }
    }

    fn make_leave(self, id: &NodeId, why: Leave, decision: &mut Decision) {
        match self.check_operator_allows(id, &self.state.nodes[id]) {
            Ok(()) => decision.commands.push(Command::NodeLeaves { node: id.clone(), why }),
            Err(reason) => decision.gates.push(Gate::new(id, reason)),
        }
    }

    /// Chooses the next node for maintenance or for a resize. Only one is replaced at a time, and
    /// only while everything on the other nodes is healthy.
    fn replace_next(self, decision: &mut Decision) {
        let resize = self.status.resize.as_ref();
        let is_resizing = resize.is_some_and(|resize| self.may_continue(resize, decision));
        let mut candidates = self.list_nodes_to_replace(is_resizing);
        let has_work = is_resizing || !candidates.is_empty();
        if !has_work || self.is_any_leaving() {
            return;
        }
        if !self.is_complete() {
            return self.block(decision, GateReason::GroupIncomplete);
        }

        // An image may break all workers, so unusable ones go first. An unhealthy replacement still
        // blocks the next one.
        let unhealthy = self.list_unhealthy_services();
        candidates.sort_by_cached_key(|(id, _)| {
            (self.state.nodes[*id].is_protected(), !self.is_unusable(id))
        });
        let is_candidate = |id: &NodeId| candidates.iter().any(|(other, _)| *other == id);
        let only_candidates_fail = unhealthy.iter().all(|(_, node)| node.is_some_and(is_candidate));

        let next = candidates.iter().find(|(id, _)| {
            // The node itself may cause the failures, for example because its type is too small.
            let are_others_healthy = unhealthy.iter().all(|(_, node)| *node == Some(id));
            are_others_healthy || (only_candidates_fail && self.is_unusable(id))
        });

        if let Some(&(id, why)) = next {
            self.make_leave(id, why, decision);
        } else if let Some((name, _)) = unhealthy.first() {
            self.block(decision, GateReason::ServiceUnhealthy { name: name.clone() });
        } else {
            decision.commands.push(Command::FinishResize { group: self.group });
        }
    }

    fn is_any_leaving(self) -> bool {
        self.state.nodes_of(self.group).any(|(_, node)| node.leaving.is_some())
    }

    fn list_nodes_to_replace(self, is_resizing: bool) -> Vec<(&'a NodeId, Leave)> {
        let mut candidates = Vec::new();
        for (id, node) in self.state.nodes_of(self.group) {
            if self.notice(id) == Some(Notice::Maintenance) {
                candidates.push((id, Leave::Maintenance));
            } else if is_resizing && self.state.is_outdated(node) {
                candidates.push((id, Leave::Resize));
            }
        }
        candidates
    }

    /// Whether the group has exactly its size in responsive nodes, and no instance is booting.
    fn is_complete(self) -> bool {
        let nodes = || self.state.nodes_of(self.group);
        nodes().all(|(id, node)| node.is_live() && self.obs.is_heard(id))
            && nodes().count() == self.status.size as usize
            && self.list_unjoined().next().is_none()
    }

    /// Whether a resize runs, and new instances would get its type and image.
    fn may_continue(self, resize: &Resize, decision: &mut Decision) -> bool {
        let mut templates =
            self.auto_scaling_groups().map(|(_, observed)| observed.template.as_ref()).peekable();
        let reason = match &resize.status {
            ResizeStatus::Done => return false,
            ResizeStatus::Halted(why) => GateReason::ResizeHalted { why: why.clone() },
            ResizeStatus::Running => {
                if templates.peek().is_some() && templates.all(|launch| launch == Some(&resize.to))
                {
                    return true;
                }
                GateReason::TemplateDiffers { to: resize.to.clone() }
            }
        };
        self.block(decision, reason);
        false
    }

    /// Lists the names of the unhealthy slots and pods of the group, each with its node.
    fn list_unhealthy_services(self) -> Vec<(String, Option<&'a NodeId>)> {
        let state = self.state;
        let obs = self.obs;
        let is_in_group = |id: &SlotId| state.role(id).is_some_and(|role| role.group == self.group);
        let slots = state.slots.iter().filter(|(id, slot)| {
            is_in_group(id) && !state.is_surplus(id) && !is_healthy(state, obs, id, slot)
        });

        let pods = obs.workloads.values().flat_map(|workload| &workload.pods);
        let pods = pods.filter(|pod| self.group == Group::Core && !is_pod_healthy(state, obs, pod));

        let slots = slots.map(|(id, slot)| (id.to_string(), slot.holder.as_ref()));
        slots.chain(pods.map(|pod| (pod.name.clone(), pod.node.as_ref()))).collect()
    }
}
