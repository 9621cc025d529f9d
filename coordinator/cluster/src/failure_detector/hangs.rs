//! Decides what follows when the process of a slot does not respond. Its agent kills it and starts
//! it again (`vp_agent::liveness`), and the leader moves the slot when that does not help
//! ([`Slot::after_hang`]):
//!
//! | within ten minutes | then |
//! |---|---|
//! | it hung once | nothing: the agent has started it again |
//! | it hung twice on one node | the slot moves to another node, under the rules for any move |
//! | it hung on two nodes | the slot stays, starts again after growing pauses, and is an alarm |
//!
//! The hangs are replicated (`Slot::hangs`), so a new leader continues. Each leader counts the ten
//! minutes itself: after a leader change a slot that hung on two nodes stays for longer.

use std::collections::BTreeMap;

use crate::model::{
    ClusterState, Command, HANGS_THAT_MOVE, NodeId, Observations, SinceHang, Slot, SlotId,
};

/// Hangs that are closer than this belong together. It equals `vp_agent::liveness::WINDOW`.
pub const WINDOW_MS: u64 = 600_000;

/// The leader records a slot's hangs at most this often, so that an agent cannot fill the log.
const SHORTEST_GAP_MS: u64 = 5_000;

fn count_hangs(slot: &Slot) -> u32 {
    slot.hangs.values().map(|hangs| hangs.count).sum()
}

/// Records when each slot last hung.
pub fn record_hangs(
    state: &ClusterState,
    since_hang: &mut BTreeMap<SlotId, SinceHang>,
    now_ms: u64,
) {
    since_hang.retain(|id, _| state.slots.get(id).is_some_and(|slot| !slot.hangs.is_empty()));
    for (id, slot) in state.slots.iter().filter(|(_, slot)| !slot.hangs.is_empty()) {
        let known = since_hang.entry(id.clone()).or_default();
        if known.hangs != count_hangs(slot) {
            *known = SinceHang { hangs: count_hangs(slot), since_ms: now_ms };
        }
    }
}

/// Returns the commands that record new hangs and expire old ones.
pub fn facts(state: &ClusterState, obs: &Observations) -> Vec<Command> {
    let mut facts = Vec::new();
    for (id, slot) in &state.slots {
        let quiet_ms = obs.since_hang.get(id).map(|last| obs.elapsed_ms(last.since_ms));
        let known = slot.hangs_on_holder();
        match obs.slot(id, slot.generation).and_then(|report| report.hang.as_ref()) {
            // The agent repeats each hang in its reports for ten minutes.
            Some(hang) => {
                let is_new =
                    slot.holder.is_some() && known.is_none_or(|known| known.last_ms != hang.at_ms);
                if is_new && quiet_ms.is_none_or(|quiet_ms| quiet_ms >= SHORTEST_GAP_MS) {
                    facts.push(Command::SlotHung {
                        slot: id.clone(),
                        generation: slot.generation,
                        at_ms: hang.at_ms,
                    });
                }
            }
            None if quiet_ms.is_some_and(|quiet_ms| quiet_ms >= WINDOW_MS) => {
                facts.push(Command::HangsExpired { slot: id.clone() })
            }
            None => {}
        }
    }
    facts
}

/// Returns the node that a vacant slot should avoid while another one can take it.
pub fn node_to_avoid(slot: &Slot) -> Option<&NodeId> {
    slot.hangs.keys().next()
}

/// Whether neither another start nor another node has helped.
pub fn persists(slot: &Slot) -> bool {
    let on_holder = slot.hangs_on_holder();
    on_holder.is_some_and(|on_holder| slot.hangs.len() > 1 || on_holder.count > HANGS_THAT_MOVE)
}
