//! Assembles a trace from its sources, without I/O.
//!
//! Nobody can record that no driver ran, or that the Lambda `ingest` had not started yet. Those
//! waits are therefore derived from the gaps between the recorded spans.

use std::collections::BTreeMap;

use vp_jobs::records::{State, Submitted};
use vp_jobs::trace::{Period, Span, SpanKind, SpanStatus, Trace};
use vp_store::status::ClusterStatus;

use crate::cluster::{find_driver_stop, find_instance, select_events};

/// A shorter gap is just the driver's way from one task to the next.
const MIN_GAP_MS: u64 = 100;
const WAITING_FOR_DRIVER: &str = "waiting for the driver";
/// The driver records no span for a broadcast until one of its segments needs a worker.
const RECORDING: &str = "recording the stream";
const WAITING_FOR_INGEST: &str = "waiting for ingest";

pub struct Sources {
    pub submitted: Submitted,
    pub is_planned: bool,
    pub planning: Option<Period>,
    pub driver_spans: Vec<Span>,
    /// Whether some of the driver's spans are missing.
    pub is_partial: bool,
    pub state: State,
    pub is_closed: bool,
    /// When the job was closed, or else the present.
    pub end_unix_ms: u64,
    pub cluster: ClusterStatus,
}

pub fn assemble(sources: Sources) -> Trace {
    let submitted_unix_ms = find_submission_time(&sources);
    let end_unix_ms = sources.end_unix_ms.max(submitted_unix_ms);

    let mut spans = list_first_spans(&sources, submitted_unix_ms);
    // The driver's work begins with the plan.
    let mut covered_until_ms = spans.last().map_or(submitted_unix_ms, |span| span.end_unix_ms);
    for span in complete_driver_spans(&sources, submitted_unix_ms, end_unix_ms) {
        let gap_ms = span.start_unix_ms.saturating_sub(covered_until_ms);
        if gap_ms >= MIN_GAP_MS && !sources.is_partial {
            let name = if spans.is_empty() { name_first_gap(&sources) } else { WAITING_FOR_DRIVER };
            spans.push(build_span(SpanKind::Wait, name, covered_until_ms, span.start_unix_ms));
        }
        covered_until_ms = covered_until_ms.max(span.end_unix_ms);
        spans.push(span);
    }
    spans.extend(build_last_span(&sources, covered_until_ms, end_unix_ms));
    spans.sort_by_key(|span| span.start_unix_ms);

    let start_unix_ms = spans.first().map_or(submitted_unix_ms, |span| span.start_unix_ms);
    Trace {
        job: sources.submitted.job,
        status: match sources.state {
            State::Done if sources.is_closed => SpanStatus::Done,
            State::Processing | State::Done => SpanStatus::Running,
            State::Failed => SpanStatus::Failed,
            State::Cancelled => SpanStatus::Cancelled,
        },
        start_unix_ms,
        end_unix_ms: end_unix_ms.max(covered_until_ms),
        is_partial: sources.is_partial,
        spans,
        events: select_events(&sources.cluster, submitted_unix_ms, end_unix_ms),
    }
}

/// The uploader's clock may be ahead of the cluster's.
fn find_submission_time(sources: &Sources) -> u64 {
    let recorded_unix_ms = sources.submitted.submitted_unix_ms;
    match sources.planning {
        Some(planning) => recorded_unix_ms.min(planning.start_unix_ms),
        None => recorded_unix_ms,
    }
}

fn build_span(kind: SpanKind, name: &str, start_unix_ms: u64, end_unix_ms: u64) -> Span {
    Span { kind, name: name.to_owned(), start_unix_ms, end_unix_ms, ..Span::default() }
}

/// Lists what has happened before the driver could have the job.
fn list_first_spans(sources: &Sources, submitted_unix_ms: u64) -> Vec<Span> {
    let mut spans = Vec::new();
    if let Some(upload_ms) = sources.submitted.upload_ms {
        let start_unix_ms = submitted_unix_ms.saturating_sub(upload_ms);
        spans.push(build_span(SpanKind::Upload, "upload", start_unix_ms, submitted_unix_ms));
    }
    if let Some(Period { start_unix_ms, end_unix_ms }) = sources.planning {
        spans.extend([
            build_span(SpanKind::Wait, WAITING_FOR_INGEST, submitted_unix_ms, start_unix_ms),
            build_span(SpanKind::Ingest, "ingest", start_unix_ms, end_unix_ms),
        ]);
    }
    spans
}

fn name_first_gap(sources: &Sources) -> &'static str {
    let broadcast = sources.submitted.input.broadcast();
    if broadcast.is_some_and(|own| own.export.is_none()) { RECORDING } else { WAITING_FOR_DRIVER }
}

/// Explains the time after the last recorded span.
fn build_last_span(sources: &Sources, start_unix_ms: u64, end_unix_ms: u64) -> Option<Span> {
    let has_driver_spans = !sources.driver_spans.is_empty();
    if start_unix_ms >= end_unix_ms || (sources.is_partial && !has_driver_spans) {
        return None;
    }

    let span = if !sources.is_planned && !has_driver_spans {
        build_span(SpanKind::Wait, WAITING_FOR_INGEST, start_unix_ms, end_unix_ms)
    } else if sources.state.is_final() && has_driver_spans {
        build_span(SpanKind::Publish, "publish", start_unix_ms, end_unix_ms)
    } else if !has_driver_spans {
        build_span(SpanKind::Wait, name_first_gap(sources), start_unix_ms, end_unix_ms)
    } else {
        build_span(SpanKind::Wait, WAITING_FOR_DRIVER, start_unix_ms, end_unix_ms)
    };
    let status = if sources.is_closed { SpanStatus::Done } else { SpanStatus::Running };
    Some(Span { status, ..span })
}

/// Orders the spans of all drivers, and adds what no single driver could know.
fn complete_driver_spans(sources: &Sources, start_unix_ms: u64, end_unix_ms: u64) -> Vec<Span> {
    let mut spans = sources.driver_spans.clone();
    spans.sort_by_key(|span| span.start_unix_ms);
    end_running_spans(&mut spans, sources);

    for span in &mut spans {
        span.start_unix_ms = span.start_unix_ms.clamp(start_unix_ms, end_unix_ms);
        span.end_unix_ms = span.end_unix_ms.clamp(span.start_unix_ms, end_unix_ms);
        if let Some(worker) = &span.worker
            && let Some(instance) = find_instance(&sources.cluster, worker, span.start_unix_ms)
        {
            span.worker = Some(instance.to_owned());
        }
    }
    number_attempts(&mut spans);
    assign_lanes(&mut spans);
    spans
}

/// A driver writes a page only after a change, so a running span has lasted beyond its recorded
/// end: until now, or until that driver stopped.
fn end_running_spans(spans: &mut [Span], sources: &Sources) {
    let starts: Vec<u64> = spans.iter().map(|span| span.start_unix_ms).collect();
    for span in spans.iter_mut().filter(|span| span.status == SpanStatus::Running) {
        let written_unix_ms = span.end_unix_ms;
        // Whatever starts after a driver's last write was recorded by its successor.
        let successor_index = starts.partition_point(|start| *start <= written_unix_ms);
        let signs_of_stop = [
            starts.get(successor_index).copied(),
            find_driver_stop(&sources.cluster, written_unix_ms),
            sources.state.is_final().then_some(sources.end_unix_ms),
        ];
        let stopped_unix_ms = signs_of_stop.into_iter().flatten().min();

        span.end_unix_ms = stopped_unix_ms.unwrap_or(sources.end_unix_ms);
        if stopped_unix_ms.is_some() {
            let is_task = span.kind == SpanKind::Task;
            span.status = if is_task { SpanStatus::Lost } else { SpanStatus::Done };
        }
    }
}

fn number_attempts(spans: &mut [Span]) {
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for span in spans.iter_mut().filter(|span| span.kind == SpanKind::Task) {
        let count = counts.entry(span.name.clone()).or_default();
        *count += 1;
        span.attempt = Some(*count);
    }
}

/// Puts each task into the first lane of its worker that is free.
fn assign_lanes(spans: &mut [Span]) {
    let mut lane_ends_by_worker: BTreeMap<Option<String>, Vec<u64>> = BTreeMap::new();
    for span in spans.iter_mut().filter(|span| span.kind == SpanKind::Task) {
        let lane_ends = lane_ends_by_worker.entry(span.worker.clone()).or_default();
        let free_lane = lane_ends.iter().position(|end| *end <= span.start_unix_ms);
        span.lane = Some(free_lane.unwrap_or(lane_ends.len()));
        match free_lane {
            Some(lane) => lane_ends[lane] = span.end_unix_ms,
            None => lane_ends.push(span.end_unix_ms),
        }
    }
}
