//! Changes of the record of the coordinators.
//!
//! Raft's own membership entries decide who votes, and [`record_membership`] copies that into the
//! state. `coordinators::membership` decides which entry comes next.
//!
//! ```text
//! Join (new id) ─> learner ─┬─ caught up ─> voter; the same change removes the terminated voter
//!                           └─ terminated ─> removed
//! ```

use std::collections::{BTreeMap, BTreeSet};

use super::{events::Events, groups, version};
use crate::model::{
    ClusterState, CoordinatorChange, CoordinatorSlot, Coordinators, EventKind, Group, Halt, Member,
    MemberId, MemberState, NodeId, Rejection, Revision, coordinator_subject,
};

pub(crate) fn change(
    state: &mut ClusterState,
    change: &CoordinatorChange,
    events: &mut Events,
) -> Result<(), Rejection> {
    let is_resizing = state.is_resizing(Group::Coordinators);
    let group = &mut state.coordinators;
    match change {
        CoordinatorChange::Leaves { member } if is_resizing => leave(group, *member, events),
        CoordinatorChange::Leaves { .. } => Err(Rejection::NoResize(Group::Coordinators)),
        CoordinatorChange::Identified { member, instance, max_apply_version } => {
            let record = member_mut(group, *member)?;
            if record.instance.as_ref().is_some_and(|current| current != instance) {
                return Err(Rejection::OtherInstance { member: *member });
            }
            record.instance = Some(instance.clone());
            record.max_apply_version = *max_apply_version;
            Ok(())
        }
        CoordinatorChange::Fenced { member } => {
            let record = member_mut(group, *member)?;
            if record.fenced {
                return Err(Rejection::MemberFenced { member: *member });
            }
            record.fenced = true;
            let slot = record.slot;
            let joining = record.state == MemberState::Joining;
            let failed = record.instance.clone().filter(|_| is_resizing && !record.leaving);
            if joining {
                group.members.remove(member);
            }
            events.record(
                coordinator_subject(slot),
                EventKind::CoordinatorFenced { member: *member },
            );
            failed.map_or(Ok(()), |instance| {
                groups::halt(state, Group::Coordinators, &Halt::NodeFailed { instance }, events)
            })
        }
        CoordinatorChange::Join { slot, instance, max_apply_version } => {
            version::check_release(*max_apply_version, state.apply_version)?;
            join(group, *slot, instance, *max_apply_version, events)
        }
        CoordinatorChange::StateDiverged { member, at } => {
            let record = member_mut(group, *member)?;
            record.diverged_at = Some(*at);
            let slot = record.slot;
            events.record(
                coordinator_subject(slot),
                EventKind::StateDiverged { member: *member, index: *at },
            );
            Ok(())
        }
        CoordinatorChange::StateConsistent { member } => {
            let record = member_mut(group, *member)?;
            record.diverged_at = None;
            let slot = record.slot;
            events
                .record(coordinator_subject(slot), EventKind::StateConsistent { member: *member });
            Ok(())
        }
    }
}

/// A new leader may not have seen that its predecessor chose a member, so it is checked here.
fn leave(group: &mut Coordinators, id: MemberId, events: &mut Events) -> Result<(), Rejection> {
    let stays =
        |member: &Member| member.state == MemberState::Voter && !member.fenced && !member.leaving;
    let is_complete = group.members.len() >= 3 && group.members.values().all(stays);
    let member = member_mut(group, id)?;
    if !is_complete {
        return Err(Rejection::MemberNeeded { member: id });
    }
    member.leaving = true;
    events.record(coordinator_subject(member.slot), EventKind::CoordinatorLeaving { member: id });
    Ok(())
}

fn join(
    group: &mut Coordinators,
    slot: u32,
    instance: &NodeId,
    max_apply_version: u32,
    events: &mut Events,
) -> Result<(), Rejection> {
    let Some(coordinator) = group.slots.get(&slot) else {
        return Err(Rejection::NoSuchCoordinator(slot));
    };
    for (id, member) in &group.members {
        // The instance lost its disk before it ever voted, so its old id can be abandoned.
        let abandoned =
            member.instance.as_ref() == Some(instance) && member.state != MemberState::Voter;
        if member.slot == slot && !member.fenced && !abandoned {
            return Err(Rejection::MemberAlive {
                slot,
                member: *id,
                instance: member.instance.clone(),
            });
        }
    }
    for member in group.members.values_mut().filter(|member| member.slot == slot) {
        member.fenced = true;
    }
    group.members.retain(|_, member| member.slot != slot || member.state != MemberState::Joining);
    group.last_member = MemberId(group.last_member.0 + 1);
    let address = coordinator.address.clone();
    let member = Member {
        slot,
        address,
        instance: Some(instance.clone()),
        state: MemberState::Joining,
        fenced: false,
        leaving: false,
        max_apply_version,
        diverged_at: None,
    };
    group.members.insert(group.last_member, member);
    events.record(
        coordinator_subject(slot),
        EventKind::CoordinatorJoined { member: group.last_member, instance: instance.clone() },
    );
    Ok(())
}

/// Builds the first state of a new group. All founders support `apply_version`.
pub fn build_first_state(
    slots: BTreeMap<u32, CoordinatorSlot>,
    apply_version: u32,
) -> ClusterState {
    ClusterState {
        apply_version,
        coordinators: Coordinators::founded(slots, apply_version),
        ..ClusterState::default()
    }
}

/// Copies the group that Raft's membership entry at `index` made. During a joint configuration,
/// `voters` and `learners` contain the members of both configurations.
pub fn record_membership(
    state: &mut ClusterState,
    index: u64,
    voters: &BTreeSet<MemberId>,
    learners: &BTreeSet<MemberId>,
) {
    state.revision = state.revision.max(Revision(index));
    // A membership entry has no time, so its events get the time of the last event.
    let unix_ms = state.events.back().map_or(0, |event| event.unix_ms);
    let mut events = Events::new(state.revision, unix_ms);
    let mut removed = Vec::new();
    for (id, member) in &mut state.coordinators.members {
        let new_state = if voters.contains(id) {
            MemberState::Voter
        } else if learners.contains(id) {
            MemberState::Learner
        } else if member.state == MemberState::Joining {
            continue;
        } else {
            removed.push(*id);
            events.record(
                coordinator_subject(member.slot),
                EventKind::CoordinatorRemoved { member: *id },
            );
            continue;
        };
        if new_state != member.state {
            member.state = new_state;
            let member_id = *id;
            let event = if new_state == MemberState::Voter {
                EventKind::CoordinatorBecameVoter { member: member_id }
            } else {
                EventKind::CoordinatorBecameLearner { member: member_id }
            };
            events.record(coordinator_subject(member.slot), event);
        }
    }
    for id in removed {
        state.coordinators.members.remove(&id);
    }
    events.commit(state);
}

fn member_mut(group: &mut Coordinators, member: MemberId) -> Result<&mut Member, Rejection> {
    group.members.get_mut(&member).ok_or(Rejection::NoSuchMember(member))
}
