//! Tests of a drill's measurements on small clusters.

use serde_json::json;
use vp_cluster::Proof;
use vp_proto::status::Lifecycle::{Fenced, Lost, Ready};
use vp_proto::status::{GroupStatus, Health, ServiceStatus};

use super::*;

fn slot(index: u32, generation: u64, instance: &str, phase: Phase) -> SlotStatus {
    SlotStatus {
        slot: format!("kafka-{index}"),
        role: "kafka".to_owned(),
        generation,
        instance: Some(instance.to_owned()),
        phase,
        ..Default::default()
    }
}

fn node(id: &str, lifecycle: Lifecycle) -> NodeStatus {
    NodeStatus { instance: id.to_owned(), lifecycle, ..Default::default() }
}

fn cluster(health: Health, nodes: &[(&str, Lifecycle)], slots: Vec<SlotStatus>) -> ClusterStatus {
    let coordinators = (1..=3).map(|id| CoordinatorStatus {
        id,
        reachable: true,
        leader: id == 1,
        ..Default::default()
    });
    ClusterStatus {
        leader: Some(1),
        health,
        coordinators: coordinators.collect(),
        nodes: nodes.iter().map(|(id, lifecycle)| node(id, *lifecycle)).collect(),
        slots,
        ..Default::default()
    }
}

fn start_drill() -> Recovery {
    let before = cluster(
        Health::Healthy,
        &[("i-1", Ready), ("i-2", Ready)],
        vec![slot(1, 10, "i-1", Phase::Healthy)],
    );
    Recovery::new(Target::from_node(&before.nodes[0], &before), &before, false)
}

#[test]
fn a_cluster_that_has_not_noticed_the_failure_is_not_restored() {
    let mut recovery = start_drill();

    let slots = vec![slot(1, 10, "i-1", Phase::Healthy)];
    recovery.on_status(100, &cluster(Health::Healthy, &[("i-1", Ready), ("i-2", Ready)], slots));
    assert!(!recovery.is_over());
    assert_eq!(
        recovery.report().missing[0],
        "the cluster has not noticed that the instance is gone"
    );
}

#[test]
fn a_recovery_has_stages_and_ends_when_the_replacement_has_joined() {
    let mut recovery = start_drill();

    let slots = vec![slot(1, 10, "i-1", Phase::Healthy)];
    recovery.on_status(1_000, &cluster(Health::Degraded, &[("i-1", Lost), ("i-2", Ready)], slots));
    recovery.on_terminated(1_500);

    let slots = vec![slot(1, 20, "i-2", Phase::Waiting)];
    recovery
        .on_status(2_000, &cluster(Health::Degraded, &[("i-1", Fenced), ("i-2", Ready)], slots));
    assert_eq!(recovery.describe_stage(), "fenced; 1 of 1 slots placed, 0 healthy");

    let slots = vec![slot(1, 20, "i-2", Phase::Starting)];
    recovery.on_status(3_000, &cluster(Health::Degraded, &[("i-2", Ready)], slots));

    let slots = vec![slot(1, 20, "i-2", Phase::Healthy)];
    recovery.on_status(5_000, &cluster(Health::Healthy, &[("i-2", Ready)], slots));
    assert!(!recovery.is_over(), "one node of two is not as before");
    assert_eq!(
        recovery.describe_stage(),
        "healthy; 1 of 2 nodes are ready: the replacement has not joined"
    );

    let slots = vec![slot(1, 20, "i-2", Phase::Healthy)];
    recovery.on_status(7_000, &cluster(Health::Healthy, &[("i-2", Ready), ("i-3", Ready)], slots));

    let report = recovery.report();
    let times = [
        report.detected_ms,
        report.terminated_ms,
        report.fenced_ms,
        report.placed_ms,
        report.healthy_ms,
        report.restored_ms,
    ];
    assert_eq!(times, [1_000, 1_500, 2_000, 2_000, 5_000, 7_000].map(Some));
    assert_eq!(
        report.slots[0].started_ms,
        Some(3_000),
        "from there on it was the role's own start"
    );
    assert_eq!(report.missing, Vec::<String>::new());
}

#[test]
fn a_lost_leader_is_detected_when_another_one_leads_and_is_missing_until_it_returns() {
    let before = cluster(Health::Healthy, &[("i-2", Ready)], vec![]);
    let mut recovery =
        Recovery::new(Target::from_coordinator(&before.coordinators[0]), &before, false);

    let mut after = cluster(Health::NoTolerance, &[("i-2", Ready)], vec![]);
    after.leader = Some(2);
    after.coordinators[0].leader = false;
    after.coordinators[0].reachable = false;
    after.coordinators[1].leader = true;
    recovery.on_status(3_000, &after);

    let report = recovery.report();
    assert_eq!(
        (report.detected_ms, report.led_ms, report.restored_ms),
        (Some(3_000), Some(3_000), None)
    );
    assert_eq!(report.missing[0], "2 of 3 coordinators are reachable");
}

#[test]
fn events_contain_the_proof_and_come_before_the_next_status() {
    let mut recovery = start_drill();
    let event = |subject: &str, kind: EventKind| {
        let mut fields = json!(kind).as_object().cloned().expect("an object");
        let kind = serde_json::from_value(fields.remove("kind").expect("a tag")).expect("a code");
        Event { subject: subject.to_owned(), kind, fields, ..Default::default() }
    };
    recovery.on_event(900, &event("i-9", EventKind::NodeLost { silent_ms: 900 }));
    assert_eq!(recovery.report().detected_ms, None, "another node's loss is not ours");
    recovery.on_event(1_200, &event("i-1", EventKind::NodeFenced { confirmed_by: None }));
    let proof = Proof::InstanceTerminated { node: "i-1".into() };
    recovery.on_event(1_300, &event("kafka-1", EventKind::SlotUnassigned(proof.clone())));

    let report = recovery.report();
    assert_eq!((report.detected_ms, report.fenced_ms), (Some(1_200), Some(1_200)));
    assert_eq!(
        report.terminated_ms,
        Some(1_200),
        "EC2 had reported the termination before the event"
    );
    recovery.on_terminated(1_900);
    assert_eq!(recovery.report().terminated_ms, Some(1_200), "the drill's own check came later");
    assert_eq!(report.slots[0].proof, Some(proof.to_string()));
}

#[test]
fn a_lost_node_without_proof_is_not_restored_even_when_its_replacement_has_joined() {
    let mut recovery = start_drill();
    let moved = vec![slot(1, 20, "i-2", Phase::Healthy)];
    let nodes = [("i-1", Lost), ("i-2", Ready), ("i-3", Ready)];
    recovery.on_status(4_000, &cluster(Health::Healthy, &nodes, moved.clone()));
    assert_eq!(
        recovery.report().missing,
        ["there is no proof yet that the old instance is terminated"]
    );
    recovery.on_status(
        5_000,
        &cluster(Health::Healthy, &[("i-1", Fenced), ("i-2", Ready), ("i-3", Ready)], moved),
    );
    assert_eq!(recovery.report().restored_ms, Some(5_000));
}

#[test]
fn a_drill_waits_neither_for_per_node_slots_nor_for_nodes_that_are_no_longer_wanted() {
    let nodes = [("i-1", Ready), ("i-2", Ready)];
    let mut before = cluster(Health::Healthy, &nodes, vec![slot(1, 10, "i-1", Phase::Healthy)]);
    before.services =
        vec![ServiceStatus { role: "kafka".to_owned(), per_node: true, ..Default::default() }];
    let mut recovery = Recovery::new(Target::from_node(&before.nodes[0], &before), &before, false);
    for (size, is_over) in [(2, false), (1, true)] {
        let mut after = cluster(Health::Healthy, &nodes[1..], Vec::new());
        after.groups = vec![GroupStatus { size, ..Default::default() }];
        recovery.on_status(100, &after);
        assert_eq!(recovery.is_over(), is_over);
    }
}
