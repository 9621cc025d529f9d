//! Builds the answer to `vpctl status`.

use vp_cluster::{
    ClusterState, Fencing, Node, NodeId, Observations, Slot, SlotId,
    checks::find_failed_need,
    groups,
    health::{self, Coordinators},
};
use vp_proto::status::{
    ClusterStatus, CoordinatorStatus, Health, NodeStatus, PodStatus, RepairPause, ServiceStatus,
    SlotStatus,
};

use super::{group, scaling, wire::wire_code};
use crate::{
    leader::{Leader, control::ClusterReport},
    raft,
};

/// `raft` is from when `state` was read, so that an old copy never names a leader elected since.
pub fn describe_cluster(
    leader: &Leader,
    raft: &raft::Status,
    state: &ClusterState,
    report: &ClusterReport,
    coordinators: Vec<CoordinatorStatus>,
) -> ClusterStatus {
    let obs = leader.observations();
    let age_ms = leader.raft.age_ms();

    // Without reports from agents, every service would seem to have failed.
    let only_leader = "only the leader knows the health of slots and nodes";
    let (health, reasons) = if raft.leads() {
        let reachable = coordinators.iter().filter(|coordinator| coordinator.reachable).count();
        let counted = Coordinators { wanted: coordinators.len(), reachable };
        let (health, reasons) = report.evaluate_health(state, &obs, counted);
        (wire_code(health), reasons)
    } else if raft.leader == 0 {
        (Health::QuorumLost, vec!["no coordinator leads".to_owned(), only_leader.to_owned()])
    } else {
        let age = age_ms.map_or("of unknown age".into(), |ms| format!("that may be {ms} ms old"));
        (Health::Unknown, vec![format!("a copy {age}: {only_leader}")])
    };

    let pods = describe_pods(state, &obs);
    let unhealthy = groups::find_unhealthy_nodes(state, &obs);
    let nodes = state.nodes.iter().map(|(id, node)| {
        describe_node(leader, state, id, node, &pods, raft.leads() && unhealthy.contains(id))
    });
    let mut nodes: Vec<NodeStatus> = nodes.collect();
    nodes.sort_by(|a, b| (&a.group, &a.zone).cmp(&(&b.group, &b.zone)));

    let slots = state.slots.iter().map(|(id, slot)| describe_slot(leader, state, &obs, id, slot));
    let moves = state.slots.iter().filter_map(|(id, slot)| match &slot.holder {
        Some(holder) => slot.releasing.then(|| format!("{id} is leaving {holder}")),
        None => Some(format!("{id} waits for a node")),
    });
    let alarms = report.alarms.iter().map(|alarm| format!("[{}] {alarm}", alarm.kind.code()));

    ClusterStatus {
        cluster: leader.settings.user_data.cluster.clone(),
        health,
        reasons,
        revision: state.revision.0,
        term: raft.term,
        leader: group::find_number(state, raft.leader),
        coordinators,
        groups: scaling::statuses(leader, state, &obs),
        nodes,
        services: describe_services(state, &obs, raft.leads()),
        slots: slots.collect(),
        pods,
        moves: moves.collect(),
        alarms: alarms.collect(),
        repair_pause: state
            .repair_pause
            .as_ref()
            .map(|pause| RepairPause { by: pause.by.clone(), until_unix_ms: pause.until_unix_ms }),
        answered_by: Some(u64::from(leader.settings.me.id)),
        age_ms: age_ms.unwrap_or(u64::MAX),
    }
}

fn describe_node(
    leader: &Leader,
    state: &ClusterState,
    id: &NodeId,
    node: &Node,
    pods: &[PodStatus],
    unhealthy: bool,
) -> NodeStatus {
    let view = leader.sessions.view(id);
    let pods = pods.iter().filter(|pod| pod.instance.as_ref() == Some(&id.0));
    NodeStatus {
        instance: id.0.clone(),
        address: node.address.clone(),
        zone: node.zone.0.clone(),
        instance_type: node.instance_type.clone(),
        group: node.group.to_string(),
        leaving: node.why_leaving().map(wire_code),
        lifecycle: wire_code(node.lifecycle),
        unhealthy,
        cordoned: node.cordoned,
        kept: node.kept,
        session: node.session.0,
        silent_ms: view.has_session.then_some(view.silent_ms),
        cpu_used_permille: view.measures.map(|measures| measures.cpu_used_permille),
        memory_used_bytes: view.measures.map(|measures| measures.memory_used_bytes),
        memory_total_bytes: view.measures.map(|measures| measures.memory_total_bytes),
        disk_free_bytes: view.measures.map(|measures| measures.disk_free_bytes),
        agent_rss_bytes: view.measures.map(|measures| measures.agent_rss_bytes),
        agent_version: node.agent_version.clone(),
        slots: state.held_by(id).map(|(slot, _)| slot.to_string()).collect(),
        pods: pods.map(|pod| pod.app.clone()).collect(),
    }
}

pub fn describe_slot(
    leader: &Leader,
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
    slot: &Slot,
) -> SlotStatus {
    let holder = state.holder(slot);
    let mut report = holder
        .and_then(|(node, _)| leader.sessions.report(node, id))
        .filter(|report| report.generation == slot.generation.0)
        .filter(|_| obs.slot(id, slot.generation).is_some())
        .unwrap_or_default();

    // A process may answer its probe although it cannot do its work.
    if let Some(finding) = find_failed_need(state, obs, id, slot) {
        let symptom = finding.check.symptom().describe_slot();
        report.message = format!("{symptom} ({})", finding.doubt.error);
        if report.phase() == vp_proto::v1::Phase::Healthy {
            report.set_phase(vp_proto::v1::Phase::Unhealthy);
        }
    }

    SlotStatus {
        slot: id.to_string(),
        role: id.role.to_string(),
        generation: slot.generation.0,
        member_id: slot.member_id,
        instance: slot.holder.as_ref().map(ToString::to_string),
        zone: holder.map(|(_, node)| node.zone.0.clone()),
        volume: slot.volume.as_ref().map(|volume| volume.id.0.clone()),
        phase: report.phase(),
        message: report.message,
        pid: (report.pid != 0).then_some(report.pid),
        restarts: report.restarts,
        facts: report.facts.into_iter().collect(),
        last_proof: slot.proof.as_ref().map(ToString::to_string),
        releasing: slot.releasing,
    }
}

fn describe_services(state: &ClusterState, obs: &Observations, leads: bool) -> Vec<ServiceStatus> {
    let roles = state.spec.roles.keys().filter_map(|name| health::service(state, obs, name));
    let services = roles.chain(health::workloads(state, obs)).map(|service| {
        let role = state.spec.roles.get(&service.role);
        ServiceStatus {
            role: service.role.0,
            wanted: service.wanted,
            placed: service.placed,
            healthy: leads.then_some(service.healthy),
            unknown: leads.then_some(service.unknown),
            tolerates: leads.then_some(service.tolerates),
            serving: leads.then_some(service.serving),
            fencing: role.map_or(Fencing::Disposable, |role| role.fencing).to_string(),
            per_node: role.is_some_and(|role| role.per_node),
        }
    });
    let mut services: Vec<ServiceStatus> = services.collect();
    services.sort_by(|a, b| a.role.cmp(&b.role));
    services
}

fn describe_pods(state: &ClusterState, obs: &Observations) -> Vec<PodStatus> {
    let pods = obs.workloads.iter().flat_map(|(service, workload)| {
        workload.pods.iter().map(|pod| PodStatus {
            name: pod.name.clone(),
            namespace: pod.namespace.clone(),
            service: service.0.clone(),
            app: pod.app.clone(),
            instance: pod.node.as_ref().map(ToString::to_string),
            healthy: health::is_pod_healthy(state, obs, pod),
            message: pod.message.clone(),
        })
    });
    pods.collect()
}

#[cfg(test)]
mod tests {
    use vp_cluster::ObservedWorkload;

    use super::*;

    #[test]
    fn only_the_leader_says_whether_a_service_serves() {
        let mut obs = Observations::default();
        obs.workloads.insert("web".into(), ObservedWorkload { wanted: 2, pods: Vec::new() });
        let describe = |leads| {
            let web = describe_services(&ClusterState::default(), &obs, leads).remove(0);
            (web.healthy, web.tolerates, web.serving)
        };

        assert_eq!(describe(true), (Some(0), Some(0), Some(false)));
        assert_eq!(describe(false), (None, None, None));
    }
}
