//! Start gates: what a slot waits for on its node before its process is started.
use crate::fixture::{Fixture, slot, spec};
use vp_cluster::{Command, ObservedVolume, Phase, ensembles::start_gates, reconcile};

/// The reason why a slot waits. It is empty if the slot may start.
fn gate(s: &Fixture, id: &str) -> String {
    start_gates::check(&s.state, &s.obs, &slot(id))
        .map_or_else(String::new, |gate| format!("{:?}", gate.reason))
}

/// A change of a healthy cluster, a slot, and what it waits for then.
fn waits((change, id, reason): (fn(&mut Fixture), &str, &str)) {
    let mut s = Fixture::healthy();
    assert!(s.state.slots.keys().all(|id| gate(&s, &id.to_string()).is_empty()));
    change(&mut s);
    let actual = gate(&s, id);
    assert!(actual.starts_with(reason) && actual.is_empty() == reason.is_empty(), "{actual}");
}

table! { waits:
    a_volume_must_be_attached => (|s| s.obs.volumes.clear(), "kafka-1", "VolumeNotAttached"),
    a_role_without_volumes_waits_for_none => (|s| s.obs.volumes.clear(), "vault-1", ""),
    a_lost_disk_blocks_the_start => (|s| s.lose_disk("kafka-1"), "kafka-1", "VolumeLost"),
    a_majority_of_a_dependency_is_enough =>
        (|s| s.set_phase("zookeeper-1", Phase::Unhealthy), "kafka-1", ""),
    a_dependency_must_have_a_majority => (
        |s| ["zookeeper-1", "zookeeper-2"].iter().for_each(|id| s.set_phase(id, Phase::Starting)),
        "kafka-1",
        "DependencyNotServing",
    ),
    the_state_of_kafka_must_be_readable => (|s| s.obs.kafka = None, "kafka-1", "KafkaUnreadable"),
    rule_3_the_old_session_of_a_broker_must_end => (
        |s| s.kafka().registered.extend([(1, "at-i-99".into())]),
        "kafka-1",
        "BrokerSessionActive",
    ),
    its_own_session_and_those_of_other_brokers_do_not_matter => (
        |s| s.kafka().registered.extend([(1, "at-i-1".into()), (2, "at-i-99".into())]),
        "kafka-1",
        "",
    ),
    founders_wait_until_the_log_has_the_first_configuration =>
        (|s| s.state.ensembles.clear(), "zookeeper-1", "EnsembleNotFounded"),
    a_voter_that_moved_waits_until_its_new_address_is_listed => (
        |s| s.zookeeper().voters.extend([(1, "at-i-99".into())]),
        "zookeeper-1",
        "EnsembleAddressOutdated",
    ),
}

#[test]
fn a_volume_must_be_created_and_attached_to_the_holder() {
    let mut s = Fixture::of(spec(), "abcab");
    s.apply_plan();
    assert_eq!(gate(&s, "zookeeper-1"), "VolumeNotCreated");
    s.settle();
    let volume = s.slot("zookeeper-1").volume.clone().expect("a volume").id;
    for observed in
        [ObservedVolume::Available, ObservedVolume::Gone, ObservedVolume::AttachedTo("i-99".into())]
    {
        s.obs.volumes.insert(volume.clone(), observed);
        assert!(gate(&s, "zookeeper-1").starts_with("VolumeNotAttached"));
    }
}

#[test]
fn a_volume_is_lost_only_if_ec2_reports_it_as_gone() {
    let mut s = Fixture::healthy();
    let volume = s.slot("kafka-1").volume.clone().expect("a volume").id;
    let lost = Command::VolumeLost { slot: slot("kafka-1"), volume: volume.clone() };
    for (observed, is_lost) in [
        (None, false),
        (Some(ObservedVolume::Available), false),
        (Some(ObservedVolume::Gone), true),
    ] {
        s.obs.volumes = observed.map(|observed| (volume.clone(), observed)).into_iter().collect();
        assert_eq!(reconcile::facts(&s.state, &s.obs).contains(&lost), is_lost);
    }
}

#[test]
fn start_gates_are_listed_only_for_slots_that_are_not_started() {
    let mut s = Fixture::healthy();
    s.obs.volumes.clear();
    assert_eq!(reconcile::reconcile(&s.state, &s.obs).gates, []);
    s.set_phase("zookeeper-1", Phase::Waiting);
    let gates = reconcile::reconcile(&s.state, &s.obs).gates;
    assert_eq!(gates.iter().map(|gate| &gate.subject).collect::<Vec<_>>(), ["zookeeper-1"]);
}
