//! The rules of `docs/operating/roles/kafka.md`. Each test must fail if its rule is removed.
use crate::fixture::{Fixture, slot, spec_with};
use vp_cluster::{
    Action, Command, GateReason, ObservedKafka, ObservedPartition, Phase, ensembles::kafka,
    reconcile,
};

const PROPERTIES: &str = include_str!("../../../roles/kafka/server.properties.j2");

fn has(line: &str) {
    assert!(PROPERTIES.lines().any(|actual| actual == line), "{line}");
}

fn partition(s: &mut Fixture, name: &str, number: u32, replicas: &[u32], in_sync: &[u32]) {
    let [replicas, in_sync] = [replicas, in_sync].map(<[u32]>::to_vec);
    s.kafka().in_sync.extend(&in_sync);
    s.kafka().partitions.insert((name.into(), number), ObservedPartition { replicas, in_sync });
}

/// The slot's volume and process are gone; it waits for a new volume.
fn lose_disk(s: &mut Fixture, id: &str) {
    s.lose_disk(id);
    s.stop(id);
    s.obs.waiting_for_disk_since_ms.insert(slot(id), s.obs.now_ms);
}

/// The broker id with which the plan assigns the slot. Returns `None` if it waits.
fn assigned(s: &Fixture, id: &str) -> Option<u32> {
    s.plan().into_iter().find_map(|action| match action {
        Action::Assign { slot: assigned, member_id, .. } if assigned == slot(id) => Some(member_id),
        _ => None,
    })
}

#[test]
fn rule_1_a_brokers_id_is_the_number_of_its_slot_and_stays_with_its_disk() {
    let mut s = Fixture::healthy();
    partition(&mut s, "jobs", 0, &[1, 2, 3], &[1, 2, 3]);
    for (id, broker) in [("kafka-1", 1), ("kafka-2", 2), ("kafka-3", 3)] {
        let mut s = s.clone();
        s.stop(id);
        assert_eq!(assigned(&s, id), Some(broker), "it may be in sync");
    }
    has("broker.id={{ slot.member_id }}");
    has("broker.id.generation.enable=false");
}

/// Broker 1 has lost its disk and is an in-sync replica.
fn in_sync_without_disk() -> Fixture {
    let mut s = Fixture::healthy();
    lose_disk(&mut s, "kafka-1");
    partition(&mut s, "jobs", 0, &[1, 2, 3], &[1]);
    s
}

#[test]
fn rule_2_an_empty_disk_gets_the_same_id_only_if_the_id_is_in_no_in_sync_set() {
    let mut s = in_sync_without_disk();
    assert_eq!(assigned(&s, "kafka-1"), None);
    s.obs.kafka = None;
    assert_eq!(assigned(&s, "kafka-1"), None, "it cannot be read");
    s.obs.kafka = Some(ObservedKafka::default());
    assert_eq!(assigned(&s, "kafka-1"), Some(1));
}

#[test]
fn rule_2_a_disk_that_exists_is_given_up_only_if_its_broker_is_in_no_in_sync_set() {
    // An operator requests a move without the disk.
    let mut requested = Fixture::with_spares();
    requested.request_move("kafka-1", Some("i-7"), true);
    requested.apply_plan();
    requested.stop("kafka-1");
    // The only node in the zone of the disk is terminated.
    let mut unreachable = Fixture::healthy();
    unreachable.fence("i-3");
    unreachable.apply_plan();
    for (mut s, id, broker) in [(requested, "kafka-1", 1), (unreachable, "kafka-3", 3)] {
        s.obs.waiting_for_disk_since_ms.insert(slot(id), s.obs.now_ms);
        s.wait(600_000);
        s.kafka().in_sync.insert(broker);
        assert_eq!(assigned(&s, id), None, "it may have the only copy");
        s.assert_gate(&format!("BrokerInSync {{ broker: {broker}, remaining_ms: None }}"));
        s.obs.kafka = None;
        assert_eq!(assigned(&s, id), None, "it cannot be read");
        s.obs.kafka = Some(ObservedKafka::default());
        assert_eq!(assigned(&s, id), Some(broker));
    }
}

/// Broker 1 has lost its disk. Broker 1001 has replaced it and is healthy.
fn replaced() -> Fixture {
    let mut s = in_sync_without_disk();
    s.wait(59_999);
    assert_eq!(assigned(&s, "kafka-1"), None);
    s.wait(1);
    s.apply_plan();
    s.set_phase("kafka-1", Phase::Healthy);
    s
}

#[test]
fn rule_2_an_id_that_stays_in_sync_is_replaced_by_a_new_one_after_the_wait() {
    let mut s = replaced();
    let broker = s.slot("kafka-1");
    assert_eq!((broker.member_id, broker.retired_member), (1001, Some(1)));
    let step = kafka::next(&s.state, &s.obs).expect("due");
    assert_eq!(step.partitions, [(("jobs".to_owned(), 0), vec![1001, 2, 3])].into());
    assert!(step.throttle_bytes_per_s > 0);
    assert_eq!(kafka::find_removed(&s.state, &s.obs), []);
    // The old id is retired when it has no replicas.
    *s.kafka() = ObservedKafka::default();
    partition(&mut s, "jobs", 0, &[1001, 2, 3], &[1001, 2, 3]);
    let removed = Command::MemberRemoved { slot: slot("kafka-1"), member_id: 1 };
    assert_eq!(kafka::find_removed(&s.state, &s.obs), std::slice::from_ref(&removed));
    s.ok(removed);
    assert_eq!(kafka::next(&s.state, &s.obs), None);
}

#[test]
fn rule_2_partitions_wait_for_a_healthy_broker_and_for_the_previous_step() {
    let mut s = replaced();
    s.set_phase("kafka-1", Phase::Starting);
    assert_eq!(kafka::next(&s.state, &s.obs), None, "2 and 3 have replicas already");
    let gate = kafka::blocked_move(&s.state, &s.obs).expect("a gate");
    assert!(matches!(gate.reason, GateReason::NoBrokerForPartitions { .. }), "{gate:?}");
    assert!(reconcile::reconcile(&s.state, &s.obs).gates.contains(&gate));
    s.set_phase("kafka-1", Phase::Healthy);
    for number in 0..40 {
        partition(&mut s, "jobs", number, &[1, 2, 3], &[2, 3]);
    }
    assert_eq!(kafka::next(&s.state, &s.obs).expect("due").partitions.len(), kafka::MOVES_AT_ONCE);
    s.kafka().reassigning = true;
    assert_eq!(kafka::next(&s.state, &s.obs), None);
    assert!(kafka::blocked_move(&s.state, &s.obs).is_some());
}

#[test]
fn rule_3_a_broker_with_an_empty_disk_waits_until_its_old_session_has_ended() {
    has("zookeeper.session.timeout.ms=6000");
    let mut s = Fixture::healthy();
    lose_disk(&mut s, "kafka-1");
    s.kafka().registered.insert(1, "at-i-99".into());
    assert_eq!(assigned(&s, "kafka-1"), None);
    s.kafka().registered.clear();
    assert_eq!(assigned(&s, "kafka-1"), Some(1));
}

/// A change that keeps a live broker on its node, and the gate.
fn stays((change, gate): (fn(&mut Fixture), &str)) {
    let mut s = Fixture::with_spares();
    s.request_move("kafka-1", None, false);
    assert!(s.releases("kafka-1"));
    change(&mut s);
    assert!(!s.releases("kafka-1"));
    s.assert_gate(gate);
}

table! { stays:
    rule_4_a_live_broker_stays_while_a_partition_is_offline =>
        (|s| s.kafka().offline = 1, "offline: 1"),
    rule_4_a_live_broker_stays_while_a_partition_is_under_replicated =>
        (|s| s.kafka().under_replicated = 1, "under_replicated: 1"),
    rule_4_a_live_broker_stays_while_a_partition_is_at_its_minimum =>
        (|s| s.kafka().at_min_in_sync = 1, "PartitionsAtMinimum"),
    rule_4_a_live_broker_stays_while_kafka_cannot_be_read =>
        (|s| s.obs.kafka = None, "KafkaUnreadable"),
    rule_4_a_live_broker_stays_while_another_one_is_unhealthy =>
        (|s| s.set_phase("kafka-3", Phase::Starting), "OtherMemberUnhealthy"),
    rule_6_a_broker_that_recovers_its_log_is_not_stopped =>
        (|s| s.set_phase("kafka-1", Phase::Starting), "BrokerStarting"),
}

#[test]
fn rule_4_a_dead_broker_is_replaced_unless_another_one_with_data_is_down() {
    let mut s = Fixture::healthy();
    lose_disk(&mut s, "kafka-1");
    s.kafka().under_replicated = 6;
    s.kafka().at_min_in_sync = 6;
    assert_eq!(assigned(&s, "kafka-1"), Some(1), "every partition is at its minimum");
    let mut without_disk = s.clone();
    lose_disk(&mut without_disk, "kafka-2");
    assert_eq!(["kafka-1", "kafka-2"].map(|id| assigned(&without_disk, id)), [Some(1), Some(2)]);
    s.set_phase("kafka-2", Phase::Backoff);
    assert_eq!(assigned(&s, "kafka-1"), None);
    s.assert_gate("OtherBrokerDown");
}

#[test]
fn rule_5_topics_have_three_replicas_in_different_zones_and_no_unclean_leader() {
    for line in [
        "default.replication.factor=3",
        "min.insync.replicas=2",
        "offsets.topic.replication.factor=3",
        "transaction.state.log.replication.factor=3",
        "transaction.state.log.min.isr=2",
        "unclean.leader.election.enable=false",
        "broker.rack={{ node.zone }}",
        "controlled.shutdown.enable=true",
    ] {
        has(line);
    }
}

#[test]
fn rule_6_a_surplus_broker_is_removed_only_when_it_has_no_replica() {
    let mut s = Fixture::of(spec_with("kafka", 4), "abcab");
    s.settle();
    s.scale("kafka", 3);
    partition(&mut s, "jobs", 0, &[4, 2, 3], &[4, 2, 3]);
    assert_eq!(s.plan(), []);
    s.assert_gate("BrokerHasReplicas { broker: 4, partitions: 1 }");
    let step = kafka::next(&s.state, &s.obs).expect("due");
    assert_eq!(step.partitions, [(("jobs".to_owned(), 0), vec![1, 2, 3])].into());
    *s.kafka() = ObservedKafka::default();
    assert_eq!(s.apply_plan(), [Action::Release { slot: slot("kafka-4") }]);
    assert_eq!(s.stop_and_plan("kafka-4"), [Action::RemoveSlot { slot: slot("kafka-4") }]);
}

/// Brokers 1 and 4 are in zone a, 2 and 5 in b, 3 in c. Broker 5 is surplus.
#[test]
fn rule_6_a_replica_moves_to_the_zone_with_the_fewest_and_there_to_the_broker_with_the_fewest() {
    let mut s = Fixture::of(spec_with("kafka", 5), "abcab");
    s.settle();
    s.scale("kafka", 4);
    partition(&mut s, "jobs", 0, &[5, 1], &[5, 1]);
    partition(&mut s, "others", 0, &[3], &[3]);
    partition(&mut s, "others", 1, &[2], &[2]);
    partition(&mut s, "others", 2, &[2], &[2]);
    let step = kafka::next(&s.state, &s.obs).expect("due");
    assert_eq!(step.partitions[&("jobs".to_owned(), 0)], [3, 1], "4 is empty, but in zone a");
}

#[test]
fn rule_7_the_address_of_zookeeper_is_a_list_of_slot_names() {
    has("zookeeper.connect={{ members.zookeeper | map(attribute=\"name\") | \
         join(\":2181,\") }}:2181");
    assert!(!PROPERTIES.contains("attribute=\"address\""));
}
