//! Only a fresh report counts. A member without one is neither healthy nor lost.

use vp_cluster::{
    Action, Command, Fault, Fencing, Membership, Phase, Spec, Symptom,
    failure_detector::{Brake, suspected_after_ms},
    health::{Coordinators, Health, evaluate_health, service, tolerates},
    symptoms::DEADLINE_MS,
};

use crate::fixture::{Fixture, LEASE_MS, role, slot, spec, spec_with};

const ALL: Coordinators = Coordinators { wanted: 3, reachable: 3 };

/// The node of `zookeeper-1` is drained, and that member is about to be released.
fn draining() -> Fixture {
    let mut fixture = Fixture::with_spares();
    fixture.drain("i-3");
    assert!(fixture.releases("zookeeper-1"));
    fixture
}

#[test]
fn a_report_counts_until_its_node_is_suspect() {
    for (extra_ms, healthy, unknown, tolerated) in [(0, 3, 0, 1), (1, 2, 1, 0)] {
        let mut fixture = Fixture::healthy();
        fixture.heartbeat("i-4", fixture.obs.now_ms - suspected_after_ms(LEASE_MS) - extra_ms);

        let zookeeper = service(&fixture.state, &fixture.obs, &"zookeeper".into()).unwrap();
        assert_eq!((zookeeper.healthy, zookeeper.unknown), (healthy, unknown));
        assert_eq!(tolerates(&fixture.state, &fixture.obs, ALL), tolerated);
    }
}

#[test]
fn a_new_leader_reports_no_lost_quorum_and_stops_nothing() {
    let mut fixture = draining();
    fixture.state.spec.roles.get_mut(&"zookeeper".into()).unwrap().min = 3;
    fixture.obs.slots.clear();

    let (health, reasons) = evaluate_health(&fixture.state, &fixture.obs, ALL, &Brake::Off);
    assert_eq!(health, Health::NoTolerance);
    assert!(reasons.contains(&"0 of 3 zookeeper healthy, 3 unknown".to_owned()), "{reasons:?}");
    assert_eq!(fixture.alarms(), []);
    assert_eq!(fixture.plan(), []);
}

fn check_member_stays((change, gate): (fn(&mut Fixture), &str)) {
    let mut fixture = draining();
    change(&mut fixture);
    assert!(!fixture.releases("zookeeper-1"));
    fixture.assert_gate(gate);
}

table! { check_member_stays:
    a_member_stays_while_another_is_silent => (|s| s.silence([4]), "OtherMemberUnhealthy"),
    a_member_stays_while_ec2_has_not_confirmed_the_end_of_another =>
        (|s| s.lose("i-4"), "OtherMemberUnhealthy"),
    an_unknown_member_is_not_stopped => (|s| s.silence([3]), "NoFreshReport"),
    a_member_that_waits_for_an_election_stays => (
        |s| {
            s.lose("i-4");
            ["zookeeper-1", "zookeeper-3"].iter().for_each(|id| s.set_phase(id, Phase::Unhealthy));
            s.record_faults();
            s.wait(10 * DEADLINE_MS);
        },
        "OtherMemberUnhealthy",
    ),
}

#[test]
fn a_member_that_is_known_not_to_serve_may_stop_beside_a_lost_one() {
    for phase in [Phase::Backoff, Phase::Waiting] {
        let mut fixture = draining();
        fixture.lose("i-4");
        fixture.set_phase("zookeeper-1", phase);
        assert!(fixture.releases("zookeeper-1"), "{phase:?}");
    }
}

#[test]
fn no_slot_is_placed_on_a_silent_or_faulty_node() {
    let changes: [fn(&mut Fixture); 2] = [
        |s| s.silence([8]),
        |s| {
            let fault = Some(Fault { symptom: Symptom::DiskFull, slot: None });
            s.ok(Command::SetFault { node: "i-8".into(), fault });
        },
    ];
    let assignment = Action::Assign { slot: slot("kafka-3"), node: "i-8".into(), member_id: 3 };
    for change in changes {
        let mut fixture = Fixture::with_spares();
        fixture.fence("i-3");
        assert!(fixture.plan().contains(&assignment));

        change(&mut fixture);
        assert!(!fixture.plan().contains(&assignment));
    }
}

#[test]
fn the_only_voter_does_not_stop_while_two_joiners_wait_for_their_votes() {
    let mut spec = spec_with("zookeeper", 1);
    spec.roles.retain(|name, _| name.0 == "zookeeper");
    let mut fixture = Fixture::of(spec, "abca");
    fixture.settle();
    fixture.scale("zookeeper", 3);
    fixture.apply_plan();
    for id in ["zookeeper-2", "zookeeper-3"] {
        fixture.attach_volume(id);
        fixture.start(id);
    }

    fixture.drain(&fixture.holder("zookeeper-1").0);
    assert!(!fixture.releases("zookeeper-1"));
}

#[test]
fn a_fixed_quorum_of_two_is_refused_because_neither_member_could_ever_stop() {
    let roles = [("etcd".into(), role(2, Fencing::Quorum, Membership::None, true))].into();
    let mut fixture = Fixture::of(spec(), "");
    fixture.refuses(Command::SetSpec { spec: Spec { roles, ..spec() } }, "BadSpec(EvenVoters");
}
