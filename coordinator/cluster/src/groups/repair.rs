//! Begins the replacement of faulty nodes, a few at a time, and backs off if that does not help.

use super::managed::{Decision, ManagedGroup, find_unready_nodes};
use crate::model::{Command, Gate, GateReason, Leave, Node, NodeId, Symptom};

/// A cause that all nodes share may pass, so at most this many of a group are replaced at once.
pub const MAX_REPLACEMENTS: usize = 3;
/// So many new nodes may be faulty by chance. After that, new instances evidently do not help.
pub(super) const FAILURES_BY_CHANCE: u32 = 2;
/// The next attempt then waits this long, and twice as long after each further failure.
pub const FIRST_BACKOFF_MS: u64 = 300_000;
/// The longest pause is about five hours.
const MAX_DOUBLINGS: u32 = 6;

impl ManagedGroup<'_> {
    /// Makes one faulty node leave, or says what each of them waits for.
    pub(super) fn replace_faulty_node(self, decision: &mut Decision) {
        for (id, node) in self.state.staying(self.group, None) {
            let Some(fault) = &node.fault else { continue };
            if let Err(reason) = self.check_repair(id, node, fault.symptom) {
                decision.gates.push(Gate::new(id, reason));
            } else {
                let why = Leave::Faulty(fault.symptom);
                return decision.commands.push(Command::NodeLeaves { node: id.clone(), why });
            }
        }

        let Some(series) = self.status.repairs else { return };
        let sound_since_ms = self.obs.scaling.repaired_since_ms.get(&self.group);
        let sound_ms = sound_since_ms.map_or(0, |since_ms| self.obs.elapsed_ms(*since_ms));
        if sound_ms >= series.symptom.repaired_after_ms() && self.seems_repaired() {
            decision.commands.push(Command::EndRepairSeries { group: self.group });
        }
    }

    fn check_repair(self, id: &NodeId, node: &Node, symptom: Symptom) -> Result<(), GateReason> {
        self.check_operator_allows(id, node)?;

        // A replacement that has timed out must not hold up the repair that it may be waiting for.
        let replacements = self.state.nodes_of(self.group).filter_map(|(_, other)| other.leaving);
        let running = replacements.filter(|replacement| {
            replacement.why.awaits_replacement() && !self.has_missed_deadline(*replacement)
        });
        if running.count() >= MAX_REPLACEMENTS {
            return Err(GateReason::ReplacementLimit { limit: MAX_REPLACEMENTS });
        }

        if let Some(series) = self.status.repairs.filter(|series| node.joined_after(series.since))
            && let Some(doublings) = series.failed.checked_sub(FAILURES_BY_CHANCE)
        {
            let pause_ms = FIRST_BACKOFF_MS << doublings.min(MAX_DOUBLINGS);
            // The previous leader's clock may have differed, so a new one waits too.
            let is_new_leader = self.obs.elapsed_ms(self.obs.leading_since_ms) < FIRST_BACKOFF_MS;
            if is_new_leader || !self.obs.has_elapsed(pause_ms, series.last_unix_ms) {
                let replaced = series.failed + 1;
                return Err(GateReason::ReplacementsFail { symptom, replaced });
            }
        }
        Ok(())
    }

    /// Whether a node that has joined since the repairs began is ready, and none is faulty.
    pub(super) fn seems_repaired(self) -> bool {
        let Some(series) = self.status.repairs else { return false };
        let unready = find_unready_nodes(self.state, self.obs);

        let mut new_nodes = self.state.staying(self.group, None);
        new_nodes.retain(|(_, node)| node.joined_after(series.since));
        let is_any_ready = new_nodes.iter().any(|(id, _)| !unready.contains(id));
        let is_any_faulty = new_nodes.iter().any(|(_, node)| node.fault.is_some());
        self.status.size == 0 || (is_any_ready && !is_any_faulty)
    }
}
