//! Finds the symptoms of nodes in the reports of their agents and of the driver.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    crash_loops,
    driver_facts::read_faulty_workers,
    failure_detector::has_recent_heartbeat,
    health::{are_dependencies_serving, is_healthy, is_saturated},
    model::{
        ClusterState, End, Group, HANGS_THAT_MOVE, NodeId, Observations, ObservedSymptom, Phase,
        Slot, SlotId, Symptom,
    },
};

/// Returns the current symptom of each node, and keeps the timers of those that are not new.
pub(super) fn observe_symptoms(
    state: &ClusterState,
    obs: &Observations,
) -> BTreeMap<NodeId, ObservedSymptom> {
    let starting_slots =
        state.slots.iter().filter(|(id, slot)| obs.phase(id, slot.generation) == Phase::Starting);
    let starting_nodes: BTreeSet<_> =
        starting_slots.filter_map(|(_, slot)| slot.node.as_ref()).collect();

    let mut symptoms = BTreeMap::new();
    for (id, symptom) in list_symptoms(state, obs) {
        let new = ObservedSymptom { symptom, since_ms: obs.now_ms, explained_ms: obs.now_ms };
        let earlier = obs.scaling.symptoms.get(id).filter(|earlier| earlier.symptom == symptom);
        let mut observed = earlier.copied().unwrap_or(new);

        let may_be_slow = starting_nodes.contains(id) || is_saturated(obs, id);
        if symptom == Symptom::Unhealthy && may_be_slow {
            observed.explained_ms = obs.now_ms;
        }
        symptoms.entry(id.clone()).or_insert(observed);
    }
    symptoms
}

/// Lists all symptoms of each node, in their order of priority.
fn list_symptoms<'a>(
    state: &'a ClusterState,
    obs: &Observations,
) -> BTreeSet<(&'a NodeId, Symptom)> {
    let mut symptoms = BTreeSet::new();
    let faulty_workers = read_faulty_workers(state, obs);
    for (id, node) in &state.nodes {
        if obs.root_disk(id).is_full() {
            symptoms.insert((id, Symptom::DiskFull));
        }
        if let Some(symptom) = faulty_workers.get(node.address.as_str())
            && node.group == Group::Workers
        {
            symptoms.insert((id, *symptom));
        }
    }

    for (id, slot) in &state.slots {
        if let Some(holder) = &slot.holder
            && let Some(symptom) = examine_slot(state, obs, id, slot)
            && has_recent_heartbeat(obs, holder)
            && may_new_node_help(state, obs, id)
        {
            symptoms.insert((holder, symptom));
        }
    }
    symptoms
}

fn examine_slot(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> Option<Symptom> {
    let holder = slot.holder.as_ref()?;
    let report = obs.slot(id, slot.generation)?;

    // A crash loop begins with an exit, and the starts in between do not end it.
    let earlier = obs.scaling.symptoms.get(holder).map(|earlier| earlier.symptom);
    let has_crashed = report.phase == Phase::Backoff || earlier == Some(Symptom::CrashLoop);
    // A Spark worker exits with 0 to clean up after a job that has filled its disk.
    let is_deliberate = report.last_exit.as_ref().is_some_and(|exit| exit.end == End::Code(0));

    if has_crashed && !is_deliberate && crash_loops::may_blame_node(state, obs, id, slot) {
        Some(Symptom::CrashLoop)
    } else if slot.node.is_none() {
        None
    } else if slot.hangs.get(holder).is_some_and(|hangs| hangs.count >= HANGS_THAT_MOVE) {
        Some(Symptom::HangLoop)
    } else {
        (report.phase != Phase::Healthy).then_some(Symptom::Unhealthy)
    }
}

/// Whether a failing slot is wanted, and nothing suggests that it would fail on any node.
fn may_new_node_help(state: &ClusterState, obs: &Observations, id: &SlotId) -> bool {
    let is_stopping = state.is_surplus(id) || state.slots[id].releasing;
    let has_crashed_elsewhere = obs.crash_loops.get(id).is_some_and(|nodes| nodes.len() > 1);
    if is_stopping || has_crashed_elsewhere || !are_dependencies_serving(state, obs, &id.role) {
        return false;
    }

    // A worker often has no peer to compare it with, and is cheap to replace.
    let is_worker = state.role(id).is_some_and(|role| role.group == Group::Workers);
    let mut peers = state.slots_of(&id.role).filter(|(peer, _)| *peer != id);
    // A sole member has no peer either, and its volume may bind it to the only node of a zone.
    let is_bound = state.slots[id].volume.is_some() && state.slots_of(&id.role).count() == 1;
    is_worker || is_bound || peers.any(|(peer, slot)| is_healthy(obs, peer, slot))
}
