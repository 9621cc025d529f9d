//! What the leader publishes in S3 for readers without a certificate. No decision depends on it.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::IgnoredAny};

use crate::health::Health;
use crate::model::{End, EventKind, Leave, Lifecycle};

/// The record `status.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    pub written_unix_ms: u64,
    pub health: Health,
    /// Why the cluster is not healthy, the most serious reason first.
    pub reasons: Vec<String>,
    pub alarms: Vec<AlarmStatus>,
    /// Why no job can make progress.
    pub jobs_blocked: Option<String>,
    /// How many instances can fail at the same time without downtime.
    pub tolerates: usize,
    /// The number of the coordinator that leads.
    pub leader: u32,
    pub leader_since_unix_ms: u64,
    pub coordinators: Vec<CoordinatorStatus>,
    /// This is missing if vp does not manage the number of workers.
    pub workers: Option<WorkersStatus>,
    pub nodes: Vec<NodeStatus>,
    /// These roles and pods are shown as one service.
    pub kubernetes_parts: Vec<String>,
    /// The newest events, oldest first.
    pub events: Vec<StatusEvent>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AlarmStatus {
    pub code: String,
    pub subject: String,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CoordinatorStatus {
    pub number: u32,
    pub instance: Option<String>,
    pub zone: String,
    pub answers: bool,
}

/// `GroupReport` explains the counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkersStatus {
    pub instance_type: String,
    pub ready: u32,
    pub booting: u32,
    pub unhealthy: u32,
    pub leaving: u32,
    pub min: u32,
    pub max: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    pub instance: String,
    pub address: String,
    pub zone: String,
    pub lifecycle: Lifecycle,
    pub is_leaving: bool,
    /// Its slots in the order of their names, followed by its pods.
    pub slots: Vec<SlotStatus>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SlotStatus {
    pub name: String,
    pub healthy: bool,
}

/// An event in a form that a reader can show even if it does not know the code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatusEvent {
    pub revision: u64,
    pub unix_ms: u64,
    pub subject: String,
    pub code: String,
    /// This continues the subject to a sentence. Minor events have none.
    pub summary: Option<String>,
    /// This is `None` for an event that only a newer release knows.
    #[serde(default, rename = "event", deserialize_with = "skip_unknown_event")]
    #[schemars(skip)]
    pub kind: Option<EventKind>,
}

/// The record `kafka/brokers.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BrokerList {
    /// Each broker is written as `ADDRESS:PORT`.
    pub brokers: Vec<String>,
    /// A list never replaces one with a higher revision.
    pub revision: u64,
}

fn skip_unknown_event<'de, D: Deserializer<'de>>(input: D) -> Result<Option<EventKind>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored {
        Known(EventKind),
        Unknown(IgnoredAny),
    }

    Ok(match Stored::deserialize(input)? {
        Stored::Known(kind) => Some(kind),
        Stored::Unknown(_) => None,
    })
}

/// Words an event for the web app's recent changes and for a job's timeline, unless it is minor.
pub fn summarize(kind: &EventKind) -> Option<String> {
    Some(match kind {
        // The group's own event stands for all the nodes that join or leave when it scales.
        EventKind::NodeLeaving { why: Leave::ScaleIn } => return None,
        EventKind::NodeLeaving { why } => format!("is leaving, because {why}"),
        EventKind::NodeLost { .. } => "stopped responding".to_owned(),
        EventKind::NodeFenced { .. } => "was terminated".to_owned(),
        EventKind::SlotReleased { node } => format!("was stopped on {node}"),
        EventKind::SlotHealthy { node, .. } => format!("became healthy on {node}"),
        EventKind::SlotExited { end: End::Hung, .. } => "hung, and was killed".to_owned(),
        EventKind::SlotExited { .. } => "exited".to_owned(),
        EventKind::SlotRestarted { .. } => "was restarted".to_owned(),
        EventKind::RepairsPaused { .. } => "had its repairs paused".to_owned(),
        EventKind::RepairsResumed => "had its repairs resumed".to_owned(),
        EventKind::GroupScaled { from, to, .. } => format!("scaled from {from} to {to}"),
        EventKind::GroupBoundsChanged { min, max, .. } => format!("may have {min} to {max} nodes"),
        EventKind::ResizeStarted { to, .. } => format!("began to change to {to}"),
        EventKind::ResizeHalted { why } => format!("stopped changing, because {why}"),
        EventKind::ResizeFinished => "finished changing: all instances are replaced".to_owned(),
        _ => return None,
    })
}
