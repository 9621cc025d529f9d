//! The free capacity of the nodes. It is computed once for a plan and updated with each action.

use std::collections::BTreeMap;

use crate::checks::{Scope, list_findings};
use crate::model::{
    Check, ClusterState, Failure, GateReason, Group, Lifecycle, Node, NodeId, Observations,
    RoleName, RoleSpec, Slot, SlotId, Zone,
};

/// The score of a node for a slot. The lowest is best, and the order of the fields is the priority.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Score {
    /// The position of the slot's latest failure on the node, if it has one.
    failure: Option<usize>,
    /// The members of the same role in the node's zone.
    same_role_in_zone: usize,
    has_full_disk: bool,
    /// The node will be replaced, so the slot would move again.
    will_leave: bool,
    /// The share of the node's memory that is assigned, per thousand.
    used_permille: u64,
    slots_held: usize,
}

struct NodeCapacity<'a> {
    node: &'a Node,
    is_heard: bool,
    has_full_disk: bool,
    will_leave: bool,
    /// The checks that fail here but not everywhere.
    failed_checks: Vec<Check>,
    used_mib: u64,
    roles: Vec<&'a RoleName>,
}

impl NodeCapacity<'_> {
    fn takes_slots(&self) -> bool {
        // Workers hold only per-node slots, which are not placed by capacity.
        self.node.group == Group::Core
            && self.node.lifecycle == Lifecycle::Ready
            && !self.node.cordoned
            && self.node.fault.is_none()
            && self.is_heard
            && !self.failed_checks.contains(&Check::RootDisk)
    }
}

/// What a slot needs.
#[derive(Clone, Copy)]
pub(crate) struct PlacementRequest<'a> {
    pub role: &'a RoleName,
    pub spec: &'a RoleSpec,
    /// The only zone that is possible.
    pub zone: Option<&'a Zone>,
    /// The node that the slot leaves. It is not chosen again.
    pub from: Option<&'a NodeId>,
    /// The nodes of these failures are the last resort.
    pub failures: &'a [Failure],
}

impl<'a> PlacementRequest<'a> {
    /// Requests a node in the zone of the slot's volume, other than its holder.
    pub fn of(state: &'a ClusterState, id: &SlotId, slot: &'a Slot) -> Option<Self> {
        let (role, spec) = state.spec.roles.get_key_value(&id.role)?;
        let zone = slot.volume.as_ref().map(|volume| &volume.zone);
        Some(Self { role, spec, zone, from: slot.holder.as_ref(), failures: &slot.failures })
    }

    /// Works like [`Self::of`], but allows any zone if an operator has given up the volume.
    pub fn for_move(state: &'a ClusterState, id: &SlotId, slot: &'a Slot) -> Option<Self> {
        let request = Self::of(state, id, slot)?;
        Some(Self { zone: request.zone.filter(|_| !slot.is_empty_disk_requested()), ..request })
    }

    pub fn no_room(&self) -> GateReason {
        GateReason::NoRoom { role: self.role.clone(), memory_mib: self.spec.memory_mib }
    }
}

/// A slot without a holder, and where it can go.
pub(crate) struct VacantSlot<'a> {
    pub id: &'a SlotId,
    pub slot: &'a Slot,
    pub request: PlacementRequest<'a>,
}

pub(crate) struct Capacity<'a> {
    nodes: BTreeMap<&'a NodeId, NodeCapacity<'a>>,
}

impl<'a> Capacity<'a> {
    pub fn of(state: &'a ClusterState, obs: &Observations) -> Self {
        let unused = |id, node: &'a Node| NodeCapacity {
            node,
            is_heard: obs.is_heard(id),
            has_full_disk: obs.root_disk(id).is_full(),
            will_leave: node.leaving.is_some() || state.is_outdated(node),
            failed_checks: list_findings(state, obs, id)
                .into_iter()
                .filter(|finding| finding.scope != Scope::Everywhere)
                .map(|finding| finding.check.clone())
                .collect(),
            used_mib: 0,
            roles: Vec::new(),
        };
        let nodes = state.nodes.iter().map(|(id, node)| (id, unused(id, node))).collect();
        let mut capacity = Self { nodes };
        for (id, slot) in &state.slots {
            if let (Some(holder), Some((role, spec))) =
                (&slot.holder, state.spec.roles.get_key_value(&id.role))
            {
                capacity.take(role, spec, holder);
            }
        }
        capacity
    }

    /// Counts a slot as assigned to a node.
    pub fn take(&mut self, role: &'a RoleName, spec: &RoleSpec, node: &NodeId) {
        let Some(capacity) = self.nodes.get_mut(node) else { return };
        capacity.used_mib = capacity.used_mib.saturating_add(u64::from(spec.memory_mib));
        capacity.roles.push(role);
    }

    pub fn free(&mut self, role: &RoleName, spec: &RoleSpec, node: &NodeId) {
        let Some(capacity) = self.nodes.get_mut(node) else { return };
        capacity.used_mib = capacity.used_mib.saturating_sub(u64::from(spec.memory_mib));
        capacity.roles.retain(|held| *held != role);
    }

    /// Returns the number of slots that are assigned to a node.
    pub fn held(&self, node: &NodeId) -> usize {
        self.nodes.get(node).map_or(0, |capacity| capacity.roles.len())
    }

    fn members(&self, role: &RoleName) -> BTreeMap<&'a Zone, usize> {
        let mut members = BTreeMap::new();
        for capacity in self.nodes.values() {
            let count = usize::from(capacity.roles.contains(&role));
            *members.entry(&capacity.node.zone).or_default() += count;
        }
        members
    }

    /// Counts the members of a role in each zone that has an available node.
    pub fn spread(&self, role: &RoleName) -> BTreeMap<&'a Zone, usize> {
        let mut members = self.members(role);
        let available = |zone: &Zone| {
            self.nodes
                .values()
                .any(|capacity| capacity.takes_slots() && capacity.node.zone == *zone)
        };
        members.retain(|zone, _| available(zone));
        members
    }

    /// Whether slots may be assigned to this node, if it has room.
    pub fn takes_slots(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(NodeCapacity::takes_slots)
    }

    pub fn fits(&self, request: &PlacementRequest<'_>, node: &NodeId) -> bool {
        let Some(capacity) = self.nodes.get(node) else { return false };
        let used_mib = capacity.used_mib.saturating_add(u64::from(request.spec.memory_mib));
        let is_unreachable = |need| capacity.failed_checks.contains(&Check::Reach(need));
        capacity.takes_slots()
            && !request.spec.needs.iter().copied().any(is_unreachable)
            && used_mib <= u64::from(capacity.node.memory_mib)
            && !capacity.roles.contains(&request.role)
            && request.zone.is_none_or(|zone| capacity.node.zone == *zone)
            && request.from != Some(node)
    }

    /// Chooses the best node for the slot. Of equal nodes, it is the one with the lowest id.
    pub fn best_node(&self, request: &PlacementRequest<'_>) -> Option<&'a NodeId> {
        let members = self.members(request.role);
        let left = request.from.and_then(|from| self.nodes.get(from)).map(|left| &left.node.zone);
        let same_role_in_zone = |zone: &Zone| {
            if request.spec.spread_zones {
                members[zone].saturating_sub(usize::from(left == Some(zone)))
            } else {
                0
            }
        };
        let score = |id: &NodeId, capacity: &NodeCapacity<'_>| Score {
            failure: request.failures.iter().rposition(|failure| failure.node == *id),
            same_role_in_zone: same_role_in_zone(&capacity.node.zone),
            has_full_disk: capacity.has_full_disk,
            will_leave: capacity.will_leave,
            used_permille: capacity.used_mib.saturating_mul(1000)
                / u64::from(capacity.node.memory_mib.max(1)),
            slots_held: capacity.roles.len(),
        };
        let candidates = self.nodes.iter().filter(|(id, _)| self.fits(request, id));
        candidates.min_by_key(|(id, capacity)| score(id, capacity)).map(|(id, _)| *id)
    }
}
