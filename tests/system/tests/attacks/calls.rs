//! Attacks with a valid certificate: calls for other kinds of callers, records of other nodes, and
//! too much of everything.

use tokio::task::spawn_blocking;
use tonic::{Code, Status};
use vp_chaos::root::now_s;
use vp_pki::Rank;
use vp_proto::v1::{
    AgentMessage, Heartbeat, Hello, IdentifyRequest, LogPart, Phase, Released, SlotGeneration,
    SlotObservation, SlotRef, StatusRequest, agent_message::Body, agents_client::AgentsClient,
    operators_client::OperatorsClient, peers_client::PeersClient,
};
use vp_system_tests::cluster::{Agent, Session};

use super::{assert_refused, attack, until_ended};

/// The complete table of callers and calls is tested in `api::admission`.
#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn a_node_may_not_call_the_services_of_operators_and_coordinators() {
    attack(async |cluster| {
        let agent = Agent::launch(cluster, "i-caller");
        let own = agent.enroll(cluster).await;
        let channel = cluster.connect(cluster.leader, agent.address, Some(&own)).await.unwrap();
        let status = OperatorsClient::new(channel.clone()).status(StatusRequest::default()).await;
        assert_refused(status, Code::PermissionDenied, "operator's");
        let identify = IdentifyRequest { cluster: cluster.coordinators.cluster_id().to_owned() };
        let identity = PeersClient::new(channel).identify(identify).await;
        assert_refused(identity, Code::PermissionDenied, "coordinator's");
    });
}

#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn a_session_needs_the_newest_certificate_of_its_own_instance() {
    attack(async |cluster| {
        let attacker = Agent::launch(cluster, "i-attacker");
        let own = attacker.enroll(cluster).await;
        let victim = Agent::launch(cluster, "i-victim");
        let old = victim.enroll(cluster).await;
        let mut session = victim.open_session(cluster, &old).await;
        let new = session.keep_alive_during(Box::pin(victim.enroll(cluster))).await;
        session.heartbeat(Vec::new()).await.expect("a new certificate ends no session");
        let replaced = cluster.open_session(victim.address, &old, victim.hello()).await;
        assert_refused(replaced, Code::Unauthenticated, "newer certificate");

        let admin = cluster.coordinators.root().operator(Rank::Admin, "ada", now_s()).unwrap();
        let address = victim.address.to_string();
        for (certificate, hello, reason) in [
            (admin, attacker.hello(), "instance's"),
            (new, victim.hello(), "another address"),
            (own.clone(), victim.hello(), "is for i-attacker"),
            (own.clone(), Hello { address, ..attacker.hello() }, "is for i-attacker"),
            (own, Hello { cluster: "prod".into(), ..attacker.hello() }, "prod"),
        ] {
            let answer = cluster.open_session(attacker.address, &certificate, hello).await;
            assert_refused(answer, Code::PermissionDenied, reason);
        }
    });
}

#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn a_node_can_neither_renew_nor_release_the_slot_of_another_node() {
    attack(async |cluster| {
        // `i-honest` registered first and has the lower id, so this node does not get `idle-1`.
        let mut holder = Session::of_new_agent(cluster, "i-victim").await;
        while holder.assignments.is_empty() {
            holder.heartbeat(Vec::new()).await.unwrap();
        }
        let slot = holder.assignments[0].slot.clone();
        let held = holder.assignments[0].generation;
        let observed = |generation| {
            let slot = slot.clone();
            let phase = Phase::Healthy.into();
            vec![SlotObservation { slot, generation, phase, ..Default::default() }]
        };

        // Only a slot that is to stop can be released, and only a reported one is asked to stop.
        let admin = cluster.admin.clone();
        let scale = spawn_blocking(move || admin.must_succeed(&["scale", "idle", "1"]));
        holder.keep_alive_during(scale).await.unwrap().unwrap();
        while !holder.assignments[0].stop {
            holder.heartbeat(observed(held)).await.unwrap();
        }
        let joining = Box::pin(Session::of_new_agent(cluster, "i-attacker"));
        let mut attacker = holder.keep_alive_during(joining).await;
        for generation in [held, held - 1, 0, u64::MAX] {
            let answer = attacker.heartbeat(observed(generation)).await.unwrap();
            assert_eq!(answer.renewed, [], "generation {generation}");
            let slot = Some(SlotGeneration { slot: slot.clone(), generation });
            let released = AgentMessage { body: Some(Body::Released(Released { slot })) };
            attacker.requests.send(released).await.unwrap();
            holder.heartbeat(Vec::new()).await.unwrap();
        }
        attacker.heartbeat(Vec::new()).await.unwrap();
        let renewed = holder.heartbeat(observed(held)).await.unwrap().renewed;
        assert_eq!(renewed, [SlotGeneration { slot, generation: held }]);
    });
}

#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn a_session_with_too_many_too_large_or_wrong_messages_is_ended() {
    attack(async |cluster| {
        let agent = Agent::launch(cluster, "i-flood");
        let own = agent.enroll(cluster).await;
        let slot = |index| SlotObservation {
            slot: Some(SlotRef { role: "kafka".into(), index }),
            ..Default::default()
        };
        let large = SlotObservation { message: "x".repeat(2 << 20), ..slot(1) };
        let heartbeat = |slots| Some(Body::Heartbeat(Heartbeat { slots, ..Default::default() }));
        // The h2 crate closes a connection with many frames below 256 bytes. That could come
        // before the limit of messages, which is tested here.
        let harmless = LogPart { data: vec![0; 256], ..Default::default() };
        for (body, expected) in [
            (Some(Body::LogPart(harmless)), Some(Code::ResourceExhausted)),
            (heartbeat((0..300).map(slot).collect()), Some(Code::InvalidArgument)),
            (heartbeat(vec![large]), None),
            (Some(Body::Hello(agent.hello())), None),
            (None, None),
        ] {
            let Session { requests, mut answers, .. } = agent.open_session(cluster, &own).await;
            let message = AgentMessage { body };
            tokio::spawn(async move { while requests.send(message.clone()).await.is_ok() {} });
            let end = async {
                loop {
                    match answers.message().await {
                        Ok(Some(_)) => {}
                        Ok(None) => return None,
                        Err(status) => return Some(status),
                    }
                }
            };
            let status = until_ended(end).await;
            if expected.is_some() {
                assert_eq!(status.as_ref().map(Status::code), expected, "{status:?}");
            } else if let Some(status) = status {
                // The limit of messages ends every flood, whatever it consists of.
                assert!(!status.message().contains("too many messages"), "{status:?}");
            }
        }
    });
}

#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn a_stream_that_does_not_begin_with_a_hello_is_ended() {
    attack(async |cluster| {
        let agent = Agent::launch(cluster, "i-silent");
        let own = agent.enroll(cluster).await;
        let channel = cluster.connect(cluster.leader, agent.address, Some(&own)).await.unwrap();
        let mut client = AgentsClient::new(channel);
        let answer = until_ended(client.session(tokio_stream::pending())).await;
        assert_refused(answer, Code::DeadlineExceeded, "no hello");
        let heartbeat = AgentMessage { body: Some(Body::Heartbeat(Heartbeat::default())) };
        let answer = client.session(tokio_stream::iter([heartbeat])).await;
        assert_refused(answer, Code::InvalidArgument, "hello");
    });
}
