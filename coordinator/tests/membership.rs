//! Replacing a dead coordinator, and members without a vote, on a simulated network (`nodes`).

use std::{net::SocketAddr, sync::Arc, time::Duration};

use raft::StateRole;
use tokio::sync::watch;
use vp_cluster::{
    MemberId, MemberState,
    apply::{coordinators::build_first_state, version::LATEST},
    coordinators::membership::Step,
};
use vp_common::ports::COORDINATOR_PORT;
use vp_coordinator::{
    controllers::membership::{entry, follow},
    raft::{Config, Task, peers::Network},
    trust::Trust,
};
use vp_pki::Authority;

use crate::nodes::{Cluster, Running, Wire, slots, write};

#[test]
fn the_successor_of_a_dead_coordinator_gets_a_snapshot_and_then_a_vote() {
    for victim in 1..=3 {
        let mut cluster = Cluster::of(3);
        cluster.write_many(80);
        assert_eq!(cluster.replace(victim), 4);
        let voters: Vec<u64> = (1..=4).filter(|id| *id != victim).collect();
        cluster.run_until("the successor votes", |cluster| cluster.agrees(&voters));
        let leader = cluster.leader().unwrap();
        let members = &cluster.state(leader).coordinators.members;
        assert_eq!(members.keys().map(|id| id.0).collect::<Vec<_>>(), voters);
        assert!(members.values().all(|member| member.state == MemberState::Voter));
        // The successor and one other member are a majority.
        let other = voters.iter().find(|id| **id != 4 && **id != leader).unwrap();
        cluster.nodes.remove(other);
        cluster.write_many(3);
    }
}

#[test]
fn a_follower_whose_snapshots_were_dropped_gets_another_one() {
    let mut cluster = Cluster::of(3);
    let follower = cluster.leader().unwrap() % 3 + 1;
    cluster.nodes.remove(&follower);
    cluster.write_many(80);
    cluster.wire.drop_snapshots = 3;
    cluster.start(follower);
    cluster.run_until("it has caught up", |cluster| cluster.agrees(&[1, 2, 3]));
    assert_eq!(cluster.wire.drop_snapshots, 0, "too few snapshots were sent");
}

/// Whether a member ever becomes a candidate in ten election timeouts without a leader.
fn campaigns((node, _): Running) -> bool {
    let (handle, mut task) = Task::new(node, Wire::default());
    (0..10 * Config::default().election_ticks).any(|_| {
        // Its connections report this when the process of its leader has ended.
        handle.report_peer_exited(handle.status().leader);
        handle.campaign();
        assert!(task.run_once(true).unwrap());
        task.node().raw().raft.state != StateRole::Follower
    })
}

#[test]
fn a_member_without_a_vote_never_becomes_a_candidate() {
    let mut cluster = Cluster::of(5);
    let campaigns = |cluster: &mut Cluster, id| campaigns(cluster.nodes.remove(&id).unwrap());
    cluster.start(9);
    assert!(!campaigns(&mut cluster, 9), "it has an id and has received nothing yet");

    let leader = cluster.leader().unwrap();
    let [removed, victim, follower] = [0, 1, 2].map(|offset| (leader + offset) % 5 + 1);
    let remove = Step::Change { promote: [].into(), remove: [MemberId(removed)].into() };
    cluster.nodes.get_mut(&leader).unwrap().0.propose_change(entry(&remove)).unwrap();
    cluster.run_until("it knows that it was removed", |cluster| {
        !cluster.nodes[&removed].0.group().conf.voters.contains(&removed)
    });
    assert!(!campaigns(&mut cluster, removed), "it was removed");

    // The successor stays a learner, because the leader takes only the first step.
    let learner = cluster.replace(victim);
    cluster.take_step();
    for _ in 0..100 {
        cluster.tick();
        cluster.deliver();
    }
    assert!(cluster.nodes[&learner].0.group().conf.learners.contains(&learner));
    assert!(!campaigns(&mut cluster, learner), "it is a learner");
    assert!(campaigns(&mut cluster, follower), "a voter does");
}

#[test]
fn a_request_that_is_repeated_after_its_leader_died_is_applied_once() {
    for fuse in 0..14 {
        let mut cluster = Cluster::of(3);
        let append = |cluster: &mut Cluster| cluster.append(Some("r"), write("requested"));
        cluster.fuse = Some(fuse);
        assert!(append(&mut cluster));
        cluster.deliver();
        cluster.fuse = None;
        // The client has no answer, whether the leader died or not.
        cluster.run_until("it is proposed again", append);
        cluster.deliver();
        cluster.run_until("equal states", |cluster| cluster.agrees(&[1, 2, 3]));
        for (id, (_, state)) in &cluster.nodes {
            let state = state.borrow();
            let applied = state.events.iter().filter(|event| event.subject == "requested").count();
            assert_eq!(applied, 1, "fuse {fuse}, member {id}");
        }
    }
}

#[tokio::test]
async fn a_removed_member_continues_for_those_that_do_not_know_it_yet() {
    let mut state = build_first_state(slots(&[1, 2, 3]), LATEST);
    state.coordinators.members.remove(&MemberId(3));
    let own = SocketAddr::from(([127, 37, 8, 73], COORDINATOR_PORT));
    let trust = Arc::new(Trust::new(Authority::create("test").unwrap(), 73, own.ip()).unwrap());
    let network = Network::new("test".to_owned(), 3, own, trust);
    let (_kept, states) = watch::channel(Arc::new(state));
    let follows = follow(network, MemberId(3), states);
    let ended = tokio::time::timeout(Duration::from_millis(300), follows).await;
    assert!(ended.is_err(), "it ended, which ends the process");
}
