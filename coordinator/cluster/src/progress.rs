//! Notices that work waits and none of it advances. The leader keeps this timer, because the driver
//! that reports the work may be the part that is broken, and must not reset it by a restart.

use crate::{
    driver_facts::read_driver_facts,
    groups::is_worker_booting,
    model::{AlarmKind, ClusterState, ExternalText, Observations, ProgressTimer},
};

/// Work is stalled after this time without progress.
pub const STALLED_AFTER_MS: u64 = 60_000;

/// The driver's fact `progress`.
struct Report<'a> {
    /// How often work has advanced under this process of the driver.
    advances: u64,
    /// For how long work has been waiting since then.
    stalled_s: u64,
    /// What it waits for. This is empty if no work waits.
    cause: &'a str,
}

/// Returns `None` while the driver does not serve, or has not read all jobs.
fn read_report<'a>(state: &ClusterState, obs: &'a Observations) -> Option<Report<'a>> {
    let mut fields = read_driver_facts(state, obs)?.get("progress")?.split(',');
    let advances = fields.next()?.parse().ok()?;
    let stalled_s = fields.next()?.parse().ok()?;
    Some(Report { advances, stalled_s, cause: fields.next()? })
}

/// The leader calls this in each pass. The timer runs on while the driver says nothing.
pub fn update_timer(state: &ClusterState, obs: &Observations, timer: &mut ProgressTimer) {
    let Some(report) = read_report(state, obs) else { return };
    let has_advanced = report.advances > 0 && report.advances != timer.advances;
    timer.advances = report.advances;

    if report.cause.is_empty() || (report.cause == "worker" && is_worker_booting(state, obs)) {
        timer.excused_ms = obs.now_ms;
        timer.stalled_since_ms = None;
        return;
    }

    // A new leader learns from this how long the stall has lasted.
    let reported_ms = obs.now_ms.saturating_sub(report.stalled_s.saturating_mul(1000));
    let known_ms = timer.stalled_since_ms.filter(|_| !has_advanced).unwrap_or(reported_ms);
    timer.stalled_since_ms = Some(known_ms.min(reported_ms).max(timer.excused_ms));
}

/// Says what the work waits for, if it is stalled.
pub fn find_stall(state: &ClusterState, obs: &Observations) -> Option<AlarmKind> {
    let stalled_ms = obs.elapsed_ms(obs.repair.progress.stalled_since_ms?);
    let cause = match read_report(state, obs).map(|report| report.cause) {
        Some("worker") => "a worker",
        Some("retry") => "tasks that fail and are repeated",
        Some("task") => "running tasks",
        Some("kafka") => "its input from Kafka",
        Some("ingest") => "the Lambda `ingest`",
        Some("publish") => "the Lambda `publish`",
        _ => "the driver",
    };

    let seconds = stalled_ms / 1000;
    let stall = AlarmKind::WorkStalled { seconds, waits_for: ExternalText::new(cause) };
    (stalled_ms >= STALLED_AFTER_MS).then_some(stall)
}
