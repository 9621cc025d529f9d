//! What the leader observes of the nodes and of external systems. It is kept in the leader's memory
//! and never replicated. Times are milliseconds on the leader's monotonic clock, unless their
//! name says otherwise.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    check::Doubts,
    exit::Exit,
    fault::RepairTimers,
    group::{Group, Notice, ObservedAutoScalingGroup, ScalingHistory},
    ids::{Generation, NodeId, RoleName, SlotId, VolumeId, Zone},
};

/// The state that EC2 reports of an instance. After an error or a timeout, and for an unknown id,
/// it is `Unknown`, which is never proof.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ec2State {
    #[default]
    Unknown,
    Pending,
    Running,
    ShuttingDown,
    Terminated,
}

/// The state of an instance's own disk, as its agent reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RootDisk {
    #[default]
    Unknown,
    HasRoom,
    Full,
    /// The agent cannot store its own state, so it neither accepts nor releases slots.
    Unwritable,
}

impl RootDisk {
    pub fn is_full(self) -> bool {
        matches!(self, Self::Full | Self::Unwritable)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedNode {
    /// The last heartbeat of the current session, if this leader has received one.
    pub last_heartbeat_ms: Option<u64>,
    /// The last acknowledgement that the leader sent.
    pub last_ack_ms: Option<u64>,
    pub instance: Ec2State,
    /// The free space on the file system of the roles, once it has been measured.
    pub disk_free_bytes: Option<u64>,
    pub root_disk: RootDisk,
    /// The load of all CPUs, from 0 to 1000. It is 0 until it is measured.
    pub cpu_used_permille: u32,
    pub notice: Option<Notice>,
    pub doubts: Doubts,
}

/// The phase of a slot's process, as its holder reported it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// There is no fresh report of this generation.
    #[default]
    Unknown,
    /// The process is not started yet. It waits for its volume, a start gate or a lease.
    Waiting,
    /// The process runs, and its probe has not succeeded yet.
    Starting,
    /// The probe succeeds.
    Healthy,
    /// The probe fails again, or it has not succeeded in time.
    Unhealthy,
    Stopping,
    /// The processes are gone, and the agent never starts this generation again.
    Stopped,
    /// The process has exited, and the agent starts it again after a pause.
    Backoff,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedSlot {
    /// When the leader received this report.
    pub reported_ms: u64,
    pub generation: Generation,
    pub phase: Phase,
    /// How often its process has exited in a row.
    pub consecutive_exits: u32,
    /// How often its process has been killed for not responding, with less than ten minutes in
    /// between and since.
    pub recent_hangs: u32,
    pub last_exit: Option<Exit>,
    /// Before its last exit, the process said that it cannot load its data.
    pub has_damaged_data: bool,
    /// This is `None` if it has no volume, or that is not mounted.
    pub volume: Option<VolumeSpace>,
    /// What its probe has found, by the names of the groups in the probe's pattern.
    pub facts: BTreeMap<String, String>,
}

/// The file system on a volume. In a local region, that is the host's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeSpace {
    pub free_bytes: u64,
    /// This is never 0.
    pub total_bytes: u64,
}

/// The state that EC2 reports of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedVolume {
    Available,
    AttachedTo(NodeId),
    /// EC2 reports the state `error`, but not for long enough to give the volume up.
    Failing,
    /// EC2 answered that it does not exist, or that it has failed.
    Gone,
}

/// ZooKeeper's own member list, read from the ensemble.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedEnsemble {
    /// The version of the configuration, as in `reconfig -v`.
    pub version: u64,
    /// The address of each voter, by its id.
    pub voters: BTreeMap<u32, String>,
    /// Members listed without a vote. vp lists none, but another tool may.
    pub observers: BTreeSet<u32>,
    /// The newest version under which a write was completed. Such a configuration is active, not
    /// only committed.
    pub active_version: u64,
}

impl ObservedEnsemble {
    /// Whether the configuration is active. Only then may a removed member be stopped.
    pub fn is_active(&self) -> bool {
        self.active_version >= self.version
    }
}

/// The name of a Kafka topic and the number of a partition.
pub type Partition = (String, u32);

/// The brokers of a partition's replicas. The first one is the preferred leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedPartition {
    pub replicas: Vec<u32>,
    pub in_sync: Vec<u32>,
}

/// Kafka's own records in ZooKeeper.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedKafka {
    /// The advertised address of each broker with an active session, by its id.
    pub registered: BTreeMap<u32, String>,
    /// Broker ids that are in some partition's in-sync replicas.
    pub in_sync: BTreeSet<u32>,
    /// The number of partitions with fewer in-sync replicas than replicas.
    pub under_replicated: usize,
    /// The number of partitions with no leader.
    pub offline: usize,
    /// The number of partitions that would refuse writes with one in-sync replica fewer.
    pub at_min_in_sync: usize,
    pub partitions: BTreeMap<Partition, ObservedPartition>,
    /// Kafka's controller is moving partitions.
    pub reassigning: bool,
}

impl ObservedKafka {
    /// Returns the number of partitions with a replica on this broker.
    pub fn held_by(&self, broker: u32) -> usize {
        self.partitions.values().filter(|partition| partition.replicas.contains(&broker)).count()
    }
}

/// A service that runs as pods. Kubernetes places them; vp only reports their health.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedWorkload {
    pub wanted: usize,
    pub pods: Vec<ObservedPod>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedPod {
    pub name: String,
    pub namespace: String,
    /// Its deployment, for example `redis-1`.
    pub app: String,
    pub node: Option<NodeId>,
    pub ready: bool,
    /// Why it is not ready, as Kubernetes says it.
    pub message: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedCoordinator {
    pub zone: Zone,
    /// This is always true for the leader itself.
    pub answers: bool,
    /// This is `None` until it has answered.
    pub doubts: Option<Doubts>,
}

/// When the brake's limits were last exceeded (`failure_detector::record_brake`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrakeHistory {
    pub cluster_exceeded_ms: Option<u64>,
    pub zones_exceeded_ms: BTreeMap<Zone, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observations {
    pub now_ms: u64,
    /// The wall clock, which only the deadlines in the replicated state are compared with.
    pub unix_ms: u64,
    /// Since when this coordinator leads. It knows no heartbeats from before.
    pub leading_since_ms: u64,
    /// Since when this coordinator has been running without a pause
    /// (`failure_detector::pause_detector`).
    pub running_since_ms: u64,
    pub lease_ms: u64,
    /// When nodes were declared lost (`failure_detector::record_lost_nodes`).
    pub declared_lost_ms: BTreeMap<NodeId, (Group, u64)>,
    pub coordinators: Vec<ObservedCoordinator>,
    pub brake_history: BTreeMap<Group, BrakeHistory>,
    /// The key is the name of the Auto Scaling group.
    pub auto_scaling: BTreeMap<String, ObservedAutoScalingGroup>,
    pub scaling: ScalingHistory,
    /// Nodes joined a moment ago, and more may follow. New slots wait for them, so that a role is
    /// spread over all zones.
    pub nodes_joining: bool,
    pub nodes: BTreeMap<NodeId, ObservedNode>,
    pub slots: BTreeMap<SlotId, ObservedSlot>,
    pub volumes: BTreeMap<VolumeId, ObservedVolume>,
    /// Since when slots have been waiting for their disk (`planner::record_disk_waits`).
    pub waiting_for_disk_since_ms: BTreeMap<SlotId, u64>,
    /// Since when wanted slots have been unhealthy (`alarms::record_unhealthy`).
    pub unhealthy_since_ms: BTreeMap<SlotId, u64>,
    pub repair: RepairTimers,
    /// The leader's latest call to EC2 has failed.
    pub is_ec2_failing: bool,
    /// This is `None` if it could not be read.
    pub zookeeper: Option<ObservedEnsemble>,
    pub kafka: Option<ObservedKafka>,
    /// The services as they were last read from Kubernetes, by name.
    pub workloads: BTreeMap<RoleName, ObservedWorkload>,
    pub workloads_read_ms: Option<u64>,
}

impl Observations {
    pub fn elapsed_ms(&self, since_ms: u64) -> u64 {
        self.now_ms.saturating_sub(since_ms)
    }

    /// Whether a duration has passed since a wall-clock time in the replicated state. A time far in
    /// the future comes from a leader whose clock was wrong, and must not hold up a repair.
    pub fn has_elapsed(&self, duration_ms: u64, since_unix_ms: u64) -> bool {
        self.unix_ms.abs_diff(since_unix_ms) >= duration_ms
    }

    /// Whether a message of an agent still counts. It does until the node would be suspect.
    fn is_fresh(&self, received_ms: u64) -> bool {
        self.elapsed_ms(received_ms) <= self.lease_ms / 2
    }

    /// Whether this leader has a fresh heartbeat of a node.
    pub fn is_heard(&self, node: &NodeId) -> bool {
        let heartbeat_ms = self.nodes.get(node).and_then(|observed| observed.last_heartbeat_ms);
        heartbeat_ms.is_some_and(|received_ms| self.is_fresh(received_ms))
    }

    /// Returns the report of a slot, if it is fresh and of this generation. All decisions read
    /// reports through this, because the last report of a dead node says that all is well.
    pub fn slot(&self, slot: &SlotId, generation: Generation) -> Option<&ObservedSlot> {
        let report = self.slots.get(slot)?;
        (report.generation == generation && self.is_fresh(report.reported_ms)).then_some(report)
    }

    pub fn root_disk(&self, node: &NodeId) -> RootDisk {
        self.nodes.get(node).map_or(RootDisk::Unknown, |report| report.root_disk)
    }

    pub fn phase(&self, slot: &SlotId, generation: Generation) -> Phase {
        self.slot(slot, generation).map_or(Phase::Unknown, |report| report.phase)
    }
}

/// Keeps the running timers of `keys`, starts their missing ones, and drops all others.
pub(crate) fn reconcile_timers<K: Ord>(since_ms: &mut BTreeMap<K, u64>, keys: Vec<K>, now_ms: u64) {
    let previous = std::mem::take(since_ms);
    for key in keys {
        let started_ms = previous.get(&key).copied().unwrap_or(now_ms);
        since_ms.insert(key, started_ms);
    }
}
