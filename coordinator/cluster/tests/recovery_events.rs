//! Events about slots that are healthy again.
use crate::fixture::{Fixture, slot};
use vp_cluster::{
    Command, EventKind, Generation, Phase, SlotId,
    recovery_events::{SlotStarts, find_reported, recovered_slots},
};

/// The events while kafka-1 goes through these phases.
fn events(s: &mut Fixture, starts: &mut SlotStarts, phases: &[Phase]) -> Vec<(SlotId, EventKind)> {
    let mut events = Vec::new();
    for phase in phases {
        s.set_phase("kafka-1", *phase);
        events.extend(recovered_slots(&s.state, &s.obs, starts));
    }
    events
}

#[test]
fn a_slot_that_starts_and_becomes_healthy_is_recorded_once_per_generation() {
    let mut s = Fixture::healthy();
    let mut starts = SlotStarts::default();
    let recovery = [Phase::Waiting, Phase::Backoff, Phase::Starting, Phase::Healthy];
    for generation in [s.slot("kafka-1").generation, Generation(s.state.revision.0)] {
        s.slot_mut("kafka-1").generation = generation;
        let event = EventKind::SlotHealthy { node: "i-1".into(), generation, new_disk: false };
        assert_eq!(events(&mut s, &mut starts, &recovery), [(slot("kafka-1"), event)]);
        assert_eq!(events(&mut s, &mut starts, &recovery), [], "the same generation");
    }
}

#[test]
fn a_slot_that_a_new_leader_has_not_seen_start_is_not_recorded() {
    let phases = [Phase::Unknown, Phase::Healthy, Phase::Unhealthy, Phase::Healthy];
    assert_eq!(events(&mut Fixture::healthy(), &mut SlotStarts::default(), &phases), []);
}

#[test]
fn each_text_that_a_slot_reports_is_recorded_once() {
    let mut s = Fixture::healthy();
    for (fact, wanted) in [("", &[][..]), ("a|b", &["a", "b"]), ("a|b", &[]), ("b|c", &["c"])] {
        s.observed_slot("spark-driver-1").facts.insert("events".to_owned(), fact.to_owned());
        let mut texts = Vec::new();
        for (slot, event) in find_reported(&s.state, &s.obs) {
            texts.push(event.to_string());
            s.ok(Command::RecordEvent { subject: slot.to_string(), event });
        }
        assert_eq!(texts, wanted, "{fact}");
    }
}
