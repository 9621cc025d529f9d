//! Members that cannot load their data, and the volumes that they leave behind.
use crate::fixture::{Fixture, role, slot, spec};
use vp_cluster::{
    Action, AlarmKind, Command, Failure, Fencing, Generation, Membership, NodeId,
    ObservedPartition, Phase, Symptom,
    ensembles::zookeeper_reset::{self, ResetRefusal},
    planner::{VolumeUse, classify_volume},
    symptoms::DEADLINE_MS,
};

/// Three nodes without a spare one, on which this member is damaged.
fn with_damaged(id: &str) -> Fixture {
    let mut spec = spec();
    spec.roles.insert("etcd".into(), role(3, Fencing::Quorum, Membership::None, true));
    let mut s = Fixture::of(spec, "abc");
    s.settle();
    set_in_sync(&mut s, &[2, 3]);
    damage(&mut s, id);
    s
}

fn damage(s: &mut Fixture, id: &str) {
    s.set_phase(id, Phase::Backoff);
    s.observed_slot(id).consecutive_exits = 3;
    s.observed_slot(id).has_damaged_data = true;
}

fn set_in_sync(s: &mut Fixture, brokers: &[u32]) {
    let partition = ObservedPartition { replicas: vec![1, 2, 3], in_sync: brokers.to_vec() };
    s.kafka().partitions.insert(("videos".to_owned(), 0), partition);
    s.kafka().in_sync = brokers.iter().copied().collect();
}

fn rebuild(s: &mut Fixture, id: &str) {
    assert_eq!(s.apply_plan(), [Action::Rebuild { slot: slot(id) }]);
    assert!(s.stop_and_plan(id).contains(&Action::AbandonVolume { slot: slot(id) }));
}

#[test]
fn a_member_is_rebuilt_on_its_own_node_and_only_zookeeper_needs_a_new_id() {
    for (id, member_id) in [("zookeeper-1", 4), ("kafka-1", 1), ("etcd-1", 1)] {
        let mut s = with_damaged(id);
        let holder = s.holder(id);
        rebuild(&mut s, id);
        assert_eq!((s.holder(id), s.slot(id).member_id), (holder, member_id));
        assert!(!s.slot(id).rebuilding && s.plan().is_empty());
    }
}

/// The change blocks a rebuild with this gate, and reverts one that has begun.
fn blocks((id, change, gate): (&str, fn(&mut Fixture), &str)) {
    let mut s = with_damaged(id);
    change(&mut s);
    assert_eq!(s.plan(), []);
    s.assert_gate(gate);
    let alarm = s.alarms().into_iter().find(|alarm| alarm.subject == id).expect("an alarm");
    assert!(matches!(alarm.kind, AlarmKind::RebuildBlocked { .. }), "{alarm}");

    let mut s = with_damaged(id);
    s.apply_plan();
    change(&mut s);
    s.stop_and_plan(id);
    assert!(s.slot(id).volume.is_some() && s.slot(id).holder.is_some());
}

table! { blocks:
    two_damaged_members_wait => ("etcd-1", |s| damage(s, "etcd-2"), "OtherMemberDamaged"),
    the_intact_member_is_not_blamed => (
        "zookeeper-1",
        |s| {
            s.set_phase("zookeeper-2", Phase::Unhealthy);
            damage(s, "zookeeper-3");
        },
        "OtherMemberDamaged",
    ),
    the_report_of_a_silent_node_does_not_count =>
        ("etcd-1", |s| s.silence([2]), "OtherMemberUnhealthy"),
    a_damaged_member_that_passes_its_probe_does_not_count => (
        "kafka-1",
        |s| {
            damage(s, "kafka-2");
            s.observed_slot("kafka-2").phase = Phase::Healthy;
        },
        "OtherMemberDamaged",
    ),
    an_observer_does_not_count => (
        "zookeeper-1",
        |s| s.zookeeper().voters = [1, 2, 9].map(|id| (id, String::new())).into(),
        "RoleWithoutMajority",
    ),
    the_ensemble_must_answer => ("zookeeper-1", |s| s.obs.zookeeper = None, "EnsembleUnreadable"),
    the_partitions_must_be_known => ("kafka-1", |s| s.obs.kafka = None, "KafkaUnreadable"),
    the_only_in_sync_replica_stays => ("kafka-1", |s| set_in_sync(s, &[1]), "PartitionNotCopied"),
    the_broker_must_be_out_of_sync =>
        ("kafka-1", |s| set_in_sync(s, &[1, 2, 3]), "PartitionNotCopied"),
    no_other_replica_may_lag => ("kafka-1", |s| set_in_sync(s, &[2]), "PartitionNotCopied"),
}

#[test]
fn the_session_of_a_broker_must_end_before_its_release_and_before_it_loses_its_volume() {
    let mut s = with_damaged("kafka-1");
    let mut released = s.clone();
    released.apply_plan();
    released.stop("kafka-1");

    for s in [&mut s, &mut released] {
        s.kafka().registered.insert(1, "a".into());
        assert_eq!(s.plan(), []);
        s.assert_gate("BrokerSessionActive");
    }
    released.kafka().registered.clear();
    assert!(released.plan().contains(&Action::AbandonVolume { slot: slot("kafka-1") }));
}

#[test]
fn a_broker_that_runs_on_its_second_node_is_stopped_before_it_must_be_out_of_sync() {
    for (in_sync_after_stop, is_rebuilt) in [(&[2, 3][..], true), (&[1], false)] {
        let mut s = with_damaged("kafka-1");
        s.set_phase("kafka-1", Phase::Unhealthy);
        s.kafka().registered.insert(1, "at-i-1".into());
        set_in_sync(&mut s, &[1, 2, 3]);

        let failure = |node: NodeId| Failure {
            node,
            generation: Generation(1),
            symptom: Symptom::Unhealthy,
            unix_ms: 0,
        };
        s.slot_mut("kafka-1").failures =
            vec![failure("i-old".into()), failure(s.holder("kafka-1"))];
        s.record_faults();
        s.wait(DEADLINE_MS);
        s.record_faults();
        assert_eq!(s.apply_plan(), [Action::Rebuild { slot: slot("kafka-1") }]);

        s.kafka().registered.clear();
        set_in_sync(&mut s, in_sync_after_stop);
        s.stop_and_plan("kafka-1");
        assert_eq!(s.slot("kafka-1").volume.is_none(), is_rebuilt);
    }
}

fn changes_nothing(change: fn(&mut Fixture)) {
    let mut s = with_damaged("etcd-1");
    change(&mut s);
    assert_eq!(s.plan(), []);
}

table! { changes_nothing:
    another_crash_loop_keeps_its_data => |s| s.observed_slot("etcd-1").has_damaged_data = false,
    two_exits_are_not_enough => |s| s.observed_slot("etcd-1").consecutive_exits = 2,
    a_start_is_not_interrupted => |s| s.observed_slot("etcd-1").phase = Phase::Starting,
    it_is_not_released_without_a_node_to_return_to => |s| s.cordon("i-1"),
}

#[test]
fn a_new_leader_without_reports_starts_over() {
    let mut s = with_damaged("zookeeper-1");
    s.apply_plan();
    s.obs.slots.clear();
    s.stop_and_plan("zookeeper-1");

    s.start_all();
    damage(&mut s, "zookeeper-1");
    rebuild(&mut s, "zookeeper-1");
    assert_eq!(s.slot("zookeeper-1").rebuilds, 1);
}

#[test]
fn rebuilds_end_until_an_operator_asks_for_an_empty_disk() {
    let mut s = with_damaged("etcd-1");
    for _ in 0..3 {
        rebuild(&mut s, "etcd-1");
        s.attach_volume("etcd-1");
        damage(&mut s, "etcd-1");
        s.assert_gate("NewVolumeDamaged");

        s.start("etcd-1");
        damage(&mut s, "etcd-1");
    }
    s.assert_gate("RebuildLimit");

    s.request_move("etcd-1", None, true);
    assert_eq!(s.apply_plan(), [Action::Release { slot: slot("etcd-1") }]);
    s.stop_and_plan("etcd-1");
    assert_eq!((&s.slot("etcd-1").volume, s.slot("etcd-1").rebuilds), (&None, 0));
}

#[test]
fn an_old_volume_is_unused_only_when_its_slot_is_healthy_on_a_new_one() {
    let mut s = with_damaged("etcd-1");
    let old = s.slot("etcd-1").volume.clone().expect("a volume").id;
    let classify = |s: &Fixture, created_for: &str, instance: &str| {
        classify_volume(&s.state, &old, &slot(created_for), Some(&NodeId::from(instance)))
    };
    assert_eq!(classify(&s, "etcd-1", "i-1"), VolumeUse::Owned);

    rebuild(&mut s, "etcd-1");
    assert_eq!(classify(&s, "etcd-1", "i-1"), VolumeUse::NotReplaced);
    s.attach_volume("etcd-1");
    assert_eq!(classify(&s, "etcd-1", "i-1"), VolumeUse::NotReplaced);

    s.start("etcd-1");
    assert_eq!(classify(&s, "etcd-1", "i-1"), VolumeUse::Unused);
    assert_eq!(classify(&s, "etcd-9", "i-1"), VolumeUse::Unused, "its slot was removed");
    assert_eq!(classify(&s, "etcd-1", "i-rescue"), VolumeUse::AttachedElsewhere);
}

#[test]
fn only_a_damaged_zookeeper_server_with_a_surviving_voter_may_be_reset() {
    let mut s = with_damaged("zookeeper-1");
    damage(&mut s, "zookeeper-2");
    damage(&mut s, "etcd-1");
    s.set_phase("zookeeper-3", Phase::Unhealthy);
    s.state.ensembles.entry("zookeeper".into()).or_default().voters = [1, 2, 3].into();

    let check = |s: &Fixture, id| zookeeper_reset::check(&s.state, &s.obs, &slot(id));
    assert_eq!(check(&s, "zookeeper-1"), Ok(()));
    assert_eq!(check(&s, "zookeeper-3"), Err(ResetRefusal::NotDamaged));
    assert_eq!(check(&s, "etcd-1"), Err(ResetRefusal::NotZooKeeper));

    s.set_phase("zookeeper-3", Phase::Waiting);
    assert_eq!(check(&s, "zookeeper-1"), Err(ResetRefusal::VoterAbsent(slot("zookeeper-3"))));

    damage(&mut s, "zookeeper-3");
    s.observed_slot("zookeeper-3").phase = Phase::Starting;
    assert_eq!(check(&s, "zookeeper-1"), Err(ResetRefusal::TooFewSurvivors));
}

#[test]
fn a_second_server_is_reset_only_after_the_first_has_the_data() {
    let reset = |id| Command::ResetSlot { slot: slot(id), by: "ada".to_owned() };
    let mut s = with_damaged("zookeeper-1");
    s.ok(reset("zookeeper-1"));
    assert_eq!(zookeeper_reset::find_finished(&s.state, &s.obs), []);
    s.refuses(reset("zookeeper-2"), "ResetUnfinished");

    s.set_phase("zookeeper-1", Phase::Healthy);
    for fact in vp_cluster::reconcile::facts(&s.state, &s.obs) {
        s.ok(fact);
    }
    s.ok(reset("zookeeper-2"));
}

#[test]
fn a_reset_does_not_pass_to_the_member_that_replaces_it() {
    let mut s = with_damaged("zookeeper-1");
    s.ok(Command::ResetSlot { slot: slot("zookeeper-1"), by: "ada".to_owned() });
    rebuild(&mut s, "zookeeper-1");
    assert_eq!(s.slot("zookeeper-1").reset, None);
}
