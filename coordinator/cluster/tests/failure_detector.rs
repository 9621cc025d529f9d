//! When a node is declared lost, when its instance is terminated, and what proves that it is. The
//! brake has tests of its own (`brake`).
use std::collections::BTreeMap;

use crate::fixture::{Fixture, spec};
use vp_cluster::{
    Command, Ec2State, Group, NodeId,
    failure_detector::{
        EVICTION_WINDOW_MS, detect_failures, pause_detector::PauseDetector, record_lost_nodes,
        to_terminate,
    },
};

type SetTime = fn(&mut Fixture, u64);

const LEADER_BEGINS: [SetTime; 2] =
    [|s, at_ms| s.obs.leading_since_ms = at_ms, |s, at_ms| s.obs.running_since_ms = at_ms];

/// The lease is 4000 ms. Clock drift and a margin add 290 ms.
#[test]
fn a_node_is_lost_when_all_its_leases_have_expired_while_the_leader_ran() {
    let contacts: [SetTime; 2] = [
        |s, at_ms| s.observed_node("i-1").last_heartbeat_ms = Some(at_ms),
        |s, at_ms| s.observed_node("i-1").last_ack_ms = Some(at_ms),
    ];
    for last_contact in contacts.into_iter().chain(LEADER_BEGINS) {
        for (ms, lost) in [(4000, 0), (4290, 0), (4291, 1)] {
            let mut s = Fixture::of(spec(), "a");
            s.heartbeat("i-1", 0);
            last_contact(&mut s, 100_000 - ms);
            assert_eq!(s.newly_lost().len(), lost, "{ms} ms");
        }
    }
}

#[test]
fn a_new_or_resumed_leader_terminates_no_instance_before_a_lease_has_passed() {
    let mut s = Fixture::with_silent("abcab", 1);
    s.lose("i-1");
    for leader_begins in LEADER_BEGINS {
        for (ms, terminated) in [(4290, 0), (4291, 1)] {
            let mut s = s.clone();
            leader_begins(&mut s, 100_000 - ms);
            assert_eq!(to_terminate(&s.state, &s.obs).len(), terminated, "{ms} ms");
        }
    }
}

#[test]
fn a_node_that_expires_after_a_pause_of_the_leader_has_a_gate() {
    let mut s = Fixture::with_silent("abcab", 1);
    s.obs.running_since_ms = s.obs.now_ms;
    let gates = format!("{:?}", detect_failures(&s.state, &s.obs).gates);
    assert!(gates.contains("LeaderPaused"), "{gates}");
}

/// Observations of nodes that are not in the state are ignored.
#[test]
fn only_a_nodes_own_heartbeats_count() {
    let mut s = Fixture::of(spec(), "abcab");
    for outsider in ["a", "i-0", "i-1x", "i-3x", "i-9", "z"] {
        s.heartbeat(outsider, 0);
    }
    s.heartbeat("i-4x", s.obs.now_ms);
    s.silence([4]);
    s.obs.nodes.remove(&"i-2".into());
    assert_eq!(s.newly_lost(), ["i-4", "i-2"]);
}

#[test]
fn only_a_terminated_instance_is_proof_and_any_other_lost_one_is_terminated() {
    let mut s = Fixture::with_silent("abcab", 1);
    assert_eq!(to_terminate(&s.state, &s.obs).len(), 0, "it is not declared lost yet");
    s.lose("i-1");
    for (instance, terminates, is_proof) in [
        (Ec2State::Unknown, 1, false),
        (Ec2State::Pending, 1, false),
        (Ec2State::Running, 1, false),
        (Ec2State::ShuttingDown, 0, false),
        (Ec2State::Terminated, 0, true),
    ] {
        s.observed_node("i-1").instance = instance;
        assert_eq!(to_terminate(&s.state, &s.obs).len(), terminates, "{instance:?}");
        let fenced = is_proof.then(|| Command::NodeFenced { node: "i-1".into() });
        let commands = detect_failures(&s.state, &s.obs).commands;
        assert_eq!(commands, Vec::from_iter(fenced), "{instance:?}");
    }
    s.fence("i-1");
    assert_eq!(detect_failures(&s.state, &s.obs).commands, []);
}

#[test]
fn proof_needs_no_brake_no_rate_limit_and_no_detection_time() {
    let mut s = Fixture::with_silent("abcab", 5);
    s.state.spec.policy.max_evictions_per_minute = 1;
    for id in ["i-1", "i-2"] {
        s.observed_node(id).instance = Ec2State::Terminated;
    }
    let fenced = ["i-1", "i-2"].map(|id| Command::NodeFenced { node: id.into() });
    assert_eq!(detect_failures(&s.state, &s.obs).commands, fenced);
    s.obs.running_since_ms = s.obs.now_ms;
    assert_eq!(detect_failures(&s.state, &s.obs).commands, fenced);
}

#[test]
fn at_most_five_nodes_are_declared_lost_within_a_minute() {
    let mut s = Fixture::with_silent("abcabcabcabcabcabcab", 4);
    s.state.spec.policy.max_evictions_per_minute = 5;
    for (ages_ms, more) in [
        (&[0; 0][..], 4),
        (&[1, 2][..], 3),
        (&[1, 2, 3, 4, 5][..], 0),
        (&[59_999, 1, 2, 3, 4][..], 0),
        (&[60_000, 60_001, 70_000, 80_000, 99_000][..], 4),
    ] {
        let lost =
            |age_ms: &u64| (NodeId(format!("lost-{age_ms}")), (Group::Core, 100_000 - *age_ms));
        s.obs.declared_lost_ms = ages_ms.iter().map(lost).collect();
        assert_eq!(s.newly_lost().len(), more, "{ages_ms:?}");
    }
}

#[test]
fn the_rate_limit_counts_nodes_for_a_minute_and_those_that_a_new_leader_finds_lost() {
    let mut s = Fixture::with_silent("abcab", 1);
    s.lose("i-1");
    let inherited = (NodeId::from("i-1"), (Group::Core, 60_999));
    let removed = (NodeId::from("i-9"), (Group::Core, 1_000));
    let mut lost = BTreeMap::from([removed.clone()]);
    record_lost_nodes(&s.state, &mut lost, 1_000 + EVICTION_WINDOW_MS - 1);
    assert_eq!(lost, [inherited.clone(), removed].into());
    for now_ms in [1_000 + EVICTION_WINDOW_MS, 5 * EVICTION_WINDOW_MS] {
        record_lost_nodes(&s.state, &mut lost, now_ms);
        assert_eq!(lost, [inherited.clone()].into(), "it is still lost, and not counted again");
    }
    s.fence("i-1");
    record_lost_nodes(&s.state, &mut lost, 5 * EVICTION_WINDOW_MS);
    assert_eq!(lost, BTreeMap::new());
}

#[test]
fn a_gap_of_more_than_a_quarter_lease_between_two_ticks_is_a_pause() {
    for (ticks_ms, lease_ms, running_since_ms) in [
        (&[0, 1_000, 2_000, 3_000][..], 4000, 0),
        (&[0, 1_001][..], 4000, 1_001),
        (&[0, 5_000, 5_100, 9_000][..], 4000, 9_000),
        (&[0, 501][..], 2000, 501),
        (&[7_000, 6_000][..], 4000, 0), // the clock goes back
    ] {
        let mut detector = PauseDetector::default();
        let since_ms = ticks_ms.iter().map(|at_ms| detector.record_tick(*at_ms, lease_ms)).last();
        assert_eq!(since_ms, Some(running_since_ms), "{ticks_ms:?}");
    }
}
