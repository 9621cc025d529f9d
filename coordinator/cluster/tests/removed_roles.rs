//! A role that a new spec omits drains away, and leaves its volumes behind.

use vp_cluster::{
    Action, Command, Fencing, Membership, ObservedPartition, Phase, RoleSpec, Spec,
    ensembles::{kafka, zookeeper},
    health,
    planner::{VolumeUse, classify_volume},
};

use crate::fixture::{Fixture, role, slot, spec};

fn omit(names: &[&str]) -> Command {
    let mut spec = spec();
    spec.roles.retain(|name, _| !names.contains(&name.0.as_str()));
    Command::SetSpec { spec }
}

/// The agents stop what they are asked to stop, until the planner asks for nothing more.
fn drain_away(s: &mut Fixture) {
    while !s.apply_plan().is_empty() {
        for (id, slot) in s.state.slots.clone() {
            if slot.releasing {
                s.stop(&id.to_string());
            }
        }
    }
}

#[test]
fn a_role_that_another_needs_is_not_removed() {
    Fixture::healthy().refuses(omit(&["zookeeper"]), "BadSpec(RoleNeeded");
}

#[test]
fn quorums_stop_although_their_members_vote_hold_partitions_or_fail() {
    let mut s = Fixture::healthy();
    let partition = ObservedPartition { replicas: vec![1, 2, 3], ..ObservedPartition::default() };
    s.kafka().partitions.insert(("videos".to_owned(), 0), partition);
    s.kafka().under_replicated = 1;
    s.set_phase("zookeeper-2", Phase::Backoff);
    s.ok(omit(&["kafka", "zookeeper"]));

    assert_eq!(zookeeper::next(&s.state, &s.obs, &"zookeeper".into()), None);
    assert_eq!(kafka::blocked_move(&s.state, &s.obs), None);
    drain_away(&mut s);
    assert_eq!(Command::SetSpec { spec: s.state.spec }, omit(&["kafka", "zookeeper"]));
}

#[test]
fn an_ensemble_that_is_being_removed_keeps_its_voters_and_has_lost_no_quorum() {
    let mut s = Fixture::healthy();
    s.ok(omit(&["kafka", "zookeeper"]));
    assert_eq!(zookeeper::next(&s.state, &s.obs, &"zookeeper".into()), None);

    s.apply_plan();
    assert_eq!(health::service(&s.state, &s.obs, &"zookeeper".into()), None);
    assert_eq!(s.alarms(), []);
}

#[test]
fn the_volumes_of_a_removed_role_are_neither_abandoned_nor_in_use() {
    let mut s = Fixture::healthy();
    let volume = s.slot("kafka-1").volume.clone().expect("a volume").id;
    s.ok(omit(&["kafka"]));
    s.apply_plan();
    assert_eq!(classify_volume(&s.state, &volume, &slot("kafka-1"), None), VolumeUse::Owned);

    assert_eq!(s.stop_and_plan("kafka-1"), [Action::RemoveSlot { slot: slot("kafka-1") }]);
    assert_eq!(classify_volume(&s.state, &volume, &slot("kafka-1"), None), VolumeUse::Unused);
}

#[test]
fn a_per_node_role_leaves_nodes_that_are_in_use_and_gets_no_slot_on_a_new_one() {
    let disposable = role(0, Fencing::Disposable, Membership::None, false);
    let exporter = RoleSpec { per_node: true, min: 0, max: 0, ..disposable };
    let mut with_exporter: Spec = spec();
    with_exporter.roles.insert("exporter".into(), exporter);
    let mut s = Fixture::healthy();
    s.ok(Command::SetSpec { spec: with_exporter });
    s.settle();

    s.ok(omit(&[]));
    s.join("i-6", "c");
    assert_eq!(s.state.slots_of(&"exporter".into()).count(), 5);
    drain_away(&mut s);
    assert_eq!(s.state.spec, spec());
}

#[test]
fn a_role_returns_only_after_its_last_slot_is_gone_and_then_founds_a_new_ensemble() {
    let mut s = Fixture::healthy();
    s.ok(omit(&["kafka", "zookeeper"]));
    s.refuses(omit(&[]), "BadSpec(RoleBeingRemoved");
    s.refuses(Command::Scale { role: "kafka".into(), pref: 1 }, "BadSpec(NoSuchRole");
    s.scale("worker", 3);

    drain_away(&mut s);
    s.obs.zookeeper = None;
    s.ok(omit(&[]));
    assert!(!s.state.is_founded(&"zookeeper".into()));
    s.settle();
    assert!(health::serving(&s.state, &s.obs, &"zookeeper".into()));
}
