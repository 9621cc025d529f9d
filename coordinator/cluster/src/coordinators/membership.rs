//! Decides the next change of the coordinators' Raft group. It is a pure function: the leader
//! passes in what it sees of the group, makes the change, and asks again. So any leader continues
//! what another one began.
//!
//! The rules, after etcd-manager:
//!
//! - A new member joins as a learner. One joint change makes it a voter and removes the dead
//!   member.
//! - The number of voters stays odd.
//! - A change is made only if the reachable members are a majority afterwards.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::{
    Coordinators, Gate, GateReason, Member, MemberId, MemberState, coordinator_subject,
};

/// A learner that lacks at most this many entries has caught up. It receives them within one round
/// trip.
pub const CAUGHT_UP_ENTRIES: u64 = 64;

/// After this time without an answer a voter does not return by itself, ms. It is much longer than
/// a restart of the daemon or a reboot of the instance.
pub const GONE_AFTER_MS: u64 = 30_000;

/// What the leader observes of one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObservedPeer {
    /// It has answered recently.
    pub active: bool,
    /// The number of entries that it lacks. While it receives a snapshot: all of them.
    pub behind: u64,
    /// Milliseconds since its last answer, or since this leader was elected.
    pub silent_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedGroup {
    pub leader: MemberId,
    pub voters: BTreeSet<MemberId>,
    pub learners: BTreeSet<MemberId>,
    /// The group is in a joint configuration.
    pub joint: bool,
    pub peers: BTreeMap<MemberId, ObservedPeer>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    AddLearner(MemberId),
    Change {
        promote: BTreeSet<MemberId>,
        remove: BTreeSet<MemberId>,
    },
    LeaveJoint,
    /// The leader itself is to be removed, so another member must lead first.
    TransferLeadership(MemberId),
}

/// The next step, if any, and what is blocked.
pub fn next(group: &Coordinators, seen: &ObservedGroup) -> (Option<Step>, Vec<Gate>) {
    let mut gates = Vec::new();
    let step = decide(group, seen, &mut gates);
    (step, gates)
}

fn decide(group: &Coordinators, seen: &ObservedGroup, gates: &mut Vec<Gate>) -> Option<Step> {
    if seen.joint {
        return Some(Step::LeaveJoint);
    }
    if let Some(step) = remove_dead_learner(group, seen) {
        return Some(step);
    }
    let joining = |(id, member): &(&MemberId, &Member)| {
        member.state == MemberState::Joining && !seen.learners.contains(id)
    };
    if let Some((id, _)) = group.members.iter().find(joining) {
        return Some(Step::AddLearner(*id));
    }
    replace_fenced_member(group, seen, gates)
        .or_else(|| replace_member(group, seen, gates))
        .or_else(|| grow(group, seen, gates))
        .or_else(|| shrink(group, seen, gates))
}

/// The member whose instance is to be terminated although EC2 reports it as running, so that its
/// group starts a new one: the only voter that does not answer, or a learner that never answered
/// while all voters do. If several voters do not answer, the cause is more likely on this side.
pub fn to_terminate(group: &Coordinators, seen: &ObservedGroup) -> Option<MemberId> {
    if seen.joint || seen.voters.len() < 3 {
        return None;
    }
    let gone = |id: &MemberId| {
        let silent = seen.peers.get(id).is_some_and(|peer| peer.silent_ms >= GONE_AFTER_MS);
        silent
            && group
                .members
                .get(id)
                .is_some_and(|member| group.slots.contains_key(&member.slot) && !member.fenced)
    };
    let inactive: Vec<MemberId> =
        seen.voters.iter().copied().filter(|id| !active(seen, *id)).collect();
    if let [silent] = inactive[..]
        && gone(&silent)
    {
        return Some(silent);
    }
    // Terminated voters do not count: the learner may be their replacement.
    let may_run = |id: &MemberId| group.members.get(id).is_some_and(|member| !member.fenced);
    if inactive.iter().any(may_run) {
        return None;
    }
    seen.learners.iter().copied().find(|id| !active(seen, *id) && gone(id))
}

/// Removes a learner that is terminated, whose slot is not wanted any more, or that the state does
/// not know.
fn remove_dead_learner(group: &Coordinators, seen: &ObservedGroup) -> Option<Step> {
    let useless = |id: &&MemberId| {
        group
            .members
            .get(id)
            .is_none_or(|member| member.fenced || !group.slots.contains_key(&member.slot))
    };
    // Removing one learner needs no joint configuration.
    let first = seen.learners.iter().filter(useless).min().copied()?;
    Some(Step::Change { promote: BTreeSet::new(), remove: [first].into() })
}

/// Replaces a terminated voter by the new learner of its slot.
fn replace_fenced_member(
    group: &Coordinators,
    seen: &ObservedGroup,
    gates: &mut Vec<Gate>,
) -> Option<Step> {
    for (old, dead) in voters(group, seen)
        .filter(|(_, member)| member.fenced && group.slots.contains_key(&member.slot))
    {
        let Some((new, _)) = learners(group, seen).find(|(_, member)| member.slot == dead.slot)
        else {
            gates.push(gate(dead.slot, GateReason::ReplacementMissing { member: old }));
            continue;
        };
        if !caught_up(seen, new) {
            gates.push(gate(dead.slot, GateReason::MemberBehind { member: new }));
            continue;
        }
        if let Some(step) = checked_change(seen, dead.slot, ([new].into(), [old].into()), gates) {
            return Some(step);
        }
    }
    None
}

/// Replaces the voter of an unwanted slot by the learner of a new slot, so the number of voters
/// stays.
fn replace_member(
    group: &Coordinators,
    seen: &ObservedGroup,
    gates: &mut Vec<Gate>,
) -> Option<Step> {
    let unwanted =
        voters(group, seen).filter(|(_, member)| !group.slots.contains_key(&member.slot));
    let old = unwanted.map(|(id, _)| id).find(|id| *id != seen.leader)?;
    let has_voter = |slot: u32| voters(group, seen).any(|(_, member)| member.slot == slot);
    let (new, member) = learners(group, seen)
        .find(|(id, member)| !has_voter(member.slot) && caught_up(seen, *id))?;
    checked_change(seen, member.slot, ([new].into(), [old].into()), gates)
}

/// Promotes learners of new slots, as many together as keep the number of voters odd.
fn grow(group: &Coordinators, seen: &ObservedGroup, gates: &mut Vec<Gate>) -> Option<Step> {
    let has_voter = |slot: u32| voters(group, seen).any(|(_, member)| member.slot == slot);
    let ready = learners(group, seen)
        .filter(|(id, member)| !has_voter(member.slot) && caught_up(seen, *id));
    let ready: Vec<(MemberId, u32)> = ready.map(|(id, member)| (id, member.slot)).collect();
    let needed = if seen.voters.len().is_multiple_of(2) { 1 } else { 2 };
    let slot = ready.first()?.1;
    if ready.len() < needed {
        gates.push(gate(slot, GateReason::EvenVoters));
        return None;
    }
    let promote = ready.iter().take(needed).map(|(id, _)| *id).collect();
    checked_change(seen, slot, (promote, BTreeSet::new()), gates)
}

/// Removes the voters of all unwanted slots together.
fn shrink(group: &Coordinators, seen: &ObservedGroup, gates: &mut Vec<Gate>) -> Option<Step> {
    let unwanted =
        voters(group, seen).filter(|(_, member)| !group.slots.contains_key(&member.slot));
    let surplus: BTreeSet<MemberId> = unwanted.map(|(id, _)| id).collect();
    let slot = group.members.get(surplus.first()?)?.slot;
    if surplus.contains(&seen.leader) {
        let successors = seen.voters.difference(&surplus).filter(|id| active(seen, **id));
        let successor =
            successors.min_by_key(|id| (seen.peers.get(id).map_or(0, |peer| peer.behind), **id));
        if successor.is_none() {
            gates.push(gate(slot, GateReason::NoSuccessor));
        }
        return successor.copied().map(Step::TransferLeadership);
    }
    if (seen.voters.len() - surplus.len()).is_multiple_of(2) {
        gates.push(gate(slot, GateReason::EvenVoters));
        return None;
    }
    checked_change(seen, slot, (BTreeSet::new(), surplus), gates)
}

/// The change, if the reachable members are a majority after it.
fn checked_change(
    seen: &ObservedGroup,
    slot: u32,
    (promote, remove): (BTreeSet<MemberId>, BTreeSet<MemberId>),
    gates: &mut Vec<Gate>,
) -> Option<Step> {
    let voters: BTreeSet<MemberId> =
        seen.voters.union(&promote).filter(|id| !remove.contains(id)).copied().collect();
    let active = voters.iter().filter(|id| active(seen, **id)).count();
    if active * 2 <= voters.len() {
        gates.push(gate(slot, GateReason::NoMajorityAfterChange { active, voters: voters.len() }));
        return None;
    }
    Some(Step::Change { promote, remove })
}

fn voters<'a>(
    group: &'a Coordinators,
    seen: &'a ObservedGroup,
) -> impl Iterator<Item = (MemberId, &'a Member)> {
    group
        .members
        .iter()
        .filter(|(id, _)| seen.voters.contains(id))
        .map(|(id, member)| (*id, member))
}

/// Learners that may be promoted.
fn learners<'a>(
    group: &'a Coordinators,
    seen: &'a ObservedGroup,
) -> impl Iterator<Item = (MemberId, &'a Member)> {
    let usable = |(id, member): &(&MemberId, &Member)| seen.learners.contains(id) && !member.fenced;
    group.members.iter().filter(usable).map(|(id, member)| (*id, member))
}

fn active(seen: &ObservedGroup, id: MemberId) -> bool {
    id == seen.leader || seen.peers.get(&id).is_some_and(|peer| peer.active)
}

pub(super) fn caught_up(seen: &ObservedGroup, id: MemberId) -> bool {
    seen.peers.get(&id).is_some_and(|peer| peer.active && peer.behind <= CAUGHT_UP_ENTRIES)
}

fn gate(slot: u32, reason: GateReason) -> Gate {
    Gate::new(coordinator_subject(slot), reason)
}
