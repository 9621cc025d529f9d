//! Nodes whose root disk stays full are replaced.

use vp_cluster::{Command, Group, Lifecycle, NodeId, Phase, ReplacementPhase, RootDisk, groups};

use crate::fixture::{
    Fixture, LEASE_MS,
    world::{BOOT_S, Fault, REPAIRED_AFTER_S, World, spec_with_groups},
};

const GRACE_S: u64 = 4 * LEASE_MS / 1000;
/// This is enough for a full disk to be noticed, and its node to be replaced.
const REPLACE_S: u64 = GRACE_S + BOOT_S + 15;
/// An agent that cannot write stops nothing, so its instance is terminated after this time.
const STOP_S: u64 = 30;

fn fill_first(world: &mut World, group: Group, disk: RootDisk) -> NodeId {
    let node = world.nodes(group).remove(0);
    world.root_disks.insert(node.clone(), disk);
    node
}

fn check_all_are_replaced((group, disk): (Group, RootDisk)) {
    let mut world = World::new(spec_with_groups(3));
    let volumes = world.list_volumes();
    let full_nodes = world.nodes(group);
    world.root_disks.extend(full_nodes.iter().map(|id| (id.clone(), disk)));

    world.pass_with_quorums(REPLACE_S + 3 * STOP_S);

    assert_eq!(world.gates(), "");
    assert_eq!(world.terminated, full_nodes);
    assert_eq!(world.launched.len(), 6 + 3);
    assert_eq!(world.list_volumes(), volumes);
}

table! { check_all_are_replaced:
    full_core_nodes_are_replaced_in_turn => (Group::Core, RootDisk::Full),
    unwritable_core_nodes_are_replaced_in_turn => (Group::Core, RootDisk::Unwritable),
    full_workers_are_replaced => (Group::Workers, RootDisk::Full),
    unwritable_workers_are_replaced => (Group::Workers, RootDisk::Unwritable),
}

#[test]
fn neither_a_briefly_full_disk_nor_a_full_volume_replaces_a_node() {
    let mut world = World::new(spec_with_groups(1));
    for _ in 0..3 {
        let node = fill_first(&mut world, Group::Core, RootDisk::Unwritable);
        world.s.observed_node(&node.0).disk_free_bytes = Some(0);
        world.pass(GRACE_S - 1);
        world.root_disks.clear();
        world.pass(1);
    }
    assert_eq!(world.launched.len(), 4);
}

#[test]
fn replacements_that_fill_again_end_in_an_alarm() {
    let mut world = World::new(spec_with_groups(1));
    for _ in 0..5 {
        fill_first(&mut world, Group::Workers, RootDisk::Full);
        world.pass(REPLACE_S);
    }
    assert_eq!(world.terminated.len(), 3);
    assert!(world.s.alarms()[0].to_string().contains("replacing 3 nodes has not helped"));

    world.root_disks.clear();
    world.pass(REPAIRED_AFTER_S + 5);
    assert_eq!(world.s.alarms(), []);
    fill_first(&mut world, Group::Workers, RootDisk::Full);
    world.pass(REPLACE_S);
    assert_eq!(world.terminated.len(), 4);
}

#[test]
fn a_core_node_is_not_drained_onto_a_full_replacement() {
    let mut world = World::new(spec_with_groups(1));
    let node = fill_first(&mut world, Group::Core, RootDisk::Full);
    let replacement = NodeId::from("i-005");
    world.root_disks.insert(replacement.clone(), RootDisk::Full);
    world.pass(GRACE_S + BOOT_S + GRACE_S - 1);
    assert_eq!(world.s.node_mut(&node.0).lifecycle, Lifecycle::Ready);

    world.pass_with_quorums(REPLACE_S);
    assert_eq!(world.terminated, [replacement, node]);
}

#[test]
fn the_full_node_whose_member_is_down_goes_first() {
    let mut world = World::new(spec_with_groups(1));
    let waiting = world.s.holder("zookeeper-1");
    let broken = world.break_holder("zookeeper-3", Fault::Stays("zookeeper", Phase::Starting));
    world.root_disks.insert(waiting.clone(), RootDisk::Full);
    world.pass(REPLACE_S);
    assert!(world.gates().contains("zookeeper-3 of the same quorum is not"), "{}", world.gates());

    world.root_disks.insert(broken.clone(), RootDisk::Full);
    world.pass_with_quorums(REPLACE_S);
    assert_eq!(world.terminated, [broken, waiting]);
}

#[test]
fn the_tasks_of_a_full_worker_may_finish() {
    let mut world = World::new(spec_with_groups(1));
    let worker = fill_first(&mut world, Group::Workers, RootDisk::Full);
    world.busy.insert(worker.clone());
    world.pass(10 * REPLACE_S);
    assert_eq!(world.terminated, []);

    world.busy.clear();
    world.pass(5);
    assert_eq!(world.terminated, [worker]);
}

/// The unwritable holder of `kafka-2` is about to be terminated, and `change` prevents that.
fn check_termination_waits(change: fn(&mut Fixture)) {
    let mut world = World::new(spec_with_groups(1));
    let node = world.s.holder("kafka-2");
    world.root_disks.insert(node.clone(), RootDisk::Unwritable);
    world.pass(REPLACE_S);

    let mut fixture = world.s;
    let decide = |fixture: &Fixture| groups::decide(&fixture.state, &fixture.obs).commands;
    assert_eq!(decide(&fixture), [], "its slots still have time to stop");
    fixture.wait(STOP_S * 1000);
    let phase = ReplacementPhase::Terminating;
    assert_eq!(decide(&fixture), [Command::AdvanceReplacement { node, phase }]);

    change(&mut fixture);
    assert_eq!(decide(&fixture), []);
}

table! { check_termination_waits:
    a_termination_waits_for_the_planner => |s| s.slot_mut("kafka-2").releasing = false,
    a_termination_waits_for_an_unhealthy_peer => |s| s.set_phase("kafka-3", Phase::Unhealthy),
    a_termination_waits_for_a_silent_peer => |s| s.heartbeat(&s.holder("kafka-3").0, 0),
    a_termination_waits_for_the_end_of_a_pause => |s| s.pause_repairs(60),
}

#[test]
fn a_slot_avoids_a_node_with_a_full_disk() {
    let move_vault = |mut fixture: Fixture| {
        fixture.request_move("vault-1", None, false);
        fixture.apply_plan();
        fixture.stop_and_plan("vault-1");
        fixture.holder("vault-1")
    };
    let mut fixture = Fixture::with_spares();
    let best = move_vault(fixture.clone());

    fixture.observed_node(&best.0).root_disk = RootDisk::Full;
    assert_ne!(move_vault(fixture), best);
}
