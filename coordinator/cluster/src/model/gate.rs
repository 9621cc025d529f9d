//! What is wanted and not done, and why.
//!
//! A reason is data: a code with typed fields. Its text is made where it is shown (`Display` and
//! [`GateReason::unblocked_when`]), so programs and tests compare codes and never texts.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    external_text::ExternalText,
    fault::Symptom,
    group::{Halt, Launch},
    ids::{MemberId, NodeId, RoleName, SlotId, VolumeId, Zone},
    rejection::Rejection,
    spec::Fencing,
};

/// A precondition that is not met and therefore blocks something that is wanted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gate {
    /// What is blocked: a slot, a node, or `coordinator 2`.
    pub subject: String,
    pub reason: GateReason,
}

impl Gate {
    pub fn new(subject: impl ToString, reason: GateReason) -> Self {
        Self { subject: subject.to_string(), reason }
    }
}

/// Why something is blocked. `Display` is the text for people.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Error, Serialize, Deserialize)]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum GateReason {
    // A node is not declared lost.
    #[error("it sends no heartbeats, but the brake is on")]
    BrakeOn,
    /// The nodes of a lost zone are declared lost one after another.
    #[error("its zone is lost, and {first} is evicted first")]
    ZoneEvacuation { first: NodeId },
    #[error("{per_minute} nodes were declared lost within a minute, which is the limit")]
    EvictionLimit { per_minute: u32, remaining_ms: u64 },
    /// The leader itself was not running, so it may have missed heartbeats.
    #[error("the leader itself was not running a moment ago")]
    LeaderPaused { remaining_ms: u64 },

    // An operator holds something back.
    #[error("repairs are paused")]
    RepairsPaused,
    #[error("{node} is cordoned")]
    NodeCordoned { node: NodeId },
    #[error("an operator has undone the replacement of {node}")]
    NodeKept { node: NodeId },

    // A slot is not taken from its node.
    #[error("{node} is lost, but an expired lease is no proof for {}", role_class(.fencing))]
    HolderNotFenced { node: NodeId, fencing: Fencing },

    // A slot is not assigned.
    #[error("nodes are still joining")]
    NodesJoining,
    #[error("no ready node has room")]
    NoRoom { role: RoleName, memory_mib: u32 },
    #[error("all member ids from 1 to 255 are in use")]
    NoMemberId,
    /// Only nodes in the zone of the slot's volume can take it.
    #[error("its volume is in {zone}, where no ready node has room")]
    VolumeZoneFull { zone: Zone, remaining_ms: u64 },
    #[error("no ready node in {zone} has room, and its volume there has the only copy of its data")]
    OnlyCopy { slot: SlotId, zone: Zone },
    /// The data on the slot's volume may be the only copy.
    #[error("{role} has no majority, so the data on this volume may be needed")]
    RoleWithoutMajority { role: RoleName },
    #[error("another volume of {role} is being replaced")]
    OtherVolumeReplaced { role: RoleName },
    /// An id on an empty disk must not be in a partition's in-sync replicas.
    #[error("broker {broker} is still an in-sync replica")]
    BrokerInSync {
        broker: u32,
        /// After this time the slot gets a new id. There is no limit while its volume still exists,
        /// because that may have the only copy of the data.
        remaining_ms: Option<u64>,
    },
    #[error("its disk is lost, and {slot} is down too")]
    OtherBrokerDown { slot: SlotId },

    // A slot is not started.
    #[error("its volume is lost")]
    VolumeLost { node: NodeId },
    #[error("its volume is being created")]
    VolumeNotCreated,
    #[error("{volume} is not attached to {node}")]
    VolumeNotAttached { volume: VolumeId, node: NodeId },
    #[error("{role} does not serve")]
    DependencyNotServing { role: RoleName },
    #[error("the ZooKeeper session of broker {broker} at {address} is still active")]
    BrokerSessionActive { broker: u32, address: String },
    #[error("the ensemble is not founded")]
    EnsembleNotFounded,
    #[error("more than one founder of the ensemble has no node")]
    FoundersWithoutNode,
    #[error("the ensemble lists member {member} at {listed}")]
    EnsembleAddressOutdated { member: u32, listed: String, address: String },

    // What an external system reports is not known now.
    #[error("Kafka's state in ZooKeeper cannot be read")]
    KafkaUnreadable,
    #[error("the ensemble's member list cannot be read")]
    EnsembleUnreadable,

    // A slot is not moved.
    #[error("{target} cannot take it")]
    TargetFull { target: NodeId },
    #[error("no other node can take it")]
    NoOtherNode {
        /// The zone of the slot's volume, if it goes with the slot.
        zone: Option<Zone>,
    },
    #[error("{slot} has no fresh report")]
    NoFreshReport { slot: SlotId },
    #[error("{slot} of the same quorum is moving")]
    OtherMemberMoving { slot: SlotId },
    #[error("{slot} of the same quorum is not known to be healthy")]
    OtherMemberUnhealthy { slot: SlotId },
    #[error("its quorum has no majority without it")]
    NeededForMajority,
    #[error("{under_replicated} partitions are under-replicated, {offline} are offline")]
    PartitionsNotReplicated { under_replicated: usize, offline: usize },
    #[error("{partitions} partitions would refuse writes with one replica fewer")]
    PartitionsAtMinimum { partitions: usize },
    #[error("it may be recovering its log, which must not be interrupted")]
    BrokerStarting,
    /// The slot's zone has at least two members of its quorum more than another zone with room.
    #[error("{zone} has fewer members, but {}", why_uneven(.has_data))]
    ZonesUneven {
        slot: SlotId,
        /// The zone with fewer members.
        zone: Zone,
        /// The slot's data would be lost by the move.
        has_data: bool,
    },

    // A slot that does not serve is not repaired.
    #[error("its probe fails, but it has not missed its deadline yet")]
    DeadlineNotReached,
    #[error("it has failed and cannot move, but its node may not be the cause")]
    NodeNotBlamedYet,
    #[error("it has failed on {node}, and can run on no other node")]
    AwaitsNewNode { node: NodeId },
    #[error("{} on {node}", .symptom.describe_slot())]
    CheckFails { node: NodeId, symptom: Symptom },
    #[error("it runs, but {} has no majority", .slot.role)]
    AwaitsMajority { slot: SlotId },
    #[error("{}, and another node would hardly help", .symptom.describe_slot())]
    RepairFailed { slot: SlotId, symptom: Symptom },
    #[error("it was never healthy on this volume, so another new one would not help")]
    NewVolumeDamaged { slot: SlotId },
    #[error("{slot} of the same quorum is damaged too")]
    OtherMemberDamaged { slot: SlotId },
    #[error("it was rebuilt {rebuilds} times already")]
    RebuildLimit { slot: SlotId, rebuilds: u32 },
    #[error("the other brokers may lack records of partition {partition}")]
    PartitionNotCopied { partition: ExternalText },

    // A surplus slot is not removed.
    #[error("it is to be removed, but member {member} still votes")]
    MemberVotes { member: u32 },
    #[error("it is to be removed, but the new member list is committed and not active yet")]
    EnsembleConfigNotActive,
    #[error("it is to be removed, but broker {broker} has replicas of {partitions} partitions")]
    BrokerHasReplicas { broker: u32, partitions: usize },

    // ZooKeeper's member list is not changed.
    #[error("{} voters would tolerate no more failures than {voters}", .voters + 1)]
    SecondJoinerMissing { voters: usize },
    #[error("surplus voters stay until {waits_for} is a healthy voter")]
    ExtraVoter { waits_for: SlotId },

    // Partitions stay on a broker that leaves.
    #[error("partitions are being moved off broker {broker}")]
    PartitionsMoving { broker: u32 },
    #[error("no other healthy broker can take the partitions of broker {broker}")]
    NoBrokerForPartitions { broker: u32 },

    // A group does not get the nodes that it should have.
    #[error("its work needs {nodes} nodes, and its max is {max}")]
    AtMaximum { nodes: u32, max: u32 },
    #[error("{drained} of its nodes are drained, and its max of {max} leaves no room for others")]
    DrainedAtMaximum { drained: u32, max: u32 },
    #[error("the waiting work is unknown, so its size stays")]
    DemandUnknown,
    #[error("its Auto Scaling group cannot be read")]
    AutoScalingUnknown,
    /// A launch or a call has failed.
    #[error("AWS says: {error}")]
    AwsRefuses { error: ExternalText },
    #[error("launches of the Auto Scaling group {name} are suspended")]
    LaunchSuspended { name: String },
    #[error("its latest instance did not join, so only one at a time is launched")]
    JoinFailed,
    #[error("core has too few nodes for {pref} slots, so it has {wanted}")]
    CoreTooSmall { wanted: u32, pref: u32 },

    // The next node of a group is not replaced.
    #[error("its launch template does not make {to}")]
    TemplateDiffers { to: Launch },
    #[error("the resize has halted: {why}")]
    ResizeHalted { why: Halt },
    #[error("nodes are missing, joining or silent, so no other one is replaced")]
    GroupIncomplete,
    /// `name` is that of a slot or a pod.
    #[error("{name} is not healthy, so no further node is replaced")]
    ServiceUnhealthy { name: String },
    #[error("{symptom}, but replacing {replaced} nodes has not helped")]
    ReplacementsFail { symptom: Symptom, replaced: u32 },
    #[error("it is faulty, but {limit} other nodes of its group are being replaced")]
    ReplacementLimit { limit: usize },

    // A node that leaves is not terminated.
    #[error("it leaves, but its replacement is not ready")]
    ReplacementNotReady,
    #[error("it is faulty, and its replacement has missed its deadline")]
    ReplacementOverdue,
    #[error("it is faulty, but {slot} serves on it again")]
    NodeRecovering { slot: SlotId },
    #[error("it leaves, but it still runs {}", describe_tasks(*.tasks, .job.as_ref()))]
    TasksRunning { tasks: u32, job: Option<ExternalText> },
    #[error("it leaves, but it still holds {slot}")]
    SlotRemains { slot: SlotId },
    #[error("it has left, but its instance is not terminated")]
    NotTerminated,
    /// A per-node slot stops last. `name` is that of a slot or a pod.
    #[error("{name} still runs on its node")]
    NodeInUse { name: String },

    // The group of coordinators is not changed.
    #[error("member {member} is terminated")]
    ReplacementMissing { member: MemberId },
    #[error("member {member} has not caught up")]
    MemberBehind { member: MemberId },
    #[error("it leads, and no remaining coordinator is reachable")]
    NoSuccessor,
    #[error("only {active} of {voters} voters would be reachable after the change")]
    NoMajorityAfterChange { active: usize, voters: usize },
    #[error("coordinator {slot} does not vote or answer, so no other one is replaced")]
    CoordinatorUnready { slot: u32 },
    #[error("their voters are being changed, so no other one is replaced")]
    CoordinatorsChanging,
    #[error("coordinator {slot} is being replaced")]
    SuccessorNotVoting { slot: u32 },

    /// The planner has made a plan that `apply` refuses, which is a bug.
    #[error("its plan was rejected: {0}")]
    PlanRejected(Rejection),
}

impl GateReason {
    /// Describes what removes the block, as a clause that follows "until".
    pub fn unblocked_when(&self) -> String {
        match self {
            Self::BrakeOn => BRAKE_OFF_WHEN.to_owned(),
            Self::ZoneEvacuation { first } => format!("the slots of {first} have moved"),
            Self::EvictionLimit { remaining_ms, .. } => format!("{remaining_ms} ms have passed"),
            Self::LeaderPaused { remaining_ms } => {
                format!("{remaining_ms} ms have passed without a heartbeat")
            }
            Self::RepairsPaused => "the pause ends, or 'vpctl repair resume' ends it".to_owned(),
            Self::NodeCordoned { node } => format!("you run 'vpctl cordon {node} --undo'"),
            Self::NodeKept { node } => format!("you run 'vpctl drain {node}'"),
            Self::HolderNotFenced { node, .. } => {
                format!(
                    "EC2 reports the instance as terminated, or 'vpctl gone {node}' confirms that \
                     it does not exist any more"
                )
            }
            Self::NodesJoining => "no node has joined for two seconds".to_owned(),
            Self::NoRoom { role, memory_mib } => {
                format!("a node joins that has {memory_mib} MiB free and holds no {role}")
            }
            Self::NoMemberId => "the ensemble has removed a retired member".to_owned(),
            Self::VolumeZoneFull { zone, remaining_ms } => {
                format!("a node joins in {zone}, or {remaining_ms} ms have passed")
            }
            Self::OnlyCopy { slot, zone } => format!(
                "a node joins in {zone}, or 'vpctl move {slot} --empty-disk' gives up the data"
            ),
            Self::CheckFails { .. } => "that check passes, or another node can take it".to_owned(),
            Self::AwaitsMajority { slot } => format!(
                "more members run; if enough do, 'vpctl logs {slot}' shows whether this one is \
                 broken, and 'vpctl alarms runbook below_minimum' what to do"
            ),
            Self::RoleWithoutMajority { role } => format!("a majority of {role} is healthy"),
            Self::OtherVolumeReplaced { .. } => "that slot has moved".to_owned(),
            Self::BrokerInSync { remaining_ms: None, .. } => KAFKA_REMOVES_REPLICA.to_owned(),
            Self::BrokerInSync { remaining_ms: Some(remaining_ms), .. } => {
                format!(
                    "{KAFKA_REMOVES_REPLICA}, \
                     or {remaining_ms} ms have passed and a new id replaces it"
                )
            }
            Self::OtherMemberDamaged { .. } => {
                "an operator follows `vpctl alarms runbook rebuild_blocked`".to_owned()
            }
            Self::OtherBrokerDown { slot } | Self::OtherMemberUnhealthy { slot } => {
                format!("{slot} is healthy")
            }
            Self::VolumeLost { node } => {
                format!("{node} has released it and it is assigned with an empty disk")
            }
            Self::VolumeNotCreated => "EC2 has created it".to_owned(),
            Self::VolumeNotAttached { .. } => "EC2 reports it as attached".to_owned(),
            Self::DependencyNotServing { role } => format!("enough slots of {role} are healthy"),
            Self::BrokerSessionActive { .. } => {
                "ZooKeeper has ended the session, 6 s after its last heartbeat".to_owned()
            }
            Self::EnsembleNotFounded => "every member has a node".to_owned(),
            Self::FoundersWithoutNode => "all founders but one have a node".to_owned(),
            Self::EnsembleAddressOutdated { address, .. } => {
                format!("a reconfig has changed it to {address}")
            }
            Self::KafkaUnreadable | Self::EnsembleUnreadable => {
                "a majority of the ZooKeeper ensemble answers".to_owned()
            }
            Self::TargetFull { target } => {
                format!("{target} has room and is ready, or the move is cancelled")
            }
            Self::NoOtherNode { zone: Some(zone) } => {
                format!("a node with room joins in {zone}, where its volume is")
            }
            Self::NoOtherNode { zone: None } => "a node with room joins".to_owned(),
            Self::NoFreshReport { .. } => "its node reports it, or is declared lost".to_owned(),
            Self::NodeNotBlamedYet => {
                "it has failed for 30 s, EC2 answers, and all core nodes are heard".to_owned()
            }
            Self::AwaitsNewNode { node } => format!("{node} is replaced"),
            Self::DeadlineNotReached => "it serves, or its deadline passes".to_owned(),
            Self::RepairFailed { slot, .. } => format!(
                "you have removed the cause that 'vpctl logs {slot}' shows, or a later attempt \
                 succeeds; see 'vpctl alarms runbook repair_failed'"
            ),
            Self::OtherMemberMoving { slot } => format!("{slot} is healthy on its new node"),
            Self::NeededForMajority => "more members vote".to_owned(),
            Self::PartitionsNotReplicated { .. } => {
                "every partition is fully replicated".to_owned()
            }
            Self::PartitionsAtMinimum { .. } => {
                "every partition has a spare in-sync replica".to_owned()
            }
            Self::BrokerStarting => "it is healthy".to_owned(),
            Self::ZonesUneven { slot, has_data: true, .. } => {
                format!("'vpctl move {slot} --empty-disk' moves it without its data")
            }
            Self::ZonesUneven { has_data: false, .. } => "all slots are healthy".to_owned(),
            Self::NewVolumeDamaged { slot } | Self::RebuildLimit { slot, .. } => {
                format!("you have removed the cause, and run 'vpctl move {slot} --empty-disk'")
            }
            Self::PartitionNotCopied { .. } => {
                "its other replicas are in sync; see docs/operating/damaged-data.md".to_owned()
            }
            Self::MemberVotes { .. } => "a reconfig has removed the member".to_owned(),
            Self::EnsembleConfigNotActive => "ZooKeeper has completed a write".to_owned(),
            Self::BrokerHasReplicas { .. } => "they have been reassigned".to_owned(),
            Self::SecondJoinerMissing { .. } => {
                "a second new member is in sync, and both are added together".to_owned()
            }
            Self::ExtraVoter { waits_for } => format!("{waits_for} votes and is healthy"),
            Self::PartitionsMoving { .. } => "Kafka's controller has moved them".to_owned(),
            Self::NoBrokerForPartitions { .. } => {
                "more brokers are healthy than a partition has replicas".to_owned()
            }
            Self::AtMaximum { .. } => "'vpctl scale workers --max N' allows more".to_owned(),
            Self::DrainedAtMaximum { .. } => {
                "a drain is undone, or 'vpctl scale workers --max N' allows more".to_owned()
            }
            Self::DemandUnknown => "the driver is healthy and reports it".to_owned(),
            Self::AutoScalingUnknown => "AWS answers".to_owned(),
            Self::AwsRefuses { .. } => "a later attempt succeeds".to_owned(),
            Self::LaunchSuspended { .. } => "somebody resumes the process Launch".to_owned(),
            Self::JoinFailed => "one joins; check its image and its user data".to_owned(),
            Self::CoreTooSmall { pref, .. } => format!("'vpctl scale core {pref}' adds nodes"),
            Self::TemplateDiffers { .. } => "'vpctl resize' has changed the template".to_owned(),
            Self::ResizeHalted { .. } => {
                "'vpctl resize' tries again, or goes back with --undo".to_owned()
            }
            Self::GroupIncomplete => "the group has its size".to_owned(),
            Self::ServiceUnhealthy { name } => format!("{name} is healthy"),
            Self::ReplacementsFail { .. } => {
                "a later attempt is due, or you follow 'vpctl alarms runbook replacements_fail'"
                    .to_owned()
            }
            Self::ReplacementLimit { .. } => "one of them is terminated or times out".to_owned(),
            Self::NodeRecovering { slot } => {
                format!("{slot} fails again, or runs steadily so that the node stays")
            }
            Self::ReplacementNotReady => "a new node has joined and is healthy".to_owned(),
            Self::ReplacementOverdue => {
                "its obstacle is gone, or you follow 'vpctl alarms runbook group_blocked'"
                    .to_owned()
            }
            Self::NotTerminated => "EC2 reports it as terminated".to_owned(),
            Self::TasksRunning { tasks: 1, .. } => "that task has ended".to_owned(),
            Self::TasksRunning { .. } => "they have ended".to_owned(),
            Self::SlotRemains { slot } => format!("{slot} has stopped"),
            Self::NodeInUse { name } => format!("{name} has left the node"),
            Self::ReplacementMissing { .. } => {
                "the instance that its group starts has joined".to_owned()
            }
            Self::MemberBehind { .. } => "it has received the log".to_owned(),
            Self::NoSuccessor | Self::NoMajorityAfterChange { .. } => {
                "more coordinators are reachable".to_owned()
            }
            Self::CoordinatorUnready { .. } => "it votes and answers".to_owned(),
            Self::CoordinatorsChanging => "exactly the wanted coordinators vote".to_owned(),
            Self::SuccessorNotVoting { .. } => "its new instance has joined and votes".to_owned(),
            Self::PlanRejected(_) => "this bug is fixed; please report it".to_owned(),
        }
    }
}

/// What turns the brake off, as a clause that follows "until".
pub const BRAKE_OFF_WHEN: &str = "the nodes return, EC2 reports them as terminated, \
                                  or 'vpctl brake release' confirms that they are down";

const KAFKA_REMOVES_REPLICA: &str = "Kafka's controller has removed it from every in-sync set";

fn role_class(fencing: &Fencing) -> &'static str {
    match fencing {
        Fencing::Exclusive => "an exclusive role without fenced sinks",
        Fencing::Quorum => "a quorum role",
        Fencing::Disposable => "a disposable role",
    }
}

fn why_uneven(has_data: &bool) -> &'static str {
    if *has_data { "its volume binds it to its zone" } else { "another change is in progress" }
}

fn describe_tasks(count: u32, oldest_job: Option<&ExternalText>) -> String {
    match (count, oldest_job) {
        (1, None) => "1 task".to_owned(),
        (1, Some(job)) => format!("1 task of job {job}"),
        (_, None) => format!("{count} tasks"),
        (_, Some(job)) => format!("{count} tasks, the oldest of job {job}"),
    }
}
