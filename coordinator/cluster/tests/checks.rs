//! A check that fails on one instance, in one zone, or everywhere.

use vp_cluster::{
    Check, Doubt, ExternalText, Group, Need, NodeId, ObservedVolume, Phase, Symptom,
    checks::FAILED_ROUNDS, health::is_healthy,
};

use crate::fixture::{
    slot,
    world::{BOOT_S, CORE_GRACE_S, Fault, HOUR_S, TIMEOUT_S, World, spec_with_groups},
};

const DRIVER: &str = "spark-driver-1";
const S3: Check = Check::Reach(Need::S3);
const KAFKA: Check = Check::Reach(Need::Kafka);

/// Each zone has two core nodes. The only worker is in zone `a`.
fn start() -> World {
    let mut spec = spec_with_groups(1);
    let core = spec.groups.get_mut(&Group::Core).expect("the group");
    (core.min, core.max) = (6, 6);
    for role in ["spark-driver", "worker"] {
        spec.roles.get_mut(&role.into()).expect("the role").needs = vec![Need::S3, Need::Kafka];
    }
    let mut world = World::new(spec);
    world.pass(20);
    world
}

fn doubt(world: &mut World, node: &NodeId, check: &Check, failures: u32) {
    let doubt = Doubt { failures, has_passed: true, error: ExternalText::new("no answer") };
    world.s.observed_node(&node.0).doubts.insert(check.clone(), doubt);
}

fn fail(world: &mut World, nodes: &[NodeId], check: &Check) {
    nodes.iter().for_each(|node| doubt(world, node, check, FAILED_ROUNDS));
}

fn list_all(world: &World) -> Vec<NodeId> {
    world.s.state.nodes.keys().cloned().collect()
}

fn serves(world: &World, id: &str) -> bool {
    is_healthy(&world.s.state, &world.s.obs, &slot(id), world.s.slot(id))
}

#[test]
fn a_slot_leaves_a_node_that_alone_cannot_reach_a_service_and_the_node_is_replaced() {
    for check in [S3, KAFKA] {
        let mut world = start();
        let node = world.s.holder(DRIVER);
        fail(&mut world, std::slice::from_ref(&node), &check);
        assert!(!serves(&world, DRIVER));

        world.pass_with_quorums(4);
        assert!(world.s.holder(DRIVER) != node && serves(&world, DRIVER));
        assert!(
            world.list_reasons().contains(&format!("node {node} is faulty: {}", check.symptom()))
        );

        world.pass_with_quorums(3 * BOOT_S);
        assert_eq!(world.terminated, [node]);
    }
}

#[test]
fn a_worker_that_fails_a_check_does_not_wait_for_its_successor() {
    let mut world = start();
    let workers = world.nodes(Group::Workers);
    fail(&mut world, &workers, &S3);
    world.pass(5);
    assert_eq!(world.terminated, workers);
}

#[test]
fn a_failure_of_a_whole_group_or_of_all_volumes_is_no_fault_of_a_node() {
    let mut world = World::new(spec_with_groups(2));
    world.pass(20);
    let workers = world.nodes(Group::Workers);
    fail(&mut world, &workers, &S3);
    for (_, slot) in world.s.state.slots.clone() {
        if let (Some(holder), Some(volume)) = (slot.holder, slot.volume) {
            fail(&mut world, &[holder], &Check::Volume(volume.id));
        }
    }

    world.pass(HOUR_S);
    assert_eq!(world.terminated, []);
    assert!(world.s.alarms().iter().any(|alarm| alarm.key().1 == "check_fails"));
}

#[test]
fn a_node_whose_root_disk_hangs_is_terminated_without_a_drain() {
    let mut world = start();
    let node = world.s.holder("kafka-1");
    world.faults.insert(node.clone(), Fault::Paralysed);
    fail(&mut world, std::slice::from_ref(&node), &Check::RootDisk);

    world.pass_with_quorums(2);
    assert_eq!(world.terminated, [node]);
    world.pass_with_quorums(2 * BOOT_S);
    assert!(serves(&world, "kafka-1"));
}

#[test]
fn a_check_never_stops_the_second_member_of_a_quorum() {
    let mut world = start();
    let node = world.s.holder("kafka-1");
    world.break_holder("kafka-2", Fault::Stays("kafka", Phase::Starting));
    world.pass(1);
    let generation = world.s.slot("kafka-1").generation;
    fail(&mut world, std::slice::from_ref(&node), &Check::RootDisk);

    world.pass(600);
    assert_eq!(world.s.slot("kafka-1").generation, generation);
    assert!(!world.terminated.contains(&node));
}

#[test]
fn a_broker_whose_volume_hangs_is_killed_at_once_and_keeps_its_data() {
    let mut world = start();
    let before = world.s.slot("kafka-1").clone();
    let node = world.s.holder("kafka-1");
    let check = Check::Volume(before.volume.clone().expect("a volume").id);
    fail(&mut world, std::slice::from_ref(&node), &check);

    world.pass_with_quorums(1);
    assert!(world.s.slot("kafka-1").generation > before.generation);
    world.pass_with_quorums(CORE_GRACE_S + 3 * BOOT_S);
    assert!(world.s.holder("kafka-1") != node && serves(&world, "kafka-1"));
    assert_eq!(world.s.slot("kafka-1").volume, before.volume);
}

/// Makes a slot's process wait for its volume, so that it outlasts SIGKILL. Returns its node.
///
/// The phase is unknown, because the agent goes on reporting the generation that was killed.
fn hang_volume(world: &mut World, role: &'static str, id: &str) -> NodeId {
    let volume = world.s.slot(id).volume.clone().expect("a volume");
    let node = world.break_holder(id, Fault::Stays(role, Phase::Unknown));
    fail(world, std::slice::from_ref(&node), &Check::Volume(volume.id));
    node
}

#[test]
fn a_broker_that_cannot_be_killed_loses_its_node_even_if_it_has_just_failed_on_another() {
    let mut world = start();
    let volume = world.s.slot("kafka-1").volume.clone().expect("a volume");
    let first = world.s.holder("kafka-1");
    fail(&mut world, std::slice::from_ref(&first), &Check::Volume(volume.id));
    world.pass_with_quorums(20);
    assert!(world.s.holder("kafka-1") != first && serves(&world, "kafka-1"));

    let second = hang_volume(&mut world, "kafka", "kafka-1");
    world.pass_with_quorums(CORE_GRACE_S + TIMEOUT_S + 3 * BOOT_S);
    assert_eq!(world.terminated, [second]);
    assert!(serves(&world, "kafka-1"));
}

/// `vault` has volumes and no peers, so nothing can be rebuilt.
fn start_with_vaults(count: u32) -> World {
    let mut spec = spec_with_groups(1);
    let core = spec.groups.get_mut(&Group::Core).expect("the group");
    (core.min, core.max) = (9, 9);
    let vault = spec.roles.get_mut(&"vault".into()).expect("the role");
    (vault.volume, vault.pref, vault.max) = (true, count, count);

    let mut world = World::new(spec);
    world.pass(20);
    world
}

#[test]
fn a_volume_that_hangs_on_every_node_costs_three_nodes_and_then_raises_an_alarm() {
    let mut world = start_with_vaults(1);
    for _ in 0..HOUR_S / 2 {
        if world.s.slot("vault-1").holder.is_some() {
            hang_volume(&mut world, "vault", "vault-1");
        }
        world.pass(2);
    }
    assert_eq!(world.terminated.len(), 3);
    assert!(world.list_alarms().contains(&"repair_failed"));
}

#[test]
fn a_process_that_waits_for_a_failed_volume_loses_its_node_once_the_volume_is_abandoned() {
    let mut world = start_with_vaults(1);
    let volume = world.s.slot("vault-1").volume.clone().expect("a volume");
    let node = hang_volume(&mut world, "vault", "vault-1");
    world.s.obs.volumes.insert(volume.id, ObservedVolume::Failing);
    world.pass(600);
    assert_eq!(world.terminated, []);

    world.s.request_move("vault-1", None, true);
    world.pass(CORE_GRACE_S + TIMEOUT_S + 3 * BOOT_S);
    assert_eq!(world.terminated, [node]);
    assert!(serves(&world, "vault-1"));
}

#[test]
fn a_surplus_slot_that_cannot_be_killed_loses_its_node() {
    let mut world = start_with_vaults(2);
    let node = hang_volume(&mut world, "vault", "vault-2");
    world.s.scale("vault", 1);

    world.pass(2 * CORE_GRACE_S + TIMEOUT_S + 3 * BOOT_S);
    assert_eq!(world.terminated, [node]);
    assert!(!world.s.state.slots.contains_key(&slot("vault-2")));
}

#[test]
fn a_failure_in_a_whole_zone_moves_what_can_move_and_terminates_nothing() {
    let mut world = start();
    let zone = world.s.zone_of(DRIVER);
    let mut nodes = list_all(&world);
    nodes.retain(|node| world.s.state.nodes[node].zone == zone);
    fail(&mut world, &nodes, &S3);

    world.pass_with_quorums(HOUR_S);
    assert!(world.s.zone_of(DRIVER) != zone && serves(&world, DRIVER));
    assert_eq!(world.terminated, []);
    assert_eq!(world.s.alarms()[0].key(), (zone.to_string(), "check_fails"));
}

#[test]
fn an_outage_raises_an_alarm_and_changes_nothing() {
    for check in [S3, KAFKA, Check::RootDisk] {
        let mut world = start();
        let slots = world.s.state.slots.clone();
        let nodes = list_all(&world);
        fail(&mut world, &nodes, &check);
        // The driver blames the worker, because it does not know of the other nodes.
        world.faults.insert(world.nodes(Group::Workers).remove(0), Fault::Tasks("fails"));

        world.pass(HOUR_S);
        assert!(!serves(&world, DRIVER));
        assert_eq!((&world.s.state.slots, &world.terminated), (&slots, &Vec::new()));
        assert_eq!(world.s.alarms()[0].key(), ("cluster".to_owned(), "check_fails"));
    }
}

#[test]
fn nobody_is_blamed_for_a_few_failed_rounds_or_while_the_others_have_failed_lately() {
    for (own_failures, are_others_in_doubt) in [(FAILED_ROUNDS - 1, false), (100, true)] {
        let mut world = start();
        for node in list_all(&world).iter().filter(|_| are_others_in_doubt) {
            doubt(&mut world, node, &S3, 0);
        }
        let worker = world.nodes(Group::Workers).remove(0);
        doubt(&mut world, &worker, &S3, own_failures);

        world.pass(600);
        assert_eq!(world.terminated, []);
    }
}

#[test]
fn the_node_of_the_last_broker_is_not_blamed_for_missing_the_others() {
    let mut world = start();
    let others = ["kafka-2", "kafka-3"]
        .map(|broker| world.break_holder(broker, Fault::Stays("kafka", Phase::Starting)));
    world.pass(2);
    let last = world.s.holder("kafka-1");
    fail(&mut world, std::slice::from_ref(&last), &KAFKA);
    world.pass(60);

    // Its check needs some seconds to find a broker that has returned.
    world.faults.remove(&others[0]);
    world.pass(10);
    assert_eq!(world.s.state.nodes[&last].fault, None);
}

#[test]
fn a_node_stays_faulty_while_its_check_is_in_doubt_and_stays_if_it_recovers() {
    let mut world = start();
    let node = world.s.holder("kafka-1");
    fail(&mut world, std::slice::from_ref(&node), &S3);
    world.pass(2);

    doubt(&mut world, &node, &S3, 0);
    world.pass(2);
    let fault = world.s.state.nodes[&node].fault.as_ref();
    assert_eq!(fault.map(|fault| fault.symptom), Some(Symptom::S3Unreachable));

    world.s.observed_node(&node.0).doubts.clear();
    world.pass(2);
    assert_eq!(world.phase_of(&node), None);
}

#[test]
fn a_new_leader_blames_nobody_before_it_has_heard_all_nodes() {
    let mut world = start();
    let workers = world.nodes(Group::Workers);
    world.change_leader();
    fail(&mut world, &workers, &S3);
    world.pass(1);
    assert_eq!(world.s.state.nodes[&workers[0]].fault, None);
}

#[test]
fn peers_without_a_result_do_not_make_a_failure_that_of_the_zone() {
    let mut world = start();
    let worker = world.nodes(Group::Workers).remove(0);
    let mut peers = list_all(&world);
    peers.retain(|peer| world.s.state.nodes[peer].zone == "a".into());
    for peer in peers {
        let doubt = Doubt { failures: 0, has_passed: false, error: ExternalText::new("") };
        world.s.observed_node(&peer.0).doubts.insert(S3, doubt);
    }

    fail(&mut world, std::slice::from_ref(&worker), &S3);
    world.pass(5);
    assert_eq!(world.terminated, [worker]);
}

#[test]
fn the_status_names_a_node_before_its_check_has_consequences() {
    let mut world = start();
    let worker = world.nodes(Group::Workers).remove(0);
    doubt(&mut world, &worker, &S3, FAILED_ROUNDS - 2);
    assert_eq!(world.list_reasons(), [format!("node {worker} may be faulty: it cannot reach S3")]);
}
