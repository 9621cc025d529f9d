//! Attacks with the certificate of a coordinator: false claims of an instance that wants to join,
//! and messages that no honest member sends.

use prost_raft::Message as _;
use raft::eraftpb::{Message, MessageType::*};
use tonic::{Code, Request};
use vp_chaos::{
    coordinators::{CLUSTER, Coordinators, NODES_GROUP, zone},
    region::Instance,
};
use vp_proto::v1::{
    Envelope, IdentifyRequest, JoinRequest, coordinators_client::CoordinatorsClient,
    peers_client::PeersClient,
};
use vp_system_tests::cluster::Agent;

use super::{assert_refused, attack};

#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn a_coordinator_joins_only_with_a_true_claim_and_after_its_predecessor_is_terminated() {
    attack(async |cluster| {
        let claim = |instance: &Agent| JoinRequest {
            cluster: CLUSTER.to_owned(),
            cluster_id: cluster.coordinators.cluster_id().to_owned(),
            coordinator: 2,
            instance_id: instance.id.clone(),
            address: instance.address.to_string(),
            max_apply_version: 1,
        };
        let join = async |certificate, request: JoinRequest| {
            let own = cluster.coordinators.root().authority.coordinator(certificate).unwrap();
            let from = cluster.unused_address(1);
            let channel = cluster.connect(cluster.leader, from, Some(&own)).await.unwrap();
            CoordinatorsClient::new(channel).join(request).await
        };
        let node = Agent::launch(cluster, "i-node");
        let successor = Agent::launch(cluster, "i-successor");
        let address = successor.address;
        let group = Coordinators::group(1);
        let instance = Instance { address, zone: zone(2), group, state: "running" };
        cluster.region.put(&successor.id, instance);
        let request = claim(&successor);
        for (certificate, request, reason) in [
            (3, request.clone(), "is for coordinator 3"),
            (9, JoinRequest { coordinator: 9, ..request.clone() }, "9 is not configured"),
            (2, JoinRequest { cluster_id: "core#0".into(), ..request.clone() }, "restored"),
            (2, JoinRequest { cluster: "prod".into(), ..request.clone() }, "prod"),
            (2, claim(&node), NODES_GROUP),
        ] {
            assert_refused(join(certificate, request).await, Code::PermissionDenied, reason);
        }
        assert_refused(join(2, request).await, Code::FailedPrecondition, "as terminated");
    });
}

#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn messages_that_no_honest_member_sends_are_refused() {
    attack(async |cluster| {
        let own = cluster.coordinators.root().authority.coordinator(2).unwrap();
        let peer = async || {
            let to = cluster.coordinators.address(0);
            let from = cluster.unused_address(1);
            let channel = cluster.connect(to, from, Some(&own)).await.unwrap();
            PeersClient::new(channel).max_encoding_message_size(64 << 20)
        };
        let ours = cluster.coordinators.cluster_id();

        let message = |from, msg_type, term| {
            Message { from, to: 1, msg_type, term, ..Default::default() }.encode_to_vec()
        };
        let envelope = |message| Envelope { cluster: ours.to_owned(), from: 2, to: 1, message };
        let vote = |from| message(from, MsgRequestVote as i32, 1);
        let denied = Code::PermissionDenied;
        let invalid = Code::InvalidArgument;
        for (envelope, code, reason) in [
            (Envelope { cluster: "prod".into(), ..envelope(vote(2)) }, denied, "this is member 1"),
            (Envelope { to: 3, ..envelope(vote(2)) }, denied, "this is member 1"),
            (Envelope { from: 9000, ..envelope(vote(9000)) }, denied, "9000 is not a member"),
            (Envelope { from: 1, ..envelope(vote(1)) }, denied, "1 is not a member"),
            (envelope(vote(3)), denied, "do not match the envelope"),
            (envelope(message(2, MsgAppend as i32, u64::MAX)), denied, "term"),
            // raft-rs panics on a type that it does not know.
            (envelope(message(2, 77, 1)), invalid, "not a raft message"),
            (envelope(vec![0; 16 << 20]), Code::OutOfRange, ""),
        ] {
            let answer = peer().await.send(tokio_stream::iter([envelope])).await;
            assert_refused(answer, code, reason);
        }
        // Peers may not propose, and some types a member sends only to itself.
        let local = [MsgHup, MsgBeat, MsgCheckQuorum, MsgUnreachable, MsgSnapStatus];
        for kind in [MsgPropose, MsgReadIndex, MsgTransferLeader].into_iter().chain(local) {
            let envelopes = tokio_stream::iter([envelope(message(2, kind as i32, 1))]);
            assert_refused(peer().await.send(envelopes).await, denied, "");
        }

        let foreign = IdentifyRequest { cluster: "prod".to_owned() };
        assert_refused(peer().await.identify(foreign).await, denied, ours);
        let mut large = Request::new(IdentifyRequest { cluster: ours.to_owned() });
        large.metadata_mut().insert("x-large", "v".repeat(40_000).parse().unwrap());
        peer().await.identify(large).await.unwrap_err();
    });
}
