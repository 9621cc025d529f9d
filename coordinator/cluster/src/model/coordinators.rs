//! The replicated record of the coordinators: which ones are wanted, which instances are their Raft
//! members, and which of these are terminated. A member id is never used twice.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ids::{MemberId, NodeId, Revision, Zone};

/// A wanted coordinator. Its address stays the same when its instance is replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorSlot {
    pub address: String,
    pub zone: Zone,
    /// The Auto Scaling group that starts its only instance.
    pub group: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// It has an id, but it is not in the group yet.
    Joining,
    Learner,
    Voter,
}

/// One Raft member: an instance with its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub slot: u32,
    /// The address of its slot.
    pub address: String,
    /// This is `None` for a founder that was absent from a restore.
    pub instance: Option<NodeId>,
    pub state: MemberState,
    /// EC2 reports its instance as terminated.
    pub fenced: bool,
    /// A resize replaces it. At most one member leaves.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
    /// The newest `apply_version` that its binary supports.
    pub max_apply_version: u32,
    /// It has stopped, because a majority had another state at this index.
    pub diverged_at: Option<Revision>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coordinators {
    /// The wanted coordinators, by number. They never change after the cluster is founded.
    pub slots: BTreeMap<u32, CoordinatorSlot>,
    pub members: BTreeMap<MemberId, Member>,
    /// The highest id ever used.
    pub last_member: MemberId,
}

/// A change of this record. Only Raft's membership entries change who votes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CoordinatorChange {
    /// A member reported its instance and binary version.
    Identified { member: MemberId, instance: NodeId, max_apply_version: u32 },
    /// A resize has chosen the member, so its instance may be terminated.
    Leaves { member: MemberId },
    /// EC2 reports the member's instance as terminated.
    Fenced { member: MemberId },
    /// A verified instance with an empty disk gets a member id.
    Join { slot: u32, instance: NodeId, max_apply_version: u32 },
    /// A majority has another state than this member at the same index.
    StateDiverged { member: MemberId, at: Revision },
    /// The member has the state of the majority again.
    StateConsistent { member: MemberId },
}

impl Coordinators {
    /// Creates the first members of a new group. Their ids are the numbers of their slots.
    pub fn founded(slots: BTreeMap<u32, CoordinatorSlot>, max_apply_version: u32) -> Self {
        let member = |slot: u32, coordinator: &CoordinatorSlot| Member {
            slot,
            address: coordinator.address.clone(),
            instance: None,
            state: MemberState::Voter,
            fenced: false,
            leaving: false,
            max_apply_version,
            diverged_at: None,
        };
        let members: BTreeMap<MemberId, Member> = slots
            .iter()
            .map(|(slot, coordinator)| (MemberId(u64::from(*slot)), member(*slot, coordinator)))
            .collect();
        let last_member = members.keys().last().copied().unwrap_or_default();
        Self { slots, members, last_member }
    }

    /// Returns the voter of a slot, or else its newest member.
    pub fn of_slot(&self, slot: u32) -> Option<(MemberId, &Member)> {
        let members = self.members.iter().filter(|(_, member)| member.slot == slot);
        members
            .max_by_key(|(id, member)| (member.state == MemberState::Voter, **id))
            .map(|(id, member)| (*id, member))
    }

    /// Returns the member that a resize replaces. It is removed when its successor votes.
    pub fn leaving(&self) -> Option<(MemberId, &Member)> {
        self.members.iter().find(|(_, member)| member.leaving).map(|(id, member)| (*id, member))
    }

    /// Returns the newest member that runs on an instance.
    pub fn of_instance(&self, instance: &NodeId) -> Option<(MemberId, &Member)> {
        self.members
            .iter()
            .rev()
            .find(|(_, member)| member.instance.as_ref() == Some(instance))
            .map(|(id, member)| (*id, member))
    }
}
