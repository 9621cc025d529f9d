//! Why a command changed nothing. The state keeps the answers of operators' requests, so a reason
//! is data, like an event: `Display` makes the text where it is shown.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    group::Group,
    ids::{Generation, MemberId, NodeId, Revision, RoleName, Session, SlotId, VolumeId, Zone},
    node::Lifecycle,
};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rejection {
    // The log.
    #[error("the plan was made at revision {based_on}, the state is at {revision}: plan again")]
    Stale { based_on: Revision, revision: Revision },
    #[error("entry {index} comes after revision {revision}: a revision never goes back")]
    EntryOutOfOrder { index: u64, revision: Revision },
    #[error("entry {index} cannot be read by this binary")]
    UnreadableEntry { index: u64 },
    #[error("a request id has at most {limit} bytes")]
    RequestIdTooLong { limit: usize },
    #[error(
        "this needs apply version {needs}, and {current} is in force: \
         finalize the upgrade first, with 'vpctl cloud finalize'"
    )]
    VersionTooOld { needs: u32, current: u32 },
    #[error("apply version {version} is in force already")]
    VersionInForce { version: u32 },
    #[error("coordinator member {member} supports apply version {supports}: upgrade it first")]
    MemberTooOld { member: MemberId, supports: u32 },
    #[error(
        "this release has apply version {supports}, so it cannot read what a cluster at version \
         {current} has stored: use a release with version {current}"
    )]
    ReleaseTooOld { supports: u32, current: u32 },
    #[error(
        "this release has apply version {supports}, and the cluster is at version {current}: \
         first deploy and finalize each version in between"
    )]
    ReleaseTooNew { supports: u32, current: u32 },
    #[error("the instances of {0} are still being replaced: see 'vpctl explain {0}'")]
    ResizeUnfinished(Group),

    // Nodes.
    #[error("there is no node {0}: see 'vpctl nodes'")]
    NoSuchNode(NodeId),
    #[error("session {given} of {node} is not the current one ({current})")]
    OtherSession { node: NodeId, given: Session, current: Session },
    #[error("{node} is {lifecycle}: see 'vpctl nodes'")]
    NodeState { node: NodeId, lifecycle: Lifecycle },
    #[error("{node} gets no new slots, because it is cordoned, faulty or not ready: name another")]
    NodeUnavailable { node: NodeId },
    #[error("{node} is {} already", cordon_state(.cordoned))]
    CordonUnchanged { node: NodeId, cordoned: bool },
    #[error("{node} is in {zone}: an instance never changes its zone")]
    NodeChangedZone { node: NodeId, zone: Zone },
    #[error("{node} still holds slots")]
    NodeHoldsSlots { node: NodeId },
    #[error("every node sends heartbeats: there is nothing to release")]
    NothingToRelease,
    #[error("no release of the brake names {node}")]
    NotInBrakeRelease { node: NodeId },
    #[error("a pause lasts from one second to seven days")]
    PauseLength,
    #[error("repairs are not paused")]
    NotPaused,

    // Groups.
    #[error("the spec has no group {0}")]
    NoSuchGroup(Group),
    #[error("{group} cannot change its size to {size}")]
    SizeNotAllowed { group: Group, size: u32 },
    #[error("{node} need not leave now")]
    NodeStays { node: NodeId },
    #[error("the instance of {node} is being terminated, which cannot be undone")]
    NodeLeaves { node: NodeId },
    #[error("no resize of {0} is at that step")]
    NoResize(Group),
    #[error(
        "the type is too small: it has {memory_mib} MiB, and a node of {group} needs {needs_mib}"
    )]
    TypeTooSmall { group: Group, needs_mib: u32, memory_mib: u32 },

    // Slots.
    #[error("{slot} cannot run on {node}: it belongs to another group or node")]
    WrongNode { slot: SlotId, node: NodeId },
    #[error("{slot} belongs to its node, so it does not move")]
    SlotPerNode { slot: SlotId },
    #[error("{slot} is the only server of its role, so it could not start on an empty disk")]
    SoleServer { slot: SlotId },
    #[error("there is no slot {0}: see 'vpctl roles'")]
    NoSuchSlot(SlotId),
    #[error("{slot} is at generation {current}, not {given}")]
    OtherGeneration { slot: SlotId, given: Generation, current: Generation },
    #[error("{slot} is still assigned to {holder}: it must be unassigned first")]
    Held { slot: SlotId, holder: NodeId },
    #[error("{slot} is not held by {node}")]
    NotHolder { slot: SlotId, node: NodeId },
    #[error("{slot} has no holder")]
    NoHolder { slot: SlotId },
    #[error("there is no proof that {node} cannot act on {slot} any more")]
    NoProof { slot: SlotId, node: NodeId },
    #[error("{slot} is being released already")]
    Releasing { slot: SlotId },
    #[error("{slot} is wanted")]
    SlotWanted { slot: SlotId },
    #[error("{slot} is to be removed, so it does not move")]
    SlotSurplus { slot: SlotId },
    #[error("{slot} is on {node} already")]
    AlreadyThere { slot: SlotId, node: NodeId },
    #[error("{node} holds {other} already: a node holds one slot of a role")]
    RoleOnNode { node: NodeId, other: SlotId },
    #[error("no move of {slot} is requested")]
    NoMoveRequested { slot: SlotId },

    // Volumes.
    #[error("{role} owns no volumes")]
    RoleWithoutVolumes { role: RoleName },
    #[error("{slot} has no volume")]
    NoVolume { slot: SlotId },
    #[error("{slot} is being reset; wait until it is healthy")]
    ResetUnfinished { slot: SlotId },
    #[error("{slot} has a volume already")]
    HasVolume { slot: SlotId },
    #[error("{volume} belongs to {owner}")]
    OtherOwner { volume: VolumeId, owner: SlotId },
    #[error(
        "{volume} is in {volume_zone}, {node} is in {node_zone}: \
         '--empty-disk' moves the slot without its data"
    )]
    VolumeInOtherZone { volume: VolumeId, volume_zone: Zone, node: NodeId, node_zone: Zone },
    #[error("the disk of {slot} is lost: the slot gets a new one when it is assigned again")]
    VolumeLost { slot: SlotId },

    // Members of the roles' own quorums.
    #[error("member id {member} of {role} is in use")]
    MemberIdInUse { role: RoleName, member: u32 },
    #[error("{slot} has not retired member {member}")]
    MemberNotRetired { slot: SlotId, member: u32 },
    #[error("the {role} ensemble is founded already")]
    EnsembleFounded { role: RoleName },
    #[error("the {role} ensemble is not founded")]
    EnsembleNotFounded { role: RoleName },
    #[error("configuration {version} of the {role} ensemble is not newer than the recorded one")]
    EnsembleConfigOld { role: RoleName, version: u64 },

    // Coordinators.
    #[error(
        "coordinator {slot} is member {member} on {}: \
         it is replaced when EC2 reports that instance as terminated",
        instance_name(.instance)
    )]
    MemberAlive { slot: u32, member: MemberId, instance: Option<NodeId> },
    #[error("there is no coordinator {0}: see 'vpctl coordinators'")]
    NoSuchCoordinator(u32),
    #[error("there is no coordinator member {0}: see 'vpctl coordinators'")]
    NoSuchMember(MemberId),
    #[error("coordinator member {member} is another instance: an id belongs to one disk")]
    OtherInstance { member: MemberId },
    #[error("coordinator member {member} is fenced already")]
    MemberFenced { member: MemberId },
    #[error("coordinator member {member} may leave only while at least three vote and all stay")]
    MemberNeeded { member: MemberId },

    #[error("the spec cannot be used: {0}")]
    BadSpec(SpecError),
}

/// `#[from]` would also make it the source, so a chain of errors would print it twice.
impl From<SpecError> for Rejection {
    fn from(error: SpecError) -> Self {
        Self::BadSpec(error)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SpecError {
    #[error(
        "max_evictions_per_minute is 0, so no lost node would ever be replaced; use at least 1"
    )]
    NoEvictions,
    #[error("it has no role {0}: see 'vpctl roles'")]
    NoSuchRole(RoleName),
    #[error("{needed} cannot be removed, because {role} needs it: keep it, or remove both")]
    RoleNeeded { role: RoleName, needed: RoleName },
    #[error("{0} is being removed: add it again once 'vpctl status' shows none of its slots")]
    RoleBeingRemoved(RoleName),
    #[error("{role} has {pref} slots already")]
    Unchanged { role: RoleName, pref: u32 },
    #[error("{role}: min {min} <= pref {pref} <= max {max} does not hold")]
    Bounds { role: RoleName, min: u32, pref: u32, max: u32 },
    #[error("{role}: {pref} voters tolerate no more failures than one fewer; use an odd number")]
    EvenVoters { role: RoleName, pref: u32 },
    #[error("{role}: {pref} slots are more than the limit of {limit}")]
    TooManySlots { role: RoleName, pref: u32, limit: u32 },
    #[error("{role} starts after {needed}, which the spec does not have")]
    UnknownDependency { role: RoleName, needed: RoleName },
    #[error("{0} starts after itself, so it could never start")]
    DependencyCycle(RoleName),
    #[error("{0}: fencing, volume, membership and group cannot change after a slot was assigned")]
    FixedFields(RoleName),
    #[error("{0} runs once on each node of its group: scale the group instead")]
    PerNode(RoleName),
    #[error(
        "{0}: a per-node role must be disposable and have no volume, and a role of workers must be \
         per-node"
    )]
    WrongGroup(RoleName),
    #[error("{group}: min {min} <= max {max} <= {limit} does not hold")]
    GroupBounds { group: Group, min: u32, max: u32, limit: u32 },
    #[error("{0}: target_s and timeout_s must be at least 1")]
    GroupTimes(Group),
    #[error("{group} has the type {instance_type}: keep it, or change it with 'vpctl resize'")]
    GroupChanged { group: Group, instance_type: String },
    #[error("the coordinators are no node group: see 'vpctl coordinators'")]
    CoordinatorsAsGroup,
    #[error("{role} needs {slots} slots, for which {nodes} nodes of core are too few")]
    CoreTooSmall { role: RoleName, slots: u32, nodes: u32 },
    #[error("core must keep a node in each of its {0} zones, because volumes stay in their zone")]
    ZoneWithoutNode(usize),
    #[error(
        "{zone} would have no node for the volume of {slot}; first give the slot a node in \
         another zone with `vpctl move {slot} --to NODE --empty-disk`"
    )]
    NoNodeForVolume { slot: SlotId, zone: Zone },
}

fn instance_name(instance: &Option<NodeId>) -> String {
    instance
        .as_ref()
        .map_or_else(|| "an instance that is not known yet".to_owned(), ToString::to_string)
}

fn cordon_state(cordoned: &bool) -> &'static str {
    if *cordoned { "cordoned" } else { "uncordoned" }
}
