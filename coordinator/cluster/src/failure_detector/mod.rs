//! Detects failed nodes from missing heartbeats and from what EC2 reports. A node that sends no
//! heartbeats is first suspect, then expired, then lost, then fenced:
//!
//! ```text
//! suspect     no heartbeat for half a lease: it counts for the brake
//! expired     all its leases have ended, with drift and margin included
//! lost        recorded in Raft (NodeLost), if the leader was not paused, the brake is off and the
//!             limit of nodes per minute is not reached; then the leader terminates the instance
//!             (to_terminate)
//! fenced      EC2 reports the instance as terminated (NodeFenced)
//! ```

mod brake;
mod lease_timing;
pub mod pause_detector;

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

pub use brake::{BRAKE_NODES, BRAKE_PERCENT, Brake};
pub use lease_timing::{DRIFT_PERMILLE, MARGIN_MS, expired_after_ms, suspected_after_ms};

use crate::model::{
    BrakeHistory, CLUSTER, ClusterState, Command, Ec2State, EventKind, Gate, GateReason, Group,
    Lifecycle, Node, NodeId, Observations, ObservedNode, RoleSpec, Session,
};
use brake::{BlockedZones, ZoneCounts};

/// The window for `Policy::max_evictions_per_minute`.
pub const EVICTION_WINDOW_MS: u64 = 60_000;
/// A node that has left is being terminated, so for this time its silence is no failure.
const TERMINATION_MS: u64 = 600_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailureDetection {
    pub commands: Vec<Command>,
    pub brake: Brake,
    /// Expired nodes that are not declared lost, and why.
    pub gates: Vec<Gate>,
}

/// Whether a node has been silent for twice the time after which it is normally declared lost.
pub(crate) fn is_long_silent(obs: &Observations, id: &NodeId) -> bool {
    silent_ms(obs, obs.nodes.get(id)) > 2 * expired_after_ms(obs.lease_ms)
}

/// Returns how long a node has sent no heartbeat. Time before this leader was elected or before its
/// last pause does not count.
fn silent_ms(obs: &Observations, observed: Option<&ObservedNode>) -> u64 {
    obs.elapsed_ms(last_contact_ms(obs, observed).max(obs.running_since_ms))
}

/// The leader's reply to a heartbeat renews the lease, which the agent counts from the time when it
/// sent the heartbeat. The leader does not know that time, so it counts from its reply, which is
/// later.
fn last_contact_ms(obs: &Observations, observed: Option<&ObservedNode>) -> u64 {
    let heartbeat = observed.and_then(|observed| observed.last_heartbeat_ms).unwrap_or(0);
    let acknowledged = observed.and_then(|observed| observed.last_ack_ms).unwrap_or(0);
    heartbeat.max(acknowledged).max(obs.leading_since_ms)
}

/// Each group is counted alone, so that many silent workers do not delay the repair of `core`.
pub fn detect_failures(state: &ClusterState, obs: &Observations) -> FailureDetection {
    let [mut detection, workers] = Group::OF_NODES.map(|group| detect_in_group(state, obs, group));
    detection.commands.extend(workers.commands);
    detection.gates.extend(workers.gates);
    detection.gates.extend(suppressed_by_own_pause(state, obs));
    if detection.brake == Brake::Off {
        detection.brake = workers.brake;
    }
    detection
}

fn detect_in_group(state: &ClusterState, obs: &Observations, group: Group) -> FailureDetection {
    let mut detection =
        FailureDetection { commands: Vec::new(), brake: Brake::Off, gates: Vec::new() };
    let LivenessSummary { zone_counts, confirmed_down, terminated, recovered } =
        classify_nodes(state, obs, group, NeverSeenPolicy::Alive);
    detection
        .commands
        .extend(terminated.into_iter().map(|node| Command::NodeFenced { node: node.clone() }));
    detection
        .commands
        .extend(recovered.into_iter().map(|node| Command::NodeRecovered { node: node.clone() }));
    let (blocked, brake) = zone_counts.brake(obs);
    let mut rate_limiter = EvictionRateLimiter::of(state, obs, group);
    let mut evacuation = ZoneEvacuation::of(state, group, &blocked);
    let confirmed = confirmed_down.into_iter().map(|node| (None, node));
    let counted = zone_counts.silent().map(|(zone, node)| (Some(zone), node));
    for (zone, id) in confirmed.chain(counted) {
        let node = &state.nodes[id];
        let observed = obs.nodes.get(id);
        let expired = liveness_of(obs, node, observed, NeverSeenPolicy::Alive) == Liveness::Expired;
        if node.lifecycle == Lifecycle::Lost || !expired {
            continue;
        }
        let blocked_by = match zone {
            Some(zone) if blocked.contains(zone) => Some(GateReason::BrakeOn),
            Some(zone) if blocked.lost.contains(zone) => evacuation.blocked_by(id, node),
            _ => None,
        };
        match blocked_by.or_else(|| rate_limiter.try_acquire()) {
            None => {
                let silent_ms = silent_ms(obs, observed);
                detection.commands.push(Command::NodeLost {
                    node: id.clone(),
                    session: node.session,
                    silent_ms,
                });
            }
            Some(reason) => detection.gates.push(Gate::new(id, reason)),
        }
    }
    detection.brake = brake;
    detection
}

/// Lists the lost nodes whose instances are to be terminated now. In a zone where the brake is on,
/// only nodes that an operator confirmed as down are terminated. A leader that is new or was paused
/// waits for a full detection time first, because until then it does not know how many nodes are
/// suspect.
pub fn to_terminate<'a>(state: &'a ClusterState, obs: &Observations) -> Vec<&'a NodeId> {
    Group::OF_NODES.into_iter().flat_map(|group| to_terminate_in(state, obs, group)).collect()
}

fn to_terminate_in<'a>(
    state: &'a ClusterState,
    obs: &Observations,
    group: Group,
) -> Vec<&'a NodeId> {
    let summary = classify_nodes(state, obs, group, NeverSeenPolicy::Alive);
    let (blocked, _) = summary.zone_counts.brake(obs);
    let knows_silent = knows_silent_nodes(obs);
    let is_ending = |id: &NodeId| {
        obs.nodes.get(id).is_some_and(|observed| {
            matches!(observed.instance, Ec2State::ShuttingDown | Ec2State::Terminated)
        })
    };
    let is_allowed = |id: &NodeId, node: &Node| {
        is_confirmed_down(state, id, node) || (knows_silent && !blocked.contains(&node.zone))
    };
    let lost = state.nodes_of(group).filter(|(_, node)| node.lifecycle == Lifecycle::Lost);
    lost.filter(|(id, node)| !is_ending(id) && is_allowed(id, node)).map(|(id, _)| id).collect()
}

/// Lists the suspect, expired and lost nodes, which a release of the brake would name.
pub fn silent_nodes(state: &ClusterState, obs: &Observations) -> BTreeMap<NodeId, Session> {
    let mut silent = Vec::new();
    for group in Group::OF_NODES {
        let summary = classify_nodes(state, obs, group, NeverSeenPolicy::Alive);
        silent.extend(summary.confirmed_down);
        silent.extend(summary.zone_counts.silent().map(|(_, node)| node));
    }
    silent.into_iter().map(|id| (id.clone(), state.nodes[id].session)).collect()
}

/// Records when nodes were declared lost. A new leader counts the lost nodes that it finds as
/// declared now, so a leader change does not reset the limit.
pub fn record_lost_nodes(
    state: &ClusterState,
    declared_lost_ms: &mut BTreeMap<NodeId, (Group, u64)>,
    now_ms: u64,
) {
    for (id, node) in state.nodes.iter().filter(|(_, node)| node.lifecycle == Lifecycle::Lost) {
        declared_lost_ms.entry(id.clone()).or_insert((node.group, now_ms));
    }
    let lost =
        |id: &NodeId| state.nodes.get(id).is_some_and(|node| node.lifecycle == Lifecycle::Lost);
    declared_lost_ms
        .retain(|id, (_, at)| now_ms.saturating_sub(*at) < EVICTION_WINDOW_MS || lost(id));
}

/// Records where the brake's limits are exceeded. Nodes that a new leader has not heard from count
/// too, because otherwise the last one to reconnect would be evicted as a single failure.
pub fn record_brake(
    state: &ClusterState,
    obs: &Observations,
    history: &mut BTreeMap<Group, BrakeHistory>,
) {
    let braked_group = find_recorded_brake(state);
    for group in Group::OF_NODES {
        // If the brake is on for both groups, its event names only `core`.
        let was_on = braked_group == Some(group) || braked_group == Some(Group::Core);
        let never_seen =
            if was_on { NeverSeenPolicy::StillSuspect } else { NeverSeenPolicy::Suspect };

        let summary = classify_nodes(state, obs, group, never_seen);
        summary.zone_counts.record(obs, history.entry(group).or_default());
    }
}

/// Finds the group whose brake is on according to the events, which outlast a leader.
pub fn find_recorded_brake(state: &ClusterState) -> Option<Group> {
    for event in state.events.iter().rev().filter(|event| event.subject == CLUSTER) {
        match event.kind {
            EventKind::BrakeOn { group, .. } => return Some(group),
            EventKind::BrakeOff => return None,
            _ => {}
        }
    }
    None
}

/// Whether the leader has run for a full detection time, and so knows which nodes are silent.
pub fn knows_silent_nodes(obs: &Observations) -> bool {
    let watched_ms = obs.elapsed_ms(obs.leading_since_ms.max(obs.running_since_ms));
    watched_ms > expired_after_ms(obs.lease_ms)
}

/// Only this state is proof. `ShuttingDown`, an unknown instance and an error are not.
fn is_terminated(instance: Ec2State) -> bool {
    instance == Ec2State::Terminated
}

struct LivenessSummary<'a> {
    zone_counts: ZoneCounts<'a>,
    /// These are silent, and an operator has confirmed that they are down.
    confirmed_down: Vec<&'a NodeId>,
    terminated: Vec<&'a NodeId>,
    /// A release of the brake names these, but they send heartbeats again.
    recovered: Vec<&'a NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Liveness {
    Alive,
    Suspect,
    /// This includes the nodes that are already lost.
    Expired,
}

/// How to classify a node that has not contacted the new leader yet. This applies only until
/// `expired_after_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NeverSeenPolicy {
    Alive,
    /// It is suspect after half a lease, like any other node.
    Suspect,
    /// It is suspect from the election on, because the previous leader had engaged the brake.
    StillSuspect,
}

fn liveness_of(
    obs: &Observations,
    node: &Node,
    observed: Option<&ObservedNode>,
    never_seen: NeverSeenPolicy,
) -> Liveness {
    let silent_ms = silent_ms(obs, observed);
    if node.lifecycle == Lifecycle::Lost || silent_ms > expired_after_ms(obs.lease_ms) {
        return Liveness::Expired;
    }

    let was_seen = observed.is_some_and(|observed| observed.last_heartbeat_ms.is_some());
    if !was_seen && never_seen == NeverSeenPolicy::StillSuspect {
        return Liveness::Suspect;
    }

    let counts = was_seen || never_seen == NeverSeenPolicy::Suspect;
    if counts && silent_ms > suspected_after_ms(obs.lease_ms) {
        Liveness::Suspect
    } else {
        Liveness::Alive
    }
}

fn classify_nodes<'a>(
    state: &'a ClusterState,
    obs: &Observations,
    group: Group,
    never_seen: NeverSeenPolicy,
) -> LivenessSummary<'a> {
    let mut summary = LivenessSummary {
        zone_counts: ZoneCounts::of(group),
        confirmed_down: Vec::new(),
        terminated: Vec::new(),
        recovered: Vec::new(),
    };
    let holders = state.holders();
    for (id, node) in state.nodes_of(group).filter(|(_, node)| node.lifecycle != Lifecycle::Fenced)
    {
        let observed = obs.nodes.get(id);
        if observed.is_some_and(|observed| is_terminated(observed.instance)) {
            summary.terminated.push(id);
            continue;
        }
        let has_left = node.is_live() && node.is_terminating() && !holders.contains(id);
        if has_left && silent_ms(obs, observed) < TERMINATION_MS {
            continue;
        }
        let liveness = liveness_of(obs, node, observed, never_seen);
        if is_confirmed_down(state, id, node) {
            if liveness != Liveness::Alive {
                summary.confirmed_down.push(id);
                continue;
            }
            // Only a heartbeat that this leader received shows that the node has recovered.
            if obs.is_heard(id) {
                summary.recovered.push(id);
            }
        }
        summary.zone_counts.count(id, &node.zone, liveness != Liveness::Alive);
    }
    summary
}

fn is_confirmed_down(state: &ClusterState, id: &NodeId, node: &Node) -> bool {
    state.brake_release.as_ref().is_some_and(|release| release.nodes.get(id) == Some(&node.session))
}

/// Returns a gate for each node that would be lost if the leader itself had not been paused.
fn suppressed_by_own_pause(state: &ClusterState, obs: &Observations) -> Vec<Gate> {
    let limit_ms = expired_after_ms(obs.lease_ms);
    let remaining_ms = (obs.running_since_ms.saturating_add(limit_ms)).saturating_sub(obs.now_ms);
    if remaining_ms == 0 || obs.running_since_ms == 0 {
        return Vec::new();
    }
    let overdue = |observed: Option<&ObservedNode>| {
        obs.elapsed_ms(last_contact_ms(obs, observed)) > limit_ms
            && silent_ms(obs, observed) <= limit_ms
    };
    let suppressed =
        state.nodes.iter().filter(|(id, node)| node.is_live() && overdue(obs.nodes.get(*id)));
    suppressed.map(|(id, _)| Gate::new(id, GateReason::LeaderPaused { remaining_ms })).collect()
}

/// Limits how many nodes are declared lost within a minute.
struct EvictionRateLimiter {
    left: usize,
    per_minute: u32,
    remaining_ms: u64,
}

impl EvictionRateLimiter {
    fn of(state: &ClusterState, obs: &Observations, group: Group) -> Self {
        let per_minute = state.spec.policy.max_evictions_per_minute;
        let of_group = obs.declared_lost_ms.values().filter(|(of, _)| *of == group);
        let ages = of_group.map(|(_, at)| obs.elapsed_ms(*at));
        let (recent, oldest_ms) = ages
            .filter(|age_ms| *age_ms < EVICTION_WINDOW_MS)
            .fold((0, 0), |(recent, oldest_ms), age_ms| (recent + 1, oldest_ms.max(age_ms)));
        let left = usize::try_from(per_minute).unwrap_or(usize::MAX).saturating_sub(recent);
        Self { left, per_minute, remaining_ms: EVICTION_WINDOW_MS - oldest_ms }
    }

    fn try_acquire(&mut self) -> Option<GateReason> {
        let Some(left) = self.left.checked_sub(1) else {
            return Some(GateReason::EvictionLimit {
                per_minute: self.per_minute,
                remaining_ms: self.remaining_ms,
            });
        };
        self.left = left;
        None
    }
}

/// The nodes of a lost zone are declared lost one after another. The next node follows when all
/// slots that may move after lease expiry have left the previous one.
struct ZoneEvacuation<'a> {
    /// The node that is evacuated now, by zone.
    current: BTreeMap<&'a str, NodeId>,
}

impl<'a> ZoneEvacuation<'a> {
    fn of(state: &'a ClusterState, group: Group, blocked: &BlockedZones<'_>) -> Self {
        let mut current = BTreeMap::new();
        if blocked.lost.is_empty() {
            return Self { current };
        }
        let lost: BTreeSet<&NodeId> = state
            .nodes_of(group)
            .filter(|(_, node)| node.lifecycle == Lifecycle::Lost)
            .map(|(id, _)| id)
            .collect();
        for (id, slot) in &state.slots {
            let moves = state.role(id).is_some_and(RoleSpec::lease_is_proof);
            if let Some((holder, node)) =
                state.holder(slot).filter(|(holder, _)| moves && lost.contains(holder))
            {
                current.entry(node.zone.0.as_str()).or_insert_with(|| holder.clone());
            }
        }
        Self { current }
    }

    /// Returns `None` if the node is evacuated now, and the others of its zone wait for it.
    fn blocked_by(&mut self, id: &NodeId, node: &'a Node) -> Option<GateReason> {
        match self.current.entry(node.zone.0.as_str()) {
            Entry::Occupied(first) => {
                Some(GateReason::ZoneEvacuation { first: first.get().clone() })
            }
            Entry::Vacant(free) => {
                free.insert(id.clone());
                None
            }
        }
    }
}
