//! A slot in a crash loop tries other nodes.

use vp_cluster::{
    Command, EventKind, Group, Phase, VolumeSpace,
    crash_loops::{RECOVERED_AFTER_MS, RETRY_AFTER_MS},
};

use crate::fixture::{
    Fixture, slot,
    world::{Fault, World, spec_with_groups},
};

const DRIVER: &str = "spark-driver-1";
const CRASHES: Fault = Fault::Crashes("spark-driver");

fn count_moves(world: &World) -> usize {
    world.count_events(|kind| *kind == EventKind::SlotReleasing)
}

#[test]
fn a_slot_that_recovers_in_between_moves_each_time() {
    let mut world = World::new(spec_with_groups(1));
    for moves in 1..=6 {
        let node = world.s.holder(DRIVER);
        world.faults = [(node.clone(), CRASHES)].into();
        world.pass(3);
        assert_ne!(world.s.holder(DRIVER), node);

        world.pass(RECOVERED_AFTER_MS / 1000);
        assert_eq!(count_moves(&world), moves);
    }
}

#[test]
fn a_slot_that_crashes_everywhere_tries_each_node_once_in_ten_minutes() {
    let mut world = World::new(spec_with_groups(1));
    world.faults = world.nodes(Group::Core).into_iter().map(|node| (node, CRASHES)).collect();
    world.pass(RETRY_AFTER_MS / 1000);
    assert_eq!(count_moves(&world), 2);
    assert!(world.gates().contains("as it was on every other node"), "{}", world.gates());

    world.pass(60);
    assert_eq!(count_moves(&world), 4);
    assert_eq!(world.terminated, []);
}

#[test]
fn a_node_on_which_it_hung_is_better_than_one_on_which_it_crashes() {
    let mut world = World::new(spec_with_groups(1));
    let first = world.s.holder(DRIVER);
    let generation = world.s.slot(DRIVER).generation;
    world.s.ok(Command::SlotHung { slot: slot(DRIVER), generation, at_ms: 1 });
    world.s.request_move(DRIVER, None, false);
    world.faults = world.nodes(Group::Core).into_iter().map(|node| (node, CRASHES)).collect();
    world.faults.remove(&first);

    world.pass(20);
    assert_eq!(world.s.holder(DRIVER), first);
}

/// A broker in a crash loop is about to move, and `change` prevents that.
fn check_broker_stays(change: fn(&mut Fixture)) {
    let mut fixture = Fixture::with_spares();
    fixture.crash("kafka-1");
    fixture.kafka().under_replicated = 4;
    assert!(fixture.releases("kafka-1"));

    change(&mut fixture);
    assert!(!fixture.releases("kafka-1"));
}

table! { check_broker_stays:
    four_exits_move_nothing => |s| s.observed_slot("kafka-1").consecutive_exits = 4,
    a_start_is_not_interrupted => |s| {
        s.kafka().under_replicated = 0;
        s.observed_slot("kafka-1").phase = Phase::Unhealthy;
    },
    a_broker_stays_while_another_crashes_too => |s| s.crash("kafka-2"),
    a_broker_stays_while_it_is_in_sync => |s| s.kafka().in_sync.extend([1]),
    a_broker_stays_in_the_zone_of_its_volume =>
        |s| ["i-4", "i-6"].iter().for_each(|id| s.cordon(id)),
    a_broker_stays_without_zookeeper =>
        |s| ["zookeeper-1", "zookeeper-2"].iter().for_each(|id| s.set_phase(id, Phase::Unhealthy)),
    a_silent_dependency_may_be_down => |s| s.silence([4, 5]),
    a_full_volume_would_follow_the_slot =>
        |s| s.observed_slot("kafka-1").volume = Some(VolumeSpace { free_bytes: 0, total_bytes: 1 }),
}
