//! Commands about one slot: requested moves, reports of its agent, its volume, and its member in
//! the role's own quorum.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    events::Events,
    lookup::{slot_at, slot_mut},
};
use crate::model::{
    ClusterState, EventKind, Exit, Generation, Lifecycle, Move, NodeId, Proof, Rejection, RoleName,
    Slot, SlotId, Volume, VolumeId, Zone,
};

pub fn request_move(
    state: &mut ClusterState,
    id: &SlotId,
    to: Option<&NodeId>,
    empty_disk: bool,
    events: &mut Events,
) -> Result<(), Rejection> {
    let slot = state.slots.get(id).ok_or_else(|| Rejection::NoSuchSlot(id.clone()))?;
    match state.holder(slot) {
        // A slot without a holder may be waiting for an operator to give up its volume.
        None if !empty_disk => return Err(Rejection::NoHolder { slot: id.clone() }),
        Some((holder, node)) if !node.is_live() => {
            return Err(Rejection::NodeState { node: holder.clone(), lifecycle: node.lifecycle });
        }
        _ => {}
    }
    if slot.node.is_some() {
        return Err(Rejection::SlotPerNode { slot: id.clone() });
    }
    if slot.releasing {
        return Err(Rejection::Releasing { slot: id.clone() });
    }
    if state.is_surplus(id) {
        return Err(Rejection::SlotSurplus { slot: id.clone() });
    }
    if empty_disk && slot.volume.is_none() {
        return Err(Rejection::NoVolume { slot: id.clone() });
    }
    if empty_disk && state.is_sole_server(id) {
        return Err(Rejection::SoleServer { slot: id.clone() });
    }
    if let Some(to) = to {
        check_target(state, id, slot, to, empty_disk)?;
    }
    let from = slot.holder.clone();
    events.record(
        id,
        EventKind::SlotMoveRequested { from: from.clone(), to: to.cloned(), empty_disk },
    );
    slot_mut(state, id)?.requested_move = Some(Move { from, to: to.cloned(), empty_disk });
    Ok(())
}

fn check_target(
    state: &ClusterState,
    id: &SlotId,
    slot: &Slot,
    to: &NodeId,
    empty_disk: bool,
) -> Result<(), Rejection> {
    let target = state.nodes.get(to).ok_or_else(|| Rejection::NoSuchNode(to.clone()))?;
    if slot.holder.as_ref() == Some(to) {
        return Err(Rejection::AlreadyThere { slot: id.clone(), node: to.clone() });
    }
    if state.role(id).is_some_and(|role| role.group != target.group) {
        return Err(Rejection::WrongNode { slot: id.clone(), node: to.clone() });
    }
    if target.lifecycle != Lifecycle::Ready || target.cordoned || target.fault.is_some() {
        return Err(Rejection::NodeUnavailable { node: to.clone() });
    }
    if let Some(volume) =
        slot.volume.as_ref().filter(|volume| !empty_disk && volume.zone != target.zone)
    {
        return Err(Rejection::VolumeInOtherZone {
            volume: volume.id.clone(),
            volume_zone: volume.zone.clone(),
            node: to.clone(),
            node_zone: target.zone.clone(),
        });
    }
    if let Some((other, _)) = state.held_by(to).find(|(held, _)| held.role == id.role) {
        return Err(Rejection::RoleOnNode { node: to.clone(), other: other.clone() });
    }
    Ok(())
}

pub fn cancel_move(
    state: &mut ClusterState,
    id: &SlotId,
    events: &mut Events,
) -> Result<(), Rejection> {
    let slot = slot_mut(state, id)?;
    if slot.requested_move.take().is_none() {
        return Err(Rejection::NoMoveRequested { slot: id.clone() });
    }
    let releasing = slot.holder.is_none() || slot.releasing;
    events.record(id, EventKind::SlotMoveCancelled { releasing });
    Ok(())
}

pub fn record_release(
    state: &mut ClusterState,
    id: &SlotId,
    generation: Generation,
    node: &NodeId,
    events: &mut Events,
) -> Result<(), Rejection> {
    let slot = slot_at(state, id, generation)?;
    if slot.holder.as_ref() != Some(node) {
        return Err(Rejection::NotHolder { slot: id.clone(), node: node.clone() });
    }
    unassign(slot, Proof::StoppedByAgent { node: node.clone() });
    events.record(id, EventKind::SlotReleased { node: node.clone() });
    Ok(())
}

pub fn unassign(slot: &mut Slot, proof: Proof) {
    slot.holder = None;
    slot.releasing = false;
    slot.proof = Some(proof);
}

pub fn record_volume(
    state: &mut ClusterState,
    id: &SlotId,
    generation: Generation,
    (volume, zone): (&VolumeId, &Zone),
    events: &mut Events,
) -> Result<(), Rejection> {
    check_volume(state, id, volume, zone)?;
    let slot = slot_at(state, id, generation)?;
    if slot.volume.is_some() {
        return Err(Rejection::HasVolume { slot: id.clone() });
    }
    if slot.initialized {
        return Err(Rejection::VolumeLost { slot: id.clone() });
    }
    slot.volume = Some(Volume { id: volume.clone(), zone: zone.clone() });
    events.record(id, EventKind::VolumeCreated { volume: volume.clone(), zone: zone.clone() });
    Ok(())
}

/// A volume belongs to one slot of a role with volumes, and is in the zone of the slot's holder.
fn check_volume(
    state: &ClusterState,
    id: &SlotId,
    volume: &VolumeId,
    zone: &Zone,
) -> Result<(), Rejection> {
    let role = state.role(id).ok_or_else(|| Rejection::NoSuchSlot(id.clone()))?;
    if !role.volume {
        return Err(Rejection::RoleWithoutVolumes { role: id.role.clone() });
    }
    if let Some((owner, _)) = state.slots.iter().find(|(other, slot)| {
        *other != id && slot.volume.as_ref().is_some_and(|current| current.id == *volume)
    }) {
        return Err(Rejection::OtherOwner { volume: volume.clone(), owner: owner.clone() });
    }
    if let Some((holder, node)) = state.slots.get(id).and_then(|slot| state.holder(slot))
        && node.zone != *zone
    {
        let volume = volume.clone();
        let volume_zone = zone.clone();
        return Err(Rejection::VolumeInOtherZone {
            volume,
            volume_zone,
            node: holder.clone(),
            node_zone: node.zone.clone(),
        });
    }
    Ok(())
}

pub fn forget_volume(
    state: &mut ClusterState,
    id: &SlotId,
    volume: &VolumeId,
    events: &mut Events,
) -> Result<(), Rejection> {
    let slot = slot_mut(state, id)?;
    if slot.volume.as_ref().map(|current| &current.id) != Some(volume) {
        return Err(Rejection::NoVolume { slot: id.clone() });
    }
    slot.volume = None;
    // The volume may have had data, so the rules for an empty disk apply to the next one.
    slot.initialized = true;
    // The volume explains them, so they are not held against a node.
    slot.failures.clear();
    events.record(id, EventKind::VolumeLost { volume: volume.clone() });
    Ok(())
}

pub fn mark_initialized(
    state: &mut ClusterState,
    id: &SlotId,
    generation: Generation,
    events: &mut Events,
) -> Result<(), Rejection> {
    let needs_volume = state.needs_volume(id);
    let slot = slot_at(state, id, generation)?;
    let Some(holder) = slot.holder.clone().filter(|_| !needs_volume || slot.volume.is_some())
    else {
        return Err(Rejection::NoHolder { slot: id.clone() });
    };
    slot.initialized = true;
    events.record(id, EventKind::SlotHealthy { node: holder, generation, new_disk: true });
    Ok(())
}

/// A process ended although nobody stopped it. A repeated proposal changes nothing.
pub fn record_exit(
    state: &mut ClusterState,
    id: &SlotId,
    exit: &Exit,
    events: &mut Events,
) -> Result<(), Rejection> {
    let slot = slot_mut(state, id)?;
    if slot.last_exit.as_ref() != Some(exit) {
        events.record(id, exit.event(slot.last_exit.as_ref()));
        slot.last_exit = Some(exit.clone());
    }
    Ok(())
}

/// Only one member is reset at a time, because empty members must never form a majority.
pub fn reset(
    state: &mut ClusterState,
    id: &SlotId,
    by: &str,
    events: &mut Events,
) -> Result<(), Rejection> {
    if let Some((other, _)) = state.slots_of(&id.role).find(|(_, slot)| slot.reset.is_some()) {
        return Err(Rejection::ResetUnfinished { slot: other.clone() });
    }
    slot_mut(state, id)?.reset = Some(state.revision);
    events.record(id, EventKind::SlotReset { by: by.to_owned() });
    Ok(())
}

pub fn finish_reset(state: &mut ClusterState, id: &SlotId) -> Result<(), Rejection> {
    slot_mut(state, id)?.reset = None;
    Ok(())
}

/// Records the first configuration of an ensemble, which is decided only once.
pub fn record_founders(
    state: &mut ClusterState,
    role: &RoleName,
    members: &BTreeMap<SlotId, u32>,
    events: &mut Events,
) -> Result<(), Rejection> {
    let ensemble = state.ensembles.entry(role.clone()).or_default();
    if !ensemble.founders.is_empty() {
        return Err(Rejection::EnsembleFounded { role: role.clone() });
    }
    ensemble.founders = members.values().copied().collect();
    events.record(
        role,
        EventKind::EnsembleBootstrapped { members: ensemble.founders.iter().copied().collect() },
    );
    Ok(())
}

/// Records the ensemble's member list, if it is newer than the recorded one.
pub fn record_config(
    state: &mut ClusterState,
    role: &RoleName,
    version: u64,
    voters: &BTreeSet<u32>,
    addresses: &BTreeMap<u32, String>,
) -> Result<(), Rejection> {
    let Some(ensemble) =
        state.ensembles.get_mut(role).filter(|ensemble| !ensemble.founders.is_empty())
    else {
        return Err(Rejection::EnsembleNotFounded { role: role.clone() });
    };
    if version <= ensemble.config_version || voters.is_empty() {
        return Err(Rejection::EnsembleConfigOld { role: role.clone(), version });
    }
    ensemble.config_version = version;
    ensemble.voters.clone_from(voters);
    ensemble.addresses.clone_from(addresses);
    Ok(())
}

pub fn forget_retired_member(
    state: &mut ClusterState,
    id: &SlotId,
    member_id: u32,
    events: &mut Events,
) -> Result<(), Rejection> {
    let slot = slot_mut(state, id)?;
    if slot.retired_member != Some(member_id) {
        return Err(Rejection::MemberNotRetired { slot: id.clone(), member: member_id });
    }
    slot.retired_member = None;
    events.record(id, EventKind::MemberReplaced { removed: member_id, added: slot.member_id });
    Ok(())
}
