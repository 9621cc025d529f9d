//! Changes of the coordinators' group whose leader dies or is removed meanwhile, on a simulated
//! network (`nodes`).

use std::collections::BTreeSet;

use vp_cluster::{MemberId, coordinators::membership::Step};
use vp_coordinator::controllers::membership::entry;

use crate::nodes::{Cluster, write};

/// The leader dies after 0, 3, 6 and so on messages of the change: the other members complete it
/// and lose no acknowledged write.
#[test]
fn a_dead_coordinator_is_replaced_whenever_the_leader_dies() {
    let mut died = 0;
    for fuse in (0..180).step_by(3) {
        let mut cluster = Cluster::of(5);
        assert!(cluster.write("before"));
        let victim = cluster.leader().unwrap() % 5 + 1;
        assert_eq!(cluster.replace(victim), 6);

        cluster.fuse = Some(fuse);
        let voters: Vec<u64> = (1..=6).filter(|id| *id != victim).collect();
        cluster.becomes(&voters, &format!("{voters:?} vote (fuse {fuse})"));
        died += usize::from(cluster.fuse.is_none());

        cluster.fuse = None;
        cluster.run_until("a write after it", |cluster| cluster.write("after"));
    }
    assert!(died >= 15, "the leader died in {died} runs only");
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
