//! The one view of health: which slots and roles serve, and how many more failures each role
//! tolerates. The planner, placement, alarms and operators all see this view.

use std::{cmp::Reverse, collections::BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    checks::{self, find_failed_need},
    failure_detector::Brake,
    model::{
        Alarm, AlarmKind, CLUSTER, ClusterState, ExternalText, Fencing, Group, Lifecycle,
        Membership, NodeId, Observations, ObservedPod, Phase, RoleName, RoleSpec, Slot, SlotId,
        Symptom,
    },
};

/// The worst is last. `vpctl status` exits with 0, 2, 3 or 4.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    #[default]
    Healthy,
    Degraded,
    NoTolerance,
    QuorumLost,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    pub role: RoleName,
    pub wanted: usize,
    pub placed: usize,
    pub healthy: usize,
    /// The members without a fresh report. They count as neither healthy nor lost.
    pub unknown: usize,
    /// How many more members may fail before it stops serving.
    pub tolerates: usize,
    pub serving: bool,
    /// Whether it would serve if all unknown members did.
    pub may_serve: bool,
}

/// Returns the number of healthy members that a role needs to serve.
fn count_needed(membership: Membership, fencing: Fencing, wanted: usize) -> usize {
    if wanted == 0 {
        return 0;
    }
    match membership {
        Membership::ZooKeeper => wanted / 2 + 1,
        // This is Kafka's `min.insync.replicas`.
        Membership::Kafka => wanted.min(2),
        Membership::None if fencing == Fencing::Quorum => wanted / 2 + 1,
        Membership::None => wanted.min(1),
    }
}

/// What the leader knows about whether a slot serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotHealth {
    /// A fresh report says that its probe succeeds.
    Serving,
    /// It has no live holder, was asked to stop, has a fresh report of another phase, or needs
    /// something whose check fails on its node.
    NotServing,
    /// Its holder is silent, or has not reported it to this leader yet.
    Unknown,
}

pub fn assess(state: &ClusterState, obs: &Observations, id: &SlotId, slot: &Slot) -> SlotHealth {
    let is_in_service =
        state.holder(slot).is_some_and(|(_, node)| node.is_live() && !node.is_terminating());
    match obs.phase(id, slot.generation) {
        _ if !is_in_service || slot.releasing => SlotHealth::NotServing,
        _ if find_failed_need(state, obs, id, slot).is_some() => SlotHealth::NotServing,
        Phase::Healthy => SlotHealth::Serving,
        Phase::Unknown => SlotHealth::Unknown,
        _ => SlotHealth::NotServing,
    }
}

/// Whether a slot is known to serve.
pub fn is_healthy(state: &ClusterState, obs: &Observations, id: &SlotId, slot: &Slot) -> bool {
    assess(state, obs, id, slot) == SlotHealth::Serving
}

/// Fewer exits in a row prove nothing, because a service may repair its files as it fails.
const EXITS_BEFORE_REBUILD: u32 = 3;

/// Whether a member of a quorum keeps exiting, and its last run blamed the data on its volume.
pub(crate) fn is_damaged(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> bool {
    let is_quorum = state.role(id).is_some_and(|role| role.fencing == Fencing::Quorum);
    let cannot_load = obs.slot(id, slot.generation).is_some_and(|report| {
        report.has_damaged_data && report.consecutive_exits >= EXITS_BEFORE_REBUILD
    });
    is_quorum && slot.volume.is_some() && cannot_load
}

/// Whether enough members of a role are healthy.
pub fn serving(state: &ClusterState, obs: &Observations, role: &RoleName) -> bool {
    service(state, obs, role).is_some_and(|service| service.serving)
}

/// Whether all roles that a role needs, directly or through others, are known to serve.
pub(crate) fn are_dependencies_serving(
    state: &ClusterState,
    obs: &Observations,
    role: &RoleName,
) -> bool {
    let Some(spec) = state.spec.roles.get(role) else { return false };
    let serves =
        |needed| serving(state, obs, needed) && are_dependencies_serving(state, obs, needed);
    spec.after.iter().all(serves)
}

/// Returns the health of one role, or `None` if there is no such role or it is being removed.
pub fn service(state: &ClusterState, obs: &Observations, role: &RoleName) -> Option<Service> {
    let spec = state.spec.roles.get(role).filter(|spec| !spec.removed)?;
    let members_with = |health: SlotHealth| -> Vec<u32> {
        let slots =
            state.slots_of(role).filter(|(id, slot)| assess(state, obs, id, slot) == health);
        slots.map(|(_, slot)| slot.member_id).collect()
    };
    let healthy_members = members_with(SlotHealth::Serving);
    let unknown_members = members_with(SlotHealth::Unknown);
    let healthy = healthy_members.len();

    let wanted = match state.spec.groups.get(&spec.group) {
        // A worker that boots or leaves is normal. Only too few or failed ones are not.
        Some(workers) if spec.group == Group::Workers => {
            let served = |(id, slot): &(&SlotId, &Slot)| slot.initialized && !state.is_surplus(id);
            state.slots_of(role).filter(served).count().max(healthy).max(workers.min as usize)
        }
        _ => state.wanted(role) as usize,
    };

    // The majority of an ensemble is counted over its voters: new members do not vote yet, dead
    // ones do.
    let voters = find_voters(state, obs, role);
    let needed = match &voters {
        Some(voters) => voters.len() / 2 + 1,
        None => count_needed(spec.membership, spec.fencing, wanted),
    };
    let count_votes = |members: &[u32]| {
        members.iter().filter(|id| voters.as_ref().is_none_or(|voters| voters.contains(id))).count()
    };
    let counted = count_votes(&healthy_members);

    Some(Service {
        role: role.clone(),
        wanted,
        placed: state.slots_of(role).filter(|(_, slot)| slot.holder.is_some()).count(),
        healthy,
        unknown: unknown_members.len(),
        tolerates: counted.saturating_sub(needed),
        serving: counted >= needed,
        may_serve: counted + count_votes(&unknown_members) >= needed,
    })
}

/// Kubernetes shows the pods of a dead node as ready for a while, so the node must be heard too.
pub fn is_pod_healthy(state: &ClusterState, obs: &Observations, pod: &ObservedPod) -> bool {
    let node = pod.node.as_ref().and_then(|id| state.nodes.get_key_value(id));
    pod.ready && node.is_some_and(|(id, node)| node.is_live() && obs.is_heard(id))
}

/// Returns the health of the services that run as pods. One healthy pod is enough to serve.
pub fn workloads(state: &ClusterState, obs: &Observations) -> impl Iterator<Item = Service> {
    obs.workloads.iter().map(|(name, workload)| {
        let healthy = workload.pods.iter().filter(|pod| is_pod_healthy(state, obs, pod)).count();
        let serving = healthy >= workload.wanted.min(1);
        Service {
            role: name.clone(),
            wanted: workload.wanted,
            placed: workload.pods.iter().filter(|pod| pod.node.is_some()).count(),
            healthy,
            unknown: 0,
            tolerates: healthy.saturating_sub(1),
            serving,
            may_serve: serving,
        }
    })
}

/// Returns the voters of an ensemble, as just read or as recorded in the log.
fn find_voters(state: &ClusterState, obs: &Observations, role: &RoleName) -> Option<BTreeSet<u32>> {
    if state.spec.roles.get(role)?.membership != Membership::ZooKeeper {
        return None;
    }
    let observed = obs.zookeeper.as_ref().map(|observed| observed.voters.keys().copied().collect());
    observed
        .or_else(|| Some(state.ensembles.get(role)?.voters.clone()))
        .filter(|voters: &BTreeSet<u32>| !voters.is_empty())
}

/// Less free space on a node's disk raises an alarm. ZooKeeper and Kafka exit when they cannot
/// write, and a broker has a segment of 128 MiB for each partition.
pub const LOW_DISK_BYTES: u64 = 2 << 30;

/// Returns one alarm for all nearly full disks, because a local region's nodes share one disk.
pub fn low_disks(state: &ClusterState, obs: &Observations) -> Option<Alarm> {
    let free = |id: &NodeId| Some((obs.nodes.get(id)?.disk_free_bytes?, id.clone()));
    let low: BTreeSet<_> =
        state.nodes.keys().filter_map(free).filter(|(free, _)| *free < LOW_DISK_BYTES).collect();
    let (free_bytes, node) = low.first()?.clone();
    let kind =
        AlarmKind::LowDisk { node, free_mib: free_bytes >> 20, others: low.len() as u64 - 1 };
    Some(Alarm::new(CLUSTER, kind))
}

/// Returns the problem that a slot reports in the fact `alarm` of its probe.
pub fn reported_alarm(obs: &Observations, id: &SlotId, slot: &Slot) -> Option<AlarmKind> {
    let text = obs.slot(id, slot.generation)?.facts.get("alarm")?;
    (!text.is_empty()).then(|| AlarmKind::Reported { text: ExternalText::new(text) })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Coordinators {
    pub wanted: usize,
    pub reachable: usize,
}

/// Returns how many instances, whichever they are, can fail at the same time while every quorum
/// remains. Roles without a quorum are restarted elsewhere within seconds.
pub fn tolerates(state: &ClusterState, obs: &Observations, coordinators: Coordinators) -> usize {
    let quorums = state
        .spec
        .roles
        .iter()
        .filter(|(_, role)| role.fencing == Fencing::Quorum && role.pref > 0);
    let services = quorums.filter_map(|(name, _)| Some(service(state, obs, name)?.tolerates));
    let spare = coordinators.reachable.saturating_sub(coordinators.wanted / 2 + 1);
    services.chain([spare]).min().unwrap_or(0)
}

/// Returns the roles, each after those that it needs, because their failure explains its own.
pub(crate) fn sort_roles_by_dependency(state: &ClusterState) -> Vec<(&RoleName, &RoleSpec)> {
    // The recursion ends, because a spec with a cycle is refused.
    fn measure_depth(state: &ClusterState, role: &RoleSpec) -> usize {
        let needed = role.after.iter().filter_map(|name| state.spec.roles.get(name));
        needed.map(|role| 1 + measure_depth(state, role)).max().unwrap_or(0)
    }

    let mut roles: Vec<_> = state.spec.roles.iter().collect();
    roles.sort_by_cached_key(|(_, role)| measure_depth(state, role));
    roles
}

/// How serious a problem is, and a sentence about it.
type Reason = (Health, String);

/// Returns the health, and a sentence for each reason. A screen shows few, so causes come first:
/// problems of instances, then those of services. Each part begins with the most serious.
pub fn evaluate_health(
    state: &ClusterState,
    obs: &Observations,
    coordinators: Coordinators,
    brake: &Brake,
) -> (Health, Vec<String>) {
    let mut causes = check_instances(state, obs, coordinators, brake);
    let mut effects = check_services(state, obs);
    // Busy CPUs are no problem as long as the services are healthy.
    if !effects.is_empty() {
        causes.extend(check_cpus(state, obs));
    }
    causes.sort_by_key(|(health, _)| Reverse(*health));
    effects.sort_by_key(|(health, _)| Reverse(*health));

    let (healths, reasons): (Vec<_>, Vec<_>) = causes.into_iter().chain(effects).unzip();
    (healths.into_iter().max().unwrap_or(Health::Healthy), reasons)
}

fn check_instances(
    state: &ClusterState,
    obs: &Observations,
    coordinators: Coordinators,
    brake: &Brake,
) -> Vec<Reason> {
    let mut reasons = Vec::new();
    let mut report = |health: Health, reason: String| reasons.push((health, reason));

    let Coordinators { wanted, reachable } = coordinators;
    let quorum = wanted / 2 + 1;
    let counts = format!("{reachable} of {wanted} coordinators are reachable");
    if reachable < quorum {
        report(Health::QuorumLost, format!("only {counts}, so the cluster cannot be changed"));
    } else if reachable == quorum && wanted > 1 {
        report(Health::NoTolerance, format!("{counts}; one more failure loses the quorum"));
    } else if reachable < wanted {
        report(Health::Degraded, counts);
    }

    for (lifecycle, problem) in [
        (Lifecycle::Lost, "lost and being terminated"),
        (Lifecycle::Fenced, "terminated; the slots are moving"),
        (Lifecycle::Draining, "draining"),
    ] {
        let affected = state.nodes.iter().filter(|(_, node)| {
            let leaves_as_planned = node.group == Group::Workers && node.leaving.is_some();
            node.lifecycle == lifecycle && !leaves_as_planned
        });
        if let Some(reason) = describe_nodes(affected.map(|(id, _)| id), problem) {
            report(Health::Degraded, reason);
        }
    }
    let nodes = state.nodes_of(Group::Core).count();
    if let Some(core) = state.groups.get(&Group::Core).filter(|core| nodes < core.size as usize) {
        report(Health::Degraded, format!("core has {nodes} of {} nodes", core.size));
    }

    for (id, node) in state.nodes.iter().filter(|(_, node)| node.is_live()) {
        for suspicion in checks::list_suspicions(state, obs, id) {
            report(Health::Degraded, suspicion);
        }
        // Full disks are reported below, even before their grace time is over.
        if let Some(fault) = node.fault.as_ref().filter(|fault| fault.symptom != Symptom::DiskFull)
        {
            report(Health::Degraded, format!("node {id} is faulty: {}", fault.symptom));
        }
    }
    let full_nodes = state.nodes.keys().filter(|id| obs.root_disk(id).is_full());
    if let Some(reason) = describe_nodes(full_nodes, "out of space on the root disk") {
        report(Health::Degraded, reason);
    }
    if let Some(alarm) = low_disks(state, obs) {
        report(Health::Degraded, alarm.to_string());
    }
    for alarm in checks::find_alarms(state, obs) {
        report(Health::Degraded, alarm.to_string());
    }
    if let Some(reason) = brake.reason() {
        let is_core = matches!(brake, Brake::On { group: Group::Core, .. });
        let health = if is_core { Health::NoTolerance } else { Health::Degraded };
        report(health, format!("the brake is on: {reason}"));
    }
    reasons
}

/// From this load on, a node has no CPU time to spare. A sample rarely shows the full 1000.
const SATURATED_CPU_PERMILLE: u32 = 950;

pub(crate) fn is_saturated(obs: &Observations, id: &NodeId) -> bool {
    obs.nodes.get(id).is_some_and(|node| node.cpu_used_permille >= SATURATED_CPU_PERMILLE)
}

/// Names the nodes on which probes fail while the CPUs are saturated.
fn check_cpus(state: &ClusterState, obs: &Observations) -> Option<Reason> {
    let is_live = |id: &NodeId| state.nodes.get(id).is_some_and(|node| node.is_live());
    let failing =
        state.slots.iter().filter(|(id, slot)| obs.phase(id, slot.generation) == Phase::Unhealthy);
    let holders: BTreeSet<_> = failing.filter_map(|(_, slot)| slot.holder.as_ref()).collect();
    let overloaded = holders.into_iter().filter(|id| is_live(id) && is_saturated(obs, id));
    let reason = describe_nodes(overloaded, "at full CPU load, and probes fail there")?;
    Some((Health::Degraded, reason))
}

/// Makes one sentence for all nodes with a problem, so that they do not hide other reasons.
fn describe_nodes<'a>(
    mut nodes: impl Iterator<Item = &'a NodeId>,
    problem: &str,
) -> Option<String> {
    let first = nodes.next()?;
    Some(match nodes.count() {
        0 => format!("node {first} is {problem}"),
        others => format!("node {first} and {others} more are {problem}"),
    })
}

fn check_services(state: &ClusterState, obs: &Observations) -> Vec<Reason> {
    let mut reasons = Vec::new();
    let mut report = |health: Health, reason: String| reasons.push((health, reason));

    for (role, spec) in sort_roles_by_dependency(state) {
        let Some(service) = service(state, obs, role) else { continue };
        let needs_quorum = service.wanted > 0 && spec.fencing == Fencing::Quorum;
        let mut counts = format!("{} of {} {role} healthy", service.healthy, service.wanted);
        if service.unknown > 0 {
            counts.push_str(&format!(", {} unknown", service.unknown));
        }

        let min = spec.min as usize;
        if !service.serving && service.may_serve {
            report(if needs_quorum { Health::NoTolerance } else { Health::Degraded }, counts);
        } else if !service.serving && needs_quorum {
            report(Health::QuorumLost, format!("{counts}; it has no quorum"));
        } else if !service.serving {
            report(Health::Degraded, format!("{counts}; it does not serve"));
        } else if needs_quorum && service.tolerates == 0 && service.wanted > 1 {
            // A spec with one member asks for no redundancy.
            report(Health::NoTolerance, format!("{counts}; one more failure stops it"));
        } else if service.healthy < min && min > 1 {
            report(Health::Degraded, format!("{counts}; at least {min} are needed"));
        } else if service.healthy < service.wanted {
            report(Health::Degraded, counts);
        }
    }

    for Service { role, healthy, wanted, .. } in workloads(state, obs) {
        if healthy < wanted {
            report(Health::Degraded, format!("{healthy} of {wanted} {role} pods healthy"));
        }
    }
    for (id, slot) in &state.slots {
        if let Some(alarm) = reported_alarm(obs, id, slot) {
            report(Health::Degraded, format!("{id}: {alarm}"));
        }
    }
    reasons
}
