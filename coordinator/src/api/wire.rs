//! Values of the cluster state as operators receive them.

use vp_cluster::{Event, Gate, Leave, Lifecycle, health::Health};
use vp_proto::v1;

pub fn wire_health(health: Health) -> v1::Health {
    match health {
        Health::Healthy => v1::Health::Healthy,
        Health::Degraded => v1::Health::Degraded,
        Health::NoTolerance => v1::Health::NoTolerance,
        Health::QuorumLost => v1::Health::QuorumLost,
    }
}

pub fn wire_lifecycle(lifecycle: Lifecycle) -> v1::Lifecycle {
    match lifecycle {
        Lifecycle::Ready => v1::Lifecycle::Ready,
        Lifecycle::Draining => v1::Lifecycle::Draining,
        Lifecycle::Lost => v1::Lifecycle::Lost,
        Lifecycle::Fenced => v1::Lifecycle::Fenced,
    }
}

pub fn wire_gate(gate: &Gate) -> v1::Gate {
    // A reason consists of plain values, so serialization cannot fail.
    let reason = serde_json::to_value(&gate.reason).unwrap_or_default();
    v1::Gate { subject: gate.subject.clone(), ..v1::Gate::default() }.with_json(reason)
}

pub fn wire_event(event: &Event) -> v1::Event {
    // An event consists of plain values, so serialization cannot fail.
    let kind = serde_json::to_value(&event.kind).unwrap_or_default();
    let revision = event.revision.0;
    let subject = event.subject.clone();
    v1::Event { revision, unix_ms: event.unix_ms, subject, ..v1::Event::default() }.with_json(kind)
}

/// Returns the code of the reason, which is empty if the node stays.
pub fn wire_leave(leaving: Option<Leave>) -> String {
    let code = serde_json::to_value(leaving).unwrap_or_default();
    code.as_str().unwrap_or_default().to_owned()
}
