//! Rule 8 of `docs/operating/roles/kafka.md`: each broker gets its share of the partitions.

use std::collections::{BTreeMap, BTreeSet};

use vp_cluster::{
    Action, Command, Group, GroupSpec, Leave, ObservedPartition, Phase, ensembles::kafka,
};

use crate::fixture::{Fixture, slot, spec_with};

/// One broker for each letter of `zones`. Brokers 1 to 3 have all partitions of the topics, which
/// have these sizes.
fn grown(zones: &str, topics: &[u32]) -> Fixture {
    let count = u32::try_from(zones.len()).expect("a few");
    let mut spec = spec_with("kafka", count);
    spec.roles.retain(|name, _| ["kafka", "zookeeper"].contains(&name.0.as_str()));
    spec.roles.values_mut().for_each(|role| role.spread_zones = false);
    let mut s = Fixture::of(spec, zones);
    s.settle();
    s.kafka().registered = (1..=count).map(|id| (id, format!("at-i-{id}"))).collect();
    for (topic, size) in topics.iter().enumerate() {
        for number in 0..*size {
            let replicas: Vec<u32> = (0..3).map(|place| (number + place) % 3 + 1).collect();
            let partition = ObservedPartition { in_sync: replicas.clone(), replicas };
            s.kafka().partitions.insert((format!("topic-{topic}"), number), partition);
        }
    }
    s
}

fn zones_of(s: &Fixture, replicas: &[u32]) -> usize {
    replicas.iter().map(|id| s.zone_of(&format!("kafka-{id}"))).collect::<BTreeSet<_>>().len()
}

/// Kafka executes steps until none is due. Returns the number of replicas that were copied.
fn converge(s: &mut Fixture) -> usize {
    let mut copied = 0;
    for _ in 0..100 {
        let Some(step) = kafka::next(&s.state, &s.obs) else { return copied };
        assert!(step.partitions.len() <= kafka::MOVES_AT_ONCE && step.throttle_bytes_per_s > 0);
        for (name, replicas) in step.partitions {
            let old = s.kafka().partitions[&name].replicas.clone();
            assert_eq!(replicas.iter().collect::<BTreeSet<_>>().len(), old.len(), "{replicas:?}");
            assert!(zones_of(s, &replicas) >= zones_of(s, &old), "{old:?} to {replicas:?}");
            copied += replicas.iter().filter(|id| !old.contains(id)).count();
            let partition = ObservedPartition { in_sync: replicas.clone(), replicas };
            s.kafka().partitions.insert(name, partition);
        }
    }
    panic!("the steps do not end");
}

/// For each broker, the number of partitions that have it among their first `places` replicas.
fn shares(s: &mut Fixture, places: usize) -> Vec<usize> {
    let mut shares: BTreeMap<u32, usize> = BTreeMap::new();
    for partition in s.kafka().partitions.values() {
        for broker in &partition.replicas[..places] {
            *shares.entry(*broker).or_default() += 1;
        }
    }
    shares.into_values().collect()
}

/// Zones, topics; then the replicas and preferred leaders of each broker.
fn ends_with((zones, topics, replicas, leaders): (&str, &[u32], &[usize], &[usize])) {
    let mut s = grown(zones, topics);
    let copied = converge(&mut s);
    assert_eq!((shares(&mut s, 3), shares(&mut s, 1)), (replicas.to_vec(), leaders.to_vec()));
    assert_eq!(copied, replicas[3..].iter().sum::<usize>(), "only new brokers copy data");
}

table! { ends_with:
    a_fourth_broker_shares_the_replicas_of_its_zone =>
        ("abca", &[12], &[6, 12, 12, 6], &[3; 4]),
    // Brokers 1 and 4 share no partition, so neither can give a leadership to the other.
    twice_the_brokers_have_half_the_replicas_each =>
        ("abcabc", &[6, 48], &[27; 6], &[10, 9, 9, 8, 9, 9]),
    a_broker_in_the_only_zone_takes_replicas_from_all => ("aaaa", &[12], &[9; 4], &[3; 4]),
    a_broker_in_a_new_zone_gets_a_replica_of_each_partition =>
        ("aabc", &[12], &[6, 6, 12, 12], &[3; 4]),
    topics_with_one_partition_are_spread_too => ("aaaa", &[1; 8], &[6; 4], &[2; 4]),
}

#[test]
fn an_even_cluster_is_left_alone() {
    let s = grown("abc", &[6, 50]);
    assert_eq!(kafka::next(&s.state, &s.obs), None);
}

fn waits(change: fn(&mut Fixture)) {
    let mut s = grown("abca", &[12]);
    s.join("i-9", "a");
    assert!(kafka::next(&s.state, &s.obs).is_some());
    change(&mut s);
    assert_eq!(kafka::next(&s.state, &s.obs), None);
}

table! { waits:
    shares_wait_for_the_previous_step => |s| s.kafka().reassigning = true,
    shares_wait_for_an_unhealthy_broker => |s| s.set_phase("kafka-2", Phase::Starting),
    shares_wait_for_a_broker_without_a_session => |s| drop(s.kafka().registered.remove(&4)),
    shares_wait_for_replicas_that_are_not_in_sync => |s| s.kafka().under_replicated = 1,
    shares_wait_for_an_offline_partition => |s| s.kafka().offline = 1,
    shares_wait_for_a_broker_that_is_to_move => |s| s.request_move("kafka-1", None, false),
    shares_wait_for_a_drain => |s| s.drain("i-9"),
    shares_wait_for_a_node_that_leaves => |s| {
        s.ok(Command::NodeLeaves { node: "i-9".into(), why: Leave::Maintenance });
    },
    a_surplus_broker_gets_no_share => |s| s.scale("kafka", 3),
}

#[test]
fn shares_do_not_wait_for_a_worker_that_leaves() {
    let mut s = grown("abca", &[12]);
    s.join("i-9", "a");
    s.drain("i-9");
    s.node_mut("i-9").group = Group::Workers;
    assert!(kafka::next(&s.state, &s.obs).is_some());
}

#[test]
fn a_surplus_broker_stays_while_a_step_may_still_give_it_replicas() {
    let mut s = grown("abca", &[12]);
    s.kafka().reassigning = true;
    s.scale("kafka", 3);
    assert!(!s.releases("kafka-4"));
    s.kafka().reassigning = false;
    assert_eq!(s.plan(), [Action::Release { slot: slot("kafka-4") }]);
}

#[test]
fn a_broker_for_which_core_has_become_too_small_hands_its_partitions_over_first() {
    let mut s = grown("abca", &[12]);
    let mut spec = s.state.spec.clone();
    let core = GroupSpec {
        instance_type: "t".into(),
        min: 4,
        max: 4,
        zones: ["a", "b", "c"].map(Into::into).into(),
        target_s: GroupSpec::DEFAULT_TARGET_S,
        idle_s: GroupSpec::DEFAULT_IDLE_S,
        timeout_s: GroupSpec::DEFAULT_TIMEOUT_S,
    };
    spec.groups.insert(Group::Core, core);
    s.ok(Command::SetSpec { spec });
    converge(&mut s);
    s.ok(Command::SetGroupBounds { group: Group::Core, min: 3, max: 3 });
    s.ok(Command::NodeLeaves { node: s.holder("kafka-4"), why: Leave::ScaleIn });
    assert!(!s.releases("kafka-4"));
    s.assert_gate("BrokerHasReplicas { broker: 4, partitions: 6 }");
    assert_eq!(converge(&mut s), 6);
    assert_eq!(shares(&mut s, 3), [12; 3]);
    assert!(s.releases("kafka-4"));
}
