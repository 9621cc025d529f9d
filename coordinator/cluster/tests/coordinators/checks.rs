//! What follows if a check fails on a coordinator.

use vp_cluster::{
    Check, Doubt, Doubts, ExternalText, Need, Observations, ObservedCoordinator, Symptom,
    checks::{FAILED_ROUNDS, find_alarms},
    coordinators::membership::{Repair, plan_repair},
};

use super::Group;

/// The coordinators with these numbers cannot reach S3. Each has a zone of its own.
fn observe(failing: &[u32], has_passed: bool) -> Observations {
    let coordinators = (1..=3).map(|number| {
        let error = ExternalText::new("no answer");
        let doubt = Doubt { failures: FAILED_ROUNDS, has_passed, error };
        let doubts = failing.contains(&number).then_some((Check::Reach(Need::S3), doubt));
        let zone = number.to_string().as_str().into();
        ObservedCoordinator { zone, answers: true, doubts: Some(Doubts::from_iter(doubts)) }
    });
    Observations { coordinators: coordinators.collect(), ..Observations::default() }
}

#[test]
fn only_a_follower_whose_check_alone_has_begun_to_fail_is_terminated() {
    let symptom = Symptom::S3Unreachable;
    let terminate = Repair::Terminate { slot: 2, instance: "i-2".into(), symptom };
    for (failing, has_passed, repair) in [
        (&[2][..], true, Some(terminate)),
        (&[2], false, None),
        (&[1], true, Some(Repair::StepDown)),
        (&[2, 3], true, None),
    ] {
        let group = Group::of(3);
        let obs = observe(failing, has_passed);
        assert_eq!(plan_repair(&group.state, &obs, &group.seen_by_leader()), repair);
        assert_eq!(find_alarms(&group.state, &obs).len(), 1);
    }
}

#[test]
fn a_faulty_coordinator_stays_while_the_majority_needs_it() {
    let mut group = Group::of(3);
    group.observe(3, false, 0);
    assert_eq!(plan_repair(&group.state, &observe(&[2], true), &group.seen_by_leader()), None);
}
