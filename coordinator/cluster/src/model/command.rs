//! The commands that change the state, and the actions of a plan.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    alarm::{NotifiedAlarm, Receiver},
    coordinators::CoordinatorChange,
    event::EventKind,
    exit::Exit,
    fault::{Fault, Symptom},
    group::{Group, Halt, Launch},
    ids::{Generation, NodeId, Revision, RoleName, Session, SlotId, VolumeId, Zone},
    node::Proof,
    replacement::{Leave, ReplacementPhase},
    spec::Spec,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Replaces the spec. Missing slots are created.
    SetSpec {
        spec: Spec,
    },
    /// A verified instance joins, or returns with a new session.
    RegisterNode {
        node: NodeId,
        address: String,
        zone: Zone,
        group: Group,
        instance_type: String,
        image: String,
        memory_mib: u32,
        cpu_millis: u32,
        agent_version: String,
    },
    /// All leases of this session of the node have expired.
    NodeLost {
        node: NodeId,
        session: Session,
        silent_ms: u64,
    },
    /// EC2 reports the instance as terminated, so nothing runs on it.
    NodeFenced {
        node: NodeId,
    },
    /// An admin confirms the termination for this session, because EC2 no longer lists it.
    ConfirmNodeTerminated {
        node: NodeId,
        session: Session,
        by: String,
    },
    /// A draining node gets no new slots, and its slots move to other nodes. Ending the drain also
    /// cancels the node's replacement.
    SetDraining {
        node: NodeId,
        draining: bool,
    },
    /// A cordoned node gets no new slots, keeps those it has, and is not replaced.
    SetCordoned {
        node: NodeId,
        cordoned: bool,
    },
    /// An operator requests that a slot moves: to this node, or else to the best one. With
    /// `empty_disk` it moves without its volume, which binds it to a zone.
    MoveSlot {
        slot: SlotId,
        to: Option<NodeId>,
        empty_disk: bool,
    },
    /// Cancels a requested move. If the holder was already asked to stop the slot, the slot goes to
    /// the best node.
    CancelMove {
        slot: SlotId,
    },
    /// Sets the number of slots of a role, within its min and max.
    Scale {
        role: RoleName,
        pref: u32,
    },
    /// Sets the bounds of a group. Its size follows them.
    SetGroupBounds {
        group: Group,
        min: u32,
        max: u32,
    },
    /// The leader changes the number of workers, because of this work.
    SetGroupSize {
        group: Group,
        size: u32,
        work_s: u64,
        tasks: u32,
    },
    /// Begins the replacement of a node.
    NodeLeaves {
        node: NodeId,
        why: Leave,
    },
    AdvanceReplacement {
        node: NodeId,
        phase: ReplacementPhase,
    },
    /// The node is faulty, or sound again.
    SetFault {
        node: NodeId,
        fault: Option<Fault>,
    },
    /// The replacements of the group's faulty nodes have helped.
    EndRepairSeries {
        group: Group,
    },
    /// An operator stops all voluntary disruption for this time.
    PauseRepairs {
        by: String,
        seconds: u64,
    },
    ResumeRepairs,
    ExpireRepairPause,
    /// An instance of the group has not registered in time.
    JoinFailed {
        group: Group,
        instance: NodeId,
    },
    /// The group's instances are to be replaced. `from` is what its launch template has now.
    StartResize {
        group: Group,
        from: Launch,
        to: Launch,
    },
    HaltResize {
        group: Group,
        why: Halt,
    },
    /// All instances are replaced and healthy.
    FinishResize {
        group: Group,
    },
    /// An operator confirms that these nodes are down. The brake no longer protects them.
    ReleaseBrake {
        by: String,
        nodes: BTreeMap<NodeId, Session>,
    },
    /// A node that a release of the brake names sends heartbeats again, so it is removed from the
    /// release.
    NodeRecovered {
        node: NodeId,
    },
    /// A plan is rejected if the state has changed since it was made.
    Plan(Plan),
    /// The agent reports that the slot's processes are gone.
    SlotReleased {
        slot: SlotId,
        generation: Generation,
        node: NodeId,
    },
    /// EC2 has created a volume for the slot.
    VolumeCreated {
        slot: SlotId,
        generation: Generation,
        volume: VolumeId,
        zone: Zone,
    },
    /// The volume does not exist any more. The role's rules for an empty disk apply at the next
    /// assignment.
    VolumeLost {
        slot: SlotId,
        volume: VolumeId,
    },
    /// The slot is healthy on this disk for the first time.
    SlotInitialized {
        slot: SlotId,
        generation: Generation,
    },
    /// The slot's process ended although nobody stopped it.
    SlotExited {
        slot: SlotId,
        exit: Exit,
    },
    /// The slot was not healthy by its deadline.
    SlotFailed {
        slot: SlotId,
        generation: Generation,
        symptom: Symptom,
    },
    /// The slot has served steadily since its failures, so they no longer count.
    SlotRepaired {
        slot: SlotId,
    },
    /// An operator gives up the data of a ZooKeeper server (`ensembles::zookeeper_reset`).
    ResetSlot {
        slot: SlotId,
        by: String,
    },
    /// The server that was reset has copied the data of the others.
    FinishReset {
        slot: SlotId,
    },
    /// Records the initial members of a quorum. This is decided once.
    EnsembleBootstrapped {
        role: RoleName,
        members: BTreeMap<SlotId, u32>,
    },
    /// Records the members of a quorum that has served. ZooKeeper's are read from the ensemble.
    /// Those of a fixed quorum are always its initial members.
    EnsembleConfigRead {
        role: RoleName,
        version: u64,
        voters: BTreeSet<u32>,
        /// The voters' addresses. A fixed quorum has none here.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        addresses: BTreeMap<u32, String>,
    },
    /// The role's own quorum has removed the slot's previous member.
    MemberRemoved {
        slot: SlotId,
        member_id: u32,
    },
    Coordinators(CoordinatorChange),
    /// Every coordinator supports this version, and it comes into force.
    RaiseApplyVersion {
        to: u32,
    },
    /// A receiver has accepted a message, and now knows exactly these alarms.
    AlarmsNotified {
        receiver: Receiver,
        firing: Vec<NotifiedAlarm>,
    },
    /// Records an event that changes nothing else, for example a refused join or an alarm.
    RecordEvent {
        subject: String,
        event: EventKind,
    },
}

impl Command {
    /// Returns the apply version from which this command exists. While an older version is in
    /// force, every coordinator skips it, because older binaries cannot read it. A command or event
    /// that is added after a release needs a new version.
    pub fn needs(&self) -> u32 {
        0
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub based_on: Revision,
    pub actions: Vec<Action>,
}

/// One step of a plan. It derives `Error` only to get `Display`.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Removes the holder. `proof` says why it is safe to assign the slot again.
    #[error("unassign {slot}: {proof}")]
    Unassign { slot: SlotId, proof: Proof },
    /// Asks the holder to stop the slot.
    #[error("release {slot}")]
    Release { slot: SlotId },
    /// Gives the slot a new generation on the same node, whose agent stops the old process first.
    #[error("restart {slot}")]
    Restart { slot: SlotId },
    /// Releases a slot that is to continue with an empty disk (`planner::rebuilds`).
    #[error("release {slot} to rebuild it from the other members")]
    Rebuild { slot: SlotId },
    #[error("abandon the volume of {slot}: it continues with an empty disk")]
    AbandonVolume { slot: SlotId },
    #[error("assign {slot} to {node} as member {member_id}")]
    Assign { slot: SlotId, node: NodeId, member_id: u32 },
    /// Removes a slot that is not wanted any more and has no holder.
    #[error("remove {slot}: fewer slots are wanted")]
    RemoveSlot { slot: SlotId },
    /// Removes a fenced node that holds no slots.
    #[error("remove node {node}")]
    RemoveNode { node: NodeId },
}
