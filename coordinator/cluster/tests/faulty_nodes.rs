//! Nodes that send heartbeats but cannot work are replaced. `full_disks.rs` has one more symptom.

use vp_cluster::{
    Command, EventKind, Group, Leave, NodeId, Notice, Phase, ResizeStatus, Symptom,
    groups::{self, FIRST_BACKOFF_MS},
    symptoms::DEADLINE_MS,
};

use crate::fixture::world::{
    BOOT_S, CORE_GRACE_S, Fault, REPAIRED_AFTER_S, TIMEOUT_S, World, spec_with_groups,
};

const REPLACE_S: u64 = BOOT_S + 5;
const DEADLINE_S: u64 = DEADLINE_MS / 1000;
const BACKOFF_S: u64 = FIRST_BACKOFF_MS / 1000;
const CRASHES: Fault = Fault::Crashes("worker");
const UNHEALTHY: Fault = Fault::Stays("worker", Phase::Unhealthy);

/// The workers have a fixed size. They depend on Kafka, and through it on ZooKeeper.
fn pin_workers(size: u32) -> World {
    let mut spec = spec_with_groups(size);
    spec.groups.get_mut(&Group::Workers).expect("the group").max = size;
    spec.roles.get_mut(&"worker".into()).expect("the role").after = vec!["kafka".into()];
    World::new(spec)
}

fn break_newest_worker(world: &mut World, fault: Fault) -> NodeId {
    let worker = world.nodes(Group::Workers).pop().expect("a worker");
    world.faults.insert(worker.clone(), fault);
    worker
}

fn break_nodes(world: &mut World, group: Group, count: usize, fault: Fault) -> Vec<NodeId> {
    let nodes = world.nodes(group)[..count].to_vec();
    world.faults.extend(nodes.iter().map(|node| (node.clone(), fault)));
    nodes
}

fn count_ready(world: &World) -> u32 {
    groups::report(&world.s.state, &world.s.obs)[1].ready
}

fn check_only_worker_is_replaced((fault, grace_s, symptom): (Fault, u64, Symptom)) {
    let mut world = pin_workers(1);
    let worker = break_newest_worker(&mut world, fault);
    world.pass(grace_s);
    assert_eq!(world.s.node_mut(&worker.0).leaving, None);

    world.pass(1);
    assert_eq!(world.list_reasons()[0], format!("node {worker} is faulty: {symptom}"));

    world.pass(REPLACE_S);
    assert_eq!(world.terminated, [worker]);
    assert_eq!(world.launched.len(), 3 + 2);
    assert_eq!(world.list_reasons(), [""; 0]);
}

table! { check_only_worker_is_replaced:
    failing_tasks_replace_a_worker => (Fault::Tasks("fails"), 0, Symptom::TasksFail),
    hanging_tasks_replace_a_worker => (Fault::Tasks("hangs"), 0, Symptom::TasksHang),
    crawling_tasks_replace_a_worker => (Fault::Tasks("crawls"), 0, Symptom::TasksCrawl),
    a_crash_loop_replaces_a_worker => (CRASHES, 0, Symptom::CrashLoop),
    a_hang_loop_replaces_a_worker => (Fault::Hangs("worker"), 0, Symptom::HangLoop),
    an_unhealthy_worker_is_restarted_first => (UNHEALTHY, 2 * DEADLINE_S, Symptom::Unhealthy),
}

fn check_worker_stays((fault, dependency): (Fault, &'static str)) {
    let mut world = pin_workers(1);
    break_nodes(&mut world, Group::Core, 2, Fault::Stays(dependency, Phase::Starting));
    break_newest_worker(&mut world, fault);
    world.pass(700);

    // The worker needs some time to notice that the dependency is back.
    world.faults.clear();
    break_newest_worker(&mut world, UNHEALTHY);
    world.pass(DEADLINE_S - 1);
    assert_eq!(world.s.slot("worker-1").failures, []);
    assert_eq!(world.launched.len(), 3 + 1);
}

table! { check_worker_stays:
    a_worker_stays_while_a_dependency_is_down => (UNHEALTHY, "kafka"),
    a_worker_stays_while_an_indirect_dependency_is_down => (UNHEALTHY, "zookeeper"),
    a_worker_may_crash_while_a_dependency_is_down => (CRASHES, "kafka"),
}

#[test]
fn a_worker_on_a_busy_host_gets_more_time() {
    let mut world = pin_workers(1);
    let worker = break_newest_worker(&mut world, UNHEALTHY);
    for load_permille in [1000, 800].repeat(6) {
        world.s.observed_node(&worker.0).cpu_used_permille = load_permille;
        world.pass(DEADLINE_S - 5);
    }
    assert_eq!(world.terminated, []);
}

#[test]
fn at_most_three_faulty_workers_are_replaced_at_once() {
    let mut world = pin_workers(5);
    let workers = break_nodes(&mut world, Group::Workers, 5, Fault::Tasks("hangs"));
    world.busy.extend(workers.clone());
    world.pass(REPLACE_S);
    assert_eq!(workers.iter().filter(|id| world.phase_of(id).is_some()).count(), 3);
    assert_eq!(count_ready(&world), 3);

    world.pass(2 * REPLACE_S);
    assert_eq!(world.terminated, workers);
    assert_eq!(count_ready(&world), 5);
    assert_eq!(world.launched.len(), 3 + 10);
}

#[test]
fn the_drain_of_a_faulty_worker_has_a_deadline() {
    for (notice, deadline_s) in [(None, 30), (Some(Notice::Spot), TIMEOUT_S)] {
        let mut world = pin_workers(1);
        let worker = break_newest_worker(&mut world, Fault::Tasks("hangs"));
        world.s.observed_node(&worker.0).notice = notice;
        world.busy.insert(worker.clone());
        world.pass(REPLACE_S);
        assert_eq!(count_ready(&world), 1, "the replacement does not wait for the drain");
        assert_eq!(world.terminated, []);

        world.pass(deadline_s - REPLACE_S + 5);
        assert_eq!(world.terminated, [worker]);
    }
}

#[test]
fn the_long_drain_of_another_worker_delays_no_repair() {
    let mut world = pin_workers(2);
    world.busy.extend(world.nodes(Group::Workers));
    world.s.ok(Command::SetGroupBounds { group: Group::Workers, min: 1, max: 1 });
    world.pass(REPLACE_S);

    let worker = break_newest_worker(&mut world, CRASHES);
    world.busy.remove(&worker);
    world.pass(REPLACE_S);
    assert_eq!(world.terminated, [worker]);
    assert_eq!(count_ready(&world), 1);
}

fn check_bad_image((size, fault): (u32, Fault)) {
    let mut world = pin_workers(size);
    world.image_fault = Some(fault);
    break_newest_worker(&mut world, fault);
    while world.terminated.len() < 3 {
        world.pass(1);
    }
    world.pass(BACKOFF_S - 5);
    assert_eq!((world.terminated.len(), world.instances(Group::Workers)), (3, size as usize));
    assert_eq!(world.list_alarms()[0], "replacements_fail");

    // Each pause is twice as long, and the alarm lasts through the attempts.
    for (attempts, pause_s) in [(4, 2 * BACKOFF_S), (5, 4 * BACKOFF_S)] {
        world.pass_checking(pause_s, |world| {
            assert!(world.list_alarms().contains(&"replacements_fail"));
        });
        assert_eq!(world.terminated.len(), attempts);
    }

    world.image_fault = None;
    world.resize(Group::Workers, "repaired");
    world.pass(3 * REPLACE_S);
    assert_eq!(count_ready(&world), size);
    assert_eq!(world.s.alarms(), []);
}

table! { check_bad_image:
    an_image_that_crashes_ends_in_an_alarm => (1, CRASHES),
    an_image_that_is_never_healthy_ends_in_an_alarm => (1, UNHEALTHY),
    a_sound_old_worker_does_not_hide_a_bad_image => (2, Fault::Tasks("fails")),
}

#[test]
fn replacements_that_work_for_two_minutes_never_reach_the_limit() {
    let mut world = pin_workers(1);
    for _ in 0..8 {
        break_newest_worker(&mut world, Fault::Tasks("fails"));
        world.pass(REPLACE_S + REPAIRED_AFTER_S);
    }
    assert_eq!(world.terminated.len(), 8);
}

#[test]
fn a_new_leader_keeps_backing_off() {
    let mut world = pin_workers(1);
    world.image_fault = Some(CRASHES);
    break_newest_worker(&mut world, CRASHES);
    for _ in 0..10 {
        world.pass(REPLACE_S);
        world.change_leader();
    }
    assert_eq!(world.terminated.len(), 3);
}

#[test]
fn a_faulty_new_worker_halts_a_resize() {
    let mut world = pin_workers(2);
    let old_workers = world.nodes(Group::Workers);
    world.image_fault = Some(CRASHES);
    world.resize(Group::Workers, "bad");
    world.pass(4 * REPLACE_S);

    let resize = world.s.state.groups[&Group::Workers].resize.as_ref().expect("a resize");
    assert!(matches!(resize.status, ResizeStatus::Halted(_)));
    assert_eq!(world.nodes(Group::Workers), old_workers);
}

#[test]
fn a_good_image_ends_a_repair_whose_replacement_is_faulty_too() {
    let mut world = pin_workers(1);
    world.image_fault = Some(Fault::Crashes("kubelet"));
    break_nodes(&mut world, Group::Core, 1, Fault::Crashes("kubelet"));
    world.pass(5 * (CORE_GRACE_S + REPLACE_S));
    assert_eq!(world.instances(Group::Core), 4);
    assert!(world.list_alarms().contains(&"replacements_fail"));

    world.image_fault = None;
    world.resize(Group::Core, "repaired");
    world.pass_with_quorums(CORE_GRACE_S + 5 * REPLACE_S);
    assert_eq!(world.instances(Group::Core), 3);
    assert_eq!(world.list_reasons(), [""; 0]);
}

fn check_core((fault, broken, replaced): (Fault, usize, usize)) {
    let mut world = pin_workers(1);
    let volume = world.s.slot("kafka-1").volume.clone();
    let nodes = break_nodes(&mut world, Group::Core, broken, fault);
    world.pass(4 * REPLACE_S);
    assert_eq!(world.terminated, nodes[..replaced]);
    assert_eq!(world.s.slot("kafka-1").volume, volume);
}

table! { check_core:
    a_crashing_broker_that_cannot_move_gets_a_new_node => (Fault::Crashes("kafka"), 1, 1),
    two_crashing_brokers_get_new_nodes => (Fault::Crashes("kafka"), 2, 2),
    a_crashing_per_node_role_replaces_core_nodes => (Fault::Crashes("kubelet"), 2, 2),
    a_role_that_crashes_on_all_core_nodes_replaces_none => (Fault::Crashes("kubelet"), 3, 0),
    the_driver_cannot_blame_a_core_node => (Fault::Tasks("fails"), 1, 0),
}

#[test]
fn a_drain_that_waits_for_a_crashing_broker_does_not_hold_up_its_repair() {
    let mut world = pin_workers(1);
    let leaving = world.s.holder("kafka-1");
    let faulty = world.s.holder("kafka-2");
    let volumes = world.list_volumes();

    world.s.ok(Command::NodeLeaves { node: leaving.clone(), why: Leave::Maintenance });
    world.faults.insert(faulty.clone(), Fault::Crashes("kafka"));
    world.pass_with_quorums(CORE_GRACE_S + 3 * REPLACE_S);
    world.terminated.sort();
    assert_eq!(world.terminated, [leaving, faulty]);
    assert_eq!(world.list_volumes(), volumes);
    assert_eq!(world.list_reasons(), [""; 0]);
}

#[test]
fn a_faulty_replacement_goes_before_the_node_that_waits_for_it() {
    let mut world = pin_workers(1);
    let leaving = world.s.holder("kafka-1");
    world.s.ok(Command::NodeLeaves { node: leaving.clone(), why: Leave::Maintenance });
    world.image_fault = Some(Fault::Crashes("kubelet"));
    world.pass(BOOT_S / 2);
    let replacement = world.launched.keys().last().expect("an instance").clone();

    world.image_fault = None;
    world.pass_with_quorums(CORE_GRACE_S + 3 * REPLACE_S);
    assert_eq!(world.terminated, [replacement, leaving]);
    assert_eq!(world.list_reasons(), [""; 0]);
}

#[test]
fn the_symptom_is_the_code_of_the_reason_to_leave() {
    let event = EventKind::NodeLeaving { why: Leave::Faulty(Symptom::TasksFail) };
    let json = serde_json::json!({"kind": "node_leaving", "why": "tasks_fail"});
    assert_eq!(serde_json::to_value(&event).unwrap(), json);
    assert_eq!(serde_json::from_value::<EventKind>(json).unwrap(), event);
}
