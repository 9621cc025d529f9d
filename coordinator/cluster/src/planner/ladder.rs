//! The one ladder for a slot that is not healthy by its deadline (`symptoms`).
//!
//! | step | when |
//! |---|---|
//! | restart | once on each node; a process that exits or hangs is restarted by its agent |
//! | move | another node can take it, and it has not failed there |
//! | replace its node | it cannot move and has failed on no other node, or it cannot be stopped |
//! | rebuild | it is a quorum's member, has failed on two nodes, and the others have its data |
//! | alarm | nothing else is left; it is moved or restarted again after growing pauses |
//!
//! A failing check (`checks`) ends the deadline at once. Its restart only kills the process, which
//! does not start again until the check passes.
//!
//! Each step follows from `Slot::failures`, which is replicated, so a new leader continues.

use std::collections::BTreeSet;

use super::{
    capacity::{Capacity, PlacementRequest},
    rebuilds::check_rebuild,
};
use crate::{
    checks::{Finding, Scope, find_obstacle},
    model::{
        Check, ClusterState, Failure, GateReason, Group, Lifecycle, NodeId, Observations,
        ObservedVolume, Phase, Slot, SlotId, Symptom,
    },
    symptoms::{find_symptom, is_out_of_service, is_release_overdue},
};

/// A core node is replaced only this long after a failure, in which EC2 is asked three times.
pub const CORE_GRACE_MS: u64 = 30_000;
/// A process that cannot be killed costs at most so many nodes, because its volume may hang on all.
const MAX_BLAMED_NODES: usize = 3;
/// A step that was tried before waits this long, doubled for each of the slot's failures.
const BACKOFF_MS: u64 = 60_000;
/// With so many doublings, a slot that nothing helps is tried about once an hour.
const MAX_DOUBLINGS: usize = 6;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Restart,
    Move,
    ReplaceNode,
    Rebuild,
    Wait(GateReason),
}

/// Chooses the next step for a slot whose failure is recorded and still shows.
pub(crate) fn choose_step(
    state: &ClusterState,
    obs: &Observations,
    capacity: &Capacity<'_>,
    id: &SlotId,
    slot: &Slot,
) -> Option<Step> {
    let failure = slot.current_failure()?;
    let symptom = find_symptom(state, obs, id, slot)?;
    let request = PlacementRequest::for_move(state, id, slot)?;

    let failures_here = slot.failures.iter().filter(|earlier| earlier.node == failure.node).count();
    let has_failed_elsewhere = failures_here < slot.failures.len();
    let can_restart = symptom == Symptom::Unhealthy && !slot.releasing;
    if can_restart && failures_here == 1 {
        return Some(Step::Restart);
    }

    let can_move = slot.node.is_none() && !slot.releasing;
    let target = if can_move { capacity.best_node(&request) } else { None };
    if let Some(obstacle) = find_obstacle(state, obs, id, slot)
        && let Some(step) = choose_step_for_check(state, obs, id, obstacle, target.is_some())
    {
        return Some(step);
    }

    let can_copy_data = state.has_peers(id) && slot.volume.is_some();
    let rebuild = (can_move && can_copy_data && has_failed_elsewhere)
        .then(|| check_rebuild(state, obs, id, slot));
    if rebuild == Some(Ok(())) {
        return Some(Step::Rebuild);
    }

    let is_new = |node: &NodeId| slot.failures.iter().all(|earlier| earlier.node != *node);
    if target.is_some_and(is_new) {
        return Some(Step::Move);
    }

    let may_help = !has_failed_elsewhere || needs_termination(obs, id, slot);
    if may_help && !fails_on_all_nodes(state, obs, id) {
        let is_early = request.spec.group == Group::Core && !may_blame_node(state, obs, failure);
        return Some(if is_early {
            Step::Wait(GateReason::NodeNotBlamedYet)
        } else {
            Step::ReplaceNode
        });
    }

    let pause_ms = BACKOFF_MS << slot.failures.len().min(MAX_DOUBLINGS);
    let is_due = obs.has_elapsed(pause_ms, failure.unix_ms);
    Some(if is_due && target.is_some() {
        Step::Move
    } else if is_due && can_restart {
        Step::Restart
    } else {
        let no_step = GateReason::RepairFailed { slot: id.clone(), symptom };
        Step::Wait(rebuild.and_then(Result::err).unwrap_or(no_step))
    })
}

/// Whether only the end of its node can release a slot, which every other step waits for.
fn needs_termination(obs: &Observations, id: &SlotId, slot: &Slot) -> bool {
    let nodes: BTreeSet<&NodeId> = slot.failures.iter().map(|failure| &failure.node).collect();
    is_release_overdue(obs, id, slot) && nodes.len() <= MAX_BLAMED_NODES
}

/// Returns `None` for a single volume, because the node or the volume may be at fault.
fn choose_step_for_check(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    obstacle: Finding<'_>,
    has_target: bool,
) -> Option<Step> {
    let slot = &state.slots[id];
    let phase = obs.phase(id, slot.generation);
    let is_running = matches!(phase, Phase::Starting | Phase::Healthy | Phase::Unhealthy);
    // A role that nothing can relieve is better off waiting, as live ingest does with its buffer.
    let can_be_relieved = has_target || slot.node.is_some() || state.has_peers(id);
    if is_running && can_be_relieved && !slot.releasing {
        return Some(Step::Restart);
    }

    let symptom = obstacle.check.symptom();
    let wait = Step::Wait(GateReason::CheckFails { node: slot.holder.clone()?, symptom });
    let is_own = obstacle.scope == Scope::Instance;
    match obstacle.check {
        Check::Volume(_) if is_own && needs_termination(obs, id, slot) => None,
        Check::Volume(id) if obs.volumes.get(id) == Some(&ObservedVolume::Failing) => Some(wait),
        Check::Volume(_) if is_own => None,
        _ if has_target => Some(Step::Move),
        _ => Some(wait),
    }
}

/// Whether the leader knows enough to blame a core node. A silent node may be able to take the slot
/// as soon as it is heard, and only EC2 can tell that the slot's volume has failed.
fn may_blame_node(state: &ClusterState, obs: &Observations, failure: &Failure) -> bool {
    let mut nodes = state.nodes_of(Group::Core);
    let are_all_heard =
        nodes.all(|(id, node)| node.lifecycle != Lifecycle::Ready || obs.is_heard(id));
    let has_lasted = obs.has_elapsed(CORE_GRACE_MS, failure.unix_ms);
    are_all_heard && has_lasted && !obs.is_ec2_failing
}

/// Whether all other slots of a role fail too, so that a node is hardly the cause. Workers are
/// replaced anyway, because that is cheap and they often have few peers.
fn fails_on_all_nodes(state: &ClusterState, obs: &Observations, id: &SlotId) -> bool {
    let fails = |(peer, slot): (&SlotId, &Slot)| {
        let report = obs.slot(peer, slot.generation);
        let has_exited = report.is_some_and(|report| report.consecutive_exits > 0);
        has_exited || is_out_of_service(state, obs, peer, slot)
    };

    let is_core = state.role(id).is_some_and(|role| role.group == Group::Core);
    is_core && state.slots_of(&id.role).count() > 1 && state.slots_of(&id.role).all(fails)
}
