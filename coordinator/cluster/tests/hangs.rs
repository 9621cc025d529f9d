//! Processes that do not respond: the agent restarts them, then the slot moves, then it stays with
//! an alarm.
use std::collections::BTreeMap;

use crate::fixture::{Fixture, slot};
use vp_cluster::{
    Action, AfterHang, Alarm, AlarmKind, Command, EventKind, ExternalText, ObservedHang,
    ObservedKafka, Phase,
    failure_detector::hangs::{self, WINDOW_MS},
};

/// The agent reports a hang, and the leader records it. The process waits for its next start.
fn hang(s: &mut Fixture, id: &str, at_ms: u64) {
    s.set_phase(id, Phase::Backoff);
    s.observed_slot(id).hang = Some(ObservedHang { at_ms, log: "one\ntwo".to_owned() });
    s.obs.now_ms += 30_000;
    record(s);
}

/// The leader records what agents report of hangs.
fn record(s: &mut Fixture) -> Vec<Command> {
    hangs::record_hangs(&s.state, &mut s.obs.since_hang, s.obs.now_ms);
    let facts = hangs::facts(&s.state, &s.obs);
    facts.iter().for_each(|fact| s.ok(fact.clone()));
    hangs::record_hangs(&s.state, &mut s.obs.since_hang, s.obs.now_ms);
    facts
}

#[test]
fn a_slot_that_hung_once_stays_and_ten_minutes_later_the_hang_does_not_count() {
    let mut s = Fixture::healthy();
    hang(&mut s, "spark-driver-1", 1);
    assert_eq!(s.plan(), []);
    assert_eq!(record(&mut s), [], "the agent reports the same hang again");
    let hung = EventKind::SlotHung { node: s.holder("spark-driver-1"), then: AfterHang::Restart };
    assert_eq!(s.state.events.iter().filter(|event| event.kind == hung).count(), 1);
    s.set_phase("spark-driver-1", Phase::Healthy);
    s.obs.now_ms += WINDOW_MS - 1;
    assert_eq!(record(&mut s), []);
    s.obs.now_ms += 1;
    assert_eq!(record(&mut s), [Command::HangsExpired { slot: slot("spark-driver-1") }]);
    hang(&mut s, "spark-driver-1", 2);
    assert_eq!(s.plan(), [], "it counts as the first");
}

#[test]
fn a_slot_that_hung_twice_on_a_node_moves_once_and_is_an_alarm_if_it_hangs_there_too() {
    let hang_alarms = |s: &Fixture| {
        let mut alarms = s.alarms();
        alarms.retain(|alarm| matches!(alarm.kind, AlarmKind::HangLoop { .. }));
        alarms
    };
    for id in ["spark-driver-1", "vault-1", "worker-1"] {
        let mut s = Fixture::healthy();
        hang(&mut s, id, 1);
        hang(&mut s, id, 2);
        assert_eq!(hang_alarms(&s), []);
        s.obs.since_hang.clear(); // as in the memory of a new leader
        record(&mut s);
        let from = s.holder(id);
        assert_eq!(s.apply_plan(), [Action::Release { slot: slot(id) }]);
        s.stop_and_plan(id);
        let to = s.holder(id);
        assert_ne!(from, to, "{id}");
        for at_ms in 1..5 {
            hang(&mut s, id, at_ms);
            assert_eq!(s.plan(), [], "{id} after {at_ms} hangs there");
        }
        let hangs = BTreeMap::from([(from, 2), (to, 4)]);
        let kind = AlarmKind::HangLoop { hangs, log: ["one", "two"].map(ExternalText::new).into() };
        assert_eq!(hang_alarms(&s), [Alarm { subject: id.to_owned(), kind }]);
    }
}

#[test]
fn a_slot_that_no_other_node_can_take_stays_and_is_an_alarm() {
    let mut s = Fixture::healthy();
    ["i-1", "i-2", "i-3", "i-4", "i-5"].iter().for_each(|node| s.cordon(node));
    hang(&mut s, "spark-driver-1", 1);
    hang(&mut s, "spark-driver-1", 2);
    assert_eq!(s.plan(), []);
    s.assert_gate("NoOtherNode");
    hang(&mut s, "spark-driver-1", 3);
    assert_eq!(s.alarms().len(), 1);
}

#[test]
fn at_most_one_hang_of_a_slot_is_recorded_in_five_seconds() {
    let mut s = Fixture::healthy();
    hang(&mut s, "spark-driver-1", 1);
    s.observed_slot("spark-driver-1").hang = Some(ObservedHang { at_ms: 2, log: String::new() });
    s.obs.now_ms += 4_999;
    assert_eq!(record(&mut s), []);
    s.obs.now_ms += 1;
    assert_eq!(record(&mut s).len(), 1);
}

/// A change after a broker hung twice, and the gate that blocks its move. Without one, it moves.
fn hung_broker((change, gate): (fn(&mut Fixture), &str)) {
    let mut s = Fixture::healthy();
    hang(&mut s, "kafka-1", 1);
    hang(&mut s, "kafka-1", 2);
    // Its replicas are behind, as those of any broker without a process.
    *s.kafka() = ObservedKafka {
        under_replicated: 4,
        at_min_in_sync: 4,
        in_sync: [2, 3].into(),
        ..ObservedKafka::default()
    };
    change(&mut s);
    let release = gate.is_empty().then(|| Action::Release { slot: slot("kafka-1") });
    assert_eq!(s.plan(), Vec::from_iter(release));
    s.assert_gate(gate);
}

table! { hung_broker:
    rule_4_a_broker_that_hangs_moves_if_it_is_in_no_in_sync_set => (|_| {}, ""),
    rule_4_a_broker_that_hangs_stays_while_it_is_in_an_in_sync_set =>
        (|s| s.kafka().in_sync.extend([1]), "PartitionsNotReplicated"),
    rule_4_a_broker_that_hangs_stays_while_another_one_is_unhealthy =>
        (|s| s.set_phase("kafka-2", Phase::Unhealthy), "OtherMemberUnhealthy"),
    rule_6_a_broker_that_starts_after_a_hang_may_be_recovering_its_log =>
        (|s| s.set_phase("kafka-1", Phase::Starting), "PartitionsNotReplicated"),
}
