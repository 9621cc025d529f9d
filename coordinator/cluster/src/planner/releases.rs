//! Which slots are asked to stop, so that they can move or be removed.
//!
//! Progress is recorded only in the replicated state, and each pass decides the next step from it.
//! So any coordinator can continue a change, and cancelling the request stops it.
//!
//! | change | recorded as | steps | cancelled by |
//! |---|---|---|---|
//! | drain | the node is draining | release, assign elsewhere; one by one | `vpctl drain --undo` |
//! | move | `Slot::requested_move` | release, (abandon the volume,) assign | `vpctl move --undo` |
//! | repair | `Slot::failures` | a step of the `ladder` | a start that succeeds |
//! | scale in | slots above `pref` | leave the role's quorum, release, remove | `vpctl scale` |
//! | per-node | the node is not ready | release after all others, remove | `vpctl drain --undo` |
//! | scale out | slots without a holder | assign, observe, vote (`ensembles`) | `vpctl scale` |
//! | lost disk | a held slot without its volume | release, assign with an empty disk | - |
//! | rebuild | `Slot::rebuilding` | release, abandon the volume, assign | a second failure |
//! | spread | zones differ by two members or more | release, assign; only slots without data | - |

use super::{
    capacity::{Capacity, PlacementRequest},
    ladder::{self, Step},
    rebuilds::check_rebuild,
};
use crate::{
    disruption::{check_unprotected, is_down, may_stop, scale_in_blocker},
    ensembles::zookeeper::find_waiting_voter,
    health::{is_damaged, is_healthy, service},
    model::{
        Action, ClusterState, Fencing, Gate, GateReason, Lifecycle, NodeId, Observations, Phase,
        ReplacementPhase, Slot, SlotId,
    },
    symptoms::{awaits_majority, is_out_of_service},
};

/// The role whose nodes run pods.
const KUBELET: &str = "kubelet";

/// Returns the actions that stop slots now, and what blocks the others.
pub(super) fn plan_releases<'a>(
    state: &'a ClusterState,
    obs: &Observations,
    capacity: &mut Capacity<'a>,
) -> (Vec<Action>, Vec<Gate>) {
    let mut planner = ReleasePlanner {
        state,
        obs,
        capacity,
        stopping: Vec::new(),
        actions: Vec::new(),
        gates: Vec::new(),
    };
    planner.reserve_capacity_for_pending_moves();

    for (id, slot) in &state.slots {
        // The agent of a lost node can open no session, so it is not asked to stop anything. If it
        // was asked before, its report still counts while the old session is open.
        let Some((holder, _)) = state.holder(slot).filter(|(_, node)| node.is_live()) else {
            continue;
        };
        if let Err(reason) = planner.plan_slot(id, slot, holder) {
            planner.gates.push(Gate::new(id, reason));
        }
    }
    planner.spread();
    (planner.actions, planner.gates)
}

struct ReleasePlanner<'a, 'b> {
    state: &'a ClusterState,
    obs: &'b Observations,
    capacity: &'b mut Capacity<'a>,
    /// The slots that `actions` stop.
    stopping: Vec<&'a SlotId>,
    actions: Vec<Action>,
    gates: Vec<Gate>,
}

impl<'a> ReleasePlanner<'a, '_> {
    fn plan_slot(
        &mut self,
        id: &'a SlotId,
        slot: &'a Slot,
        holder: &'a NodeId,
    ) -> Result<(), GateReason> {
        let state = self.state;
        if slot.releasing {
            return self.repair(id, slot, holder);
        }

        // These stops are not voluntary, because the slot cannot run where it is.
        if state.has_lost_volume(id, slot)
            || find_waiting_voter(state, self.obs, id, slot).is_some()
        {
            self.stopping.push(id);
            self.actions.push(Action::Release { slot: id.clone() });
            return Ok(());
        }
        if state.is_surplus(id) {
            return self.release_surplus(id, slot);
        }

        // A slot that is to move and cannot may still be repaired where it is.
        let is_draining = state.nodes[holder].lifecycle == Lifecycle::Draining;
        if is_draining || slot.requested_move.is_some() {
            match self.release_for_move(id, slot, holder) {
                Ok(()) => return Ok(()),
                Err(reason) => self.gates.push(Gate::new(id, reason)),
            }
        }
        self.repair(id, slot, holder)
    }

    /// Adds an action that stops a slot voluntarily, if the slot may stop.
    fn stop(&mut self, id: &'a SlotId, action: Action) -> Result<(), GateReason> {
        may_stop(self.state, self.obs, id, &self.stopping)?;
        self.stopping.push(id);
        self.actions.push(action);
        Ok(())
    }

    /// Takes the next step for a slot that does not serve, or says what it waits for.
    fn repair(
        &mut self,
        id: &'a SlotId,
        slot: &'a Slot,
        holder: &'a NodeId,
    ) -> Result<(), GateReason> {
        let ReleasePlanner { state, obs, .. } = *self;
        let step = self
            .find_step_for_damage(id, slot)
            .or_else(|| ladder::choose_step(state, obs, self.capacity, id, slot));
        let Some(step) = step else { return explain_failing_probe(state, obs, id, slot) };

        check_unprotected(holder, &state.nodes[holder])?;
        match step {
            Step::Restart => self.stop(id, Action::Restart { slot: id.clone() }),
            Step::Move => self.release_for_move(id, slot, holder),
            Step::Rebuild => self.release_for_rebuild(id, slot, holder),
            Step::ReplaceNode => Err(GateReason::AwaitsNewNode { node: holder.clone() }),
            Step::Wait(reason) => Err(reason),
        }
    }

    /// A member that cannot load its data is rebuilt at once, because no other step would help.
    fn find_step_for_damage(&self, id: &SlotId, slot: &Slot) -> Option<Step> {
        let phase = self.obs.phase(id, slot.generation);
        let is_due = is_damaged(self.state, self.obs, id, slot) && phase != Phase::Healthy;
        if !is_due || slot.releasing || slot.is_empty_disk_requested() {
            return None;
        }

        match check_rebuild(self.state, self.obs, id, slot) {
            Err(reason) => Some(Step::Wait(reason)),
            // A start that is under way may succeed, because somebody may have repaired the data.
            Ok(()) => (phase == Phase::Backoff).then_some(Step::Rebuild),
        }
    }

    fn reserve_capacity_for_pending_moves(&mut self) {
        for (id, slot) in self.state.slots.iter().filter(|(_, slot)| slot.releasing) {
            let request = PlacementRequest::for_move(self.state, id, slot);
            let Some(request) = request.filter(|_| !self.state.is_surplus(id)) else { continue };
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

    fn release_for_rebuild(
        &mut self,
        id: &'a SlotId,
        slot: &'a Slot,
        holder: &NodeId,
    ) -> Result<(), GateReason> {
        let Some(request) = PlacementRequest::of(self.state, id, slot) else { return Ok(()) };
        let anywhere = PlacementRequest { zone: None, ..request };
        if !self.capacity.takes_slots(holder) && self.capacity.best_node(&anywhere).is_none() {
            return Err(GateReason::NoOtherNode { zone: None });
        }
        self.stop(id, Action::Rebuild { slot: id.clone() })
    }

    /// Whether an operator wants an empty disk for a failing slot, which its own node can provide.
    fn may_stay(&self, id: &SlotId, slot: &Slot, holder: &NodeId) -> bool {
        let is_anywhere = slot.requested_move.as_ref().is_some_and(|wanted| wanted.to.is_none());
        let fails = self.obs.phase(id, slot.generation) == Phase::Unhealthy
            || is_down(self.state, self.obs, id, slot);
        slot.is_empty_disk_requested() && is_anywhere && fails && self.capacity.takes_slots(holder)
    }

    /// Releases a slot only if another node can take it. Otherwise it would be stopped for nothing.
    fn release_for_move(
        &mut self,
        id: &'a SlotId,
        slot: &'a Slot,
        holder: &'a NodeId,
    ) -> Result<(), GateReason> {
        may_stop(self.state, self.obs, id, &self.stopping)?;
        let Some(request) = PlacementRequest::for_move(self.state, id, slot) else { return Ok(()) };

        // A slot of a draining node goes to any node if the requested one cannot take it.
        let mut target = self.choose_target(slot, &request);
        if target.is_none() && self.state.nodes[holder].lifecycle == Lifecycle::Draining {
            target = self.find_drain_target(slot, &request);
        }

        if let Some(target) = target {
            self.capacity.take(request.role, request.spec, target);
        } else if !self.may_stay(id, slot, holder) && !self.may_vacate(holder) {
            let requested = slot.requested_move.as_ref().and_then(|wanted| wanted.to.clone());
            return Err(match requested {
                Some(target) => GateReason::TargetFull { target },
                None => GateReason::NoOtherNode { zone: request.zone.cloned() },
            });
        }
        self.stop(id, Action::Release { slot: id.clone() })
    }

    /// Whether a node's slots stop without a target, so that its successor can be launched. That
    /// helps only if all of them may stop, and is safe only if no service ends with them.
    fn may_vacate(&self, holder: &'a NodeId) -> bool {
        let ReleasePlanner { state, obs, .. } = *self;
        let is_dispensable = |(id, slot): (&'a SlotId, &Slot)| {
            if slot.node.is_some() || slot.releasing || self.stopping.contains(&id) {
                return true;
            }
            let has_spare = service(state, obs, &id.role).is_some_and(|role| role.tolerates > 0);
            (has_spare || is_down(state, obs, id, slot))
                && may_stop(state, obs, id, &self.stopping).is_ok()
        };

        let phase = state.nodes[holder].leaving.map(|replacement| replacement.phase);
        phase == Some(ReplacementPhase::Vacating) && state.held_by(holder).all(is_dispensable)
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
        let awaits_drain = node.why_leaving().is_some_and(|why| !why.is_forced());
        if !awaits_drain || request.spec.fencing != Fencing::Quorum {
            return false;
        }

        let volumes_in_zone = state.count_volumes(request.role, &node.zone);
        let mut shares = state.shares(node.group).into_iter();
        let share = shares.find(|(zone, _)| *zone == Some(&node.zone));
        share.is_some_and(|(_, nodes)| nodes > 0 && volumes_in_zone > nodes as usize)
    }

    /// Releases a surplus slot when its own quorum does not need it any more.
    fn release_surplus(&mut self, id: &'a SlotId, slot: &'a Slot) -> Result<(), GateReason> {
        let blocker = match &slot.node {
            _ if self.state.is_role_removed(id) => None,
            Some(node) => self.find_dependent(node).map(|name| GateReason::NodeInUse { name }),
            None => scale_in_blocker(self.state, self.obs, id, slot),
        };
        match blocker {
            Some(reason) => Err(reason),
            None => self.stop(id, Action::Release { slot: id.clone() }),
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

    /// Moves a member of a quorum to another zone if its zone has two members more. Only a member
    /// without data moves, one at a time, and only while everything is healthy.
    fn spread(&mut self) {
        let ReleasePlanner { state, obs, .. } = *self;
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
                    let count = members.get(&node.zone).copied().unwrap_or(0);
                    count >= fewest + 2 && !node.is_protected()
                })
            };
            // The highest index moves, so that all coordinators choose the same slot.
            let Some((id, slot)) =
                self.state.slots_of(role).filter(|(_, slot)| uneven(slot)).last()
            else {
                continue;
            };
            let Some(request) = PlacementRequest::of(state, id, slot)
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
            let is_idle = self.stopping.is_empty()
                && state.slots.iter().all(|(id, slot)| is_healthy(state, obs, id, slot));
            let outcome = if has_data || !is_idle {
                Err(GateReason::ZonesUneven { slot: id.clone(), zone: zone.clone(), has_data })
            } else {
                self.stop(id, Action::Release { slot: id.clone() })
            };
            if let Err(reason) = outcome {
                self.gates.push(Gate::new(id, reason));
            }
        }
    }
}

/// Says why a slot whose probe fails is not repaired yet, unless a dependency explains it.
fn explain_failing_probe(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> Result<(), GateReason> {
    if obs.phase(id, slot.generation) != Phase::Unhealthy || slot.releasing {
        Ok(())
    } else if awaits_majority(state, obs, id, slot) {
        Err(GateReason::AwaitsMajority { slot: id.clone() })
    } else if is_out_of_service(state, obs, id, slot) {
        Err(GateReason::DeadlineNotReached)
    } else {
        Ok(())
    }
}
