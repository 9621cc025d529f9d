//! Health, how many more failures each service tolerates, and alarms.
use crate::fixture::{Fixture, slot, spec};
use vp_cluster::{
    Alarm, AlarmKind, CLUSTER, Generation, Group, ObservedPod, ObservedWorkload, Phase,
    alarms::{ALARM_DELAY_MS, record_unhealthy},
    failure_detector::Brake,
    groups::FIRST_START_ALARM_DELAY_MS,
    health::{
        Coordinators, Health, LOW_DISK_BYTES, Service, evaluate_health, service, serving, tolerates,
    },
    symptoms::CRASH_LOOP_EXITS,
};

const ALL: Coordinators = Coordinators { wanted: 3, reachable: 3 };

/// The health, and how many instances may fail.
fn health(s: &Fixture, coordinators: Coordinators) -> (Health, usize) {
    let health = evaluate_health(&s.state, &s.obs, coordinators, &Brake::Off).0;
    (health, tolerates(&s.state, &s.obs, coordinators))
}

#[test]
fn unreachable_coordinators_reduce_the_health() {
    let s = Fixture::healthy();
    for (wanted, reachable, expected) in [
        (3, 3, (Health::Healthy, 1)),
        (3, 2, (Health::NoTolerance, 0)),
        (3, 1, (Health::QuorumLost, 0)),
        (5, 5, (Health::Healthy, 1)),
        (5, 4, (Health::Degraded, 1)),
        (5, 3, (Health::NoTolerance, 0)),
        (5, 2, (Health::QuorumLost, 0)),
        (1, 1, (Health::Healthy, 0)),
        (1, 0, (Health::QuorumLost, 0)),
    ] {
        let actual = health(&s, Coordinators { wanted, reachable });
        assert_eq!(actual, expected, "{reachable} of {wanted}");
    }
}

#[test]
fn unhealthy_slots_reduce_the_health_most_if_they_are_members_of_a_quorum() {
    for (ids, expected) in [
        (&["zookeeper-1"][..], (Health::NoTolerance, 0)),
        (&["zookeeper-1", "zookeeper-2"][..], (Health::QuorumLost, 0)),
        (&["kafka-1"][..], (Health::NoTolerance, 0)), // min.insync.replicas is 2
        (&["kafka-1", "kafka-3"][..], (Health::QuorumLost, 0)),
        (&["worker-1"][..], (Health::Degraded, 1)),
        (&["worker-1", "worker-2"][..], (Health::Degraded, 1)),
        (&["spark-driver-1"][..], (Health::Degraded, 1)),
    ] {
        let mut s = Fixture::healthy();
        ids.iter().for_each(|id| s.set_phase(id, Phase::Unhealthy));
        assert_eq!(health(&s, ALL), expected, "{ids:?}");
    }
}

#[test]
fn a_pod_counts_only_if_it_is_ready_on_a_live_node() {
    for (node, ready, expected) in [
        ("i-1", true, Health::Healthy),
        ("i-1", false, Health::Degraded),
        ("i-gone", true, Health::Degraded),
    ] {
        let mut s = Fixture::healthy();
        let pods = vec![ObservedPod { node: Some(node.into()), ready, ..ObservedPod::default() }];
        s.obs.workloads.insert("web".into(), ObservedWorkload { wanted: 1, pods });
        assert_eq!(health(&s, ALL).0, expected, "{node} {ready}");
    }
}

#[test]
fn a_slot_that_was_reassigned_or_must_stop_is_not_healthy() {
    let mut s = Fixture::healthy();
    s.fence(&s.holder("spark-driver-1").0);
    s.lose_disk("kafka-1");
    s.apply_plan();
    assert!(
        !serving(&s.state, &s.obs, &"spark-driver".into()),
        "the report is of the old generation"
    );
    let role = "kafka".into();
    let expected = Service {
        role,
        wanted: 3,
        placed: 3,
        healthy: 2,
        unknown: 0,
        tolerates: 0,
        serving: true,
        may_serve: true,
    };
    assert_eq!(service(&s.state, &s.obs, &"kafka".into()), Some(expected));
}

#[test]
fn the_reasons_name_nodes_that_are_not_ready_and_the_brake() {
    let mut s = Fixture::healthy();
    s.drain("i-1");
    s.lose("i-2");
    s.fence("i-4");
    let (health, reasons) = evaluate_health(&s.state, &s.obs, ALL, &Brake::Off);
    let about_nodes = reasons.iter().filter(|reason| reason.starts_with("node "));
    assert_eq!((health, about_nodes.count()), (Health::NoTolerance, 3), "{reasons:?}");
    let s = Fixture::healthy();
    let brake = Brake::On { group: Group::Core, silent: 3, of: 5, zones: Vec::new() };
    let (health, reasons) = evaluate_health(&s.state, &s.obs, ALL, &brake);
    assert_eq!(health, Health::NoTolerance);
    assert!(reasons[0].contains("3 of 5 nodes of core"));
}

#[test]
fn the_most_serious_reason_is_first_and_a_node_comes_before_its_roles() {
    let mut s = Fixture::healthy();
    s.observed_slot("spark-driver-1").generation = Generation(0);
    s.drain("i-1");
    let brake = Brake::On { group: Group::Core, silent: 3, of: 5, zones: Vec::new() };
    let (_, reasons) = evaluate_health(&s.state, &s.obs, ALL, &brake);
    assert_eq!(reasons.len(), 3, "{reasons:?}");
    for (reason, start) in reasons.iter().zip(["the brake", "node i-1", "0 of 1 spark-driver"]) {
        assert!(reason.starts_with(start), "{reasons:?}");
    }
}

#[test]
fn under_overload_causes_come_before_their_effects() {
    let mut s = Fixture::healthy();
    s.obs.nodes.values_mut().for_each(|node| node.cpu_used_permille = 1000);
    assert_eq!(health(&s, ALL).0, Health::Healthy, "busy CPUs alone are no problem");

    for id in ["kafka-1", "kafka-2", "zookeeper-1", "zookeeper-2"] {
        s.set_phase(id, Phase::Unhealthy);
    }
    s.observed_slot("spark-driver-1")
        .facts
        .insert("alarm".to_owned(), "a job is stalled".to_owned());
    let (health, reasons) = evaluate_health(&s.state, &s.obs, ALL, &Brake::Off);
    assert_eq!(health, Health::QuorumLost);
    assert!(reasons[0].contains("more are at full CPU load"), "{reasons:?}");
    let effects = [
        "1 of 3 zookeeper healthy; it has no quorum",
        "1 of 3 kafka healthy; it has no quorum",
        "spark-driver-1: a job is stalled",
    ];
    assert_eq!(reasons[1..], effects);

    s.observed_node("i-1").disk_free_bytes = Some(0);
    alarms_after(&mut s, 0);
    let alarms = alarms_after(&mut s, ALARM_DELAY_MS);
    let subjects: Vec<_> = alarms.iter().map(|alarm| alarm.subject.as_str()).collect();
    assert_eq!(subjects, [CLUSTER, "zookeeper", "kafka", "spark-driver-1"]);
}

// Alarms. `zookeeper_rules.rs` has the one for too few members, in rule 9.

#[test]
fn a_process_that_exits_again_and_again_is_an_alarm() {
    let mut s = Fixture::healthy();
    s.observed_slot("kafka-1").consecutive_exits = CRASH_LOOP_EXITS - 1;
    assert_eq!(s.alarms(), []);
    s.observed_slot("kafka-1").consecutive_exits = CRASH_LOOP_EXITS;
    let kind = AlarmKind::CrashLoop { node: s.holder("kafka-1"), exits: CRASH_LOOP_EXITS };
    assert_eq!(s.alarms(), [Alarm { subject: "kafka-1".to_owned(), kind }]);
    s.observed_slot("kafka-1").generation = Generation(0);
    assert_eq!(s.alarms(), [], "the report is of an old generation");
}

#[test]
fn a_nearly_full_disk_is_an_alarm_and_the_cluster_is_degraded() {
    let mut s = Fixture::healthy();
    s.observed_node("i-1").disk_free_bytes = Some(LOW_DISK_BYTES);
    assert_eq!((s.alarms(), health(&s, ALL).0), (vec![], Health::Healthy));
    s.observed_node("i-2").disk_free_bytes = Some(LOW_DISK_BYTES - 1);
    s.observed_node("i-3").disk_free_bytes = Some(0);
    let kind = AlarmKind::LowDisk { node: "i-3".into(), free_mib: 0, others: 1 };
    let alarm = Alarm { subject: CLUSTER.to_owned(), kind };
    assert_eq!((s.alarms(), health(&s, ALL).0), (vec![alarm], Health::Degraded));
}

#[test]
fn a_problem_that_a_slot_reports_is_an_alarm_and_the_cluster_is_degraded() {
    let mut s = Fixture::healthy();
    s.observed_slot("spark-driver-1").facts.insert("alarm".to_owned(), String::new());
    assert_eq!((s.alarms(), health(&s, ALL).0), (vec![], Health::Healthy));
    s.observed_slot("spark-driver-1")
        .facts
        .insert("alarm".to_owned(), "a job is stalled".to_owned());
    let alarms: Vec<String> = s.alarms().iter().map(ToString::to_string).collect();
    assert_eq!(alarms, ["spark-driver-1: a job is stalled"]);
    assert_eq!(evaluate_health(&s.state, &s.obs, ALL, &Brake::Off), (Health::Degraded, alarms));
}

/// The alarms after this time.
fn alarms_after(s: &mut Fixture, ms: u64) -> Vec<Alarm> {
    s.wait(ms);
    let mut since_ms = s.obs.unhealthy_since_ms.clone();
    record_unhealthy(&s.state, &s.obs, &mut since_ms);
    s.obs.unhealthy_since_ms = since_ms;
    s.alarms()
}

#[test]
fn an_unhealthy_slot_is_an_alarm_after_a_delay_which_is_longer_before_its_first_start() {
    for id in ["zookeeper-1", "kafka-1", "worker-1", "spark-driver-1"] {
        let mut s = Fixture::healthy();
        s.set_phase(id, Phase::Unhealthy);
        assert_eq!(alarms_after(&mut s, 0), [], "{id}");
        assert_eq!(alarms_after(&mut s, ALARM_DELAY_MS - 1), [], "{id}");
        let kind = AlarmKind::NotServing { slot: slot(id), node: Some(s.holder(id)), others: 0 };
        let alarm = Alarm { subject: slot(id).role.to_string(), kind };
        assert_eq!(alarms_after(&mut s, 1), [alarm]);
        s.set_phase(id, Phase::Healthy);
        assert_eq!(alarms_after(&mut s, 0), [], "{id}");
    }
    let mut s = Fixture::of(spec(), "abcab");
    assert_eq!(alarms_after(&mut s, 0), []);
    assert_eq!(alarms_after(&mut s, FIRST_START_ALARM_DELAY_MS - 1), []);
    let alarms = alarms_after(&mut s, 1);
    let kind = AlarmKind::NotServing { slot: slot("kafka-1"), node: None, others: 2 };
    assert_eq!((alarms.len(), &alarms[4].kind), (5, &kind));
}
