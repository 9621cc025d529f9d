//! The record of a replacement: its phases, its deadline, and the bound on instances.

use vp_cluster::{
    EventKind, Group, Halt, Leave, NodeId, Notice, Phase, ReplacementPhase, ResizeStatus, RootDisk,
    Symptom, health::serving,
};

use crate::fixture::world::{
    BOOT_S, CORE_GRACE_S, Fault, HOUR_S, TIMEOUT_S, World, spec_with_groups,
};

const REPLACE_S: u64 = BOOT_S + 10;
/// A full disk makes its node faulty within this time.
const NOTICE_S: u64 = 18;

/// The account can launch no further instance, and the disk of `kafka-1`'s node is full.
fn at_quota() -> (World, NodeId) {
    let mut world = World::new(spec_with_groups(1));
    world.quota = world.launched.len();
    let node = world.s.holder("kafka-1");
    world.root_disks.insert(node.clone(), RootDisk::Full);
    (world, node)
}

#[test]
fn a_replacement_has_a_reason_a_phase_and_a_deadline_that_outlast_its_leader() {
    let mut world = World::new(spec_with_groups(1));
    let node = world.break_holder("kafka-1", Fault::Crashes("kafka"));
    world.pass(CORE_GRACE_S + 1);
    let replacement = world.s.state.nodes[&node].leaving.expect("a record");
    assert_eq!(replacement.why, Leave::Faulty(Symptom::CrashLoop));
    assert_eq!(replacement.phase, ReplacementPhase::Launching);
    assert_eq!(replacement.deadline_unix_ms, world.s.obs.unix_ms + TIMEOUT_S * 1000);

    world.change_leader();
    world.pass(BOOT_S - 1);
    assert_eq!(world.s.state.nodes[&node].leaving, Some(replacement));
}

#[test]
fn each_leaving_core_node_gets_its_own_instance() {
    let mut world = World::new(spec_with_groups(1));
    world.root_disks =
        world.nodes(Group::Core).into_iter().map(|id| (id, RootDisk::Full)).collect();
    world.pass(NOTICE_S + 2);
    assert_eq!(world.instances(Group::Core), 3 + 3);
}

#[test]
fn a_zone_has_one_extra_instance_however_many_of_its_nodes_leave() {
    let mut spec = spec_with_groups(1);
    let core = spec.groups.get_mut(&Group::Core).expect("the group");
    (core.min, core.max) = (6, 6);
    let mut world = World::new(spec);
    let nodes = world.nodes(Group::Core);
    world.root_disks = nodes.iter().map(|id| (id.clone(), RootDisk::Full)).collect();

    for _ in 0..6 * REPLACE_S {
        world.pass_with_quorums(1);
        let groups = world.s.obs.auto_scaling.values().filter(|group| group.group == Group::Core);
        assert!(groups.map(|group| group.max_size).all(|max_size| max_size == 2 + 1));
    }
    world.terminated.sort();
    assert_eq!(world.terminated, nodes);
}

#[test]
fn two_nodes_that_each_have_a_member_that_the_other_needs_are_both_repaired() {
    let mut world = World::new(spec_with_groups(1));
    let nodes = world.nodes(Group::Core);
    world.faults.insert(nodes[0].clone(), Fault::Crashes("zookeeper"));
    world.faults.insert(nodes[1].clone(), Fault::Crashes("kafka"));

    world.pass_with_quorums(CORE_GRACE_S + 2 * REPLACE_S);
    assert_eq!((world.terminated.len(), world.list_reasons()), (2, Vec::new()));
}

#[test]
fn at_the_quota_a_faulty_node_makes_room_for_its_successor_after_the_deadline() {
    let (mut world, node) = at_quota();
    let volumes = world.list_volumes();
    world.pass(TIMEOUT_S);
    assert_eq!(world.phase_of(&node), Some(ReplacementPhase::Launching));

    world.pass_with_quorums(NOTICE_S + REPLACE_S);
    assert_eq!(world.count_events(|kind| *kind == EventKind::ReplacementTimedOut), 1);
    assert_eq!((world.list_volumes(), world.list_reasons()), (volumes, Vec::new()));
    assert_eq!(world.terminated, [node]);
}

/// After `change`, making room would stop a service, or would bring no successor.
fn check_node_keeps_its_members(change: fn(&mut World)) {
    let (mut world, node) = at_quota();
    change(&mut world);
    world.pass_with_quorums(3 * TIMEOUT_S);

    assert_eq!(world.s.holder("kafka-1"), node);
    assert!(!world.s.slot("kafka-1").releasing);
    assert!(world.list_alarms().contains(&"group_blocked"), "{:?}", world.list_alarms());
}

table! { check_node_keeps_its_members:
    no_room_is_made_if_aws_lacks_capacity => |world| world.has_core_capacity = false,
    no_room_is_made_while_a_peer_is_down => |world| {
        world.break_holder("kafka-2", Fault::Stays("kafka", Phase::Starting));
    },
    no_room_is_made_for_instances_that_never_join => |world| {
        world.quota = usize::MAX;
        world.boots = false;
    },
    no_room_is_made_while_launches_are_suspended => |world| {
        world.s.obs.auto_scaling.values_mut().for_each(|group| group.launch_suspended = true);
    },
    no_room_is_made_while_ec2_does_not_answer => |world| world.s.obs.is_ec2_failing = true,
    no_room_is_made_for_maintenance => |world| {
        world.root_disks.clear();
        let node = world.s.holder("kafka-1");
        world.s.observed_node(&node.0).notice = Some(Notice::Maintenance);
    },
}

#[test]
fn a_slot_that_serves_alone_and_cannot_move_is_not_stopped_to_make_room() {
    let mut spec = spec_with_groups(1);
    spec.roles.get_mut(&"vault".into()).expect("the role").volume = true;
    let mut world = World::new(spec);
    world.quota = world.launched.len();
    let node = world.s.holder("vault-1");
    world.root_disks.insert(node.clone(), RootDisk::Full);

    world.pass_with_quorums(3 * TIMEOUT_S);
    assert_eq!(world.phase_of(&node), Some(ReplacementPhase::Vacating));
    assert!(world.s.state.slots.values().all(|slot| slot.holder.is_some() && !slot.releasing));
}

#[test]
fn at_the_quota_a_resize_halts_and_its_node_stays() {
    let (mut world, _) = at_quota();
    world.root_disks.clear();
    world.resize(Group::Core, "large");
    world.pass(TIMEOUT_S + 5);

    let resize = world.s.state.groups[&Group::Core].resize.clone().expect("a resize");
    assert!(matches!(resize.status, ResizeStatus::Halted(Halt::NotLaunched { .. })));
    assert!(world.s.state.nodes.values().all(|node| node.stays()));
}

#[test]
fn an_instance_that_is_terminated_for_being_late_may_not_join() {
    let mut world = World::new(spec_with_groups(0));
    world.boots = false;
    world.need(1);
    world.pass(TIMEOUT_S);
    let late = world.launched.keys().last().expect("an instance").clone();
    assert!(!vp_cluster::groups::is_given_up(&world.s.state, &world.s.obs, &late));

    world.s.wait(5000);
    world.s.ok(vp_cluster::Command::JoinFailed { group: Group::Workers, instance: late.clone() });
    assert!(vp_cluster::groups::is_given_up(&world.s.state, &world.s.obs, &late));
}

#[test]
fn the_room_that_a_node_makes_at_the_quota_stays_in_its_zone() {
    let mut world = World::new(spec_with_groups(1));
    world.quota = world.launched.len();
    let volumes = world.list_volumes();

    // AWS serves the zone of the first node first.
    let nodes = world.nodes(Group::Core);
    for node in [&nodes[2], &nodes[0]] {
        world.root_disks.insert(node.clone(), RootDisk::Full);
        world.pass(60);
    }
    world.pass_with_quorums(HOUR_S);
    assert_eq!(world.terminated, [nodes[2].clone(), nodes[0].clone()]);
    assert_eq!(world.list_volumes(), volumes);
}

#[test]
fn a_node_that_awaits_maintenance_at_the_quota_makes_room_once_it_is_faulty() {
    let mut world = World::new(spec_with_groups(1));
    world.quota = world.launched.len();
    let node = world.s.holder("kafka-1");
    world.s.observed_node(&node.0).notice = Some(Notice::Maintenance);
    world.pass(2 * TIMEOUT_S);
    assert_eq!(world.terminated, []);

    world.break_holder("kafka-1", Fault::Crashes("kafka"));
    world.pass_with_quorums(HOUR_S);
    assert_eq!(world.terminated, [node]);
}

#[test]
fn a_slot_that_recovers_does_not_hide_another_fault_of_its_node() {
    let mut world = World::new(spec_with_groups(1));
    let node = world.break_holder("kafka-1", Fault::Crashes("kafka"));
    world.pass(CORE_GRACE_S + 2);
    world.root_disks.insert(node.clone(), RootDisk::Full);
    world.pass(NOTICE_S - 1);

    world.faults.clear();
    world.pass(HOUR_S);
    assert_eq!(world.terminated, [node]);
}

#[test]
fn one_failed_probe_does_not_cost_a_worker_whose_successor_is_missing() {
    let mut world = World::new(spec_with_groups(1));
    world.room = 0;
    world.resize(Group::Workers, "large");
    world.pass(10);

    world.break_holder("worker-1", Fault::Stays("worker", Phase::Unhealthy));
    world.pass(1);
    world.faults.clear();
    world.pass(HOUR_S);
    assert_eq!(world.terminated, []);
}

#[test]
fn nodes_that_can_only_wait_for_each_other_name_a_runbook() {
    let mut world = World::new(spec_with_groups(1));
    for (node, role) in world.nodes(Group::Core).into_iter().zip(["zookeeper", "kafka"]) {
        world.root_disks.insert(node.clone(), RootDisk::Unwritable);
        world.faults.insert(node, Fault::Crashes(role));
    }

    world.pass_with_quorums(HOUR_S);
    assert!(world.s.print_gates().contains("'vpctl alarms runbook group_blocked'"));
    assert!(world.list_alarms().contains(&"group_blocked"));
}

#[test]
fn a_new_leader_does_not_end_the_tasks_that_it_has_not_heard_of_yet() {
    let mut world = World::new(spec_with_groups(1));
    let worker = world.s.holder("worker-1");
    world.busy.insert(worker.clone());
    world.root_disks.insert(worker.clone(), RootDisk::Full);
    world.pass(TIMEOUT_S);
    assert_eq!(world.phase_of(&worker), Some(ReplacementPhase::Draining));

    world.change_leader();
    world.facts = None;
    world.pass(5);
    assert_eq!(world.terminated, []);
}

#[test]
fn an_image_whose_workers_hang_every_few_minutes_raises_an_alarm() {
    let mut world = World::new(spec_with_groups(1));
    for seconds in [240, 240, 240, REPLACE_S] {
        let worker = world.nodes(Group::Workers).remove(0);
        world.faults.insert(worker, Fault::Hangs("worker"));
        world.pass(seconds);
    }

    assert_eq!(world.terminated.len(), 3);
    assert!(world.list_alarms().contains(&"replacements_fail"));
}

#[test]
fn a_zone_gets_an_extra_node_if_a_majority_can_form_only_there() {
    let mut world = World::new(spec_with_groups(1));
    world.break_holder("zookeeper-3", Fault::Crashes("zookeeper"));
    world.s.cordon(&world.s.holder("zookeeper-3").0);

    let zone = world.s.zone_of("zookeeper-1");
    let lost = world.s.holder("zookeeper-2");
    world.s.slot_mut("zookeeper-2").volume.as_mut().expect("a volume").zone = zone.clone();
    world.terminate(&lost);
    world.pass(4 * REPLACE_S);

    assert!(serving(&world.s.state, &world.s.obs, &"zookeeper".into()), "{}", world.gates());
    assert_eq!(world.s.zone_of("zookeeper-2"), zone);
    assert_eq!(world.instances(Group::Core), 3 + 1);
}
