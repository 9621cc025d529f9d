//! Nodes that send heartbeats but cannot work are replaced. `full_disks.rs` has one more symptom.

use vp_cluster::{
    Command, End, EventKind, Exit, Group, Leave, NodeId, Notice, Phase, ResizeStatus, Symptom,
    failure_detector::Brake,
    groups,
    health::{Coordinators, evaluate_health},
};

use crate::fixture::{
    slot,
    world::{BOOT_S, Fault, World, spec_with_groups},
};

const REPLACE_S: u64 = BOOT_S + 5;
const CORE_GRACE_S: u64 = 300;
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

fn list_reasons(world: &World) -> Vec<String> {
    let coordinators = Coordinators { wanted: 3, reachable: 3 };
    evaluate_health(&world.s.state, &world.s.obs, coordinators, &Brake::Off).1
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
    assert_eq!(list_reasons(&world)[0], format!("node {worker} is faulty: {symptom}"));

    world.pass(REPLACE_S);
    assert_eq!(world.terminated, [worker]);
    assert_eq!(world.launched.len(), 3 + 2);
    assert_eq!(list_reasons(&world), [""; 0]);
}

table! { check_only_worker_is_replaced:
    failing_tasks_replace_a_worker => (Fault::Tasks("fails"), 0, Symptom::TasksFail),
    hanging_tasks_replace_a_worker => (Fault::Tasks("hangs"), 0, Symptom::TasksHang),
    crawling_tasks_replace_a_worker => (Fault::Tasks("crawls"), 0, Symptom::TasksCrawl),
    a_crash_loop_replaces_a_worker => (CRASHES, 0, Symptom::CrashLoop),
    an_unhealthy_worker_gets_a_minute => (UNHEALTHY, 60, Symptom::Unhealthy),
    a_starting_worker_gets_ten_minutes =>
        (Fault::Stays("worker", Phase::Starting), 600, Symptom::Unhealthy),
}

#[test]
fn the_second_hang_replaces_a_worker() {
    let mut world = pin_workers(1);
    let generation = world.s.slot("worker-1").generation;
    for (at_ms, terminated) in [(1, 0), (2, 1)] {
        world.s.ok(Command::SlotHung { slot: slot("worker-1"), generation, at_ms });
        world.pass(2 * REPLACE_S);
        assert_eq!(world.terminated.len(), terminated);
    }
}

#[test]
fn a_worker_that_exits_on_purpose_is_in_no_crash_loop() {
    for (code, symptom) in [(0, Symptom::Unhealthy), (1, Symptom::CrashLoop)] {
        let mut fixture = pin_workers(1).s;
        let node = fixture.holder("worker-1");
        fixture.crash("worker-1");
        let report = fixture.observed_slot("worker-1");
        report.last_exit = Some(Exit {
            node: node.clone(),
            generation: report.generation,
            number: 5,
            unix_ms: 0,
            end: End::Code(code),
            log: Vec::new(),
        });

        let mut history = fixture.obs.scaling.clone();
        groups::update_timers(&fixture.state, &fixture.obs, &mut history);
        assert_eq!(history.symptoms[&node].symptom, symptom);
    }
}

fn check_worker_stays((fault, dependency): (Fault, &'static str)) {
    let mut world = pin_workers(1);
    break_nodes(&mut world, Group::Core, 2, Fault::Stays(dependency, Phase::Unhealthy));
    break_newest_worker(&mut world, fault);
    world.pass(700);

    // The worker needs some time to notice that the dependency is back.
    world.faults.clear();
    break_newest_worker(&mut world, UNHEALTHY);
    world.pass(50);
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
        world.pass(45);
    }
    assert_eq!(world.terminated, []);
}

#[test]
fn many_faulty_workers_are_replaced_at_a_limited_rate() {
    let mut world = pin_workers(5);
    let workers = break_nodes(&mut world, Group::Workers, 5, Fault::Tasks("fails"));
    world.pass(59);
    assert_eq!(world.terminated, workers[..3]);
    assert_eq!(count_ready(&world), 3);

    world.pass(2 * REPLACE_S);
    assert_eq!(world.terminated, workers);
    assert_eq!(count_ready(&world), 5);
    assert_eq!(world.launched.len(), 3 + 10);
}

#[test]
fn the_drain_of_a_faulty_worker_has_a_deadline() {
    for notice in [None, Some(Notice::Spot)] {
        let mut world = pin_workers(1);
        let worker = break_newest_worker(&mut world, Fault::Tasks("hangs"));
        world.s.observed_node(&worker.0).notice = notice;
        world.busy.insert(worker.clone());
        world.pass(REPLACE_S);
        assert_eq!(count_ready(&world), 1, "the replacement does not wait for the drain");
        assert_eq!(world.terminated, []);

        world.pass(10);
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
    world.pass(900);
    assert_eq!(world.terminated.len(), size as usize + 2);
    assert_eq!(world.instances(Group::Workers), size as usize);
    assert_eq!(world.s.alarms()[0].kind.code(), "replacements_fail");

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

fn check_series((symptom, sound_s, tasks, replaced): (&'static str, u64, u64, usize)) {
    let mut world = pin_workers(1);
    for _ in 0..24 {
        break_newest_worker(&mut world, Fault::Tasks(symptom));
        world.pass(BOOT_S + sound_s / 2);
        world.tasks_done += tasks;
        world.pass(sound_s / 2);
    }
    assert_eq!(world.terminated.len(), replaced);
}

table! { check_series:
    replacements_that_work_for_a_minute_never_reach_the_limit => ("fails", 60, 1, 24),
    replacements_that_finish_no_task_reach_the_limit => ("fails", 60, 0, 3),
    replacements_that_fail_their_first_tasks_reach_the_limit => ("fails", 30, 1, 3),
    a_hang_takes_longer_to_show => ("hangs", 90, 1, 3),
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
    world.pass(CORE_GRACE_S + 2 * REPLACE_S);
    assert_eq!(world.instances(Group::Core), 4);

    world.image_fault = None;
    world.resize(Group::Core, "repaired");
    world.pass(2 * CORE_GRACE_S);
    assert_eq!(world.instances(Group::Core), 3);
    assert_eq!(list_reasons(&world), [""; 0]);
}

fn check_core((fault, broken, replaced): (Fault, usize, usize)) {
    let mut world = pin_workers(1);
    let volume = world.s.slot("kafka-1").volume.clone();
    let nodes = break_nodes(&mut world, Group::Core, broken, fault);
    world.pass(CORE_GRACE_S);
    assert_eq!(world.launched.len(), 3 + 1);

    world.pass_checking(4 * REPLACE_S, |world| assert!(world.instances(Group::Core) <= 4));
    assert_eq!(world.terminated, nodes[..replaced]);
    assert_eq!(world.s.slot("kafka-1").volume, volume);
}

table! { check_core:
    a_crashing_broker_that_cannot_move_gets_a_new_node => (Fault::Crashes("kafka"), 1, 1),
    two_crashing_brokers_keep_their_nodes => (Fault::Crashes("kafka"), 2, 0),
    a_crashing_per_node_role_replaces_core_nodes => (Fault::Crashes("kubelet"), 2, 2),
    a_role_that_crashes_on_all_core_nodes_replaces_none => (Fault::Crashes("kubelet"), 3, 0),
    the_driver_cannot_blame_a_core_node => (Fault::Tasks("fails"), 1, 0),
}

#[test]
fn a_faulty_node_goes_first_if_a_drain_waits_for_its_broker() {
    let mut world = pin_workers(1);
    let leaving = world.s.holder("kafka-1");
    let faulty = world.s.holder("kafka-2");
    let list_volumes = |world: &World| -> Vec<_> {
        world.s.state.slots.values().filter_map(|slot| slot.volume.clone()).collect()
    };
    let volumes = list_volumes(&world);

    world.s.ok(Command::NodeLeaves { node: leaving.clone(), why: Leave::Maintenance });
    world.faults.insert(faulty.clone(), Fault::Crashes("kafka"));
    world.pass(CORE_GRACE_S);
    assert_eq!(world.terminated, []);

    world.pass_checking(3 * REPLACE_S, |world| assert!(world.instances(Group::Core) <= 4));
    assert_eq!(world.terminated, [faulty, leaving]);
    assert_eq!(list_volumes(&world), volumes);
    assert_eq!(list_reasons(&world), [""; 0]);
}

fn check_stop_without_target((max, other_broker, stops): (u32, Phase, bool)) {
    let mut fixture = pin_workers(1).s;
    fixture.state.spec.groups.get_mut(&Group::Core).expect("the group").max = max;
    fixture.ok(Command::NodeLeaves { node: fixture.holder("kafka-1"), why: Leave::Maintenance });
    fixture.join("i-spare", &fixture.zone_of("kafka-1").0);

    let faulty = fixture.holder("kafka-2");
    let servers = ["zookeeper-1", "zookeeper-2", "zookeeper-3"];
    let server = servers.into_iter().find(|id| fixture.holder(id) == faulty).expect("a server");
    fixture.ok(Command::NodeLeaves { node: faulty, why: Leave::Faulty(Symptom::CrashLoop) });
    fixture.set_phase("kafka-3", other_broker);
    assert_eq!(fixture.releases(server), stops);
}

table! { check_stop_without_target:
    a_member_stops_so_that_its_next_node_can_launch => (3, Phase::Healthy, true),
    a_member_waits_if_its_next_node_can_launch_anyway => (6, Phase::Healthy, false),
    a_member_waits_if_another_slot_keeps_its_node => (3, Phase::Unhealthy, false),
}

#[test]
fn a_faulty_replacement_goes_before_the_node_that_waits_for_it() {
    let mut world = pin_workers(1);
    let leaving = world.s.holder("kafka-1");
    world.s.ok(Command::NodeLeaves { node: leaving.clone(), why: Leave::Maintenance });
    world.image_fault = Some(Fault::Crashes("kubelet"));
    world.pass(REPLACE_S);
    let replacement = world.nodes(Group::Core).pop().expect("a node");

    world.image_fault = None;
    world.pass(CORE_GRACE_S + 3 * REPLACE_S);
    assert_eq!(world.terminated, [replacement, leaving]);
    assert_eq!(list_reasons(&world), [""; 0]);
}

#[test]
fn a_broker_that_crashes_on_its_new_node_too_gets_no_third() {
    let mut world = pin_workers(1);
    world.image_fault = Some(Fault::Crashes("kafka"));
    let nodes = break_nodes(&mut world, Group::Core, 1, Fault::Crashes("kafka"));
    world.pass(5 * CORE_GRACE_S);
    assert_eq!(world.terminated, nodes);
}

#[test]
fn the_symptom_is_the_code_of_the_reason_to_leave() {
    let event = EventKind::NodeLeaving { why: Leave::Faulty(Symptom::TasksFail) };
    let json = serde_json::json!({"kind": "node_leaving", "why": "tasks_fail"});
    assert_eq!(serde_json::to_value(&event).unwrap(), json);
    assert_eq!(serde_json::from_value::<EventKind>(json).unwrap(), event);
}
