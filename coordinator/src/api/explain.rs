//! The parts of the answer to `vpctl explain`.

use vp_cluster::{ClusterState, Gate, Lifecycle, Observations, Slot, SlotId};
use vp_proto::status::{LastExit, SlotStatus};

pub fn describe_slot(
    state: &ClusterState,
    id: &SlotId,
    slot: &Slot,
    view: &SlotStatus,
    gates: &[Gate],
) -> Vec<String> {
    let mut lines = Vec::new();
    match state.holder(slot) {
        Some((node_id, node)) => {
            let remark =
                if node.lifecycle == Lifecycle::Ready { "" } else { ", which is not ready" };
            lines.push(format!(
                "{id} is held by {node_id} ({}, {}){remark}, at generation {}.",
                node.address, node.zone, slot.generation
            ));
            lines.push(format!(
                "Its process is {}{}.",
                view.phase.as_str(),
                if view.message.is_empty() { String::new() } else { format!(": {}", view.message) }
            ));
        }
        None => lines.push(format!("{id} has no holder.")),
    }
    for failure in &slot.failures {
        lines.push(format!(
            "It has failed on {}: {}.",
            failure.node,
            failure.symptom.describe_slot()
        ));
    }
    if let Some(requested) = &slot.requested_move {
        let to =
            requested.to.as_ref().map_or("the best node available".to_owned(), ToString::to_string);
        lines.push(format!("An operator requested its move to {to}."));
    }
    if slot.rebuilds > 0 {
        lines.push(format!(
            "Rebuilds from the other members: {}. 'vpctl volumes list' shows what was kept.",
            slot.rebuilds
        ));
    }
    if let Some(proof) = &slot.proof {
        lines.push(format!("It was taken from its last holder because {proof}."));
    }
    if let Some(volume) = &slot.volume {
        lines.push(format!(
            "Its volume is {} in {}, which binds it to that zone.",
            volume.id, volume.zone
        ));
    }
    for gate in gates {
        lines.push(format!(
            "It is blocked: {}. It waits until {}.",
            gate.reason,
            gate.reason.unblocked_when()
        ));
    }
    lines
}

/// The holder's report comes first, because in a crash loop it is newer than the recorded exit.
pub fn last_exit(obs: &Observations, id: &SlotId, slot: &Slot) -> Option<LastExit> {
    let reported = obs.slot(id, slot.generation).and_then(|report| report.last_exit.as_ref());
    let exit = reported.or(slot.last_exit.as_ref())?;
    Some(LastExit {
        unix_ms: exit.unix_ms,
        instance: exit.node.to_string(),
        end: exit.end.to_string(),
        log: exit.log.iter().map(ToString::to_string).collect(),
    })
}
