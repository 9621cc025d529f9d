//! Finds slots that are healthy again after they were assigned to another node, and what their
//! processes have repaired themselves.

use std::collections::BTreeMap;

use crate::model::{
    ClusterState, EventKind, ExternalText, Generation, Observations, Phase, SlotId,
};

/// Slots that this leader has seen start, with their generation and whether their recovery was
/// reported.
pub type SlotStarts = BTreeMap<SlotId, (Generation, bool)>;

/// Returns the events of slots that this leader has seen start and that are healthy now. A slot is
/// reported once for each generation. The first start on a disk has its own command
/// (`Command::SlotInitialized`).
pub fn recovered_slots(
    state: &ClusterState,
    obs: &Observations,
    starts: &mut SlotStarts,
) -> Vec<(SlotId, EventKind)> {
    starts.retain(|id, (generation, _)| {
        state
            .slots
            .get(id)
            .is_some_and(|slot| slot.holder.is_some() && slot.generation == *generation)
    });
    let mut recovered = Vec::new();
    for (id, slot) in &state.slots {
        let Some(holder) = &slot.holder else { continue };
        match obs.phase(id, slot.generation) {
            Phase::Waiting | Phase::Starting | Phase::Backoff => {
                starts.entry(id.clone()).or_insert((slot.generation, false));
            }
            Phase::Healthy => {
                let Some((_, reported @ false)) = starts.get_mut(id) else { continue };
                *reported = true;
                if slot.initialized {
                    let node = holder.clone();
                    let generation = slot.generation;
                    recovered.push((
                        id.clone(),
                        EventKind::SlotHealthy { node, generation, new_disk: false },
                    ));
                }
            }
            _ => {}
        }
    }
    recovered
}

/// The most texts that are read from one fact. With more than the history keeps, they would push
/// each other out, and be recorded for ever.
const MAX_REPORTED: usize = 10;

/// Finds the new events that slots report in the fact `events`, where `|` separates them.
pub fn find_reported(state: &ClusterState, obs: &Observations) -> Vec<(SlotId, EventKind)> {
    let mut reported = Vec::new();
    for (id, slot) in &state.slots {
        let generation = slot.generation;
        let fact = obs.slot(id, generation).and_then(|report| report.facts.get("events"));
        let Some(fact) = fact else { continue };

        for text in fact.split_terminator('|').take(MAX_REPORTED) {
            let subject = id.to_string();
            let event = EventKind::SlotReported { generation, text: ExternalText::new(text) };
            if !state.events.iter().any(|old| old.kind == event && old.subject == subject) {
                reported.push((id.clone(), event));
            }
        }
    }
    reported
}
