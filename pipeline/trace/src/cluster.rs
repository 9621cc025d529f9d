//! What a trace takes from the cluster's status: events, and the instances behind addresses.

use vp_cluster::EventKind;
use vp_jobs::trace::TraceEvent;
use vp_store::status::{ClusterStatus, StatusEvent, summarize};

const DRIVER_ROLE: &str = "driver";
const WORKER_ROLE: &str = "spark-worker";
/// Jobs can wait for these roles, so it matters when one of their slots moves.
const PIPELINE_ROLES: [&str; 4] = [DRIVER_ROLE, "spark-master", "kafka", "zookeeper"];

/// Finds the instance that had an address at some time. A later one may have reused it.
pub fn find_instance<'a>(
    status: &'a ClusterStatus,
    wanted_address: &str,
    unix_ms: u64,
) -> Option<&'a str> {
    let is_join = |event: &&StatusEvent| match &event.kind {
        Some(EventKind::NodeJoined { address, .. }) => address == wanted_address,
        _ => false,
    };
    let joins: Vec<&StatusEvent> = status.events.iter().filter(is_join).collect();
    if joins.is_empty() {
        let node = status.nodes.iter().find(|node| node.address == wanted_address)?;
        return Some(&node.instance);
    }
    let join = joins.into_iter().rfind(|join| join.unix_ms <= unix_ms)?;
    Some(&join.subject)
}

/// Finds the first time after `unix_ms` at which the coordinators saw the driver stop.
pub fn find_driver_stop(status: &ClusterStatus, unix_ms: u64) -> Option<u64> {
    let is_driver_stop = |event: &&StatusEvent| {
        let is_stop = matches!(
            event.kind,
            Some(
                EventKind::SlotUnassigned(_)
                    | EventKind::SlotReleased { .. }
                    | EventKind::SlotExited { .. }
                    | EventKind::SlotRestarted { .. }
            )
        );
        is_stop && parse_role(&event.subject) == DRIVER_ROLE
    };
    let stop = status.events.iter().filter(is_driver_stop).find(|stop| stop.unix_ms > unix_ms)?;
    Some(stop.unix_ms)
}

/// Lists the events between two times that can explain the speed of a job.
pub fn select_events(
    status: &ClusterStatus,
    start_unix_ms: u64,
    end_unix_ms: u64,
) -> Vec<TraceEvent> {
    let period = start_unix_ms..=end_unix_ms;
    let events = status.events.iter().filter(|event| period.contains(&event.unix_ms));
    events.filter_map(|event| to_trace_event(status, event)).collect()
}

fn to_trace_event(status: &ClusterStatus, event: &StatusEvent) -> Option<TraceEvent> {
    let kind = event.kind.as_ref()?;
    let text = describe(&event.subject, kind)?;
    let is_failure = match kind {
        EventKind::NodeFenced { .. } => !has_left_as_planned(status, &event.subject),
        EventKind::NodeLost { .. } | EventKind::SlotExited { .. } => true,
        _ => false,
    };
    let kind = event.code.clone();
    let subject = event.subject.clone();
    Some(TraceEvent { unix_ms: event.unix_ms, kind, subject, text, is_failure })
}

fn has_left_as_planned(status: &ClusterStatus, instance: &str) -> bool {
    status.events.iter().filter(|event| event.subject == instance).any(|event| {
        matches!(event.kind, Some(EventKind::NodeLeaving { .. } | EventKind::NodeDrainStarted))
    })
}

/// Returns `None` for an event that does not concern jobs.
fn describe(subject: &str, kind: &EventKind) -> Option<String> {
    let role = parse_role(subject);
    let is_pipeline_slot = PIPELINE_ROLES.contains(&role);
    let can_delay_jobs = is_pipeline_slot || role == WORKER_ROLE;

    match kind {
        EventKind::NodeJoined { .. } => Some("joined the cluster".to_owned()),
        EventKind::NodeLeaving { why } => Some(format!("is leaving, because {why}")),
        EventKind::NodeLost { .. }
        | EventKind::NodeFenced { .. }
        | EventKind::GroupScaled { .. } => summarize(kind),
        // Its summary would name an instance to the job's owner.
        EventKind::SlotHealthy { .. } if is_pipeline_slot => Some("is healthy again".to_owned()),
        EventKind::SlotExited { .. } | EventKind::SlotRestarted { .. } if can_delay_jobs => {
            summarize(kind)
        }
        _ => None,
    }
}

/// Returns `kafka` for the slot `kafka-2`.
fn parse_role(slot: &str) -> &str {
    slot.rsplit_once('-').map_or(slot, |(role, _)| role)
}
