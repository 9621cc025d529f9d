//! Finds what a command names, or rejects the command.

use crate::model::{ClusterState, Generation, Node, NodeId, Rejection, Slot, SlotId};

pub fn node_mut<'a>(state: &'a mut ClusterState, node: &NodeId) -> Result<&'a mut Node, Rejection> {
    state.nodes.get_mut(node).ok_or_else(|| Rejection::NoSuchNode(node.clone()))
}

pub fn slot_mut<'a>(state: &'a mut ClusterState, slot: &SlotId) -> Result<&'a mut Slot, Rejection> {
    state.slots.get_mut(slot).ok_or_else(|| Rejection::NoSuchSlot(slot.clone()))
}

pub fn slot_at<'a>(
    state: &'a mut ClusterState,
    slot: &SlotId,
    given: Generation,
) -> Result<&'a mut Slot, Rejection> {
    let record = slot_mut(state, slot)?;
    if record.generation != given {
        return Err(Rejection::OtherGeneration {
            slot: slot.clone(),
            given,
            current: record.generation,
        });
    }
    Ok(record)
}
