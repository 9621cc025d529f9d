//! The session table on a clock that the test sets.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use super::*;

const LEASE_MS: u64 = 4000;

/// Returns a table whose clock stands still, so that no report ages while a test runs.
fn frozen_table() -> SessionTable {
    SessionTable::on(Box::new(|| 0))
}

fn clocked(now_ms: u64) -> (Arc<AtomicU64>, SessionTable) {
    let now = Arc::new(AtomicU64::new(now_ms));
    let clock = now.clone();
    (now, SessionTable::on(Box::new(move || clock.load(Relaxed))))
}

fn node() -> NodeId {
    "i-1".into()
}

fn report(generation: u64, phase: v1::Phase) -> BTreeMap<SlotId, v1::SlotObservation> {
    let report = v1::SlotObservation { generation, phase: phase.into(), ..Default::default() };
    BTreeMap::from([(SlotId::new("kafka", 1), report)])
}

fn observed(table: &SessionTable, state: &ClusterState) -> Observations {
    let mut obs = Observations { lease_ms: LEASE_MS, ..Observations::default() };
    table.observe(state, &mut obs);
    obs
}

fn acknowledged(table: &SessionTable) -> Option<u64> {
    observed(table, &ClusterState::default())
        .nodes
        .get(&node())
        .and_then(|observed| observed.last_ack_ms)
}

#[test]
fn a_notice_is_observed_also_after_a_new_stream() {
    let table = frozen_table();
    table.open(&node(), Session(1)).unwrap();
    assert!(table.record_notice(&node(), v1::Notice::Spot));
    assert!(!table.record_notice(&node(), v1::Notice::Spot));
    table.open(&node(), Session(1)).unwrap();
    let obs = observed(&table, &ClusterState::default());
    assert_eq!(obs.nodes[&node()].notice, Some(Notice::Spot));
}

#[test]
fn a_later_stream_replaces_the_earlier_one() {
    let table = frozen_table();
    let first = table.open(&node(), Session(1)).unwrap();
    let second = table.open(&node(), Session(1)).unwrap();
    assert_eq!(
        table.record_heartbeat(&node(), first.stream, BTreeMap::new(), None),
        HeartbeatResult::Replaced
    );
    assert!(!table.acknowledge(&node(), first.stream));
    assert!(first.desired.has_changed().is_err(), "its sender is gone");
    assert_eq!(
        table.record_heartbeat(&node(), second.stream, BTreeMap::new(), None),
        HeartbeatResult::Unchanged
    );
    table.close(&node(), first.stream);
    let heard = || table.all_heard([node()].iter(), 60_000);
    assert!(heard(), "the end of the old stream does not end the new one");
    table.close(&node(), second.stream);
    assert!(!heard());
}

#[test]
fn a_fenced_session_is_never_acknowledged_again_but_a_new_one_may_start() {
    let table = frozen_table();
    let handle = table.open(&node(), Session(1)).unwrap();
    assert!(table.acknowledge(&node(), handle.stream));
    assert!(table.fence(&node(), Session(1), acknowledged(&table)));
    assert!(!table.acknowledge(&node(), handle.stream));
    assert!(table.open(&node(), Session(1)).is_none());
    let again = table.open(&node(), Session(2)).unwrap();
    assert!(table.acknowledge(&node(), again.stream));
}

#[test]
fn a_session_is_fenced_even_if_it_has_not_reached_this_leader() {
    let table = frozen_table();
    assert!(table.fence(&node(), Session(1), None));
    assert!(table.open(&node(), Session(1)).is_none());

    table.begin_term();
    assert!(table.open(&node(), Session(1)).is_some(), "a new term decides again");
}

#[test]
fn a_new_stream_does_not_hide_an_acknowledgement_from_the_fence() {
    let table = frozen_table();
    let handle = table.open(&node(), Session(1)).unwrap();
    assert!(table.acknowledge(&node(), handle.stream));
    table.open(&node(), Session(1)).unwrap();
    assert!(!table.fence(&node(), Session(1), None));
}

#[test]
fn a_session_that_was_acknowledged_meanwhile_is_not_fenced() {
    let (now, table) = clocked(5);
    let handle = table.open(&node(), Session(1)).unwrap();
    assert!(table.acknowledge(&node(), handle.stream));
    let observed_ms = acknowledged(&table);
    now.store(6, Relaxed);
    assert!(table.acknowledge(&node(), handle.stream));
    assert!(!table.fence(&node(), Session(1), observed_ms));
    assert!(table.acknowledge(&node(), handle.stream), "the session continues");
}

#[test]
fn silence_counts_from_after_the_last_long_gap_between_pulses_whatever_rounds_there_were() {
    let (now, table) = clocked(1_000);
    let trusted_since = |at_ms| {
        now.store(at_ms, Relaxed);
        observed(&table, &ClusterState::default()).running_since_ms
    };
    let pulse = |at_ms| {
        now.store(at_ms, Relaxed);
        table.record_tick(LEASE_MS);
    };
    pulse(1_000);
    assert_eq!(trusted_since(1_900), 0);
    assert_eq!(
        trusted_since(2_700),
        2_700,
        "the control loop runs, but the runtime that receives heartbeats did not"
    );
    assert_eq!(trusted_since(2_800), 2_800, "its rounds there did not count");
    pulse(2_900);
    assert_eq!(trusted_since(3_800), 2_900);
    pulse(3_850);
    assert_eq!(trusted_since(4_800), 2_900, "no gap since");
}

#[test]
fn a_heartbeat_says_whether_anything_is_new() {
    let table = frozen_table();
    let handle = table.open(&node(), Session(1)).unwrap();
    let report_of = |slots| table.record_heartbeat(&node(), handle.stream, slots, None);
    assert_eq!(report_of(report(5, v1::Phase::Starting)), HeartbeatResult::Changed, "a slot");
    assert_eq!(report_of(report(5, v1::Phase::Starting)), HeartbeatResult::Unchanged);
    assert_eq!(report_of(report(5, v1::Phase::Healthy)), HeartbeatResult::Changed, "a phase");
    assert_eq!(report_of(report(6, v1::Phase::Healthy)), HeartbeatResult::Changed, "a generation");
    assert_eq!(report_of(BTreeMap::new()), HeartbeatResult::Changed, "gone");
    assert_eq!(report_of(BTreeMap::new()), HeartbeatResult::Unchanged);
}

#[test]
fn a_new_term_begins_with_empty_memory() {
    let table = frozen_table();
    let handle = table.open(&node(), Session(1)).unwrap();
    table.record_heartbeat(&node(), handle.stream, report(5, v1::Phase::Healthy), None);
    table.begin_term();
    let obs = observed(&table, &ClusterState::default());
    assert!(obs.nodes.is_empty() && obs.slots.is_empty());
    assert!(!table.acknowledge(&node(), handle.stream));
}

#[test]
fn of_reports_on_a_slot_the_holders_counts_and_nobody_elses_whatever_the_generation() {
    let table = frozen_table();
    let kafka = SlotId::new("kafka", 1);
    let slot =
        vp_cluster::Slot { holder: Some(node()), generation: Generation(9), ..Default::default() };
    let state =
        ClusterState { slots: BTreeMap::from([(kafka.clone(), slot)]), ..ClusterState::default() };
    let tell = |name: &str, generation, phase| {
        let handle = table.open(&name.into(), Session(1)).unwrap();
        table.record_heartbeat(&name.into(), handle.stream, report(generation, phase), None);
        observed(&table, &state).phase(&kafka, Generation(9))
    };
    assert_eq!(tell("i-1", 8, v1::Phase::Healthy), Phase::Unknown, "an earlier generation");
    assert_eq!(tell("i-1", 9, v1::Phase::Starting), Phase::Starting);
    for generation in [8, 9, 10, u64::MAX] {
        assert_eq!(
            tell("i-9", generation, v1::Phase::Healthy),
            Phase::Starting,
            "a node without the slot, generation {generation}"
        );
    }
    let handle = table.open(&node(), Session(1)).unwrap();
    let mut hung = report(9, v1::Phase::Backoff);
    hung.get_mut(&kafka).unwrap().recent_hangs = 2;
    table.record_heartbeat(&node(), handle.stream, hung, None);
    assert_eq!(observed(&table, &state).slots[&kafka].recent_hangs, 2);
}

#[test]
fn a_new_stream_does_not_make_an_old_report_fresh() {
    let (now, table) = clocked(0);
    let kafka = SlotId::new("kafka", 1);
    let slot =
        vp_cluster::Slot { holder: Some(node()), generation: Generation(9), ..Default::default() };
    let state = ClusterState { slots: [(kafka.clone(), slot)].into(), ..ClusterState::default() };

    let handle = table.open(&node(), Session(1)).unwrap();
    table.record_heartbeat(&node(), handle.stream, report(9, v1::Phase::Healthy), None);
    assert_eq!(observed(&table, &state).phase(&kafka, Generation(9)), Phase::Healthy);

    now.store(60_000, Relaxed);
    table.open(&node(), Session(1)).unwrap();
    assert_eq!(observed(&table, &state).phase(&kafka, Generation(9)), Phase::Unknown);
}

#[test]
fn the_session_of_a_removed_node_is_forgotten_but_not_that_of_a_newer_one() {
    let table = frozen_table();
    table.open(&"i-removed".into(), Session(5)).unwrap();
    table.open(&"i-newer".into(), Session(8)).unwrap();
    let state = ClusterState { revision: vp_cluster::Revision(7), ..ClusterState::default() };

    table.forget_removed(&state);
    let known: Vec<NodeId> = observed(&table, &state).nodes.into_keys().collect();
    assert_eq!(known, ["i-newer".into()]);
}

fn publish(table: &SessionTable, revision: u64, held: &[(&str, u64)], address: &str) {
    let mut assignments: BTreeMap<NodeId, Vec<v1::Assignment>> = BTreeMap::new();
    for (holder, generation) in held {
        assignments
            .entry((*holder).into())
            .or_default()
            .push(v1::Assignment { generation: *generation, ..Default::default() });
    }
    let members = vec![v1::Member { address: address.to_owned(), ..Default::default() }];
    table.publish(
        [node(), "i-2".into()].iter(),
        DesiredState { term: 1, revision, assignments, members },
    );
}

/// Returns the revision of a newly published set, or 0 if there is none.
fn news(handle: &mut SessionHandle) -> u64 {
    if handle.desired.has_changed().unwrap() {
        handle.desired.borrow_and_update().as_ref().map_or(0, |desired| desired.revision)
    } else {
        0
    }
}

#[test]
fn a_desired_set_is_published_only_when_its_content_changes() {
    let table = frozen_table();
    let mut handle = table.open(&node(), Session(1)).unwrap();
    for (revision, held, address, wanted) in [
        (1, &[("i-1", 1)][..], "a", 1),
        (2, &[("i-1", 1)], "a", 0),
        (3, &[("i-1", 1)], "b", 3),
        (4, &[("i-1", 2)], "b", 4),
        (5, &[], "b", 5),
        (6, &[("i-1", 2)], "b", 6),
    ] {
        publish(&table, revision, held, address);
        assert_eq!(news(&mut handle), wanted, "revision {revision}");
    }
}

#[test]
fn a_new_stream_gets_the_same_set_as_the_one_before() {
    let table = frozen_table();
    for _ in 0..2 {
        let mut handle = table.open(&node(), Session(1)).unwrap();
        publish(&table, 1, &[("i-1", 1)], "a");
        assert_eq!(news(&mut handle), 1);
    }
}
