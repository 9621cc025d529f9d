//! Which slots are asked to stop, so that they can move or be removed.
//!
//! Progress is recorded only in the replicated state, and each pass decides the next step from it.
//! So any coordinator can continue a change, and cancelling the request stops it.
//!
//! | change | recorded as | steps | cancelled by |
//! |---|---|---|---|
//! | drain | the node is draining | release, assign elsewhere; one by one | `vpctl drain --undo` |
//! | move | `Slot::requested_move` | release, (abandon the volume,) assign | `vpctl move --undo` |
//! | hang | `Slot::hangs` | release, assign elsewhere | ten minutes without a hang |
//! | crash loop | the agent's report | release, assign elsewhere | a start that succeeds |
//! | scale in | slots above `pref` | leave the role's quorum, release, remove | `vpctl scale` |
//! | per-node | the node is not ready | release after all others, remove | `vpctl drain --undo` |
//! | scale out | slots without a holder | assign, observe, vote (`ensembles`) | `vpctl scale` |
//! | lost disk | a held slot without its volume | release, assign with an empty disk | - |
//! | rebuild | `Slot::rebuilding` | release, abandon the volume, assign | a second failure |
//! | spread | zones differ by two members or more | release, assign; only slots without data | - |

use std::collections::{BTreeMap, BTreeSet};

use super::{
    capacity::{Capacity, PlacementRequest},
    rebuilds::check_rebuild,
};
use crate::{
    crash_loops,
    ensembles::zookeeper::{awaits_vote, find_waiting_voter},
    health::{is_damaged, is_healthy},
    model::{
        Action, AfterHang, ClusterState, Fencing, Gate, GateReason, Leave, Lifecycle, Membership,
        Node, NodeId, Observations, Phase, RoleName, Slot, SlotId,
    },
};

/// The role whose nodes run pods.
const KUBELET: &str = "kubelet";

/// Returns the slots to release now, and what blocks the others. Of a quorum, only one member moves
/// at a time, and only while the others are healthy. The `unassigned` slots lose their holder in
/// this plan.
pub(super) fn plan_releases<'a>(
    state: &'a ClusterState,
    obs: &Observations,
    unassigned: &BTreeSet<&'a SlotId>,
    capacity: &mut Capacity<'a>,
) -> (Vec<Action>, Vec<Gate>) {
    let mut planner = ReleasePlanner {
        state,
        obs,
        member_health: MemberHealth::of(state, obs, unassigned),
        capacity,
        releases: Vec::new(),
        gates: Vec::new(),
    };
    planner.reserve_capacity_for_pending_moves();
    let mut rebuilds = BTreeSet::new();
    for (id, slot) in &state.slots {
        let Some((holder, node)) =
            state.holder(slot).filter(|_| !slot.releasing && !unassigned.contains(id))
        else {
            continue;
        };
        // The agent of a lost node can open no session, so it is not asked to stop anything. If it
        // was asked before, its report still counts while the old session is open.
        if !node.is_live() {
            continue;
        }
        let lost_disk = state.needs_volume(id) && slot.volume.is_none() && slot.initialized;
        if lost_disk || find_waiting_voter(state, obs, id, slot).is_some() {
            planner.releases.push(id);
        } else if state.is_surplus(id) {
            planner.release_surplus(id, slot);
        } else if planner.release_for_rebuild(id, slot, holder) {
            rebuilds.insert(id);
        } else if node.lifecycle == Lifecycle::Draining
            || slot.requested_move.is_some()
            || slot.after_hang() == AfterHang::Move
        {
            planner.release_for_move(id, slot, holder);
        } else if crash_loops::should_move(state, obs, id, slot) {
            planner.release_crashing(id, slot, holder);
        }
    }
    planner.spread();
    let ReleasePlanner { releases, gates, .. } = planner;
    let actions = releases.into_iter().cloned().map(|slot| {
        if rebuilds.contains(&slot) { Action::Rebuild { slot } } else { Action::Release { slot } }
    });
    (actions.collect(), gates)
}

struct ReleasePlanner<'a, 'b> {
    state: &'a ClusterState,
    obs: &'b Observations,
    member_health: MemberHealth<'a>,
    capacity: &'b mut Capacity<'a>,
    releases: Vec<&'a SlotId>,
    gates: Vec<Gate>,
}

impl<'a> ReleasePlanner<'a, '_> {
    fn build_request(&self, id: &'a SlotId, slot: &'a Slot) -> Option<PlacementRequest<'a>> {
        let (role, spec) = self.state.spec.roles.get_key_value(&id.role)?;
        let empty_disk = slot.is_empty_disk_requested();
        let zone = slot.volume.as_ref().filter(|_| !empty_disk).map(|volume| &volume.zone);
        Some(PlacementRequest { role, spec, zone, from: slot.holder.as_ref() })
    }

    fn reserve_capacity_for_pending_moves(&mut self) {
        for (id, slot) in self.state.slots.iter().filter(|(_, slot)| slot.releasing) {
            let Some(request) = self.build_request(id, slot).filter(|_| !self.state.is_surplus(id))
            else {
                continue;
            };
            if let Some(target) = self.choose_target(slot, &request) {
                self.capacity.take(request.role, request.spec, target);
            }
        }
    }

    fn choose_target(&self, slot: &'a Slot, request: &PlacementRequest<'a>) -> Option<&'a NodeId> {
        match slot.requested_move.as_ref().and_then(|requested| requested.to.as_ref()) {
            Some(to) => Some(to).filter(|to| self.capacity.fits(request, to)),
            None => self.capacity.best_node(request),
        }
    }

    /// Releases a slot that cannot load its data, if it may be rebuilt. Returns whether it did.
    fn release_for_rebuild(&mut self, id: &'a SlotId, slot: &'a Slot, holder: &NodeId) -> bool {
        let phase = self.obs.phase(id, slot.generation);
        let is_due = is_damaged(self.state, self.obs, id, slot) && phase != Phase::Healthy;
        if !is_due || slot.is_empty_disk_requested() {
            return false;
        }

        let Some(request) = self.build_request(id, slot) else { return false };
        let has_node = self.capacity.takes_slots(holder)
            || self.capacity.best_node(&PlacementRequest { zone: None, ..request }).is_some();
        let no_node = (!has_node).then_some(GateReason::NoOtherNode { zone: None });
        if let Some(reason) = check_rebuild(self.state, self.obs, id, slot).err().or(no_node) {
            self.gates.push(Gate::new(id, reason));
            return false;
        }

        // A start that is under way may succeed, because somebody may have repaired the data.
        if phase != Phase::Backoff {
            return false;
        }
        self.releases.push(id);
        true
    }

    /// Whether an operator wants an empty disk for a failing slot, which its own node can provide.
    fn may_stay(&self, id: &SlotId, slot: &Slot, holder: &NodeId) -> bool {
        let is_anywhere = slot.requested_move.as_ref().is_some_and(|wanted| wanted.to.is_none());
        let fails =
            matches!(self.obs.phase(id, slot.generation), Phase::Backoff | Phase::Unhealthy);
        slot.is_empty_disk_requested() && is_anywhere && fails && self.capacity.takes_slots(holder)
    }

    /// Moves a slot that is in a crash loop, unless it has lately failed on the other nodes too.
    fn release_crashing(&mut self, id: &'a SlotId, slot: &'a Slot, holder: &'a NodeId) {
        let target =
            self.build_request(id, slot).and_then(|request| self.capacity.best_node(&request));
        if target.is_some_and(|target| self.capacity.has_crashed(&id.role, target)) {
            self.gates.push(Gate::new(id, GateReason::CrashesEverywhere));
        } else {
            self.release_for_move(id, slot, holder);
        }
    }

    /// Releases a slot only if another node can take it. Otherwise it would be stopped for nothing.
    fn release_for_move(&mut self, id: &'a SlotId, slot: &'a Slot, holder: &'a NodeId) {
        if let Some(reason) = self.blocked_by(id, slot) {
            self.gates.push(Gate::new(id, reason));
            return;
        }
        let Some(request) = self.build_request(id, slot) else { return };
        // A slot of a draining node goes to any node if the requested one cannot take it.
        let draining =
            self.state.nodes.get(holder).is_some_and(|node| node.lifecycle == Lifecycle::Draining);
        let target = self.choose_target(slot, &request);
        let needs_no_target =
            || self.may_stay(id, slot, holder) || self.makes_way_for_replacement(holder);
        if target.is_none() && needs_no_target() {
            self.releases.push(id);
            return;
        }
        let fallback = || if draining { self.find_drain_target(slot, &request) } else { None };
        let Some(target) = target.or_else(fallback) else {
            let reason =
                match slot.requested_move.as_ref().and_then(|requested| requested.to.as_ref()) {
                    Some(to) => GateReason::TargetFull { target: to.clone() },
                    None => GateReason::NoOtherNode { zone: request.zone.cloned() },
                };
            self.gates.push(Gate::new(id, reason));
            return;
        };
        self.capacity.take(request.role, request.spec, target);
        self.releases.push(id);
    }

    /// Whether a node's slots stop without a target, so that its replacement can launch. That helps
    /// only if all of them may stop.
    fn makes_way_for_replacement(&self, holder: &'a NodeId) -> bool {
        let may_stop = |(id, slot): (&'a SlotId, &Slot)| {
            slot.releasing || self.releases.contains(&id) || self.blocked_by(id, slot).is_none()
        };
        lacks_surge(self.state, holder) && self.state.held_by(holder).all(may_stop)
    }

    /// A stranded member may stop for a node in another zone. Like the member of a dead node, it
    /// then keeps its volume for `volume_wait_ms`, and for as long as its quorum needs the data.
    fn find_drain_target(&self, slot: &Slot, request: &PlacementRequest<'a>) -> Option<&'a NodeId> {
        let target = self.capacity.best_node(request);
        if target.is_none() && self.is_stranded(slot, request) {
            return self.capacity.best_node(&PlacementRequest { zone: None, ..*request });
        }
        target
    }

    /// Whether a member's node leaves while other members need all nodes of its zone.
    /// This happens if one of them has failed over from another zone onto a surplus node.
    fn is_stranded(&self, slot: &Slot, request: &PlacementRequest<'a>) -> bool {
        let state = self.state;
        let Some((_, node)) = state.holder(slot) else { return false };
        let awaits_drain = node.leaving.is_some_and(|why| !why.has_deadline());
        if !awaits_drain || request.spec.fencing != Fencing::Quorum {
            return false;
        }

        let members = state.slots_of(request.role).filter(|(id, _)| !state.is_surplus(id));
        let volumes = members.filter_map(|(_, member)| member.volume.as_ref());
        let volumes_in_zone = volumes.filter(|volume| volume.zone == node.zone).count();

        let mut shares = state.shares(node.group).into_iter();
        let share = shares.find(|(zone, _)| *zone == Some(&node.zone));
        share.is_some_and(|(_, nodes)| nodes > 0 && volumes_in_zone > nodes as usize)
    }

    /// Releases a surplus slot when its own quorum does not need it any more.
    fn release_surplus(&mut self, id: &'a SlotId, slot: &'a Slot) {
        if self.state.is_role_removed(id) {
            self.releases.push(id);
            return;
        }

        let blocker = match &slot.node {
            Some(node) => self.find_dependent(node).map(|name| GateReason::NodeInUse { name }),
            None => scale_in_blocker(self.state, self.obs, id, slot),
        };
        match blocker.or_else(|| self.blocked_by(id, slot)) {
            Some(reason) => self.gates.push(Gate::new(id, reason)),
            None => self.releases.push(id),
        }
    }

    /// Finds a slot or a pod that may need the per-node slots of its node, such as the kubelet.
    fn find_dependent(&self, node: &NodeId) -> Option<String> {
        let slot = self.state.held_by(node).find(|(_, slot)| slot.node.is_none());
        let mut pods = self.obs.workloads.values().flat_map(|workload| &workload.pods);
        let pod = pods.find(|pod| pod.node.as_ref() == Some(node));
        // A new leader knows no pods until it has read them.
        let unread = self.obs.workloads_read_ms.is_none()
            && self.state.held_by(node).any(|(id, _)| id.role.0 == KUBELET);
        let pod = pod.map(|pod| pod.name.clone()).or_else(|| unread.then(|| "a pod".to_owned()));
        slot.map(|(id, _)| id.to_string()).or(pod)
    }

    fn blocked_by(&self, id: &'a SlotId, slot: &Slot) -> Option<GateReason> {
        let role = self.state.role(id)?;
        if role.fencing != Fencing::Quorum {
            return None;
        }
        if let Some(other) = self.releases.iter().find(|other| other.role == id.role) {
            return Some(GateReason::OtherMemberMoving { slot: (*other).clone() });
        }
        if let Some(other) = self.member_health.other_unhealthy(id) {
            return Some(GateReason::OtherMemberUnhealthy { slot: other.clone() });
        }
        if role.membership == Membership::Kafka { self.blocked_by_kafka(id, slot) } else { None }
    }

    /// Checks whether a live broker may stop (docs/operating/roles/kafka.md, rules 4 and 6).
    fn blocked_by_kafka(&self, id: &SlotId, slot: &Slot) -> Option<GateReason> {
        let Some(kafka) = &self.obs.kafka else { return Some(GateReason::KafkaUnreadable) };
        // Stopping a broker changes nothing if it does not run and is in no in-sync set.
        if self.obs.phase(id, slot.generation) == Phase::Backoff
            && !kafka.in_sync.contains(&slot.member_id)
        {
            return None;
        }
        if kafka.offline + kafka.under_replicated > 0 {
            return Some(GateReason::PartitionsNotReplicated {
                under_replicated: kafka.under_replicated,
                offline: kafka.offline,
            });
        }
        if kafka.at_min_in_sync > 0 {
            return Some(GateReason::PartitionsAtMinimum { partitions: kafka.at_min_in_sync });
        }
        (self.obs.phase(id, slot.generation) == Phase::Starting)
            .then_some(GateReason::BrokerStarting)
    }

    /// Moves a member of a quorum to another zone if its zone has two members more. Only a member
    /// without data moves, one at a time, and only while everything is healthy.
    fn spread(&mut self) {
        let idle =
            self.releases.is_empty() && self.state.slots.values().all(|slot| !slot.releasing);
        for (role, spec) in self
            .state
            .spec
            .roles
            .iter()
            .filter(|(_, spec)| spec.fencing == Fencing::Quorum && spec.spread_zones)
        {
            let members = self.capacity.spread(role);
            let Some(fewest) = members.values().min().copied() else { continue };
            let uneven = |slot: &Slot| {
                self.state.holder(slot).is_some_and(|(_, node)| {
                    members.get(&node.zone).is_some_and(|count| *count >= fewest + 2)
                })
            };
            // The highest index moves, so that all coordinators choose the same slot.
            let Some((id, slot)) =
                self.state.slots_of(role).filter(|(_, slot)| uneven(slot)).last()
            else {
                continue;
            };
            let Some(request) = self
                .build_request(id, slot)
                .map(|request| PlacementRequest { zone: None, ..request })
            else {
                continue;
            };
            let target =
                self.capacity.best_node(&request).and_then(|node| self.state.nodes.get(node));
            let Some(zone) =
                target.map(|node| &node.zone).filter(|zone| members.get(zone) == Some(&fewest))
            else {
                continue;
            };
            let has_data = spec.volume && slot.initialized;
            let reason = if has_data || !idle || self.member_health.any_unhealthy() {
                Some(GateReason::ZonesUneven { zone: zone.clone(), has_data })
            } else {
                self.blocked_by(id, slot)
            };
            match reason {
                Some(reason) => self.gates.push(Gate::new(id, reason)),
                None => {
                    self.releases.push(id);
                    return;
                }
            }
        }
    }
}

/// Whether a faulty node is draining, and gets no replacement because another node uses the surge.
fn lacks_surge(state: &ClusterState, id: &NodeId) -> bool {
    let node = &state.nodes[id];
    let Some(spec) = state.spec.groups.get(&node.group) else { return false };
    if !matches!(node.leaving, Some(Leave::Faulty(_))) || node.lifecycle != Lifecycle::Draining {
        return false;
    }

    let lacks_replacement = state.shares(node.group).into_iter().any(|(zone, share)| {
        node.is_in(zone) && state.staying(node.group, zone).len() < share as usize
    });

    // A node that AWS is about to end makes room by itself.
    let lasts = |other: &Node| other.is_live() && !other.leaving.is_some_and(Leave::has_deadline);
    let mut limits = spec.shares(spec.max).into_iter().chain([(None, spec.max)]);
    let is_full = limits.any(|(zone, max)| {
        let nodes =
            state.nodes_of(node.group).filter(|(_, other)| other.is_in(zone) && lasts(other));
        node.is_in(zone) && nodes.count() > max as usize
    });
    lacks_replacement && is_full
}

/// Returns why a surplus slot cannot be removed yet: its role's own quorum still needs it.
pub(super) fn scale_in_blocker(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> Option<GateReason> {
    let role = state.role(id).filter(|role| !role.removed)?;
    match role.membership {
        Membership::None => None,
        _ if slot.member_id == 0 => None,
        Membership::ZooKeeper => {
            let Some(config) = &obs.zookeeper else { return Some(GateReason::EnsembleUnreadable) };
            let members = [Some(slot.member_id), slot.retired_member];
            if let Some(member) =
                members.into_iter().flatten().find(|member| config.voters.contains_key(member))
            {
                return Some(GateReason::MemberVotes { member });
            }
            // See docs/operating/roles/zookeeper.md, rule 4.
            (!config.is_active()).then_some(GateReason::EnsembleConfigNotActive)
        }
        Membership::Kafka => {
            let Some(kafka) = &obs.kafka else { return Some(GateReason::KafkaUnreadable) };
            // See docs/operating/roles/kafka.md, rule 6.
            let broker = slot.member_id;
            let partitions = kafka.held_by(slot.member_id);
            // A step that began while the broker was wanted may still give it replicas.
            if partitions == 0 && kafka.reassigning {
                return Some(GateReason::PartitionsMoving { broker });
            }
            (partitions > 0).then_some(GateReason::BrokerHasReplicas { broker, partitions })
        }
    }
}

/// The unhealthy members of each role, computed once for a plan.
struct MemberHealth<'a> {
    unhealthy: BTreeMap<&'a RoleName, Vec<&'a SlotId>>,
}

impl<'a> MemberHealth<'a> {
    fn of(state: &'a ClusterState, obs: &Observations, unassigned: &BTreeSet<&'a SlotId>) -> Self {
        let mut unhealthy: BTreeMap<&'a RoleName, Vec<&'a SlotId>> = BTreeMap::new();
        // Two surplus ZooKeeper members that never started must not wait for each other.
        let never_joined = |id: &SlotId, slot: &Slot| {
            let zookeeper = state.has_membership(id, Membership::ZooKeeper);
            zookeeper && !slot.releasing && scale_in_blocker(state, obs, id, slot).is_none()
        };
        for (id, slot) in &state.slots {
            let removable = state.is_surplus(id)
                && (slot.holder.is_none() || unassigned.contains(id) || never_joined(id, slot));
            let serves = is_healthy(obs, id, slot) && !awaits_vote(state, obs, id, slot);
            if !removable && (unassigned.contains(id) || !serves) {
                unhealthy.entry(&id.role).or_default().push(id);
            }
        }
        Self { unhealthy }
    }

    fn other_unhealthy(&self, id: &SlotId) -> Option<&'a SlotId> {
        self.unhealthy.get(&id.role)?.iter().find(|other| **other != id).copied()
    }

    fn any_unhealthy(&self) -> bool {
        !self.unhealthy.is_empty()
    }
}
