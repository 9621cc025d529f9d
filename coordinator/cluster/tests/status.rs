//! The events in `status.json`.

use serde_json::{Value, json};
use vp_cluster::status::{StatusEvent, summarize};

fn parse(event: &Value) -> StatusEvent {
    let stored = json!({"revision": 7, "unix_ms": 1, "subject": "s", "code": "c", "event": event});
    serde_json::from_str(&stored.to_string()).expect("valid JSON")
}

#[test]
fn an_event_of_a_newer_release_loses_only_its_details() {
    for event in [
        json!({"kind": "disk_replaced", "disks": [{"name": "nvme1"}]}),
        json!({"kind": "node_leaving", "why": "a_new_reason"}),
    ] {
        let parsed = parse(&event);
        assert_eq!((parsed.revision, parsed.kind), (7, None), "{event}");
    }
}

#[test]
fn only_major_events_have_a_summary() {
    let launch = |instance_type| json!({"instance_type": instance_type, "image": "ami-1"});
    for (event, expected) in [
        (json!({"kind": "node_lost", "silent_ms": 4100}), Some("stopped responding")),
        (
            json!({"kind": "node_leaving", "why": "spot"}),
            Some("is leaving, because AWS takes the spot instance back"),
        ),
        (
            json!({"kind": "slot_healthy", "node": "i-1", "generation": 1, "new_disk": false}),
            Some("became healthy on i-1"),
        ),
        (
            json!({"kind": "resize_started", "from": launch("t3.small"), "to": launch("t3.large")}),
            Some("began to change to t3.large with ami-1"),
        ),
        (json!({"kind": "slot_releasing"}), None),
        (json!({"kind": "node_leaving", "why": "scale_in"}), None),
    ] {
        assert_eq!(summarize(&parse(&event).kind.unwrap()).as_deref(), expected);
    }
}
