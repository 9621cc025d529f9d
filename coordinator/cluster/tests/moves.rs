//! Slots that leave their node: moves and drains that operators request, scale-in, and the spread
//! over zones.
use crate::fixture::{Fixture, role, slot, spec};
use vp_cluster::{Action, Command, Fencing, Lifecycle, Membership, Node, NodeId, Phase, Spec};

/// The slots of a role that the plan releases. An empty name selects every role.
fn released(s: &Fixture, role: &str) -> Vec<String> {
    let releases = s.plan().into_iter().filter_map(|action| match action {
        Action::Release { slot } => Some(slot.to_string()),
        _ => None,
    });
    releases.filter(|id| id.starts_with(role)).collect()
}

// Moves

#[test]
fn a_moved_slot_keeps_its_volume_and_member_id() {
    let mut s = Fixture::with_spares();
    let before = s.slot("kafka-1").clone();
    s.request_move("kafka-1", Some("i-6"), false);
    assert_eq!(s.apply_plan(), [Action::Release { slot: slot("kafka-1") }]);
    s.stop_and_plan("kafka-1");
    let after = s.slot("kafka-1");
    assert_eq!((&after.volume, after.member_id), (&before.volume, before.member_id));
    assert_eq!((&after.holder, &after.requested_move), (&Some("i-6".into()), &None));
    s.settle();
    assert_eq!(s.plan(), []);
}

#[test]
fn a_move_without_a_target_ends_on_another_node_unless_none_is_left() {
    for is_another_left in [true, false] {
        let mut s = Fixture::with_spares();
        s.request_move("kafka-1", None, false);
        s.apply_plan();
        if !is_another_left {
            ["i-4", "i-6"].iter().for_each(|node| s.cordon(node));
        }
        s.stop_and_plan("kafka-1");
        assert_eq!(s.holder("kafka-1").0 != "i-1", is_another_left);
    }
}

#[test]
fn a_move_waits_while_its_target_is_full() {
    let mut s = Fixture::with_spares();
    s.request_move("kafka-1", Some("i-6"), false);
    s.node_mut("i-6").memory_mib = 100;
    assert!(!s.releases("kafka-1"));
    s.assert_gate("TargetFull { target: NodeId(\"i-6\") }");
}

#[test]
fn a_cancelled_move_changes_nothing() {
    let mut s = Fixture::with_spares();
    s.request_move("kafka-1", None, false);
    let cancel = Command::CancelMove { slot: slot("kafka-1") };
    s.ok(cancel.clone());
    assert_eq!(s.plan(), []);
    s.refuses(cancel, "NoMoveRequested");
}

#[test]
fn impossible_moves_are_refused() {
    let mut s = Fixture::with_spares();
    s.stop("vault-1");
    s.lose("i-4");
    s.ok(s.plan_of(Action::Release { slot: slot("worker-2") }));
    s.scale("kafka", 2);
    s.cordon("i-7");
    s.lose("i-8");
    for (id, to, empty_disk, reason) in [
        ("kafka-9", None, false, "NoSuchSlot"),
        ("vault-1", None, false, "NoHolder"),
        ("spark-driver-1", None, false, "NodeState"),
        ("worker-2", None, false, "Releasing"),
        ("kafka-3", None, false, "SlotSurplus"),
        ("worker-1", None, true, "NoVolume"),
        ("worker-1", Some("i-99"), false, "NoSuchNode"),
        ("worker-1", Some("i-1"), false, "AlreadyThere"),
        ("worker-1", Some("i-2"), false, "RoleOnNode"),
        ("worker-1", Some("i-7"), false, "NodeUnavailable"),
        ("worker-1", Some("i-8"), false, "NodeUnavailable"),
        ("kafka-2", Some("i-6"), false, "VolumeInOtherZone"),
    ] {
        let to = to.map(NodeId::from);
        s.refuses(Command::MoveSlot { slot: slot(id), to, empty_disk }, reason);
    }
}

#[test]
fn a_voter_that_moves_to_another_zone_with_an_empty_disk_gets_a_new_id() {
    let mut s = Fixture::with_spares();
    s.request_move("zookeeper-1", Some("i-6"), true);
    s.apply_plan();
    s.stop_and_plan("zookeeper-1");
    let after = s.slot("zookeeper-1");
    assert_eq!((&after.holder, &after.volume), (&Some("i-6".into()), &None));
    assert_eq!((after.member_id, after.retired_member), (4, Some(1)));
}

// Drains

#[test]
fn a_drained_node_releases_all_its_slots_if_all_others_are_healthy() {
    let mut s = Fixture::with_spares();
    s.drain("i-3");
    assert_eq!(released(&s, ""), ["kafka-3", "zookeeper-1"]);
}

#[test]
fn a_member_of_a_quorum_moves_only_when_the_previous_one_is_healthy_elsewhere() {
    let mut s = Fixture::with_spares();
    ["i-1", "i-2", "i-3", "i-4", "i-5"].iter().for_each(|node| s.drain(node));
    s.set_phase("worker-1", Phase::Unhealthy);
    assert_eq!(["zookeeper", "kafka", "worker"].map(|role| released(&s, role).len()), [1, 1, 2]);
    s.assert_gate("OtherMemberMoving");
    let first = released(&s, "zookeeper").remove(0);
    s.apply_plan();
    assert_eq!(released(&s, "zookeeper").len(), 0, "it is still releasing");
    s.stop_and_plan(&first);
    assert_eq!(released(&s, "zookeeper").len(), 0, "it is assigned, and not healthy yet");
    s.set_phase(&first, Phase::Healthy);
    assert_eq!(released(&s, "zookeeper").len(), 1);
}

#[test]
fn a_drain_releases_only_slots_that_have_room_elsewhere() {
    let mut s = Fixture::healthy();
    s.drain("i-3");
    assert!(!s.releases("zookeeper-1"));
    s.assert_gate("NoOtherNode");
    s.join("i-6", "c");
    assert!(s.releases("zookeeper-1"));
    s.node_mut("i-6").memory_mib = 200;
    ["i-1", "i-2", "i-4", "i-5"].iter().for_each(|node| s.drain(node));
    assert_eq!(released(&s, "").len(), 1, "i-6 has room for one slot");
}

#[test]
fn a_drain_does_not_wait_for_a_requested_move_that_is_not_possible() {
    let mut s = Fixture::with_spares();
    s.request_move("spark-driver-1", Some("i-8"), false);
    s.cordon("i-8");
    assert!(!s.releases("spark-driver-1"));
    s.drain("i-4");
    assert!(s.releases("spark-driver-1"));
}

#[test]
fn members_without_their_disks_are_stopped_together() {
    let mut s = Fixture::healthy();
    s.lose_disk("kafka-1");
    s.lose_disk("kafka-2");
    let releases = ["kafka-1", "kafka-2"].map(|id| Action::Release { slot: slot(id) });
    assert_eq!(s.apply_plan(), releases);
}

// Scale-in

#[test]
fn a_surplus_slot_is_removed_and_has_a_higher_generation_if_it_returns() {
    let mut s = Fixture::with_spares();
    let generation = s.slot("worker-2").generation;
    let remove = Action::RemoveSlot { slot: slot("worker-2") };
    s.scale("worker", 1);
    let mut terminated = s.clone();
    terminated.fence("i-2");
    assert!(terminated.apply_plan().contains(&remove));
    assert_eq!(s.apply_plan(), [Action::Release { slot: slot("worker-2") }]);
    assert_eq!(s.stop_and_plan("worker-2"), [remove]);
    assert_eq!(s.plan(), []);
    s.scale("worker", 2);
    s.apply_plan();
    assert!(s.slot("worker-2").generation > generation);
}

// Spread

/// Three members of a quorum, two of them in zone a, and a node with room in c.
fn uneven(volume: bool) -> Fixture {
    let etcd = role(3, Fencing::Quorum, Membership::None, volume);
    let mut s = Fixture::of(Spec { roles: [("etcd".into(), etcd)].into(), ..spec() }, "aab");
    s.settle();
    s.join("i-4", "c");
    s
}

#[test]
fn a_member_without_data_moves_to_a_zone_with_two_members_fewer() {
    let mut s = uneven(false);
    assert_eq!(s.apply_plan(), [Action::Release { slot: slot("etcd-3") }]);
    s.stop("etcd-3");
    s.settle();
    assert_eq!(s.holder("etcd-3").0, "i-4");
    assert_eq!(s.plan(), []);
    let s = uneven(true);
    assert_eq!(s.plan(), [], "it has data");
    s.assert_gate("zone: Zone(\"c\"), has_data: true }");
}

#[test]
fn members_stay_if_the_other_zone_has_one_member_fewer_or_no_room() {
    let changes: [fn(&mut Node); 4] = [
        |node| node.zone = "b".into(),
        |node| node.cordoned = true,
        |node| node.memory_mib = 10,
        |node| node.lifecycle = Lifecycle::Lost,
    ];
    for change in changes {
        let mut s = uneven(false);
        change(s.node_mut("i-4"));
        assert_eq!(s.plan(), []);
    }
}
