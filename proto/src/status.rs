//! What a coordinator reports to operators. It sends these types as [`v1::Json`], and `vpctl`
//! prints them (docs/reference/json.md), so a field may be added, but never renamed or removed.
//!
//! The two may be of different releases. So a missing field has its default, an unknown field is
//! ignored, and an unknown value of an enum becomes `Unknown`. `None` means "not known".

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use crate::v1;
pub use crate::v1::{Launch, Phase};

impl v1::Json {
    pub fn new(report: &impl Serialize) -> Self {
        // Reports consist of plain values, so serialization cannot fail.
        Self { json: serde_json::to_vec(report).unwrap_or_default() }
    }

    /// # Errors
    /// Fails with `INTERNAL`, like a message that gRPC itself cannot decode.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, tonic::Status> {
        serde_json::from_slice(&self.json).map_err(|error| {
            let advice = "use the vpctl of the cluster's release";
            tonic::Status::internal(format!("the answer cannot be read ({error}): {advice}"))
        })
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterStatus {
    pub cluster: String,
    pub health: Health,
    /// Why the cluster is not healthy, the most serious reason first.
    pub reasons: Vec<String>,
    pub revision: u64,
    pub term: u64,
    /// The number of the coordinator that leads.
    pub leader: Option<u64>,
    pub coordinators: Vec<CoordinatorStatus>,
    pub groups: Vec<GroupStatus>,
    /// They are ordered by group and zone.
    pub nodes: Vec<NodeStatus>,
    pub services: Vec<ServiceStatus>,
    pub slots: Vec<SlotStatus>,
    pub pods: Vec<PodStatus>,
    pub moves: Vec<String>,
    pub alarms: Vec<String>,
    pub repair_pause: Option<RepairPause>,
    /// The number of the coordinator that responded.
    pub answered_by: Option<u64>,
    /// The age of its copy of the state, which is 0 if it leads, and `u64::MAX` if it is unknown.
    pub age_ms: u64,
}

impl ClusterStatus {
    /// Whether the leader responded. Only it receives reports from agents.
    pub fn has_reports(&self) -> bool {
        let is_leaderless = self.health == Health::QuorumLost && self.leader.is_none();
        self.health != Health::Unknown && !is_leaderless
    }
}

/// An operator has stopped all voluntary disruption.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RepairPause {
    pub by: String,
    pub until_unix_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    Healthy,
    Degraded,
    NoTolerance,
    QuorumLost,
    /// A follower has responded.
    #[default]
    #[serde(other)]
    Unknown,
}

impl Health {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::NoTolerance => "no_tolerance",
            Self::QuorumLost => "quorum_lost",
            Self::Unknown => "unknown",
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CoordinatorStatus {
    /// The coordinator's number. Its next instance has the same one.
    pub id: u64,
    pub address: String,
    pub zone: String,
    pub instance: Option<String>,
    pub leader: bool,
    pub reachable: bool,
    /// The last Raft index that it has applied.
    pub applied: Option<u64>,
    /// The Raft id of its current instance, which is never reused.
    pub member: Option<u64>,
    /// One of `voter`, `learner` and `joining`.
    pub state: Option<String>,
}

/// `GroupReport` in `vp-cluster` explains the counts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupStatus {
    /// One of `core`, `workers` and `coordinators`.
    pub name: String,
    pub instance_type: String,
    pub min: u32,
    pub max: u32,
    /// The number of nodes that the leader has decided on.
    pub size: u32,
    pub ready: u32,
    pub booting: u32,
    pub unhealthy: u32,
    pub leaving: u32,
    /// The waiting work. Only workers have it, and only while the driver's report is current.
    pub demand: Option<Demand>,
    /// The age of the driver's last report.
    pub signal_age_ms: Option<u64>,
    /// The latest resize, even if it is done.
    pub resize: Option<ResizeStatus>,
    /// What blocks a change of the group, or a node that leaves it.
    pub gates: Vec<Gate>,
    /// One of the gates has lasted for so long that it is an alarm.
    pub is_alarm: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Demand {
    /// The estimated CPU time of all unfinished tasks.
    pub work_s: u64,
    pub tasks: u32,
    pub cores: u32,
    /// The number of nodes for these cores, within the group's bounds.
    pub wanted: u32,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ResizeStatus {
    pub from: Launch,
    pub to: Launch,
    pub phase: ResizePhase,
    /// Why it has halted.
    pub halt: Option<String>,
    /// The instances that have the new type and image, `of` all that stay.
    pub replaced: u32,
    pub of: u32,
}

impl ResizeStatus {
    /// Returns a text such as `2 of 5 replaced`.
    pub fn describe_progress(&self) -> String {
        format!("{} of {} replaced", self.replaced, self.of)
    }

    /// Names only what changes.
    pub fn describe_target(&self) -> String {
        let Launch { instance_type, image } = &self.to;
        match (self.from.instance_type == *instance_type, self.from.image == *image) {
            (true, false) => image.clone(),
            (_, true) => instance_type.clone(),
            (false, false) => format!("{instance_type} with {image}"),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResizePhase {
    Running,
    Halted,
    Done,
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    pub instance: String,
    pub address: String,
    pub zone: String,
    pub instance_type: String,
    /// Either `core` or `workers`.
    pub group: String,
    /// The code of the reason why it leaves, for example `scale_in`, or `None` if it stays.
    pub leaving: Option<String>,
    pub lifecycle: Lifecycle,
    /// It has booted, but one of its per-node slots is not healthy.
    pub unhealthy: bool,
    pub cordoned: bool,
    /// An operator has undone its replacement, so vp leaves it alone.
    pub kept: bool,
    pub session: u64,
    /// The time since its last heartbeat, if the responding coordinator has received one.
    pub silent_ms: Option<u64>,
    pub cpu_used_permille: Option<u32>,
    pub memory_used_bytes: Option<u64>,
    pub memory_total_bytes: Option<u64>,
    pub disk_free_bytes: Option<u64>,
    pub agent_rss_bytes: Option<u64>,
    pub agent_version: String,
    pub slots: Vec<String>,
    /// The `app` of each of its pods.
    pub pods: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lifecycle {
    Ready,
    Draining,
    Lost,
    Fenced,
    #[default]
    #[serde(other)]
    Unknown,
}

impl Lifecycle {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Draining => "draining",
            Self::Lost => "lost",
            Self::Fenced => "fenced",
            Self::Unknown => "unknown",
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceStatus {
    pub role: String,
    pub wanted: usize,
    pub placed: usize,
    /// Only the leader knows this and the next three, because only it receives reports.
    pub healthy: Option<usize>,
    /// The members without a fresh report, which count as neither healthy nor lost.
    pub unknown: Option<usize>,
    /// How many more members may fail before it stops.
    pub tolerates: Option<usize>,
    pub serving: Option<bool>,
    /// One of `exclusive`, `quorum` and `disposable`.
    pub fencing: String,
    /// Its slots are made and removed with their nodes, and never move.
    pub per_node: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotStatus {
    pub slot: String,
    pub role: String,
    /// The fencing token, which is the Raft index of the last assignment.
    pub generation: u64,
    pub member_id: u32,
    pub instance: Option<String>,
    pub zone: Option<String>,
    pub volume: Option<String>,
    pub phase: Phase,
    pub message: String,
    pub pid: Option<i32>,
    pub restarts: u32,
    pub facts: BTreeMap<String, String>,
    /// The proof that allowed the last move.
    pub last_proof: Option<String>,
    /// Whether the leader has asked its holder to release it.
    pub releasing: bool,
}

impl Phase {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Waiting => "waiting",
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Backoff => "backoff",
        }
    }
}

impl Serialize for Phase {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Phase {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let name = format!("PHASE_{}", String::deserialize(input)?.to_uppercase());
        Ok(Self::from_str_name(&name).unwrap_or_default())
    }
}

/// A pod of a service that runs on Kubernetes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PodStatus {
    pub name: String,
    pub namespace: String,
    pub service: String,
    /// Its deployment, for example `redis-1`.
    pub app: String,
    pub instance: Option<String>,
    pub healthy: bool,
    /// Why it is not ready, as Kubernetes says it.
    pub message: String,
}

/// A precondition that is not met and blocks an action.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Gate {
    /// What is blocked: a slot, an instance, a group, or `coordinator 2`.
    pub subject: String,
    /// The stable code of a `GateReason`. Scripts should match this and `fields`.
    pub reason: String,
    pub fields: Map<String, Value>,
    /// This and the next are descriptions for people, which may change with every release.
    pub blocked_by: String,
    pub unblocked_when: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    pub revision: u64,
    /// The wall clock of the leader that proposed the change, which is only for display.
    pub unix_ms: u64,
    /// The stable code of an `EventKind`. Scripts should match this and `fields`.
    pub kind: String,
    pub subject: String,
    pub fields: Map<String, Value>,
    /// A description for people, which may change with every release.
    pub detail: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanReport {
    pub revision: u64,
    pub actions: Vec<String>,
    pub replacements: Vec<Replacement>,
    pub gates: Vec<Gate>,
}

/// A node that leaves its group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Replacement {
    pub instance: String,
    /// The same code as in [`NodeStatus::leaving`].
    pub reason: String,
    /// The reason as a text for people.
    pub detail: String,
    /// One of `launching`, `draining`, `vacating` and `terminating`.
    pub phase: String,
    /// When the phase times out.
    pub deadline_unix_ms: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Explanation {
    pub slot: Option<SlotStatus>,
    pub sentences: Vec<String>,
    pub gates: Vec<Gate>,
    pub history: Vec<Event>,
    pub last_exit: Option<LastExit>,
}

/// The last time that a slot's process ended although nobody stopped it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LastExit {
    /// The wall clock of the instance.
    pub unix_ms: u64,
    pub instance: String,
    /// A text such as `exited with code 1`.
    pub end: String,
    /// The last lines of the slot's log at that time.
    pub log: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupExplanation {
    pub group: GroupStatus,
    pub sentences: Vec<String>,
    pub history: Vec<Event>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BrakeStatus {
    /// The brake is on.
    pub closed: bool,
    pub reason: Option<String>,
    /// The nodes that are silent now. A release of the brake would confirm that they are gone.
    pub silent: Vec<String>,
    /// This and the next two describe the release that is in force.
    pub released_by: Option<String>,
    pub released_unix_ms: Option<u64>,
    pub released: Vec<String>,
    /// Why silent nodes are not declared lost.
    pub gates: Vec<Gate>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_status_of_another_release_can_be_read() {
        let sent = v1::Json::new(&json!({
            "revision": 9,
            "health": "splendid",
            "weather": {"rain": true},
            "nodes": [{"instance": "i-1", "lifecycle": "hibernating", "gpus": 2}],
            "slots": [{"phase": "migrating"}, {"phase": "backoff"}],
            "groups": [{"resize": {"phase": "paused", "to": {"image": "ami-1"}}}],
        }));
        let status: ClusterStatus = sent.parse().unwrap();

        let printed = json!(status);
        assert_eq!(printed["revision"], 9);
        assert_eq!(printed["slots"][1]["phase"], "backoff");
        for path in ["/health", "/nodes/0/lifecycle", "/slots/0/phase", "/groups/0/resize/phase"] {
            assert_eq!(printed.pointer(path).unwrap(), "unknown", "{path}");
        }
    }

    #[test]
    fn the_keys_are_those_of_the_reference() {
        // vpctl adds keys to `status`, so the lint `interface` compares that entry.
        let reference = include_str!("../../docs/reference/json.md");
        for (name, value) in [
            ("plan", json!(PlanReport::default())),
            ("Coordinator", json!(CoordinatorStatus::default())),
            ("Group", json!(GroupStatus::default())),
            ("Node", json!(NodeStatus::default())),
            ("Service", json!(ServiceStatus::default())),
            ("Slot", json!(SlotStatus::default())),
            ("Pod", json!(PodStatus::default())),
            ("Event", json!(Event::default())),
            ("Replacement", json!(Replacement::default())),
            ("Gate", json!(Gate::default())),
        ] {
            // An entry continues on indented lines, and has the keys of its parts in brackets.
            let joined = reference.replace("\n ", " ");
            let (_, rest) = joined.split_once(&format!("\n{name} ")).unwrap();
            let entry = rest.lines().next().unwrap();
            let outer = entry.split(['[', ']', '{', '}']).step_by(2);
            let mut documented: Vec<&str> = outer.flat_map(str::split_whitespace).collect();
            documented.sort_unstable();

            let mut keys: Vec<&String> = value.as_object().unwrap().keys().collect();
            keys.sort_unstable();
            assert_eq!(keys, documented, "{name}");
        }
    }
}
