//! When alarms begin and end, and what their receivers are told.

use std::collections::BTreeMap;

use crate::fixture::{
    Fixture,
    world::{World, spec_with_groups},
};
use vp_cluster::{
    Alarm, AlarmKind, ExternalText, Gate, GateReason, Group, NotifiedAlarm, ObservedWorkload,
    VolumeSpace,
    alarms::{self, AlarmTracker, S3Probes},
};

/// A leader with one receiver, and a condition with a delay of 30 s and a grace time of 180 s.
#[derive(Default)]
struct Watch {
    tracker: AlarmTracker,
    now_s: u64,
    known: Vec<NotifiedAlarm>,
    is_receiver_down: bool,
    messages: Vec<(u64, &'static str)>,
}

impl Watch {
    /// Returns whether the status shows the alarm at the end.
    fn pass(&mut self, seconds: u64, is_broken: bool) -> bool {
        let alarm = Alarm::new("coordinator 2", AlarmKind::CoordinatorUnreachable);
        let mut is_visible = false;
        for _ in 0..seconds {
            let now_ms = self.now_s * 1000;
            let conditions = Vec::from_iter(is_broken.then(|| alarm.clone()));
            is_visible = !self.tracker.update(conditions, now_ms, now_ms).is_empty();

            let message = self.tracker.plan_notification(&self.known, now_ms).expect("a view");
            if message.has_news && !self.is_receiver_down {
                let status = if message.resolved.is_empty() { "firing" } else { "resolved" };
                self.messages.push((self.now_s, status));
                self.known = message.firing;
            }
            self.now_s += 1;
        }
        is_visible
    }
}

/// Each period is a number of seconds with the condition, and then a number without it.
type Periods = &'static [(u64, u64)];

fn notifies((periods, expected): (Periods, &[(u64, &str)])) {
    let mut watch = Watch::default();
    for (broken_s, intact_s) in periods {
        watch.pass(*broken_s, true);
        watch.pass(*intact_s, false);
    }
    assert_eq!(watch.messages, expected);
}

table! { notifies:
    a_failure_that_heals_in_time_wakes_nobody => (&[(179, 600)], &[]),
    separate_failures_do_not_add_up => (&[(100, 40), (100, 40)], &[]),
    short_glitches_do_not_add_up => (&[(5, 5); 40], &[]),
    a_lasting_failure_begins_and_ends_once =>
        (&[(600, 2000)], &[(180, "firing"), (630, "resolved")]),
    a_flapping_failure_is_one_alarm => (&[(40, 10); 10], &[(180, "firing")]),
    a_failure_that_returns_fires_again =>
        (&[(200, 100), (200, 0)], &[(180, "firing"), (230, "resolved"), (480, "firing")]),
}

#[test]
fn the_status_shows_an_alarm_from_its_delay_until_its_condition_ends() {
    let mut watch = Watch::default();
    assert!(!watch.pass(30, true));
    assert!(watch.pass(1, true));
    assert!(!watch.pass(1, false));
}

#[test]
fn a_new_leader_neither_repeats_nor_forgets_an_alarm() {
    for (still_broken_s, resolved_at_s) in [(0, 245), (300, 550)] {
        let mut watch = Watch::default();
        watch.pass(200, true);

        watch.tracker = AlarmTracker::default();
        watch.pass(20, false);
        watch.pass(still_broken_s, true);
        watch.pass(100, false);
        assert_eq!(watch.messages, [(180, "firing"), (resolved_at_s, "resolved")]);
    }
}

#[test]
fn a_receiver_that_was_down_learns_of_the_alarm_with_its_true_beginning() {
    let mut watch = Watch { is_receiver_down: true, now_s: 7, ..Watch::default() };
    watch.pass(300, true);
    watch.is_receiver_down = false;
    watch.pass(10, true);
    assert_eq!(watch.messages, [(307, "firing")]);
    assert_eq!(watch.known[0].since_unix_ms, 7000);
}

#[test]
fn the_tracker_of_an_earlier_term_says_nothing() {
    let mut watch = Watch::default();
    watch.pass(200, true);
    assert_eq!(watch.tracker.plan_notification(&[], 300_000), None);
}

#[test]
fn s3_is_an_alarm_while_many_requests_fail() {
    for (fails_every, is_alarm) in [(1, true), (3, true), (25, false)] {
        let mut probes = S3Probes::default();
        for request in 0..100 {
            probes.record((request % fails_every == 0).then(|| ExternalText::new("SlowDown")));
            assert!(request < 6 || probes.find_alarm().is_some() == is_alarm, "{fails_every}");
        }

        (0..40).for_each(|_| probes.record(None));
        assert_eq!(probes.find_alarm(), None);
    }
}

#[test]
fn a_failure_that_changes_its_kind_is_resolved_only_when_the_new_alarm_fires() {
    let mut watch = Watch::default();
    watch.pass(200, true);

    let worse = Alarm::new("coordinator 2", AlarmKind::BelowMinimum { healthy: 0, min: 1 });
    for (now_ms, resolved) in [(200_000, 0), (300_000, 0), (380_000, 1)] {
        watch.tracker.update(vec![worse.clone()], now_ms, now_ms);
        let message = watch.tracker.plan_notification(&watch.known, now_ms).unwrap();
        assert_eq!((message.firing.len(), message.resolved.len()), (1, resolved));
    }
}

#[test]
fn a_volume_is_low_by_both_its_share_and_its_bytes() {
    for (free_gib, total_gib, expected) in [(3, 20, 1), (5, 20, 0), (50, 1000, 0), (1, 2, 0)] {
        let mut s = Fixture::healthy();
        let space = VolumeSpace { free_bytes: free_gib << 30, total_bytes: total_gib << 30 };
        s.observed_slot("kafka-1").volume = Some(space);
        assert_eq!(alarms::find_low_volumes(&s.state, &s.obs).len(), expected, "{space:?}");
    }
}

#[test]
fn a_certificate_is_an_alarm_only_when_a_live_node_has_missed_its_renewal() {
    let mut s = Fixture::healthy();
    s.lose("i-2");
    for (node, now_s, is_alarm) in [("i-1", 2000, false), ("i-1", 2800, true), ("i-2", 2800, false)]
    {
        let expiries_s = BTreeMap::from([(node.into(), 3600)]);
        let alarm = alarms::find_expiring_certificates(&s.state, &expiries_s, 3600, now_s);
        assert_eq!(alarm.is_some(), is_alarm, "{node} at {now_s}");
    }
}

#[test]
fn a_service_without_a_healthy_pod_is_an_alarm() {
    let mut s = Fixture::healthy();
    for (name, wanted) in [("web", 2), ("unused", 0)] {
        s.obs.workloads.insert(name.into(), ObservedWorkload { wanted, pods: Vec::new() });
    }
    let expected = Alarm::new("web", AlarmKind::PodsNotServing);
    assert_eq!(alarms::find_pod_alarms(&s.state, &s.obs), [expected]);
}

#[test]
fn only_an_obstacle_of_the_group_that_is_resized_blocks_a_resize() {
    let mut world = World::new(spec_with_groups(1));
    world.resize(Group::Workers, "t3.large");
    for (group, reason, expected) in [
        (Group::Workers, GateReason::AutoScalingUnknown, 1),
        (Group::Workers, GateReason::NodesJoining, 0),
        (Group::Core, GateReason::AutoScalingUnknown, 0),
    ] {
        let gates = [Gate::new(group, reason)];
        let alarms = alarms::find_blocked_resizes(&world.s.state, &gates);
        assert_eq!(alarms.len(), expected, "{gates:?}");
    }
}

#[test]
fn each_kind_of_alarm_has_a_runbook_that_states_its_grace_time() {
    let runbooks = include_str!("../../../docs/operating/runbooks.md");
    // This has the fields of all kinds, and serde's error lists their codes.
    let mut fields = serde_json::json!({
        "alarm": "?", "healthy": 0, "min": 0, "slot": crate::fixture::slot("kafka-1"),
        "node": "i-1", "others": 0, "exits": 0, "gate": "", "symptom": "unhealthy", "text": "",
        "seconds": 0, "error": "", "free_mib": 0, "reason": "", "member": 1, "index": 0,
        "failed": 0, "requests": 0, "instance": "i-1", "waits_for": "",
    });
    let error = serde_json::from_value::<AlarmKind>(fields.clone()).unwrap_err().to_string();
    let codes: Vec<_> = error.split('`').skip(3).step_by(2).collect();
    assert!(codes.contains(&"crash_loop"), "{error}");

    for code in codes {
        fields["alarm"] = code.into();
        let kind: AlarmKind = serde_json::from_value(fields.clone()).expect(code);
        assert_eq!(kind.code(), code);
        assert!((kind.delay_ms()..=180_000).contains(&kind.grace_ms()), "{code}");

        let beginning = format!("\n## {code}\n\nGrace time: {} s.", kind.grace_ms() / 1000);
        assert!(runbooks.contains(&beginning), "the runbooks lack {beginning:?}");
    }
}
