//! Decides which node holds which slot. The planner is a pure function of the state and the
//! observations. If the cluster already is as wanted, the plan is empty.
//!
//! ```text
//! unassign (with proof) ─> assign ─> release ─> remove
//! ```
//!
//! This is the order of the actions in one plan. A planned move needs two plans: the first asks the
//! holder to stop, the second assigns the slot.
//!
//! `apply` executes each plan on a copy of the state before it is proposed, so the planner cannot
//! propose what `apply` would reject.

mod builder;
mod capacity;
mod empty_disk;
mod ladder;
mod member_ids;
pub(crate) mod rebuilds;
mod releases;
mod volumes;

pub use ladder::CORE_GRACE_MS;
pub use volumes::{
    VolumeUse, classify_volume, lost_volumes, record_disk_waits, slots_without_volume,
};

use crate::{
    apply::try_plan,
    disruption::scale_in_blocker,
    ensembles::zookeeper::find_waiting_voter,
    model::{
        Action, ClusterState, Failure, Fencing, Gate, GateReason, Lifecycle, NodeId, Observations,
        Plan, Proof, Slot, SlotId,
    },
};
use builder::PlanBuilder;
use capacity::{Capacity, PlacementRequest, VacantSlot};

/// The maximum number of planning passes, including the first. Each later pass uses the state that
/// the previous actions produce.
const MAX_PASSES: usize = 3;

/// Returns the plan for the current state, and everything that is wanted and blocked.
pub fn plan(state: &ClusterState, obs: &Observations) -> (Plan, Vec<Gate>) {
    let (actions, mut gates) = plan_once(state, obs);
    let mut plan = Plan { based_on: state.revision, actions };
    let mut planned = match try_plan(state, &plan) {
        Ok(planned) => planned,
        Err(rejection) => {
            plan.actions.clear();
            gates.push(Gate::new("plan", GateReason::PlanRejected(rejection)));
            None
        }
    };
    for _ in 1..MAX_PASSES {
        let Some(next_state) = planned.take() else { break };
        let (more, remaining_gates) = plan_once(&next_state, obs);
        if more.is_empty() {
            break;
        }
        let longer = Plan {
            based_on: state.revision,
            actions: plan.actions.iter().cloned().chain(more).collect(),
        };
        match try_plan(state, &longer) {
            Ok(next) => (plan, gates, planned) = (longer, remaining_gates, next),
            Err(rejection) => gates.push(Gate::new("plan", GateReason::PlanRejected(rejection))),
        }
    }
    gates.sort();
    (plan, gates)
}

/// Lists the slots whose ladder has reached the replacement of their node, with their failures.
pub(crate) fn list_slots_needing_new_node<'a>(
    state: &'a ClusterState,
    obs: &Observations,
) -> Vec<(&'a SlotId, &'a Failure)> {
    let failed = state.slots.iter().filter_map(|(id, slot)| Some((id, slot.current_failure()?)));
    let mut failed: Vec<_> = failed.collect();
    if !failed.is_empty() {
        let capacity = Capacity::of(state, obs);
        failed.retain(|(id, _)| {
            let step = ladder::choose_step(state, obs, &capacity, id, &state.slots[*id]);
            step == Some(ladder::Step::ReplaceNode)
        });
    }
    failed
}

fn plan_once(state: &ClusterState, obs: &Observations) -> (Vec<Action>, Vec<Gate>) {
    let mut builder = PlanBuilder::of(state, obs);
    builder.unassign();
    builder.assign_per_node();
    builder.assign();
    builder.release();
    builder.remove_slots();
    builder.remove_nodes();
    (builder.actions, builder.gates)
}

impl<'a> PlanBuilder<'a> {
    /// Takes slots from lost and fenced nodes, if there is proof.
    fn unassign(&mut self) {
        for (id, slot) in &self.state.slots {
            let (Some((node_id, node)), Some(role)) =
                (self.state.holder(slot), self.state.role(id))
            else {
                continue;
            };
            let proof = match node.lifecycle {
                Lifecycle::Lost if role.lease_is_proof() => {
                    Proof::LeaseExpired { node: node_id.clone() }
                }
                Lifecycle::Lost => {
                    let reason = GateReason::HolderNotFenced {
                        node: node_id.clone(),
                        fencing: role.fencing,
                    };
                    self.gates.push(Gate::new(id, reason));
                    continue;
                }
                Lifecycle::Ready | Lifecycle::Draining | Lifecycle::Fenced => {
                    match node.termination_proof(node_id) {
                        Some(proof) => proof,
                        None => continue,
                    }
                }
            };
            self.actions.push(Action::Unassign { slot: id.clone(), proof });
            self.unassigned.insert(id);
            self.capacity.free(&id.role, role, node_id);
        }
    }

    /// Assigns per-node slots to their nodes. They come first, because they can go nowhere else.
    fn assign_per_node(&mut self) {
        for (id, slot) in self.state.slots.iter().filter(|(_, slot)| slot.holder.is_none()) {
            if let (Some(node), Some((name, role))) =
                (&slot.node, self.state.spec.roles.get_key_value(&id.role))
                && !self.state.is_surplus(id)
            {
                self.capacity.take(name, role, node);
                let slot = id.clone();
                let node = node.clone();
                self.actions.push(Action::Assign { slot, node, member_id: id.index });
            }
        }
    }

    /// Assigns the other slots without a holder. The members of quorums come first, because each
    /// needs a node of its own. Other slots could fill that node for good if it joins early.
    fn assign(&mut self) {
        let state = self.state;
        let movable = state.slots.iter().filter(|(_, slot)| slot.node.is_none());
        let (members, others): (Vec<_>, Vec<_>) = movable.partition(|(id, _)| {
            state.role(id).is_some_and(|role| role.fencing == Fencing::Quorum)
        });

        for (id, slot) in members.into_iter().chain(others) {
            let is_vacant = slot.holder.is_none() || self.unassigned.contains(id);
            if !is_vacant || state.is_surplus(id) {
                continue;
            }
            let Some(request) = PlacementRequest::of(state, id, slot) else { continue };
            if self.obs.nodes_joining && slot.generation.0 == 0 {
                self.gates.push(Gate::new(id, GateReason::NodesJoining));
                continue;
            }
            let vacant =
                VacantSlot { id, slot, request: PlacementRequest { from: None, ..request } };
            match self.place(&vacant) {
                Ok(Placement { abandon_volume, node, member_id }) => {
                    if abandon_volume {
                        self.actions.push(Action::AbandonVolume { slot: id.clone() });
                    }
                    self.capacity.take(request.role, request.spec, node);
                    self.actions.push(Action::Assign {
                        slot: id.clone(),
                        node: node.clone(),
                        member_id,
                    });
                }
                Err(reason) => self.gates.push(Gate::new(id, reason)),
            }
        }
    }

    fn place(&mut self, vacant: &VacantSlot<'a>) -> Result<Placement<'a>, GateReason> {
        if let Some(voter) = find_waiting_voter(self.state, self.obs, vacant.id, vacant.slot) {
            return Err(GateReason::OtherMemberUnhealthy { slot: voter.clone() });
        }

        let mut request = vacant.request;
        let abandon_volume = self.abandons_volume(vacant)?;
        if abandon_volume {
            request.zone = None;
        }
        let empty_disk = abandon_volume || vacant.slot.volume.is_none();
        if empty_disk {
            self.check_empty_disk(vacant)?;
        }
        let node = self.choose_node(vacant.slot, &request).ok_or_else(|| request.no_room())?;
        let member_id = self.member_ids.next(vacant, empty_disk).ok_or(GateReason::NoMemberId)?;
        Ok(Placement { abandon_volume, node, member_id })
    }

    /// Prefers the node that an operator named, and then any but the one that the slot has left.
    fn choose_node(&self, slot: &'a Slot, request: &PlacementRequest<'a>) -> Option<&'a NodeId> {
        let Some(requested) = &slot.requested_move else { return self.capacity.best_node(request) };
        if let Some((to, _)) =
            requested.to.as_ref().and_then(|to| self.state.nodes.get_key_value(to))
            && self.capacity.fits(request, to)
        {
            return Some(to);
        }
        let other = PlacementRequest { from: requested.from.as_ref(), ..*request };
        self.capacity.best_node(&other).or_else(|| self.capacity.best_node(request))
    }

    /// Asks holders to stop slots that are to move or to be removed.
    fn release(&mut self) {
        let (releases, gates) = releases::plan_releases(self.state, self.obs, &mut self.capacity);
        self.gates.extend(gates);
        self.actions.extend(releases);
    }

    /// Removes surplus slots that have no holder and that their own quorum does not need any more.
    fn remove_slots(&mut self) {
        for (id, slot) in &self.state.slots {
            if (slot.holder.is_some() && !self.unassigned.contains(id))
                || !self.state.is_surplus(id)
            {
                continue;
            }
            match scale_in_blocker(self.state, self.obs, id, slot) {
                Some(reason) => self.gates.push(Gate::new(id, reason)),
                None => self.actions.push(Action::RemoveSlot { slot: id.clone() }),
            }
        }
    }

    /// Removes fenced nodes that hold no slots.
    fn remove_nodes(&mut self) {
        for (id, _) in
            self.state.nodes.iter().filter(|(_, node)| node.lifecycle == Lifecycle::Fenced)
        {
            if self.capacity.held(id) == 0 {
                self.actions.push(Action::RemoveNode { node: id.clone() });
            }
        }
    }
}

struct Placement<'a> {
    abandon_volume: bool,
    node: &'a NodeId,
    member_id: u32,
}
