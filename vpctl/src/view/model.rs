//! The JSON output of the cluster's commands (docs/reference/json.md). Keys may be added, but never
//! renamed or removed. `null` means "not known".

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Value};
use vp_cluster::EventKind;
use vp_deploy::cluster::groups::{Gate, Group, format_fields};
use vp_proto::v1::{self, Health, LastExit, PodStatus};

use crate::failure::{EXIT_DEGRADED, EXIT_NO_TOLERANCE, EXIT_QUORUM_LOST};

/// The output of `vpctl status`.
#[derive(Debug, Clone, Serialize)]
pub struct Status {
    pub cluster: String,
    /// One of `healthy`, `degraded`, `no_tolerance` and `quorum_lost`, or `unknown` if a follower
    /// responded.
    pub health: String,
    pub reasons: Vec<String>,
    pub revision: u64,
    pub term: u64,
    /// The id of the leading coordinator.
    pub leader: Option<u64>,
    pub coordinators: Vec<Coordinator>,
    pub groups: Vec<Group>,
    pub nodes: Vec<Node>,
    pub services: Vec<Service>,
    pub slots: Vec<Slot>,
    pub pods: Vec<PodStatus>,
    pub moves: Vec<String>,
    pub alarms: Vec<String>,
    /// The id of the coordinator that responded.
    pub answered_by: Option<u64>,
    /// The age of that coordinator's copy of the state, which is 0 if it leads.
    pub age_ms: u64,
    /// Whether the leader responded. Only it receives reports from agents.
    #[serde(skip)]
    pub has_reports: bool,
}

#[derive(Debug, Clone, Serialize)]
pub struct Coordinator {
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

#[derive(Debug, Clone, Serialize)]
pub struct Node {
    pub instance: String,
    pub address: String,
    pub zone: String,
    pub instance_type: String,
    /// Either `core` or `workers`.
    pub group: String,
    /// Why it leaves, for example `scale_in`; null if it stays.
    pub leaving: Option<String>,
    /// One of `ready`, `draining`, `lost` and `fenced`.
    pub lifecycle: String,
    /// It has booted, but one of its per-node slots is not healthy.
    pub unhealthy: bool,
    pub cordoned: bool,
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

#[derive(Debug, Clone, Serialize)]
pub struct Service {
    pub role: String,
    pub wanted: u32,
    pub placed: u32,
    /// This and the next two are null if a follower responded (`--stale`): only the leader receives
    /// reports.
    pub healthy: Option<u32>,
    /// How many more members may fail before it stops.
    pub tolerates: Option<u32>,
    pub serving: Option<bool>,
    /// One of `exclusive`, `quorum` and `disposable`.
    pub fencing: String,
}

#[derive(Debug, Clone, Serialize)]
pub struct Slot {
    pub slot: String,
    pub role: String,
    /// The fencing token: the Raft index of the last assignment.
    pub generation: u64,
    pub member_id: u32,
    pub instance: Option<String>,
    pub zone: Option<String>,
    pub volume: Option<String>,
    /// One of `unknown`, `waiting`, `starting`, `healthy`, `unhealthy`, `stopping`, `stopped` and
    /// `backoff`.
    pub phase: String,
    pub message: String,
    pub pid: Option<i32>,
    pub restarts: u32,
    pub facts: BTreeMap<String, String>,
    /// The proof that allowed the last move.
    pub last_proof: Option<String>,
    /// Whether the leader has asked its holder to release it.
    pub releasing: bool,
}

/// The output of `vpctl roles`.
#[derive(Debug, Clone, Serialize)]
pub struct Roles {
    pub services: Vec<Service>,
    pub slots: Vec<Slot>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Event {
    pub revision: u64,
    pub unix_ms: u64,
    /// A stable code, for example `node_lost`. Scripts should match this and `fields`.
    pub kind: String,
    pub subject: String,
    pub fields: Map<String, Value>,
    /// A description for people, which may change with every version.
    pub detail: String,
}

/// The output of `vpctl plan`.
#[derive(Debug, Clone, Serialize)]
pub struct Plan {
    pub revision: u64,
    pub actions: Vec<String>,
    pub gates: Vec<Gate>,
}

/// The output of `vpctl explain`.
#[derive(Debug, Clone, Serialize)]
pub struct Explanation {
    pub slot: Option<Slot>,
    pub sentences: Vec<String>,
    pub gates: Vec<Gate>,
    pub history: Vec<Event>,
    pub last_exit: Option<LastExit>,
}

fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn convert_all<T>(raw: Vec<impl Into<T>>) -> Vec<T> {
    raw.into_iter().map(Into::into).collect()
}

/// Converts the name of a protobuf enum value, so `HEALTH_NO_TOLERANCE` becomes `no_tolerance`.
fn to_code(name: &str) -> String {
    match name.split_once('_') {
        Some((_, word)) if word != "UNSPECIFIED" => word.to_lowercase(),
        _ => "unknown".to_owned(),
    }
}

/// Returns the exit code of `vpctl status`. An unknown health counts as degraded.
pub fn to_exit_code(health: Health) -> u8 {
    match health {
        Health::Healthy => 0,
        Health::Degraded | Health::Unspecified => EXIT_DEGRADED,
        Health::NoTolerance => EXIT_NO_TOLERANCE,
        Health::QuorumLost => EXIT_QUORUM_LOST,
    }
}

impl From<v1::ClusterStatus> for Status {
    fn from(raw: v1::ClusterStatus) -> Self {
        let health = raw.health();
        let is_leaderless = health == Health::QuorumLost && raw.leader_id == 0;
        let has_reports = health != Health::Unspecified && !is_leaderless;

        let mut status = Self {
            health: to_code(health.as_str_name()),
            cluster: raw.cluster,
            reasons: raw.reasons,
            revision: raw.revision,
            term: raw.term,
            leader: (raw.leader_id != 0).then_some(raw.leader_id),
            coordinators: convert_all(raw.coordinators),
            groups: convert_all(raw.groups),
            nodes: convert_all(raw.nodes),
            services: raw
                .services
                .into_iter()
                .map(|service| Service::from_status(service, has_reports))
                .collect(),
            slots: convert_all(raw.slots),
            pods: raw.pods,
            moves: raw.moves,
            alarms: raw.alarms,
            answered_by: (raw.answered_by != 0).then_some(raw.answered_by),
            age_ms: raw.age_ms,
            has_reports,
        };

        for node in &mut status.nodes {
            let pods =
                status.pods.iter().filter(|pod| pod.instance.as_ref() == Some(&node.instance));
            node.pods = pods.map(|pod| pod.app.clone()).collect();
        }

        status.services.sort_by(|a, b| a.role.cmp(&b.role));
        status.coordinators.sort_by_key(|coordinator| coordinator.id);
        status.nodes.sort_by_cached_key(|node| {
            (node.group.clone(), node.zone.clone(), node.instance.clone())
        });
        status.slots.sort_by(|a, b| split_slot_name(&a.slot).cmp(&split_slot_name(&b.slot)));
        status
    }
}

/// Splits a slot's name into role and index. As a sort key, this puts `kafka-10` after `kafka-9`.
pub(super) fn split_slot_name(slot: &str) -> (&str, u32) {
    slot.rsplit_once('-')
        .and_then(|(role, index)| Some((role, index.parse().ok()?)))
        .unwrap_or((slot, 0))
}

impl From<v1::CoordinatorStatus> for Coordinator {
    fn from(raw: v1::CoordinatorStatus) -> Self {
        Self {
            id: raw.id,
            state: (raw.state() != v1::Membership::Unspecified)
                .then(|| to_code(raw.state().as_str_name())),
            address: raw.address,
            zone: raw.zone,
            instance: non_empty(raw.instance_id),
            leader: raw.leader,
            reachable: raw.reachable,
            applied: (raw.applied != 0).then_some(raw.applied),
            member: (raw.member != 0).then_some(raw.member),
        }
    }
}

impl From<v1::NodeStatus> for Node {
    fn from(raw: v1::NodeStatus) -> Self {
        let measures = raw.measures;
        let mut slots: Vec<String> = raw.slots.iter().map(ToString::to_string).collect();
        slots.sort_by(|a, b| split_slot_name(a).cmp(&split_slot_name(b)));
        Self {
            lifecycle: to_code(raw.lifecycle().as_str_name()),
            instance: raw.instance_id,
            address: raw.address,
            zone: raw.zone,
            instance_type: raw.instance_type,
            group: raw.group,
            leaving: non_empty(raw.leaving),
            unhealthy: raw.unhealthy,
            cordoned: raw.cordoned,
            session: raw.session,
            silent_ms: raw.seen.then_some(raw.silent_ms),
            cpu_used_permille: measures.map(|measures| measures.cpu_used_permille),
            memory_used_bytes: measures.map(|measures| measures.memory_used_bytes),
            memory_total_bytes: measures.map(|measures| measures.memory_total_bytes),
            disk_free_bytes: measures.map(|measures| measures.disk_free_bytes),
            agent_rss_bytes: measures.map(|measures| measures.agent_rss_bytes),
            agent_version: raw.agent_version,
            slots,
            pods: Vec::new(),
        }
    }
}

impl Service {
    /// `has_reports` says whether the responding coordinator receives reports from agents.
    fn from_status(raw: v1::ServiceStatus, has_reports: bool) -> Self {
        let fencing = to_code(raw.fencing().as_str_name());
        let v1::ServiceStatus { role, wanted, placed, healthy, tolerates, serving, .. } = raw;
        Self {
            role,
            wanted,
            placed,
            healthy: has_reports.then_some(healthy),
            tolerates: has_reports.then_some(tolerates),
            serving: has_reports.then_some(serving),
            fencing,
        }
    }
}

impl From<v1::SlotStatus> for Slot {
    fn from(raw: v1::SlotStatus) -> Self {
        let phase = to_code(raw.phase().as_str_name());
        let slot = raw.slot.unwrap_or_default();
        Self {
            slot: slot.to_string(),
            role: slot.role,
            generation: raw.generation,
            member_id: raw.member_id,
            instance: non_empty(raw.instance_id),
            zone: non_empty(raw.zone),
            volume: non_empty(raw.volume_id),
            phase,
            message: raw.message,
            pid: (raw.pid != 0).then_some(raw.pid),
            restarts: raw.restarts,
            facts: raw.facts.into_iter().collect(),
            last_proof: non_empty(raw.last_proof),
            releasing: raw.releasing,
        }
    }
}

impl From<v1::Event> for Event {
    fn from(raw: v1::Event) -> Self {
        let fields = raw.json_fields();
        let detail =
            parse_event_kind(&raw).map_or_else(|| format_fields(&fields), |kind| kind.to_string());
        let v1::Event { revision, unix_ms, kind, subject, .. } = raw;
        Self { revision, unix_ms, kind, subject, fields, detail }
    }
}

/// Parses an event, or returns `None` for a kind that only a newer coordinator knows.
pub fn parse_event_kind(event: &v1::Event) -> Option<EventKind> {
    serde_json::from_value(event.to_json()).ok()
}

/// The output of `vpctl brake show -o json`.
#[derive(Debug, Serialize)]
pub struct Brake {
    /// The brake is on.
    pub closed: bool,
    pub reason: Option<String>,
    /// Instances that are silent now. A release of the brake would confirm that they are gone.
    pub silent: Vec<String>,
    pub released_by: Option<String>,
    pub released_unix_ms: Option<u64>,
    pub released: Vec<String>,
    pub gates: Vec<Gate>,
}

impl From<v1::BrakeStatus> for Brake {
    fn from(raw: v1::BrakeStatus) -> Self {
        Self {
            closed: raw.closed,
            reason: non_empty(raw.reason),
            silent: raw.silent,
            released_by: non_empty(raw.released_by),
            released_unix_ms: (raw.released_unix_ms != 0).then_some(raw.released_unix_ms),
            released: raw.released,
            gates: convert_all(raw.gates),
        }
    }
}

impl From<v1::PlanReport> for Plan {
    fn from(raw: v1::PlanReport) -> Self {
        Self { revision: raw.revision, actions: raw.actions, gates: convert_all(raw.gates) }
    }
}

impl From<v1::Explanation> for Explanation {
    fn from(raw: v1::Explanation) -> Self {
        Self {
            slot: raw.slot.map(Slot::from),
            sentences: raw.sentences,
            gates: convert_all(raw.gates),
            history: convert_all(raw.history),
            last_exit: raw.last_exit,
        }
    }
}

/// The output of `vpctl explain GROUP`.
#[derive(Debug, Clone, Serialize)]
pub struct GroupExplanation {
    pub group: Group,
    pub sentences: Vec<String>,
    pub history: Vec<Event>,
}

impl From<v1::GroupExplanation> for GroupExplanation {
    fn from(raw: v1::GroupExplanation) -> Self {
        let group = raw.group.unwrap_or_default().into();
        Self { group, sentences: raw.sentences, history: convert_all(raw.history) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_event_of_an_unknown_kind_has_fields_and_text_too() {
        let event = |fields| Event::from(v1::Event::default().with_json(fields));
        let lost = event(json!({"kind": "node_lost", "silent_ms": 4100}));
        assert_eq!((lost.kind.as_str(), &lost.fields["silent_ms"]), ("node_lost", &json!(4100)));
        assert!(lost.detail.contains("4100 ms"), "{}", lost.detail);
        let newer = event(json!({"kind": "disk_replaced", "disk": "nvme1", "hours": 9}));
        assert_eq!(
            (newer.kind.as_str(), newer.detail.as_str()),
            ("disk_replaced", "disk=nvme1 hours=9")
        );
    }

    #[test]
    fn each_health_has_its_exit_code() {
        let codes = [
            Health::Healthy,
            Health::Degraded,
            Health::NoTolerance,
            Health::QuorumLost,
            Health::Unspecified,
        ]
        .map(to_exit_code);
        assert_eq!(codes, [0, 2, 3, 4, 2]);
    }

    #[test]
    fn slots_are_ordered_by_index_as_a_number() {
        let mut names = ["kafka-10", "spark-worker-2", "kafka-9"];
        names.sort_by(|a, b| split_slot_name(a).cmp(&split_slot_name(b)));
        assert_eq!(names, ["kafka-9", "kafka-10", "spark-worker-2"]);
    }
}
