//! Values of the cluster state as operators receive them.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};
use tonic::Response;
use vp_cluster::{ClusterState, Event, Gate};
use vp_proto::{status, v1};

pub fn respond(report: &impl Serialize) -> Response<v1::Json> {
    Response::new(v1::Json::new(report))
}

/// Converts an enum of the state into its code, or into the status's enum with the same codes.
pub fn wire_code<T: DeserializeOwned + Default>(value: impl Serialize) -> T {
    serde_json::from_value(json!(value)).unwrap_or_default()
}

pub fn wire_gate(gate: &Gate) -> status::Gate {
    let (reason, fields) = split_tag(&gate.reason, "reason");
    let blocked_by = gate.reason.to_string();
    let unblocked_when = gate.reason.unblocked_when();
    status::Gate { subject: gate.subject.clone(), reason, fields, blocked_by, unblocked_when }
}

pub fn wire_event(event: &Event) -> status::Event {
    let (kind, fields) = split_tag(&event.kind, "kind");
    let subject = event.subject.clone();
    let detail = event.kind.to_string();
    let revision = event.revision.0;
    status::Event { revision, unix_ms: event.unix_ms, kind, subject, fields, detail }
}

/// Lists the nodes that leave. One that is lost meanwhile is left to the failure detector.
pub fn wire_replacements(state: &ClusterState) -> Vec<status::Replacement> {
    let live_nodes = state.nodes.iter().filter(|(_, node)| node.is_live());
    let replacements = live_nodes.filter_map(|(id, node)| {
        let replacement = node.leaving?;
        Some(status::Replacement {
            instance: id.0.clone(),
            reason: wire_code(replacement.why),
            detail: replacement.why.to_string(),
            phase: wire_code(replacement.phase),
            deadline_unix_ms: replacement.deadline_unix_ms,
        })
    });
    replacements.collect()
}

/// Returns the code of a tagged enum, and those of its fields that have a value.
fn split_tag(value: &impl Serialize, tag: &str) -> (String, Map<String, Value>) {
    let Value::Object(mut fields) = json!(value) else { return Default::default() };
    let code = wire_code(fields.remove(tag));
    fields.retain(|_, field| !field.is_null());
    (code, fields)
}

#[cfg(test)]
mod tests {
    use vp_cluster::{EventKind, GateReason, Lifecycle, Revision, health::Health};

    use super::*;

    #[test]
    fn the_status_knows_each_health_and_lifecycle() {
        for health in [Health::Healthy, Health::Degraded, Health::NoTolerance, Health::QuorumLost] {
            assert_eq!(json!(health), wire_code::<status::Health>(health).as_str());
        }
        for state in [Lifecycle::Ready, Lifecycle::Draining, Lifecycle::Lost, Lifecycle::Fenced] {
            assert_eq!(wire_code::<status::Lifecycle>(state).as_str(), state.to_string());
        }
    }

    #[test]
    fn events_and_gates_have_a_code_fields_and_text() {
        let event = |kind| {
            wire_event(&Event { revision: Revision(7), unix_ms: 1, subject: "i-1".into(), kind })
        };
        let lost = event(EventKind::NodeLost { silent_ms: 4100 });
        assert_eq!(json!([lost.kind, lost.fields]), json!(["node_lost", {"silent_ms": 4100}]));
        assert!(lost.detail.contains("4100 ms"), "{}", lost.detail);
        assert!(event(EventKind::NodeFenced { confirmed_by: None }).fields.is_empty());

        let gate = wire_gate(&Gate::new("i-1", GateReason::BrakeOn));
        assert_eq!(gate.reason, "brake_on");
        assert_eq!(gate.blocked_by, GateReason::BrakeOn.to_string());
    }
}
