//! Executes a plan: all of its actions or none, and only on the revision that it was made for.

use super::{
    events::Events,
    lookup::{node_mut, slot_mut},
    replacements::extend_drain,
    slots::unassign,
};
use crate::model::{
    Action, ClusterState, EventKind, Generation, Lifecycle, NodeId, Plan, Proof, Rejection,
    Revision, RoleName, RoleSpec, Slot, SlotId,
};

/// The highest `myid` that ZooKeeper accepts.
pub const LAST_MEMBER_ID: u32 = 255;

pub fn apply_plan(
    state: &mut ClusterState,
    before: Revision,
    plan: &Plan,
    events: &mut Events,
) -> Result<(), Rejection> {
    if plan.based_on != before {
        return Err(Rejection::Stale { based_on: plan.based_on, revision: before });
    }
    let mut next = dry_run(state, plan, events)?;
    next.events = std::mem::take(&mut state.events);
    next.requests = std::mem::take(&mut state.requests);
    *state = next;
    Ok(())
}

/// Executes the actions on a copy of the state.
fn dry_run(
    state: &ClusterState,
    plan: &Plan,
    events: &mut Events,
) -> Result<ClusterState, Rejection> {
    let mut next = state.without_history();
    for action in &plan.actions {
        apply_action(&mut next, action, events)?;
    }
    Ok(next)
}

/// Returns the state after this plan, without events and requests, or `None` if the plan is empty.
/// The planner uses this, so that it and `apply` follow the same rules.
pub(crate) fn try_plan(
    state: &ClusterState,
    plan: &Plan,
) -> Result<Option<ClusterState>, Rejection> {
    if plan.actions.is_empty() {
        return Ok(None);
    }
    dry_run(state, plan, &mut Events::new(state.revision, 0)).map(Some)
}

fn apply_action(
    state: &mut ClusterState,
    action: &Action,
    events: &mut Events,
) -> Result<(), Rejection> {
    match action {
        Action::Unassign { slot, proof } => {
            let role =
                state.role(slot).cloned().ok_or_else(|| Rejection::NoSuchSlot(slot.clone()))?;
            let Some(holder) = slot_mut(state, slot)?.holder.clone() else {
                return Err(Rejection::NoHolder { slot: slot.clone() });
            };
            if !proves(state, &holder, &role, proof) {
                return Err(Rejection::NoProof { slot: slot.clone(), node: holder });
            }
            unassign(slot_mut(state, slot)?, proof.clone());
            events.record(slot, EventKind::SlotUnassigned(proof.clone()));
        }
        Action::Release { slot } | Action::Rebuild { slot } => {
            let holder = find_running_holder(state, slot)?;
            extend_drain(state, &holder, events.unix_ms)?;

            let record = slot_mut(state, slot)?;
            record.releasing = true;
            record.rebuilding = matches!(action, Action::Rebuild { .. });
            let event = if record.rebuilding {
                EventKind::SlotRebuilding
            } else {
                EventKind::SlotReleasing
            };
            events.record(slot, event);
        }
        Action::Restart { slot } => {
            let node = find_running_holder(state, slot)?;
            let generation = Generation(state.revision.0);
            slot_mut(state, slot)?.generation = generation;
            events.record(slot, EventKind::SlotRestarted { node, generation });
        }
        Action::AbandonVolume { slot } => {
            let record = slot_mut(state, slot)?;
            if let Some(holder) = &record.holder {
                return Err(Rejection::Held { slot: slot.clone(), holder: holder.clone() });
            }
            let Some(volume) = record.volume.take() else {
                return Err(Rejection::NoVolume { slot: slot.clone() });
            };
            record.initialized = true;
            if record.rebuilding {
                record.rebuilds = record.rebuilds.saturating_add(1);
            } else {
                // The ladder has not asked for this volume, so it begins again with it.
                record.failures.clear();
            }
            if record.is_empty_disk_requested() {
                record.rebuilds = 0;
            }
            events
                .record(slot, EventKind::VolumeAbandoned { volume: volume.id, zone: volume.zone });
        }
        Action::Assign { slot, node, member_id } => grant(state, slot, node, *member_id, events)?,
        Action::RemoveSlot { slot } => remove(state, slot, events)?,
        Action::RemoveNode { node } => {
            if state.held_by(node).next().is_some() {
                return Err(Rejection::NodeHoldsSlots { node: node.clone() });
            }
            let record = node_mut(state, node)?;
            if record.lifecycle != Lifecycle::Fenced {
                return Err(Rejection::NodeState {
                    node: node.clone(),
                    lifecycle: record.lifecycle,
                });
            }
            state.nodes.remove(node);
            events.record(node, EventKind::NodeRemoved);
        }
    }
    Ok(())
}

/// Returns the holder of a slot that has not been asked to stop.
fn find_running_holder(state: &mut ClusterState, id: &SlotId) -> Result<NodeId, Rejection> {
    let slot = slot_mut(state, id)?;
    if slot.releasing {
        return Err(Rejection::Releasing { slot: id.clone() });
    }
    slot.holder.clone().ok_or_else(|| Rejection::NoHolder { slot: id.clone() })
}

fn grant(
    state: &mut ClusterState,
    slot: &SlotId,
    node: &NodeId,
    member_id: u32,
    events: &mut Events,
) -> Result<(), Rejection> {
    let group = state.role(slot).ok_or_else(|| Rejection::NoSuchSlot(slot.clone()))?.group;
    let is_foreign = slot_mut(state, slot)?.node.as_ref().is_some_and(|own| own != node);
    let revision = state.revision;
    let target = node_mut(state, node)?;
    if target.group != group || is_foreign {
        return Err(Rejection::WrongNode { slot: slot.clone(), node: node.clone() });
    }
    if target.lifecycle != Lifecycle::Ready {
        return Err(Rejection::NodeState { node: node.clone(), lifecycle: target.lifecycle });
    }
    let zone = target.zone.clone();
    if let Some(volume) = state
        .slots
        .get(slot)
        .and_then(|slot| slot.volume.as_ref())
        .filter(|volume| volume.zone != zone)
    {
        let (volume, volume_zone) = (volume.id.clone(), volume.zone.clone());
        return Err(Rejection::VolumeInOtherZone {
            volume,
            volume_zone,
            node: node.clone(),
            node_zone: zone,
        });
    }
    if let Some((other, _)) = state.held_by(node).find(|(held, _)| held.role == slot.role) {
        return Err(Rejection::RoleOnNode { node: node.clone(), other: other.clone() });
    }
    let uses_id = |(other, used): (&SlotId, &Slot)| {
        other != slot && (used.member_id == member_id || used.retired_member == Some(member_id))
    };
    if member_id == 0 || state.slots_of(&slot.role).any(uses_id) {
        return Err(Rejection::MemberIdInUse { role: slot.role.clone(), member: member_id });
    }
    let role = slot.role.clone();
    let record = slot_mut(state, slot)?;
    if let Some(holder) = &record.holder {
        return Err(Rejection::Held { slot: slot.clone(), holder: holder.clone() });
    }
    if record.member_id != member_id {
        // Keep the oldest retired id, because the role's own quorum still lists that one.
        if record.member_id != 0 && record.retired_member.is_none() {
            record.retired_member = Some(record.member_id);
        }
        record.member_id = member_id;
        record.reset = None;
    }
    if record.volume.is_none() {
        record.initialized = false;
    }
    record.holder = Some(node.clone());
    record.releasing = false;
    record.requested_move = None;
    record.rebuilding = false;
    record.generation = Generation(revision.0);
    let ensemble = state.ensembles.entry(role).or_default();
    ensemble.last_member = ensemble.last_member.max(member_id);
    events.record(
        slot,
        EventKind::SlotAssigned { node: node.clone(), generation: Generation(revision.0) },
    );
    Ok(())
}

/// Removes a surplus slot. If the role grows again, the slot starts without disk and member id.
fn remove(state: &mut ClusterState, slot: &SlotId, events: &mut Events) -> Result<(), Rejection> {
    let record = slot_mut(state, slot)?;
    if let Some(holder) = &record.holder {
        return Err(Rejection::Held { slot: slot.clone(), holder: holder.clone() });
    }
    let (volume, zone) = record.volume.clone().map(|volume| (volume.id, volume.zone)).unzip();
    if !state.is_surplus(slot) {
        return Err(Rejection::SlotWanted { slot: slot.clone() });
    }
    state.slots.remove(slot);
    forget_removed_roles(state);
    events.record(slot, EventKind::SlotRemoved { volume, zone });
    Ok(())
}

/// Forgets the removed roles that have no slot left. Their ensembles go too, so that a role that is
/// added again founds a new one instead of waiting for the old members.
pub(super) fn forget_removed_roles(state: &mut ClusterState) {
    let roles = state.spec.roles.iter();
    let gone = roles.filter(|(name, role)| role.removed && state.slots_of(name).next().is_none());
    let gone: Vec<RoleName> = gone.map(|(name, _)| name.clone()).collect();

    for name in gone {
        state.spec.roles.remove(&name);
        state.ensembles.remove(&name);
    }
}

/// Whether `proof` is true and enough to take a slot of this role from `holder`.
fn proves(state: &ClusterState, holder: &NodeId, role: &RoleSpec, proof: &Proof) -> bool {
    let record = state.nodes.get(holder);
    let lifecycle = record.map(|node| node.lifecycle);
    match proof {
        Proof::InstanceTerminated { .. } | Proof::ConfirmedByOperator { .. } => {
            record.and_then(|node| node.termination_proof(holder)).as_ref() == Some(proof)
        }
        Proof::LeaseExpired { node } => {
            node == holder
                && matches!(lifecycle, Some(Lifecycle::Lost | Lifecycle::Fenced))
                && role.lease_is_proof()
        }
        // This proof comes with the command SlotReleased, never in a plan.
        Proof::StoppedByAgent { .. } => false,
    }
}

/// Returns the next free member id of a role. It is higher than every id used before and those in
/// `given`, while there is one. After that, it is the lowest id that no slot uses or has retired
/// and that the ensemble does not list.
pub(crate) fn free_member_id(
    state: &ClusterState,
    role: &RoleName,
    given: &[u32],
    listed: impl Fn(u32) -> bool,
) -> Option<u32> {
    let last = state
        .ensembles
        .get(role)
        .map_or(0, |ensemble| ensemble.last_member)
        .max(given.iter().copied().max().unwrap_or(0));
    if last < LAST_MEMBER_ID {
        return Some(last + 1);
    }
    let taken = |id: u32| {
        given.contains(&id)
            || state
                .slots_of(role)
                .any(|(_, slot)| slot.member_id == id || slot.retired_member == Some(id))
    };
    (1..=LAST_MEMBER_ID).find(|id| !taken(*id) && !listed(*id))
}
