//! Records in Raft which slots have failed and which nodes are faulty, and when that is over.
//!
//! A node is faulty if it sends heartbeats, but a check fails only there, its root disk stays full,
//! the driver blames it for its tasks, or the ladder of one of its slots has reached it. `groups`
//! replaces such a node.

use std::collections::BTreeMap;

use crate::{
    checks,
    driver_facts::{read_driver_facts, read_faulty_workers},
    model::{
        ClusterState, Command, Fault, Group, Node, NodeId, Observations, ReplacementPhase,
        RootDisk, Slot, SlotId, Symptom,
    },
    planner,
    symptoms::{find_symptom, is_steady},
};

/// A disk may be full for this many leases, because a role that restarts often makes room.
const DISK_GRACE_LEASES: u64 = 4;

/// Returns the commands that bring the recorded failures and faults up to date.
pub fn facts(state: &ClusterState, obs: &Observations) -> Vec<Command> {
    let mut facts = Vec::new();
    for (id, slot) in &state.slots {
        facts.extend(check_slot(state, obs, id, slot));
    }

    let mut faults = find_faults(state, obs);
    for (id, node) in state.nodes.iter().filter(|(id, node)| node.is_live() && obs.is_heard(id)) {
        let fault = faults.remove(id);
        let has_changed = match &node.fault {
            None => fault.is_some(),
            Some(recorded) => {
                fault.as_ref() != Some(recorded) && has_recovered(state, obs, id, node, recorded)
            }
        };
        if has_changed {
            facts.push(Command::SetFault { node: id.clone(), fault });
        }
    }

    if state.repair_pause.as_ref().is_some_and(|pause| pause.is_over(obs.unix_ms)) {
        facts.push(Command::ExpireRepairPause);
    }
    facts
}

fn check_slot(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> Option<Command> {
    if slot.current_failure().is_none()
        && let Some(symptom) = find_symptom(state, obs, id, slot)
    {
        return Some(Command::SlotFailed {
            slot: id.clone(),
            generation: slot.generation,
            symptom,
        });
    }

    let required_ms = slot.failures.last()?.symptom.repaired_after_ms();
    let steady_ms = obs.elapsed_ms(*obs.repair.steady_since_ms.get(id)?);
    let is_repaired = steady_ms >= required_ms && is_steady(state, obs, id, slot);
    is_repaired.then(|| Command::SlotRepaired { slot: id.clone() })
}

/// Finds the fault that each node shows now.
fn find_faults<'a>(state: &'a ClusterState, obs: &Observations) -> BTreeMap<&'a NodeId, Fault> {
    let mut faults = BTreeMap::new();
    for (slot, failure) in planner::list_slots_needing_new_node(state, obs) {
        faults.insert(&failure.node, Fault { symptom: failure.symptom, slot: Some(slot.clone()) });
    }

    let faulty_workers = read_faulty_workers(state, obs);
    for (id, node) in &state.nodes {
        // A failing check explains why tasks fail, and knows better whether the node is the cause.
        let is_explained = checks::explains_tasks(state, obs, id);
        let of_tasks = faulty_workers.get(node.address.as_str()).copied();
        let of_tasks = of_tasks.filter(|_| node.group == Group::Workers && !is_explained);
        if let Some(symptom) = checks::find_own_fault(state, obs, id).or(of_tasks) {
            faults.insert(id, Fault { symptom, slot: None });
        }
    }

    // A full disk may cause all other symptoms, so it takes their place, also in its grace time.
    for id in state.nodes.keys().filter(|id| obs.root_disk(id).is_full()) {
        faults.remove(id);
        let since_ms = obs.repair.disk_full_since_ms.get(id).copied().unwrap_or(obs.now_ms);
        if obs.elapsed_ms(since_ms) >= DISK_GRACE_LEASES * obs.lease_ms {
            faults.insert(id, Fault { symptom: Symptom::DiskFull, slot: None });
        }
    }
    faults
}

/// Whether a fault is known to be over, and the node's drain has not begun. That no fault shows is
/// not enough, because a new leader has no timers, and a slot may have moved away.
fn has_recovered(
    state: &ClusterState,
    obs: &Observations,
    id: &NodeId,
    node: &Node,
    fault: &Fault,
) -> bool {
    if node.leaving.is_some_and(|replacement| replacement.phase > ReplacementPhase::Launching) {
        return false;
    }

    match &fault.slot {
        Some(failed) => state.slots.get(failed).is_none_or(|slot| {
            slot.holder.as_ref() == Some(id) && is_steady(state, obs, failed, slot)
        }),
        None => match fault.symptom {
            Symptom::DiskFull => obs.root_disk(id) == RootDisk::HasRoom,
            Symptom::TasksFail | Symptom::TasksHang | Symptom::TasksCrawl => {
                read_driver_facts(state, obs).is_some()
            }
            symptom => checks::is_exonerated(state, obs, id, symptom),
        },
    }
}
