//! The cluster's history as data: what happened to whom, as a code with typed fields.
//!
//! Events are replicated state, so they hold no sentences: a corrected word would make the states
//! of two binary versions differ. The text of an event is made where it is shown. It follows the
//! event's code and subject, so it repeats neither.
//!
//! To add an event, add a variant with its text. The names of variants and fields are stored, sent
//! and shown as codes (`node_lost`, `silent_ms`): do not rename them after a release. A variant
//! added after a release needs a version of its own ([`crate::apply::version`]).

use std::{collections::BTreeMap, fmt::Display};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    alarm::{AlarmKind, Receiver},
    exit::{End, Exit},
    external_text::ExternalText,
    fault::Symptom,
    group::{Group, Halt, Launch},
    ids::{Generation, MemberId, NodeId, Revision, Session, VolumeId, Zone},
    join_refusal::JoinRefusal,
    node::Proof,
    replacement::Leave,
};

/// The subject of events about the whole cluster.
pub const CLUSTER: &str = "cluster";
/// The subject of events about the group of coordinators.
pub const COORDINATORS: &str = "coordinators";

pub fn coordinator_subject(slot: u32) -> String {
    format!("coordinator {slot}")
}

/// One entry of the cluster's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub revision: Revision,
    /// This comes from the proposer's wall clock, so no decision reads it.
    pub unix_ms: u64,
    /// Whom it is about: an instance id, a slot, a role, `coordinator 2`, [`CLUSTER`] or
    /// [`COORDINATORS`].
    pub subject: String,
    #[serde(rename = "event")]
    pub kind: EventKind,
}

/// What happened. It derives `Error` only to get `Display`, which is the text for people.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum EventKind {
    // The subject is an instance.
    #[error("{instance_type} at {address} in {zone}")]
    NodeJoined { address: String, zone: Zone, instance_type: String },
    /// The same instance registered again, for example because its agent was restarted.
    #[error("session {session}")]
    NodeRejoined { session: Session },
    #[error("no heartbeat for {silent_ms} ms; its instance will be terminated")]
    NodeLost { silent_ms: u64 },
    /// The instance is confirmed as terminated, so nothing runs on it.
    #[error("{}", who_confirmed(.confirmed_by))]
    NodeFenced {
        /// The admin who confirmed it, or `None` if EC2 reports the instance as terminated.
        confirmed_by: Option<String>,
    },
    #[error("it sends heartbeats again; the release of the brake no longer names it")]
    NodeRecovered,
    #[error("it is terminated and holds no slots")]
    NodeRemoved,
    #[error("its slots move to other nodes")]
    NodeDrainStarted,
    #[error("it keeps the slots it has")]
    NodeDrainCancelled,
    #[error("{why}")]
    NodeLeaving { why: Leave },
    #[error("no successor could be launched, so the node makes room for one if that is safe")]
    ReplacementTimedOut,
    #[error("the node stays")]
    ReplacementCancelled,
    #[error("{symptom}")]
    NodeFaulty { symptom: Symptom },
    #[error("it is no longer faulty")]
    NodeSound,
    #[error("AWS may take the spot instance back soon; it stays until AWS says so")]
    RebalanceAdvised,
    #[error("it gets no new slots")]
    NodeCordoned,
    #[error("it gets new slots again")]
    NodeUncordoned,
    /// A certificate was refused to an instance that wanted to join.
    #[error("{0}")]
    JoinRefused(JoinRefusal),

    // The subject is a slot.
    #[error("to {node}, generation {generation}")]
    SlotAssigned { node: NodeId, generation: Generation },
    #[error("its node was asked to stop it")]
    SlotReleasing,
    #[error("{node} has stopped it")]
    SlotReleased { node: NodeId },
    /// The slot was taken from a node that cannot run it any more.
    #[error("{0}")]
    SlotUnassigned(Proof),
    #[error(
        "on {node}, generation {generation}{}",
        text_if(.new_disk, ", for the first time on this disk")
    )]
    SlotHealthy {
        node: NodeId,
        generation: Generation,
        /// It has never been healthy on this disk before.
        new_disk: bool,
    },
    /// The slot's process ended although nobody stopped it. Its node starts it again.
    #[error("its process on {node} {end}{}", skipped_exits(.skipped))]
    SlotExited {
        node: NodeId,
        end: End,
        /// Exits before this one that have no event of their own.
        skipped: u32,
    },
    /// The slot was not healthy by its deadline, so its repair begins or takes the next step.
    #[error("on {node}: {}", .symptom.describe_slot())]
    SlotFailed { node: NodeId, symptom: Symptom },
    #[error("on {node}, generation {generation}")]
    SlotRestarted { node: NodeId, generation: Generation },
    #[error("by {by}: it sets its data aside, and copies that of another member")]
    SlotReset { by: String },
    /// The slot's process tells of something that needs no alarm, such as discarded state.
    #[error("{text}")]
    SlotReported { generation: Generation, text: ExternalText },
    #[error("it stops to be rebuilt from the other members")]
    SlotRebuilding,
    /// Fewer slots are wanted. A volume is kept.
    #[error("{}", kept_volume(.volume, .zone))]
    SlotRemoved { volume: Option<VolumeId>, zone: Option<Zone> },
    #[error(
        "{}to {}{}",
        source(.from),
        target(.to),
        text_if(.empty_disk, ", with an empty disk")
    )]
    SlotMoveRequested { from: Option<NodeId>, to: Option<NodeId>, empty_disk: bool },
    #[error("{}", after_cancelled_move(.releasing))]
    SlotMoveCancelled {
        /// Its node has stopped it already, or was asked to.
        releasing: bool,
    },
    #[error("{volume} in {zone}")]
    VolumeCreated { volume: VolumeId, zone: Zone },
    #[error("{volume} has failed or does not exist any more")]
    VolumeLost { volume: VolumeId },
    #[error("{volume} in {zone} is kept; the slot continues with an empty disk")]
    VolumeAbandoned { volume: VolumeId, zone: Zone },
    /// The slot's new member has taken the place of its old one in the role's own quorum.
    #[error("member {added} has replaced member {removed}")]
    MemberReplaced { removed: u32, added: u32 },
    /// ZooKeeper has a new member list.
    #[error("{}", changed_members(.added, .removed))]
    EnsembleReconfigured { added: Vec<EnsembleMember>, removed: Vec<u32> },

    // The subject is a role.
    #[error("from {from} to {to} slots")]
    RoleScaled { from: u32, to: u32 },
    #[error("with members {}", joined(.members))]
    EnsembleBootstrapped { members: Vec<u32> },
    /// The brokers of each partition (`topic-0`) that is being moved.
    #[error("{}", new_brokers(.partitions))]
    PartitionsReassigned { partitions: BTreeMap<String, Vec<u32>> },

    // The subject is a group.
    #[error("from {from} to {to} nodes, for {work_s} s of work in {tasks} tasks")]
    GroupScaled { from: u32, to: u32, work_s: u64, tasks: u32 },
    #[error("{min} to {max} nodes; its size is {size}")]
    GroupBoundsChanged { min: u32, max: u32, size: u32 },
    #[error("{instance} has not joined in time; until one joins, one at a time is launched")]
    JoinFailed { instance: NodeId },
    #[error("from {from} to {to}")]
    ResizeStarted { from: Launch, to: Launch },
    #[error("{why}")]
    ResizeHalted { why: Halt },
    #[error("all its instances are replaced")]
    ResizeFinished,

    // The subject is whom the alarm is about.
    #[error("{0}")]
    AlarmRaised(AlarmKind),
    /// The alarm as it was last.
    #[error("it was: {0}")]
    AlarmCleared(AlarmKind),

    // The subject is the cluster.
    #[error("to {receiver}: {error}; vp keeps trying")]
    AlarmUndelivered { receiver: Receiver, error: ExternalText },
    #[error("{slots} slots are wanted")]
    SpecChanged { slots: u64 },
    #[error(
        "{silent} of {of} nodes of {} are silent: no further node there is declared lost",
        place(.group, .zones)
    )]
    BrakeOn {
        group: Group,
        silent: u64,
        of: u64,
        /// This is empty if the brake is on for the whole group.
        zones: Vec<Zone>,
    },
    #[error("nodes without heartbeats are declared lost again")]
    BrakeOff,
    #[error("by {by}, for {}: they may be declared lost", joined(.nodes))]
    BrakeReleased { by: String, nodes: Vec<NodeId> },
    #[error("by {by}, for {seconds} s: nothing is stopped voluntarily")]
    RepairsPaused { by: String, seconds: u64 },
    #[error("repairs, drains and resizes continue")]
    RepairsResumed,

    // The subject is one coordinator.
    #[error("{instance} as member {member}")]
    CoordinatorJoined { member: MemberId, instance: NodeId },
    #[error("member {member}")]
    CoordinatorBecameLearner { member: MemberId },
    #[error("member {member}")]
    CoordinatorBecameVoter { member: MemberId },
    #[error("member {member}")]
    CoordinatorRemoved { member: MemberId },
    #[error("EC2 reports the instance of member {member} as terminated")]
    CoordinatorFenced { member: MemberId },
    /// The leader has terminated its instance, because it was silent.
    #[error(
        "member {member} on {instance} did not answer for {silent_s} s though EC2 reports \
         it as running; its group starts a successor"
    )]
    CoordinatorTerminated { member: MemberId, instance: NodeId, silent_s: u64 },
    #[error("member {member} is replaced, because the coordinators get another type or image")]
    CoordinatorLeaving { member: MemberId },
    #[error("member {member} has another state than the majority at index {index}; it stops")]
    StateDiverged { member: MemberId, index: Revision },
    #[error("member {member} has the state of the majority again")]
    StateConsistent { member: MemberId },

    // The subject is the group of coordinators.
    /// Members have another state than the leader, and no majority says who is right.
    #[error("members {} have another state than the leader at index {index}", joined(.members))]
    StateMismatch { members: Vec<MemberId>, index: Revision },
    #[error("from {from} to {to}")]
    ApplyVersionRaised { from: u32, to: u32 },
    #[error("from a snapshot; {slots} slots continue under a new generation")]
    ClusterRestored { slots: u64 },
}

/// A member of a ZooKeeper ensemble and the address it is listed under.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnsembleMember {
    pub id: u32,
    pub address: String,
}

impl Exit {
    /// Returns the event of this exit. `recorded` is the slot's last exit that has an event.
    pub fn event(&self, recorded: Option<&Self>) -> EventKind {
        let same_count =
            |old: &&Self| old.generation == self.generation && old.number < self.number;
        let known = recorded.filter(same_count).map_or(0, |old| old.number);
        let skipped = (self.number - known).saturating_sub(1);
        EventKind::SlotExited { node: self.node.clone(), end: self.end.clone(), skipped }
    }
}

fn who_confirmed(confirmed_by: &Option<String>) -> String {
    match confirmed_by {
        None => "EC2 reports the instance as terminated".to_owned(),
        Some(by) => {
            format!("EC2 no longer lists the instance, and {by} confirmed that it is gone")
        }
    }
}

fn text_if(condition: &bool, text: &'static str) -> &'static str {
    if *condition { text } else { "" }
}

fn skipped_exits(skipped: &u32) -> String {
    match skipped {
        0 => String::new(),
        _ => format!("; earlier exits without an event: {skipped}"),
    }
}

fn kept_volume(volume: &Option<VolumeId>, zone: &Option<Zone>) -> String {
    match (volume, zone) {
        (Some(volume), Some(zone)) => format!("its volume {volume} in {zone} is kept"),
        _ => "fewer slots are wanted".to_owned(),
    }
}

fn source(node: &Option<NodeId>) -> String {
    node.as_ref().map(|node| format!("from {node} ")).unwrap_or_default()
}

fn target(node: &Option<NodeId>) -> &str {
    node.as_ref().map_or("the best node", |node| &node.0)
}

fn after_cancelled_move(releasing: &bool) -> &'static str {
    if *releasing {
        "its node stops it already; it goes to the best node"
    } else {
        "it stays on its node"
    }
}

fn changed_members(added: &[EnsembleMember], removed: &[u32]) -> String {
    let added = added.iter().map(|member| format!("added {} at {}", member.id, member.address));
    joined(added.chain(removed.iter().map(|id| format!("removed {id}"))))
}

fn new_brokers(partitions: &BTreeMap<String, Vec<u32>>) -> String {
    joined(partitions.iter().map(|(name, brokers)| format!("{name} to brokers {brokers:?}")))
}

/// Describes where the brake is on.
pub(crate) fn place(group: &Group, zones: &[Zone]) -> String {
    if zones.is_empty() { group.to_string() } else { format!("{group} in {}", joined(zones)) }
}

pub(crate) fn joined(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
