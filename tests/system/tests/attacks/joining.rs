//! Attacks on enrolment: false requests, and claims to be another instance.

use tonic::Code;
use vp_chaos::{
    coordinators::{CLUSTER, NODES_GROUP, zone},
    region::Instance,
};
use vp_coordinator::api::limits::{ENROLMENTS, UNAUTHENTICATED_REFUSALS};
use vp_pki::{Name, Rank, request::KeyAndCsr};
use vp_proto::v1::EnrollRequest;
use vp_system_tests::cluster::Agent;

use super::{assert_refused, attack};

#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn a_false_request_is_refused_without_a_call_to_ec2_and_causes_few_events() {
    attack(async |cluster| {
        let agent = Agent::launch(cluster, "i-false");
        let other = Agent::launch(cluster, "i-other");
        let request = agent.enroll_request(&agent.key());
        let with_name = |name| EnrollRequest {
            certificate_request: KeyAndCsr::new(&name).unwrap().der().to_vec(),
            ..request.clone()
        };
        let address = other.address.to_string();
        for (reason, request) in [
            ("i-other", with_name(Name::node(CLUSTER, "i-other"))),
            ("request is for", with_name(Name::node("prod", "i-false"))),
            ("request is for", with_name(Name::coordinator(CLUSTER, 1))),
            ("request is for", with_name(Name::operator(CLUSTER, Rank::Admin, "i-false"))),
            ("prod", EnrollRequest { cluster: "prod".into(), ..request.clone() }),
            ("the call comes from", EnrollRequest { address, ..request.clone() }),
        ] {
            let answer = cluster.enroll(agent.address, request).await;
            assert_refused(answer, Code::PermissionDenied, reason);
        }
        let large = EnrollRequest { cluster: "x".repeat(1 << 20), ..request.clone() };
        assert_refused(cluster.enroll(agent.address, large).await, Code::OutOfRange, "");

        for number in 0..30 {
            let instance_id = format!("i-false{number}");
            let request = EnrollRequest { instance_id, ..request.clone() };
            assert!(cluster.enroll(agent.address, request).await.is_err());
        }
        assert_eq!(cluster.region.asked("i-false"), 0);
        let events = cluster.admin.must_succeed(&["-o", "json", "events"]).unwrap();
        let refused = events.lines().filter(|event| event.contains("join_refused")).count();
        let most = UNAUTHENTICATED_REFUSALS.burst as usize;
        assert!((1..=most).contains(&refused), "{events}");
    });
}

#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn one_address_causes_few_calls_to_ec2_and_uses_up_no_other_instances_limit() {
    attack(async |cluster| {
        let thief = Agent::launch(cluster, "i-thief");
        let victim = Agent::launch(cluster, "i-victim");
        let address = thief.address.to_string();
        let request = EnrollRequest { address, ..victim.enroll_request(&victim.key()) };
        let tries = 4 * ENROLMENTS.burst;
        for _ in 0..tries {
            assert!(cluster.enroll(thief.address, request.clone()).await.is_err());
        }
        assert!(cluster.region.asked("i-victim") < (tries / 2).into());
        victim.enroll(cluster).await;
    });
}

#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn an_instance_that_ec2_does_not_report_as_running_in_the_nodes_group_is_refused() {
    attack(async |cluster| {
        let agent = Agent::launch(cluster, "i-dead");
        let request = agent.enroll_request(&agent.key());
        let enroll = async |reason| {
            let answer = cluster.enroll(agent.address, request.clone()).await;
            assert_refused(answer, Code::PermissionDenied, reason);
        };
        for (address, group, state, reason) in [
            (agent.address, NODES_GROUP, "stopped", "not running"),
            (agent.address, NODES_GROUP, "terminated", "not running"),
            (agent.address, "another-group", "running", "another-group"),
            (cluster.unused_address(1), NODES_GROUP, "running", "EC2 says the address"),
        ] {
            let group = group.to_owned();
            cluster.region.put(&agent.id, Instance { address, zone: zone(1), group, state });
            enroll(reason).await;
        }
        cluster.region.forget(&agent.id);
        enroll("knows no instance").await;
        let events = cluster.admin.must_succeed(&["-o", "json", "events"]).unwrap();
        assert!(events.contains("EC2 says the instance is stopped"), "{events}");
    });
}

#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn a_copied_request_gives_no_certificate_and_does_not_keep_its_owner_out() {
    attack(async |cluster| {
        let victim = Agent::launch(cluster, "i-victim");
        let copied = victim.enroll_request(&victim.key());
        // More often than one address may ask.
        for _ in 0..20 {
            let answer = cluster.enroll(cluster.unused_address(1), copied.clone()).await;
            assert_refused(answer, Code::PermissionDenied, "the call comes from");
        }
        // With a forged source address, the victim is called back, and has another key.
        let answer = victim.enroll_with(cluster, &victim.key(), copied).await;
        assert_refused(answer, Code::PermissionDenied, "does not have the key of the request");
        victim.enroll(cluster).await;
    });
}
