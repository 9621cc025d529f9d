//! Lets an operator restart a damaged ZooKeeper server without its data, when too many are damaged
//! for a rebuild (`docs/operating/roles/zookeeper.md`, rule 7).
//!
//! The server then votes as one that knows nothing, so a server with data wins the election. Two
//! empty servers could elect each other and erase the third, so `apply` allows one reset at a time.

use crate::{
    health::{is_damaged, is_healthy},
    model::{ClusterState, Command, Membership, Observations, Phase, SlotId},
};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResetRefusal {
    #[error("it is no ZooKeeper server; see 'vpctl alarms runbook rebuild_blocked'")]
    NotZooKeeper,
    #[error("it has not reported damaged data; 'vpctl status' lists the servers that have")]
    NotDamaged,
    #[error("{0} may have newer data, but does not run; see 'vpctl explain {0}'")]
    VoterAbsent(SlotId),
    #[error("too few servers have intact data to form a majority with it; repair one first")]
    TooFewSurvivors,
}

/// Checks what only the leader's observations can tell about a requested reset.
pub fn check(state: &ClusterState, obs: &Observations, id: &SlotId) -> Result<(), ResetRefusal> {
    if state.role(id).is_none_or(|role| role.membership != Membership::ZooKeeper) {
        return Err(ResetRefusal::NotZooKeeper);
    }
    let cannot_load = |slot| is_damaged(state, obs, id, slot) && !is_healthy(state, obs, id, slot);
    if !state.slots.get(id).is_some_and(cannot_load) {
        return Err(ResetRefusal::NotDamaged);
    }

    let voters = &state.ensembles.get(&id.role).ok_or(ResetRefusal::TooFewSurvivors)?.voters;
    let voting = state.slots_of(&id.role).filter(|(_, slot)| voters.contains(&slot.member_id));
    let mut survivors = 0;
    for (other, slot) in voting {
        // Without a quorum, an intact server runs but fails its probe.
        let awaits_quorum = obs.slot(other, slot.generation).is_some_and(|report| {
            let is_suspect = report.has_damaged_data && report.consecutive_exits > 0;
            matches!(report.phase, Phase::Starting | Phase::Unhealthy) && !is_suspect
        });
        if awaits_quorum || is_healthy(state, obs, other, slot) {
            survivors += 1;
        } else if !is_damaged(state, obs, other, slot) {
            return Err(ResetRefusal::VoterAbsent(other.clone()));
        }
    }

    let makes_majority = survivors > 0 && survivors + 1 > voters.len() / 2;
    if makes_majority { Ok(()) } else { Err(ResetRefusal::TooFewSurvivors) }
}

/// A server passes its probe only after it has copied the leader's data, which ends its reset.
pub fn find_finished(state: &ClusterState, obs: &Observations) -> Vec<Command> {
    let finished = state
        .slots
        .iter()
        .filter(|(id, slot)| slot.reset.is_some() && is_healthy(state, obs, id, slot));
    finished.map(|(id, _)| Command::FinishReset { slot: id.clone() }).collect()
}
