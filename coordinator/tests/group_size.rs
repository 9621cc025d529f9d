//! Changes of the coordinators' group whose leader dies or is removed meanwhile, on a simulated
//! network (`nodes`).

use std::collections::BTreeSet;

use vp_cluster::{MemberId, coordinators::membership::Step};
use vp_coordinator::controllers::membership::entry;

use crate::nodes::{Cluster, write};

/// The leader dies after 0, 3, 6 and so on up to `messages` messages of a change: the other members
/// complete it and lose no acknowledged write. `change` starts it, sets the fuse and returns the
/// new voters.
fn check_change(founders: u64, messages: usize, change: impl Fn(&mut Cluster, usize) -> Vec<u64>) {
    let mut died = 0;
    for fuse in (0..messages).step_by(3) {
        let mut cluster = Cluster::of(founders);
        assert!(cluster.write("before"));
        let voters = change(&mut cluster, fuse);
        cluster.becomes(&voters, &format!("{voters:?} vote (fuse {fuse})"));
        died += usize::from(cluster.fuse.is_none());
        cluster.fuse = None;
        cluster.run_until("a write after it", |cluster| cluster.write("after"));
    }
    assert!(died >= 15, "the leader died in {died} runs only");
}

#[test]
fn three_coordinators_become_five_whenever_the_leader_dies() {
    check_change(3, 120, |cluster, fuse| {
        // The new members need a snapshot.
        cluster.write_many(40);
        cluster.fuse = Some(fuse);
        cluster.set_coordinators(&[1, 2, 3, 4, 5]);
        cluster.join(4);
        cluster.join(5);
        vec![1, 2, 3, 4, 5]
    });
}

#[test]
fn slow_five_coordinators_become_three_whenever_the_leader_dies() {
    for with_leader in [false, true] {
        check_change(5, 90, |cluster, fuse| {
            let (_, rest) = cluster.split(with_leader);
            cluster.fuse = Some(fuse);
            cluster.set_coordinators(&rest);
            rest
        });
    }
}

#[test]
fn a_dead_coordinator_is_replaced_whenever_the_leader_dies() {
    check_change(5, 180, |cluster, fuse| {
        let victim = cluster.leader().unwrap() % 5 + 1;
        assert_eq!(cluster.replace(victim), 6);
        cluster.fuse = Some(fuse);
        (1..=6).filter(|id| *id != victim).collect()
    });
}

#[test]
fn a_removed_leader_steps_down_and_no_acknowledged_write_is_lost() {
    let mut cluster = Cluster::of(5);
    let leader = cluster.leader().unwrap();
    let remove = Step::Change { promote: BTreeSet::new(), remove: [MemberId(leader)].into() };
    cluster.nodes.get_mut(&leader).unwrap().0.propose_change(entry(&remove)).unwrap();
    // The answers to these entries arrive when the leader is no longer a member.
    for number in 0..3 {
        assert!(cluster.append(None, write(&format!("write {number}"))));
    }
    cluster.deliver();
    assert!(!cluster.nodes[&leader].0.leads(), "member {leader} leads a group without it");
    let acknowledged = cluster.written(leader);
    cluster.nodes.remove(&leader);
    cluster.run_until("another member leads", |cluster| cluster.write("after"));
    let next = cluster.leader().unwrap();
    let lost = &acknowledged - &cluster.written(next);
    assert!(lost.is_empty(), "{lost:?}");
    assert!(!cluster.nodes[&next].0.group().conf.voters.contains(&leader));
}

#[test]
fn if_only_removed_members_know_a_change_and_the_leader_dies_the_others_complete_it() {
    let mut cluster = Cluster::of(5);
    assert!(cluster.write("before"));
    let leader = cluster.leader().unwrap();
    let (removed, rest) = cluster.split(false);
    cluster.set_coordinators(&rest);
    // Until the leader, and nobody else, has left the joint configuration.
    let mut was_joint = false;
    let mut has_left = |cluster: &Cluster| {
        let is_joint = !cluster.nodes[&leader].0.group().conf.voters_outgoing.is_empty();
        was_joint |= is_joint;
        was_joint && !is_joint
    };
    for _ in 0..2000 {
        cluster.tick();
        while !has_left(&cluster) && cluster.deliver_one() {}
        if has_left(&cluster) {
            break;
        }
        cluster.take_step();
    }
    assert!(has_left(&cluster), "the group has not become three");
    cluster.wire.queue.retain(|message| !rest.contains(&message.to));
    cluster.deliver();
    let knows = |id: &u64| cluster.state(*id).coordinators.members.len() == 3;
    assert!(removed.iter().all(knows), "the removed members know it");
    assert!(!rest.iter().any(|id| *id != leader && knows(id)), "the others do not");
    cluster.nodes.remove(&leader);
    cluster.becomes(&rest, "two of three continue");
}
