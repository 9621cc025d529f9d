//! The brake by zone and cluster, and its release by an operator.
use crate::fixture::{Fixture, LEASE_MS, UNIX_MS, node_in, spec};
use vp_cluster::{
    BrakeHistory, CLUSTER, Command, Ec2State, EventKind, GateReason, Group, NodeId, Observations,
    ObservedCoordinator, Session,
    failure_detector::{
        Brake, detect_failures, expired_after_ms, record_brake, silent_nodes, suspected_after_ms,
        to_terminate,
    },
    reconcile,
};

/// The nodes that are declared lost now, and whether the brake is on.
fn detect(s: &Fixture) -> (Vec<String>, bool) {
    (s.newly_lost(), detect_failures(&s.state, &s.obs).brake != Brake::Off)
}

#[test]
fn the_brake_is_on_if_most_of_the_cluster_or_most_but_not_all_of_a_zone_are_silent() {
    for (zones, silent, lost, on) in [
        // The cluster: at least three nodes, and more than 55 %.
        ("abcab", 2, 2, false),
        ("abcab", 3, 0, true),
        ("abc", 2, 2, false),
        ("abc", 3, 0, true),
        ("aaaaaaaaaaaaaaaaaaaa", 11, 11, false),
        ("aaaaaaaaaaaaaaaaaaaa", 12, 0, true),
        // A zone has the same limits. Nodes of other zones are still declared lost.
        ("aaaaaaaaaabbbbbbbbbb", 5, 5, false),
        ("aaaaaaaaaabbbbbbbbbb", 6, 0, true),
        ("aaaabbbbcccc", 3, 0, true),
        ("aaababbbccccdddd", 4, 1, true),
        // A whole zone is lost, and its nodes are declared lost one after another.
        ("aabbbccc", 2, 2, false),
        ("aaabbbccc", 3, 1, false),
        ("aaabbbccc", 4, 2, false),
        // Two whole zones are not.
        ("aaabbbccc", 6, 0, true),
        ("aaabbbcccdddeeefff", 6, 0, true),
    ] {
        let detection = detect(&Fixture::with_silent(zones, silent));
        assert_eq!((detection.0.len(), detection.1), (lost, on), "{silent} of {zones}");
    }
}

#[test]
fn suspect_nodes_turn_the_brake_on_before_the_first_lease_expires() {
    for (silent_ms, lost, on) in [
        ([2_500, 2_400, 2_001, 100, 100], 0, true),
        ([4_291, 3_900, 3_300, 100, 100], 0, true),
        ([4_291, 2_000, 2_000, 100, 100], 1, false),
        ([4_291, 3_000, 100, 100, 100], 1, false),
        ([4_290, 3_000, 100, 100, 100], 0, false),
    ] {
        let mut s = Fixture::of(spec(), "abcab");
        for (index, ms) in (1..).zip(silent_ms) {
            s.heartbeat(&format!("i-{index}"), s.obs.now_ms - ms);
        }
        let detection = detect(&s);
        assert_eq!((detection.0.len(), detection.1), (lost, on), "{silent_ms:?}");
    }
}

/// The leader's next pass, after `ms` in which only these nodes sent heartbeats.
fn pass_after(s: &mut Fixture, ms: u64, alive: &[&str]) -> (Vec<String>, bool) {
    s.obs.now_ms += ms;
    alive.iter().for_each(|node| s.heartbeat(node, s.obs.now_ms));
    let mut history = s.obs.brake_history.clone();
    record_brake(&s.state, &s.obs, &mut history);
    s.obs.brake_history = history;
    detect(s)
}

#[test]
fn the_brake_stays_on_for_a_detection_time_after_the_first_nodes_have_returned() {
    let mut s = Fixture::with_silent("abcab", 3);
    assert_eq!(pass_after(&mut s, 0, &[]), (vec![], true));
    let alive = ["i-3", "i-4", "i-5"];
    assert_eq!(pass_after(&mut s, expired_after_ms(LEASE_MS), &alive), (vec![], true));
    assert_eq!(pass_after(&mut s, 1, &[]), (vec!["i-1".to_owned(), "i-2".to_owned()], false));
    // A zone has a time of its own.
    let mut s = Fixture::with_silent("abbbbaaacccc", 2);
    let history = s.obs.brake_history.entry(Group::Core).or_default();
    history.zones_exceeded_ms.insert("a".into(), s.obs.now_ms);
    assert_eq!(detect(&s), (vec!["i-2".to_owned()], true));
}

#[test]
fn a_new_leader_gives_the_last_node_to_connect_a_detection_time_of_its_own() {
    let mut s = Fixture::of(spec(), "abcab");
    s.obs.nodes.clear();
    s.obs.leading_since_ms = s.obs.now_ms;
    pass_after(&mut s, suspected_after_ms(LEASE_MS), &[]);
    assert_eq!(
        s.obs.brake_history[&Group::Core],
        BrakeHistory::default(),
        "they may still connect"
    );
    pass_after(&mut s, expired_after_ms(LEASE_MS) - suspected_after_ms(LEASE_MS), &[]);
    let alive = ["i-1", "i-2", "i-3", "i-4"];
    assert_eq!(pass_after(&mut s, 1, &alive), (vec![], true));
    let last = vec!["i-5".to_owned()];
    assert_eq!(pass_after(&mut s, expired_after_ms(LEASE_MS), &alive), (last, false));
}

#[test]
fn a_new_leader_continues_the_brake_even_if_most_nodes_return_at_once() {
    let on = EventKind::BrakeOn { group: Group::Core, silent: 5, of: 5, zones: Vec::new() };
    let alive = ["i-1", "i-2", "i-3", "i-4"];
    let evicted = (vec!["i-5".to_owned()], false);

    for (events, expected) in
        [(vec![on.clone()], (vec![], true)), (vec![on, EventKind::BrakeOff], evicted.clone())]
    {
        let mut s = Fixture::of(spec(), "abcab");
        for event in events {
            s.ok(Command::RecordEvent { subject: CLUSTER.to_owned(), event });
        }
        s.obs.nodes.clear();
        s.obs.leading_since_ms = s.obs.now_ms;

        pass_after(&mut s, suspected_after_ms(LEASE_MS), &[]);
        assert_eq!(pass_after(&mut s, expired_after_ms(LEASE_MS), &alive), expected);
        assert_eq!(pass_after(&mut s, 1, &alive), evicted);
    }
}

#[test]
fn a_terminated_instance_does_not_count_for_the_brake() {
    let mut s = Fixture::with_silent("abcab", 3);
    s.observed_node("i-1").instance = Ec2State::Terminated;
    assert!(!detect(&s).1, "2 of the remaining 4 are silent");
}

#[test]
fn a_zone_is_not_lost_while_its_coordinator_answers() {
    let mut s = Fixture::with_silent("aaabbbccc", 3);
    for (answers, lost) in [(true, 0), (false, 1)] {
        s.obs.coordinators = vec![
            ObservedCoordinator { zone: "a".into(), answers, doubts: None },
            ObservedCoordinator { zone: "b".into(), answers: true, doubts: None },
        ];
        assert_eq!(detect(&s).0.len(), lost);
    }
}

#[test]
fn the_next_node_of_a_lost_zone_waits_until_the_slots_of_the_previous_one_have_moved() {
    let mut s = Fixture::of(spec(), "aaabbbccc");
    s.settle();
    s.silence(1..=3);
    s.lose("i-1");
    s.lose(&s.holder("spark-driver-1").0);
    assert_eq!(s.newly_lost().len(), 0);
    let gates = format!("{:?}", detect_failures(&s.state, &s.obs).gates);
    assert!(gates.contains("ZoneEvacuation"), "{gates}");
    s.apply_plan();
    assert_eq!(s.newly_lost(), ["i-2"]);
}

#[test]
fn lost_instances_are_not_terminated_where_the_brake_is_on() {
    let mut s = Fixture::with_silent("aaababbbccccdddd", 4);
    s.lose("i-1");
    s.lose("i-4");
    assert_eq!(to_terminate(&s.state, &s.obs), [&"i-4".into()]);
    s.heartbeat("i-3", s.obs.now_ms);
    assert_eq!(to_terminate(&s.state, &s.obs), [&"i-1".into(), &"i-4".into()]);
    s.silence(5..=13);
    assert_eq!(to_terminate(&s.state, &s.obs).len(), 0, "the brake is on everywhere");
}

#[test]
fn the_gates_name_the_nodes_that_the_brake_protects() {
    let s = Fixture::with_silent("abcab", 3);
    let gates = detect_failures(&s.state, &s.obs).gates;
    let subjects: Vec<_> = gates.iter().map(|gate| gate.subject.as_str()).collect();
    assert_eq!(subjects, ["i-1", "i-2", "i-3"]);
    let reported = reconcile::reconcile(&s.state, &s.obs).gates;
    assert!(gates.iter().all(|gate| gate.reason == GateReason::BrakeOn && reported.contains(gate)));
}

// The release

/// An operator confirms that the silent nodes are down.
fn released(zones: &str, silent: usize) -> Fixture {
    let mut s = Fixture::with_silent(zones, silent);
    assert!(detect(&s).1);
    let nodes = silent_nodes(&s.state, &s.obs);
    s.ok(Command::ReleaseBrake { by: "ada".to_owned(), nodes });
    s
}

#[test]
fn a_release_is_only_for_the_nodes_that_it_names_and_does_not_change_the_rate_limit() {
    let mut s = released("abcababc", 5);
    let named = ["i-1", "i-2", "i-3", "i-4", "i-5"];
    assert_eq!(s.newly_lost(), named);
    s.silence(6..=8);
    assert!(detect(&s).1, "the other three became silent together");
    assert_eq!(s.newly_lost(), named);
    s.lose("i-1");
    assert_eq!(to_terminate(&s.state, &s.obs), [&"i-1".into()]);
    s.obs.leading_since_ms = s.obs.now_ms;
    assert_eq!(to_terminate(&s.state, &s.obs), [&"i-1".into()], "a new leader does not wait");
    s.obs.leading_since_ms = 0;
    s.state.spec.policy.max_evictions_per_minute = 2;
    assert_eq!(s.newly_lost(), ["i-2", "i-3"]);
}

#[test]
fn a_released_node_that_sends_heartbeats_again_counts_like_any_other() {
    let mut s = released("abcab", 3);
    for (leading_since_ms, running_since_ms) in [(s.obs.now_ms, 0), (0, s.obs.now_ms)] {
        let obs = Observations { leading_since_ms, running_since_ms, ..s.obs.clone() };
        assert_eq!(detect_failures(&s.state, &obs).commands, [], "a new leader is no heartbeat");
    }
    s.heartbeat("i-1", s.obs.now_ms);
    let recovered = Command::NodeRecovered { node: "i-1".into() };
    assert!(detect_failures(&s.state, &s.obs).commands.contains(&recovered));
    s.ok(recovered.clone());
    s.refuses(recovered, "NotInBrakeRelease");
    s.silence([1]);
    assert_eq!(s.newly_lost(), ["i-2", "i-3", "i-1"], "the released ones are first");
}

#[test]
fn a_release_ends_for_a_node_that_registers_again_or_is_terminated() {
    let mut s = released("abcab", 3);
    let release = s.state.brake_release.clone().expect("recorded");
    assert_eq!((release.by.as_str(), release.unix_ms), ("ada", UNIX_MS));
    let nodes = ["i-1", "i-2", "i-3"].map(NodeId::from).to_vec();
    let event = EventKind::BrakeReleased { by: "ada".to_owned(), nodes };
    assert_eq!(s.state.events.back().expect("an event").kind, event);
    s.ok(node_in("i-1", "a"));
    s.fence("i-2");
    let named = &s.state.brake_release.as_ref().expect("one is left").nodes;
    assert_eq!(named.keys().collect::<Vec<_>>(), [&NodeId::from("i-3")]);
    s.fence("i-3");
    assert_eq!(s.state.brake_release, None);
}

#[test]
fn a_release_without_nodes_or_with_an_unknown_node_or_session_is_refused() {
    let mut s = Fixture::with_silent("abcab", 3);
    for (nodes, reason) in [
        (vec![], "NothingToRelease"),
        (vec![("i-1".into(), Session(9999))], "OtherSession"),
        (vec![("i-99".into(), Session(1))], "NoSuchNode"),
    ] {
        let nodes = nodes.into_iter().collect();
        s.refuses(Command::ReleaseBrake { by: "ada".to_owned(), nodes }, reason);
    }
}
