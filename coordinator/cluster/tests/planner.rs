//! Situations and the expected plans. Moves have tests of their own (`moves`).
use std::collections::BTreeSet;

use crate::fixture::{Fixture, slot, spec};
use vp_cluster::{Action, Phase};

#[test]
fn all_slots_are_assigned_and_a_quorum_is_spread_over_the_zones() {
    let mut s = Fixture::of(spec(), "abcab");
    s.settle();
    let zones = ["zookeeper-1", "zookeeper-2", "zookeeper-3"].map(|id| s.zone_of(id));
    assert_eq!(BTreeSet::from(zones).len(), 3);
    assert!(s.state.slots.values().all(|slot| slot.holder.is_some()));
    assert_eq!(s.plan(), [], "nothing is left to do");
}

#[test]
fn a_slot_leaves_a_lost_node_only_if_the_lease_fences_it_and_a_terminated_one_always() {
    for (id, leaves) in [
        ("zookeeper-1", false),
        ("kafka-1", false),
        ("vault-1", false),
        ("worker-1", true),
        ("spark-driver-1", true),
    ] {
        let mut s = Fixture::healthy();
        let holder = s.holder(id);
        s.lose(&holder.0);
        s.apply_plan();
        assert_eq!(s.holder(id) != holder, leaves, "{id}");
        let mut s = Fixture::healthy();
        s.fence(&holder.0);
        s.apply_plan();
        assert_ne!(s.slot(id).holder, Some(holder), "{id}");
    }
}

#[test]
fn a_slot_waits_for_a_node_in_the_zone_of_its_volume_and_then_gives_up_the_volume() {
    let mut s = Fixture::healthy();
    s.fence("i-3");
    s.apply_plan();
    s.obs.waiting_for_disk_since_ms.insert(slot("zookeeper-1"), s.obs.now_ms);
    let abandon = Action::AbandonVolume { slot: slot("zookeeper-1") };
    s.wait(59_999);
    assert!(!s.plan().contains(&abandon));
    s.wait(1);
    assert!(s.plan().contains(&abandon));
    s.set_phase("zookeeper-2", Phase::Unhealthy);
    assert!(!s.plan().contains(&abandon), "the quorum may need the data");
    s.assert_gate("RoleWithoutMajority");
}

#[test]
fn a_node_gets_slots_only_while_it_is_ready_and_only_as_many_as_its_memory_holds() {
    let assigned = |change: fn(&mut Fixture)| {
        let mut s = Fixture::of(spec(), "a");
        change(&mut s);
        s.plan().len()
    };
    assert_eq!(assigned(|_| {}), 5, "five roles of 200 MiB on 1000 MiB");
    assert_eq!(assigned(|s| s.node_mut("i-1").memory_mib = 999), 4);
    assert_eq!(assigned(|s| s.node_mut("i-1").memory_mib = 199), 0);
    assert_eq!(assigned(|s| s.cordon("i-1")), 0);
    assert_eq!(assigned(|s| s.drain("i-1")), 0);
    // The sum of these is more than a u32.
    let mut huge = spec();
    huge.roles.values_mut().for_each(|role| role.memory_mib = u32::MAX);
    assert_eq!(Fixture::of(huge, "abc").plan(), []);
}

#[test]
fn a_node_that_joins_long_before_the_others_keeps_room_for_a_member_of_each_quorum() {
    let mut s = Fixture::of(spec(), "a");
    s.node_mut("i-1").memory_mib = 999;
    s.apply_plan();

    for (node, zone) in [("i-2", "b"), ("i-3", "c")] {
        s.join(node, zone);
    }
    s.apply_plan();

    let vacant = s.state.slots.iter().filter(|(_, slot)| slot.holder.is_none());
    assert_eq!(vacant.map(|(id, _)| id.to_string()).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn first_assignments_wait_until_no_more_nodes_join_and_repairs_do_not() {
    let mut s = Fixture::of(spec(), "abc");
    s.obs.nodes_joining = true;
    assert_eq!(s.plan(), []);
    s.assert_gate("subject: \"zookeeper-1\", reason: NodesJoining");
    s.obs.nodes_joining = false;
    assert_ne!(s.plan(), []);
    let mut s = Fixture::healthy();
    s.obs.nodes_joining = true;
    s.fence(&s.holder("worker-1").0);
    s.apply_plan();
    assert!(s.slot("worker-1").holder.is_some());
}

#[test]
fn a_terminated_node_without_slots_is_removed() {
    let mut s = Fixture::with_spares();
    s.fence("i-6");
    assert_eq!(s.plan(), [Action::RemoveNode { node: "i-6".into() }]);
}
