//! Decides the next change of the coordinators' Raft group. It is a pure function: the leader
//! passes in what it sees of the group, makes the change, and asks again. So any leader continues
//! what another one began.
//!
//! The rules, after etcd-manager:
//!
//! - A new member joins as a learner. One joint change makes it a voter and removes the dead
//!   member.
//! - A change is made only if the reachable members are a majority afterwards.

use std::collections::{BTreeMap, BTreeSet};

use crate::checks::{Scope, list_coordinator_findings};
use crate::model::{
    ClusterState, Coordinators, Gate, GateReason, Member, MemberId, MemberState, NodeId,
    Observations, Symptom, coordinator_subject,
};

/// A learner that lacks at most this many entries has caught up. It receives them within one round
/// trip.
pub const CAUGHT_UP_ENTRIES: u64 = 64;

/// After this time without an answer a voter does not return by itself. It is much longer than a
/// restart of the daemon or a reboot of the instance.
pub const GONE_AFTER_MS: u64 = 30_000;

/// What the leader observes of one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObservedPeer {
    /// It has answered recently.
    pub active: bool,
    /// The number of entries that it lacks, which is all of them while it receives a snapshot.
    pub behind: u64,
    /// Milliseconds since its last answer, or since this leader was elected.
    pub silent_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedGroup {
    pub leader: MemberId,
    pub voters: BTreeSet<MemberId>,
    pub learners: BTreeSet<MemberId>,
    pub joint: bool,
    pub peers: BTreeMap<MemberId, ObservedPeer>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    AddLearner(MemberId),
    Change { promote: BTreeSet<MemberId>, remove: BTreeSet<MemberId> },
    LeaveJoint,
}

/// Returns the next step, if any, and what is blocked.
pub fn next(group: &Coordinators, observed: &ObservedGroup) -> (Option<Step>, Vec<Gate>) {
    let mut gates = Vec::new();
    let step = decide(group, observed, &mut gates);
    (step, gates)
}

fn decide(group: &Coordinators, observed: &ObservedGroup, gates: &mut Vec<Gate>) -> Option<Step> {
    if observed.joint {
        return Some(Step::LeaveJoint);
    }
    if let Some(step) = remove_dead_learner(group, observed) {
        return Some(step);
    }
    let joining = |(id, member): &(&MemberId, &Member)| {
        member.state == MemberState::Joining && !observed.learners.contains(id)
    };
    if let Some((id, _)) = group.members.iter().find(joining) {
        return Some(Step::AddLearner(*id));
    }
    replace_fenced_member(group, observed, gates)
}

/// Chooses the member whose instance is to be terminated although EC2 reports it as running, so
/// that its group starts a new one. That is the only voter that does not answer, or a learner that
/// never answered while all voters do. If several voters do not answer, the cause is more likely on
/// this side.
pub fn to_terminate(group: &Coordinators, observed: &ObservedGroup) -> Option<MemberId> {
    if observed.joint || observed.voters.len() < 3 {
        return None;
    }
    let is_gone = |id: &MemberId| {
        let silent = observed.peers.get(id).is_some_and(|peer| peer.silent_ms >= GONE_AFTER_MS);
        silent && group.members.get(id).is_some_and(|member| !member.fenced)
    };
    let inactive: Vec<MemberId> =
        observed.voters.iter().copied().filter(|id| !is_active(observed, *id)).collect();
    if let [silent] = inactive[..]
        && is_gone(&silent)
    {
        return Some(silent);
    }
    // Terminated voters do not count, because the learner may be their replacement.
    let may_run = |id: &MemberId| group.members.get(id).is_some_and(|member| !member.fenced);
    if inactive.iter().any(may_run) {
        return None;
    }
    observed.learners.iter().copied().find(|id| !is_active(observed, *id) && is_gone(id))
}

/// What is done about a coordinator on which alone a check fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repair {
    /// It is the leader, and another one must decide.
    StepDown,
    Terminate {
        slot: u32,
        instance: NodeId,
        symptom: Symptom,
    },
}

/// A coordinator whose check has never passed stays, because its successor would hardly do better.
pub fn plan_repair(
    state: &ClusterState,
    obs: &Observations,
    observed: &ObservedGroup,
) -> Option<Repair> {
    let mut findings = list_coordinator_findings(state, obs);
    findings.retain(|(_, finding)| finding.scope != Scope::Everywhere);
    let &(slot, finding) = findings.first()?;
    let is_only_one = findings.iter().all(|(other, _)| *other == slot);
    if !is_only_one || !may_spare_voter(&state.coordinators, observed) {
        return None;
    }

    let (id, member) = state.coordinators.of_slot(slot)?;
    if id == observed.leader {
        return Some(Repair::StepDown);
    }
    let is_faulty = finding.scope == Scope::Instance && finding.doubt.has_passed;
    let instance = member.instance.clone().filter(|_| is_faulty && state.repair_pause.is_none())?;
    Some(Repair::Terminate { slot, instance, symptom: finding.check.symptom() })
}

/// Whether the group keeps a majority without any one of its voters.
fn may_spare_voter(group: &Coordinators, observed: &ObservedGroup) -> bool {
    let is_settled = !observed.joint && observed.learners.is_empty() && group.leaving().is_none();
    let serves = |id: &MemberId| *id == observed.leader || has_caught_up(observed, *id);
    is_settled && observed.voters.len() >= 3 && observed.voters.iter().all(serves)
}

/// Removes a learner that is terminated, or that the state does not know.
fn remove_dead_learner(group: &Coordinators, observed: &ObservedGroup) -> Option<Step> {
    let is_useless = |id: &&MemberId| group.members.get(id).is_none_or(|member| member.fenced);
    // Removing one learner needs no joint configuration.
    let first = observed.learners.iter().filter(is_useless).min().copied()?;
    Some(Step::Change { promote: BTreeSet::new(), remove: [first].into() })
}

/// Replaces a terminated voter by the new learner of its slot.
fn replace_fenced_member(
    group: &Coordinators,
    observed: &ObservedGroup,
    gates: &mut Vec<Gate>,
) -> Option<Step> {
    for (old, dead) in list_voters(group, observed).filter(|(_, member)| member.fenced) {
        let Some((new, _)) =
            list_learners(group, observed).find(|(_, member)| member.slot == dead.slot)
        else {
            gates.push(gate(dead.slot, GateReason::ReplacementMissing { member: old }));
            continue;
        };
        if !has_caught_up(observed, new) {
            gates.push(gate(dead.slot, GateReason::MemberBehind { member: new }));
            continue;
        }
        if let Some(step) = checked_change(observed, dead.slot, ([new].into(), [old].into()), gates)
        {
            return Some(step);
        }
    }
    None
}

/// Returns the change, if the reachable members are a majority after it.
fn checked_change(
    observed: &ObservedGroup,
    slot: u32,
    (promote, remove): (BTreeSet<MemberId>, BTreeSet<MemberId>),
    gates: &mut Vec<Gate>,
) -> Option<Step> {
    let voters: BTreeSet<MemberId> =
        observed.voters.union(&promote).filter(|id| !remove.contains(id)).copied().collect();
    let active = voters.iter().filter(|id| is_active(observed, **id)).count();
    if active * 2 <= voters.len() {
        gates.push(gate(slot, GateReason::NoMajorityAfterChange { active, voters: voters.len() }));
        return None;
    }
    Some(Step::Change { promote, remove })
}

fn list_voters<'a>(
    group: &'a Coordinators,
    observed: &'a ObservedGroup,
) -> impl Iterator<Item = (MemberId, &'a Member)> {
    group
        .members
        .iter()
        .filter(|(id, _)| observed.voters.contains(id))
        .map(|(id, member)| (*id, member))
}

/// Lists the learners that may be promoted.
fn list_learners<'a>(
    group: &'a Coordinators,
    observed: &'a ObservedGroup,
) -> impl Iterator<Item = (MemberId, &'a Member)> {
    let usable =
        |(id, member): &(&MemberId, &Member)| observed.learners.contains(id) && !member.fenced;
    group.members.iter().filter(usable).map(|(id, member)| (*id, member))
}

fn is_active(observed: &ObservedGroup, id: MemberId) -> bool {
    id == observed.leader || observed.peers.get(&id).is_some_and(|peer| peer.active)
}

pub(super) fn has_caught_up(observed: &ObservedGroup, id: MemberId) -> bool {
    observed.peers.get(&id).is_some_and(|peer| peer.active && peer.behind <= CAUGHT_UP_ENTRIES)
}

fn gate(slot: u32, reason: GateReason) -> Gate {
    Gate::new(coordinator_subject(slot), reason)
}
