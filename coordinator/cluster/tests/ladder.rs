//! A slot that is not healthy by its deadline is restarted, moved, given a new node or a new
//! volume, and then raises an alarm.

use vp_cluster::{
    Action, Command, End, EventKind, Exit, Fencing, Group, Membership, ObservedVolume, Phase, Spec,
    VolumeSpace,
    symptoms::{DEADLINE_MS, SLOW_DEADLINE_MS, VOLUME_DEADLINE_MS},
};

use crate::fixture::{
    Fixture, role, slot, spec,
    world::{BOOT_S, CORE_GRACE_S, Fault, HOUR_S, REPAIRED_AFTER_S, World, spec_with_groups},
};

const DRIVER: &str = "spark-driver-1";
const DEADLINE_S: u64 = DEADLINE_MS / 1000;
const REPLACE_S: u64 = BOOT_S + 10;
const UNHEALTHY_BROKER: Fault = Fault::Stays("kafka", Phase::Unhealthy);

/// Lists the steps that were taken for a slot.
fn list_steps(world: &World, id: &str) -> Vec<&'static str> {
    let events = world.s.state.events.iter().filter(|event| event.subject == id);
    let steps = events.filter_map(|event| match event.kind {
        EventKind::SlotRestarted { .. } => Some("restart"),
        EventKind::SlotReleasing => Some("move"),
        EventKind::VolumeAbandoned { .. } => Some("new volume"),
        _ => None,
    });
    steps.collect()
}

fn check_slot_moves((fault, deadline_s, steps): (Fault, u64, &[&str])) {
    let mut world = World::new(spec_with_groups(1));
    let node = world.break_holder(DRIVER, fault);
    world.pass(deadline_s);
    assert_eq!(world.s.holder(DRIVER), node);

    world.pass(3);
    assert_eq!(list_steps(&world, DRIVER), steps);
    assert_ne!(world.s.holder(DRIVER), node);

    world.pass(700);
    assert_eq!((world.terminated.len(), world.s.slot(DRIVER).failures.len()), (0, 0));
}

table! { check_slot_moves:
    a_crash_loop_moves_a_slot => (Fault::Crashes("spark-driver"), 0, &["move"]),
    a_hang_loop_moves_a_slot => (Fault::Hangs("spark-driver"), 0, &["move"]),
    a_slot_that_does_not_serve_is_restarted_before_it_moves =>
        (Fault::Stays("spark-driver", Phase::Unhealthy), 2 * DEADLINE_S, &["restart", "move"]),
}

#[test]
fn a_restart_that_helps_is_the_only_step() {
    let mut world = World::new(spec_with_groups(1));
    let node = world.break_holder("kafka-1", UNHEALTHY_BROKER);
    world.pass(DEADLINE_S);
    assert!(world.gates().contains("has not missed its deadline"), "{}", world.gates());

    world.pass(1);
    world.faults.clear();
    world.pass(700);
    assert_eq!((list_steps(&world, "kafka-1"), world.s.holder("kafka-1")), (vec!["restart"], node));
}

fn check_node_is_replaced((fault, deadline_s): (Fault, u64)) {
    let mut world = World::new(spec_with_groups(1));
    let volumes = world.list_volumes();
    let node = world.break_holder("kafka-1", fault);
    world.pass_with_quorums(deadline_s + CORE_GRACE_S);
    assert_eq!(world.phase_of(&node), None);

    world.pass_with_quorums(REPLACE_S);
    assert_eq!((world.list_volumes(), world.list_reasons()), (volumes, Vec::new()));
    assert_eq!(world.terminated, [node]);
}

table! { check_node_is_replaced:
    a_crashing_member_gets_a_new_node => (Fault::Crashes("kafka"), 0),
    a_hanging_member_gets_a_new_node => (Fault::Hangs("kafka"), 0),
    a_member_that_lives_but_does_not_serve_gets_a_new_node => (UNHEALTHY_BROKER, 2 * DEADLINE_S),
    a_member_whose_volume_never_attaches_gets_a_new_node =>
        (Fault::LacksVolume("kafka"), VOLUME_DEADLINE_MS / 1000),
}

fn check_member_gets_new_volume(fault: Fault) {
    let mut world = World::new(spec_with_groups(1));
    let volume = world.s.slot("kafka-1").volume.clone().expect("a volume");
    world.volume_faults.insert(volume.id, fault);
    for _ in 0..2 {
        world.pass_with_quorums(400);
        world.change_leader();
    }

    assert_eq!(list_steps(&world, "kafka-1").last(), Some(&"new volume"));
    assert_eq!((world.terminated.len(), world.list_reasons()), (1, Vec::new()));
}

table! { check_member_gets_new_volume:
    a_member_that_crashes_on_two_nodes_gets_a_new_volume => Fault::Crashes("kafka"),
    a_member_that_serves_on_neither_node_gets_a_new_volume => UNHEALTHY_BROKER,
    a_volume_that_attaches_to_neither_node_is_replaced => Fault::LacksVolume("kafka"),
}

#[test]
fn a_member_that_fails_on_its_new_volume_too_gets_an_alarm_and_a_command() {
    let mut world = World::new(spec_with_groups(1));
    world.image_fault = Some(Fault::Crashes("kafka"));
    let node = world.break_holder("kafka-1", Fault::Crashes("kafka"));
    world.pass_with_quorums(1500);

    assert_eq!(world.terminated, [node]);
    assert_eq!(list_steps(&world, "kafka-1"), ["move", "new volume"]);
    assert!(world.list_alarms().contains(&"repair_failed"));

    let gates = vp_cluster::planner::plan(&world.s.state, &world.s.obs).1;
    let remedy = gates[0].reason.unblocked_when();
    assert!(remedy.contains("'vpctl move kafka-1 --empty-disk'"), "{remedy}");
}

#[test]
fn the_only_copy_gets_a_second_node_and_then_an_alarm() {
    let mut spec = spec_with_groups(1);
    spec.roles.get_mut(&"vault".into()).expect("the role").volume = true;
    let mut world = World::new(spec);
    let volume = world.s.slot("vault-1").volume.clone().expect("a volume");
    world.volume_faults.insert(volume.id.clone(), Fault::Crashes("vault"));
    world.pass(1500);

    assert_eq!((world.terminated.len(), &world.s.slot("vault-1").volume), (1, &Some(volume)));
    assert!(world.list_alarms().contains(&"repair_failed"));
}

#[test]
fn the_only_copy_is_abandoned_only_on_an_operators_word() {
    for fencing in [Fencing::Exclusive, Fencing::Disposable, Fencing::Quorum] {
        let roles = [("vault".into(), role(1, fencing, Membership::None, true))].into();
        let mut fixture = Fixture::of(Spec { roles, ..spec() }, "ab");
        fixture.settle();
        fixture.fence("i-1");
        fixture.apply_plan();
        fixture.obs.waiting_for_disk_since_ms.insert(slot("vault-1"), 0);
        fixture.wait(86_400_000);
        assert_eq!(fixture.plan(), [], "{fencing}");
        fixture.assert_gate("OnlyCopy");

        fixture.request_move("vault-1", None, true);
        assert_eq!(fixture.apply_plan()[0], Action::AbandonVolume { slot: slot("vault-1") });
    }
}

#[test]
fn a_slot_that_fails_everywhere_tries_each_node_and_then_backs_off() {
    let mut world = World::new(spec_with_groups(1));
    let crashes = Fault::Crashes("spark-driver");
    world.faults = world.nodes(Group::Core).into_iter().map(|node| (node, crashes)).collect();
    for (pause_s, moves) in [(8 * 60, 2), (16 * 60, 3), (32 * 60, 4)] {
        world.pass(pause_s);
        assert_eq!(list_steps(&world, DRIVER).len(), moves);
        assert!(world.list_alarms().contains(&"repair_failed"));
    }
    assert_eq!(world.terminated, []);
}

#[test]
fn a_slot_that_recovers_in_between_starts_at_the_first_step_each_time() {
    let mut world = World::new(spec_with_groups(1));
    for moves in 1..=5 {
        world.faults.clear();
        world.break_holder(DRIVER, Fault::Crashes("spark-driver"));
        world.pass(REPAIRED_AFTER_S + 5);
        assert_eq!(list_steps(&world, DRIVER).len(), moves);
    }
}

/// A broker in a crash loop is about to move, and `change` prevents that.
fn check_broker_stays(change: fn(&mut Fixture)) {
    for is_changed in [false, true] {
        let mut fixture = Fixture::with_spares();
        fixture.crash("kafka-1");
        fixture.kafka().under_replicated = 4;
        if is_changed {
            change(&mut fixture);
        }
        fixture.record_faults();
        assert_eq!(fixture.releases("kafka-1"), !is_changed);
    }
}

table! { check_broker_stays:
    four_exits_move_nothing => |s| s.observed_slot("kafka-1").consecutive_exits = 4,
    one_hang_moves_nothing => |s| {
        s.observed_slot("kafka-1").consecutive_exits = 0;
        s.observed_slot("kafka-1").recent_hangs = 1;
    },
    a_start_is_not_interrupted => |s| s.observed_slot("kafka-1").phase = Phase::Starting,
    a_deliberate_exit_is_no_crash => |s| {
        let node = s.holder("kafka-1");
        let report = s.observed_slot("kafka-1");
        let generation = report.generation;
        let end = End::Code(0);
        report.last_exit = Some(Exit { node, generation, number: 5, unix_ms: 0, end, log: vec![] });
    },
    a_broker_stays_in_the_zone_of_its_volume =>
        |s| ["i-4", "i-6"].iter().for_each(|id| s.cordon(id)),
    a_broker_stays_without_zookeeper =>
        |s| ["zookeeper-1", "zookeeper-2"].iter().for_each(|id| s.set_phase(id, Phase::Unhealthy)),
    a_silent_dependency_may_be_down => |s| s.silence([3, 5]),
    a_failed_volume_would_follow_the_slot => |s| {
        let volume = s.slot("kafka-1").volume.clone().expect("a volume");
        s.obs.volumes.insert(volume.id, ObservedVolume::Failing);
    },
    a_full_volume_would_follow_the_slot =>
        |s| s.observed_slot("kafka-1").volume = Some(VolumeSpace { free_bytes: 0, total_bytes: 1 }),
}

#[test]
fn a_node_is_not_blamed_while_one_that_could_take_the_slot_is_silent() {
    let mut fixture = Fixture::healthy();
    fixture.crash("kafka-1");
    fixture.silence([4]);
    fixture.record_faults();
    fixture.wait(CORE_GRACE_S * 1000);
    fixture.record_faults();
    assert_eq!(fixture.node_mut("i-1").fault, None);

    fixture.lose("i-4");
    fixture.record_faults();
    assert!(fixture.node_mut("i-1").fault.is_some());
}

/// `zookeeper-1` does not serve after `change`, and has not failed before this time.
fn check_deadline((change, deadline_ms): (fn(&mut Fixture), Option<u64>)) {
    let mut fixture = Fixture::healthy();
    fixture.set_phase("zookeeper-1", Phase::Unhealthy);
    change(&mut fixture);
    fixture.record_faults();

    for (wait_ms, has_failed) in [(deadline_ms.unwrap_or(86_400_000) - 1, false), (1, true)] {
        fixture.wait(wait_ms);
        fixture.record_faults();
        let failure = fixture.slot("zookeeper-1").current_failure();
        assert_eq!(failure.is_some(), has_failed && deadline_ms.is_some());
    }
}

fn wait_for_volume(fixture: &mut Fixture, observed: ObservedVolume) {
    fixture.set_phase("zookeeper-1", Phase::Waiting);
    let volume = fixture.slot("zookeeper-1").volume.clone().expect("a volume");
    fixture.obs.volumes.insert(volume.id, observed);
}

table! { check_deadline:
    a_failing_probe_has_the_normal_deadline => (|_| {}, Some(DEADLINE_MS)),
    a_slot_that_its_agent_never_reports_fails =>
        (|s| s.set_phase("zookeeper-1", Phase::Unknown), Some(DEADLINE_MS)),
    a_member_that_catches_up_on_a_new_disk_gets_longer =>
        (|s| s.slot_mut("zookeeper-1").initialized = false, Some(SLOW_DEADLINE_MS)),
    a_member_on_a_busy_node_gets_longer =>
        (|s| s.observed_node("i-3").cpu_used_permille = 1000, Some(SLOW_DEADLINE_MS)),
    a_member_that_loads_its_data_does_not_climb =>
        (|s| s.set_phase("zookeeper-1", Phase::Starting), None),
    a_member_without_a_majority_does_not_climb => (|s| s.lose("i-4"), None),
    a_member_on_a_silent_node_does_not_climb => (|s| s.silence([3]), None),
    a_volume_has_its_own_deadline =>
        (|s| wait_for_volume(s, ObservedVolume::Available), Some(VOLUME_DEADLINE_MS)),
    a_volume_that_another_instance_still_has_is_not_held_against_the_node =>
        (|s| wait_for_volume(s, ObservedVolume::AttachedTo("i-old".into())), None),
    an_outage_of_ec2_is_not_held_against_the_node => (
        |s| {
            wait_for_volume(s, ObservedVolume::Available);
            s.obs.is_ec2_failing = true;
        },
        None,
    ),
}

#[test]
fn a_member_that_had_failed_keeps_climbing_after_the_majority_is_lost() {
    let mut fixture = Fixture::with_spares();
    for step in [
        Action::Restart { slot: slot("zookeeper-1") },
        Action::Release { slot: slot("zookeeper-1") },
    ] {
        fixture.set_phase("zookeeper-1", Phase::Unhealthy);
        fixture.record_faults();
        fixture.wait(DEADLINE_MS);
        fixture.record_faults();
        assert_eq!(fixture.apply_plan(), [step]);
        fixture.set_phase("zookeeper-2", Phase::Unhealthy);
    }
}

#[test]
fn failures_on_a_volume_that_is_lost_no_longer_count() {
    let mut fixture = Fixture::healthy();
    fixture.crash("kafka-1");
    fixture.record_faults();
    assert_eq!(fixture.slot("kafka-1").failures.len(), 1);

    fixture.lose_disk("kafka-1");
    fixture.record_faults();
    assert_eq!(fixture.slot("kafka-1").failures, []);
}

#[test]
fn the_deadline_begins_when_a_long_start_has_ended() {
    let mut fixture = Fixture::healthy();
    fixture.set_phase("kafka-1", Phase::Starting);
    for _ in 0..2 {
        fixture.record_faults();
        fixture.wait(5 * DEADLINE_MS);
    }
    fixture.record_faults();

    fixture.set_phase("kafka-1", Phase::Unhealthy);
    fixture.wait(DEADLINE_MS - 1);
    fixture.record_faults();
    assert_eq!(fixture.plan(), []);
}

#[test]
fn a_member_that_never_finishes_stopping_makes_its_node_faulty() {
    let mut world = World::new(spec_with_groups(1));
    let node = world.s.holder("kafka-1");
    world.busy.insert(node.clone());
    world.s.ok(world.s.plan_of(Action::Release { slot: slot("kafka-1") }));
    world.faults.insert(node.clone(), Fault::Stays("kafka", Phase::Stopping));

    world.pass(SLOW_DEADLINE_MS / 1000 - 1);
    assert_eq!(world.phase_of(&node), None);
    world.pass(CORE_GRACE_S + 5);
    assert!(world.phase_of(&node).is_some());
}

#[test]
fn a_failure_that_a_fast_clock_has_stamped_is_repaired() {
    let mut world = World::new(spec_with_groups(1));
    world.s.obs.unix_ms += 24 * HOUR_S * 1000;
    let node = world.break_holder("kafka-1", Fault::Crashes("kafka"));
    world.pass(2);

    world.s.obs.unix_ms -= 24 * HOUR_S * 1000;
    world.change_leader();
    world.pass(CORE_GRACE_S + REPLACE_S);
    assert_eq!(world.terminated, [node]);
}

#[test]
fn a_sole_member_that_fails_on_two_nodes_does_not_wait_for_its_own_majority() {
    let mut spec = spec_with_groups(1);
    spec.roles.insert("etcd".into(), role(1, Fencing::Quorum, Membership::None, true));
    let mut world = World::new(spec);
    let volume = world.s.slot("etcd-1").volume.clone().expect("a volume");
    world.volume_faults.insert(volume.id, Fault::Crashes("etcd"));

    world.pass(HOUR_S);
    assert!(world.s.print_gates().contains("'vpctl alarms runbook repair_failed'"));
}

fn check_sole_server_keeps_its_volume((name, membership): (&str, Membership)) {
    let roles = [(name.into(), role(1, Fencing::Quorum, membership, true))].into();
    let mut fixture = Fixture::of(Spec { roles, ..spec() }, "ab");
    fixture.settle();
    let id = slot(&format!("{name}-1"));
    fixture.refuses(Command::MoveSlot { slot: id, to: None, empty_disk: true }, "SoleServer");

    fixture.fence("i-1");
    fixture.apply_plan();
    let gates = fixture.print_gates();
    assert!(gates.contains("joins in a, where its volume is"), "{gates}");
}

table! { check_sole_server_keeps_its_volume:
    a_sole_zookeeper_server_waits_for_its_zone => ("zookeeper", Membership::ZooKeeper),
    a_sole_broker_waits_for_its_zone => ("kafka", Membership::Kafka),
}
