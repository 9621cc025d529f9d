//! Which slots wait for their disk, need a new volume, have lost it, or have left one behind.

use std::collections::BTreeMap;

use super::capacity::{Capacity, PlacementRequest};
use crate::model::{
    ClusterState, Command, Membership, NodeId, Observations, ObservedVolume, Slot, SlotId,
    VolumeId, Zone, reconcile_timers,
};

/// Records since when slots have been waiting for their disk.
pub fn record_disk_waits(
    state: &ClusterState,
    obs: &Observations,
    since_ms: &mut BTreeMap<SlotId, u64>,
) {
    reconcile_timers(since_ms, slots_waiting_for_disk(state, obs), obs.now_ms);
}

/// Lists the slots without a holder that wait for their disk: no node in the zone of their volume
/// can take them, or they are Kafka brokers whose disk is lost.
fn slots_waiting_for_disk(state: &ClusterState, obs: &Observations) -> Vec<SlotId> {
    let vacant = |(_, slot): &(&SlotId, &Slot)| {
        slot.holder.is_none() && (slot.volume.is_some() || slot.initialized)
    };
    if !state.slots.iter().any(|slot| vacant(&slot)) {
        return Vec::new();
    }
    let capacity = Capacity::of(state, obs);
    let mut waiting = Vec::new();
    for (id, slot) in state.slots.iter().filter(vacant) {
        let Some(request) = PlacementRequest::of(state, id, slot) else { continue };
        let waits = match &slot.volume {
            None => request.spec.membership == Membership::Kafka,
            Some(_) => capacity.best_node(&request).is_none(),
        };
        if waits {
            waiting.push(id.clone());
        }
    }
    waiting
}

/// Returns commands for the volumes that EC2 reports as gone.
pub fn lost_volumes(state: &ClusterState, obs: &Observations) -> Vec<Command> {
    let lost = state.slots.iter().filter_map(|(id, slot)| {
        let volume = slot.volume.as_ref()?;
        let is_gone = obs.volumes.get(&volume.id) == Some(&ObservedVolume::Gone);
        is_gone.then(|| Command::VolumeLost { slot: id.clone(), volume: volume.id.clone() })
    });
    lost.collect()
}

/// Lists the slots that need a new volume, and its zone. A slot whose volume was lost gets a new
/// one only when it is assigned again.
pub fn slots_without_volume(state: &ClusterState) -> Vec<(&SlotId, &Zone)> {
    let lacking = state
        .slots
        .iter()
        .filter(|(id, slot)| state.needs_volume(id) && slot.volume.is_none() && !slot.initialized);
    lacking.filter_map(|(id, slot)| Some((id, &state.holder(slot)?.1.zone))).collect()
}

/// What a volume that was created for a slot is used for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeUse {
    /// It is the current volume of a slot.
    Owned,
    /// Its slot has not been healthy on another volume yet, so it may have data that is needed, or
    /// be the slot's new volume that is not recorded yet.
    NotReplaced,
    /// Somebody has attached it to an instance that is not a node.
    AttachedElsewhere,
    /// No slot can ever get it again, so it may be deleted.
    Unused,
}

/// Classifies a volume that EC2 lists. `state` must have been read after EC2 answered.
pub fn classify_volume(
    state: &ClusterState,
    volume: &VolumeId,
    created_for: &SlotId,
    attached_to: Option<&NodeId>,
) -> VolumeUse {
    let mut owned = state.slots.values().filter_map(|slot| slot.volume.as_ref());
    let is_replaced = |slot: &Slot| slot.volume.is_some() && slot.initialized;

    if owned.any(|owned| owned.id == *volume) {
        VolumeUse::Owned
    } else if !state.slots.get(created_for).is_none_or(is_replaced) {
        VolumeUse::NotReplaced
    } else if attached_to.is_some_and(|instance| !state.nodes.contains_key(instance)) {
        VolumeUse::AttachedElsewhere
    } else {
        VolumeUse::Unused
    }
}
