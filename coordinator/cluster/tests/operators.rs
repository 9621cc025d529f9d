//! An operator pauses repairs, cordons a node, or undoes its replacement.

use vp_cluster::{
    Command, EventKind, Group, Halt, Lifecycle, NodeId, Notice, Phase, ReplacementPhase,
    ResizeStatus, RootDisk,
};

use crate::fixture::world::{
    BOOT_S, CORE_GRACE_S, Fault, IDLE_S, TIMEOUT_S, World, spec_with_groups,
};

const REPLACE_S: u64 = BOOT_S + 10;
const PAUSE_S: u64 = 600;
const CRASHING_BROKER: Fault = Fault::Crashes("kafka");

fn count_stops(world: &World) -> usize {
    let stops = world.count_events(|kind| {
        matches!(kind, EventKind::SlotReleasing | EventKind::SlotRestarted { .. })
    });
    stops + world.terminated.len()
}

fn check_pause_holds_back(cause: fn(&mut World)) {
    let mut world = World::new(spec_with_groups(1));
    world.need(2);
    world.pass(REPLACE_S);
    world.s.pause_repairs(PAUSE_S);
    cause(&mut world);

    world.pass(PAUSE_S / 2);
    world.change_leader();
    world.pass(PAUSE_S / 2 - 1);
    assert_eq!(count_stops(&world), 0);
    assert!(world.gates().contains("repairs are paused"), "{}", world.gates());
    assert!(!world.list_alarms().contains(&"group_blocked"));

    world.pass_with_quorums(REPLACE_S);
    assert!(count_stops(&world) > 0, "the pause has ended");
}

table! { check_pause_holds_back:
    a_pause_holds_back_a_restart => |world| {
        world.break_holder("kafka-1", Fault::Stays("kafka", Phase::Unhealthy));
    },
    a_pause_holds_back_a_move => |world| {
        world.break_holder("vault-1", Fault::Crashes("vault"));
    },
    a_pause_holds_back_a_replacement => |world| {
        world.break_holder("worker-1", Fault::Tasks("fails"));
    },
    a_pause_holds_back_a_drain => |world| world.s.drain(&world.s.holder("vault-1").0),
    a_pause_holds_back_a_resize => |world| world.resize(Group::Core, "large"),
    a_pause_holds_back_a_scale_in => |world| world.need(1),
}

#[test]
fn a_pause_stops_a_replacement_that_has_begun_until_it_is_resumed() {
    let mut world = World::new(spec_with_groups(1));
    let node = world.break_holder("kafka-1", CRASHING_BROKER);
    world.pass(CORE_GRACE_S + 1);
    world.s.pause_repairs(PAUSE_S);
    world.pass(3 * REPLACE_S);
    assert_eq!(count_stops(&world), 0);

    world.s.ok(Command::ResumeRepairs);
    world.pass(REPLACE_S);
    assert_eq!(world.terminated, [node]);
    world.s.refuses(Command::ResumeRepairs, "NotPaused");
}

#[test]
fn during_a_pause_a_lost_node_is_recovered_and_a_spot_notice_is_followed() {
    let mut world = World::new(spec_with_groups(1));
    world.s.pause_repairs(PAUSE_S);
    let worker = world.s.holder("worker-1");
    world.s.observed_node(&worker.0).notice = Some(Notice::Spot);
    world.silent.insert(world.s.holder("kafka-1"));

    world.pass(2 * REPLACE_S);
    assert_eq!((world.terminated.len(), world.list_reasons()), (2, Vec::new()));
}

#[test]
fn a_pause_has_an_end_and_can_be_extended() {
    let mut fixture = World::new(spec_with_groups(1)).s;
    for seconds in [0, 8 * 86_400, u64::MAX] {
        fixture.refuses(Command::PauseRepairs { by: "ada".to_owned(), seconds }, "PauseLength");
    }

    fixture.pause_repairs(1);
    fixture.wait(1000);
    fixture.pause_repairs(60);
    fixture.ok(Command::ExpireRepairPause);
    assert!(fixture.state.repair_pause.is_some(), "the leader had seen the first pause");
}

fn check_cordon_holds_back(cause: fn(&mut World, &NodeId)) {
    let mut world = World::new(spec_with_groups(1));
    let node = world.s.holder("vault-1");
    world.s.cordon(&node.0);
    cause(&mut world, &node);

    world.pass(TIMEOUT_S);
    assert_eq!(world.s.holder("vault-1"), node);
    assert!(world.gates().contains("is cordoned"), "{}", world.gates());

    world.s.ok(Command::SetCordoned { node: node.clone(), cordoned: false });
    world.pass(REPLACE_S);
    assert_ne!(world.s.holder("vault-1"), node);
}

table! { check_cordon_holds_back:
    a_cordoned_node_keeps_a_crashing_slot => |world, node| {
        world.faults.insert(node.clone(), Fault::Crashes("vault"));
    },
    a_cordoned_node_stays_although_it_is_faulty => |world, node| {
        world.root_disks.insert(node.clone(), RootDisk::Full);
    },
    a_resize_waits_for_a_cordoned_node => |world, _| world.resize(Group::Core, "large"),
}

#[test]
fn a_scale_in_takes_another_worker_than_a_cordoned_one() {
    let mut world = World::new(spec_with_groups(1));
    world.need(2);
    world.pass(REPLACE_S);
    let workers = world.nodes(Group::Workers);
    world.s.cordon(&workers[0].0);

    world.need(1);
    world.pass(IDLE_S + REPLACE_S);
    assert_eq!(world.terminated, workers[1..]);
}

/// `change` comes while a faulty node waits for its successor, which then leaves instead.
fn check_node_stays(change: fn(&mut World, &NodeId)) {
    let mut world = World::new(spec_with_groups(1));
    let node = world.break_holder("kafka-1", CRASHING_BROKER);
    world.pass(CORE_GRACE_S + 5);
    assert_eq!(world.phase_of(&node), Some(ReplacementPhase::Launching));

    change(&mut world, &node);
    world.pass(TIMEOUT_S);
    assert_eq!(world.s.holder("kafka-1"), node);
    assert_eq!((world.phase_of(&node), world.instances(Group::Core)), (None, 3));
}

table! { check_node_stays:
    a_node_that_recovers_before_its_drain_stays => |world, _| world.faults.clear(),
    a_cordon_cancels_a_replacement => |world, node| world.s.cordon(&node.0),
    an_undo_cancels_a_replacement => |world, node| world.s.undo_drain(&node.0),
}

#[test]
fn a_node_whose_disk_is_freed_before_its_drain_stays() {
    let mut world = World::new(spec_with_groups(1));
    let node = world.s.holder("kafka-1");
    world.root_disks.insert(node.clone(), RootDisk::Full);
    world.pass(BOOT_S);
    assert_eq!(world.phase_of(&node), Some(ReplacementPhase::Launching));

    world.root_disks.clear();
    world.pass(2 * REPLACE_S);
    assert_eq!((world.s.holder("kafka-1"), world.list_reasons()), (node, Vec::new()));
}

#[test]
fn a_drain_that_vp_has_begun_can_be_undone_until_the_operator_drains_the_node() {
    let mut world = World::new(spec_with_groups(1));
    let worker = world.break_holder("worker-1", Fault::Tasks("hangs"));
    world.busy.insert(worker.clone());
    world.pass(5);
    assert_eq!(world.phase_of(&worker), Some(ReplacementPhase::Draining));

    world.s.undo_drain(&worker.0);
    world.busy.clear();
    world.pass(TIMEOUT_S);
    assert_eq!(world.s.node_mut(&worker.0).lifecycle, Lifecycle::Ready);
    assert!(world.gates().contains("has undone the replacement"), "{}", world.gates());

    world.s.drain(&worker.0);
    world.pass(REPLACE_S);
    assert!(world.terminated.contains(&worker));
}

#[test]
fn undoing_the_replacement_of_a_resize_halts_it_and_a_spot_notice_cannot_be_undone() {
    let mut world = World::new(spec_with_groups(1));
    world.resize(Group::Core, "large");
    world.pass(5);
    let instance = world.nodes(Group::Core).remove(0);
    world.s.undo_drain(&instance.0);
    let resize = world.s.state.groups[&Group::Core].resize.clone().expect("a resize");
    assert_eq!(resize.status, ResizeStatus::Halted(Halt::NodeKept { instance }));

    let worker = world.s.holder("worker-1");
    world.busy.insert(worker.clone());
    world.s.observed_node(&worker.0).notice = Some(Notice::Spot);
    world.pass(1);
    world.s.refuses(Command::SetDraining { node: worker, draining: false }, "NodeLeaves");
}

#[test]
fn a_cordon_ends_a_drain_that_vp_has_begun() {
    let mut world = World::new(spec_with_groups(1));
    let worker = world.break_holder("worker-1", Fault::Tasks("hangs"));
    world.busy.insert(worker.clone());
    world.pass(2);
    assert_eq!(world.phase_of(&worker), Some(ReplacementPhase::Draining));

    world.s.cordon(&worker.0);
    world.pass(TIMEOUT_S);
    assert_eq!(world.s.state.nodes[&worker].lifecycle, Lifecycle::Ready);
    assert!(!world.terminated.contains(&worker));
}

#[test]
fn a_pause_holds_back_a_termination_that_a_cordon_cannot_undo() {
    let mut world = World::new(spec_with_groups(1));
    let node = world.break_holder("worker-1", Fault::Tasks("hangs"));
    world.busy.insert(node.clone());
    world.pass(2);
    let phase = ReplacementPhase::Terminating;
    world.s.ok(Command::AdvanceReplacement { node: node.clone(), phase });
    world.s.refuses(Command::SetCordoned { node: node.clone(), cordoned: true }, "NodeLeaves");

    world.s.pause_repairs(PAUSE_S);
    world.pass(PAUSE_S - 1);
    assert_eq!(world.terminated, []);
    world.pass(2);
    assert_eq!(world.terminated, [node]);
}

#[test]
fn a_pause_that_a_fast_clock_has_set_does_not_outlast_its_leader() {
    let mut world = World::new(spec_with_groups(1));
    world.s.obs.unix_ms += 10 * PAUSE_S * 1000;
    world.s.pause_repairs(PAUSE_S);

    world.s.obs.unix_ms -= 10 * PAUSE_S * 1000;
    world.change_leader();
    world.pass(1);
    assert_eq!(world.s.state.repair_pause, None);
}
