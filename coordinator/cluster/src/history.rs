//! The last day in numbers, for the web app's chart. No decision depends on them.
//!
//! Each coordinator records what it sees. A minute's numbers only ever grow, so two histories merge
//! by their maximum, and nothing is counted twice when the leader changes or repeats a write.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, Event, EventKind, Group, Lifecycle, Observations, Revision};
use crate::{groups, job_counts};

pub const MINUTE_MS: u64 = 60_000;
pub const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

/// What happened in one minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Sample {
    /// The peak CPU time that unfinished tasks needed, if the driver has reported it.
    pub work_s: Option<u64>,
    /// The peak number of ready workers, if a leader has counted them.
    pub workers: Option<u32>,
    /// Nodes that ended while in service, and processes that exited or hung.
    pub failures: u64,
    pub failed_jobs: u64,
}

/// The content of `history.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct History {
    /// The key is the start of the minute, in Unix milliseconds.
    #[schemars(with = "BTreeMap<String, Sample>")]
    pub samples: BTreeMap<u64, Sample>,
}

impl History {
    pub fn merge(&mut self, other: &Self) {
        for (unix_ms, other) in &other.samples {
            let sample = self.sample_mut(*unix_ms);
            sample.work_s = sample.work_s.max(other.work_s);
            sample.workers = sample.workers.max(other.workers);
            sample.failures = sample.failures.max(other.failures);
            sample.failed_jobs = sample.failed_jobs.max(other.failed_jobs);
        }
    }

    /// Drops the samples that are a day old, or that a wrong clock has put as far into the future.
    pub fn trim(&mut self, now_unix_ms: u64) {
        self.samples.retain(|unix_ms, _| unix_ms.abs_diff(now_unix_ms) < DAY_MS);
    }

    fn sample_mut(&mut self, unix_ms: u64) -> &mut Sample {
        self.samples.entry(unix_ms - unix_ms % MINUTE_MS).or_default()
    }
}

/// Builds the history of what one coordinator has seen.
#[derive(Debug)]
pub struct Recorder {
    pub history: History,
    /// The events up to this revision have been counted.
    revision: Revision,
    /// The end of these nodes is no new failure, because they are being drained or already lost.
    out_of_service: BTreeSet<String>,
    /// The driver's counter, as it was last reported.
    failed_jobs: Option<u64>,
}

impl Recorder {
    /// Starts after the events that `state` already has.
    pub fn new(state: &ClusterState) -> Self {
        Self {
            history: History::default(),
            revision: state.revision,
            out_of_service: find_nodes_out_of_service(state),
            failed_jobs: None,
        }
    }

    /// Records what has changed since the last call. Only the leader has observations, but
    /// followers count failures too, because the leader may die before it has saved them.
    pub fn record(&mut self, state: &ClusterState, obs: Option<&Observations>, now_unix_ms: u64) {
        self.record_failures(state);
        match obs {
            Some(obs) => {
                self.record_load(state, obs, now_unix_ms);
                self.record_failed_jobs(state, obs, now_unix_ms);
            }
            // Another leader counts the jobs that fail meanwhile.
            None => self.failed_jobs = None,
        }
        self.history.trim(now_unix_ms);
    }

    fn record_failures(&mut self, state: &ClusterState) {
        let counted = self.revision;
        for event in state.events.iter().filter(|event| event.revision > counted) {
            let failures = self.count_failures(event);
            if failures > 0 {
                self.history.sample_mut(event.unix_ms).failures += failures;
            }
        }
        self.revision = state.revision;
        self.out_of_service = find_nodes_out_of_service(state);
    }

    fn count_failures(&mut self, event: &Event) -> u64 {
        match event.kind {
            EventKind::NodeLeaving { why } if why.awaits_replacement() => 0,
            EventKind::NodeLeaving { .. } | EventKind::NodeDrainStarted => {
                self.out_of_service.insert(event.subject.clone());
                0
            }
            EventKind::NodeLost { .. } | EventKind::NodeFenced { .. } => {
                let was_in_service = self.out_of_service.insert(event.subject.clone());
                u64::from(was_in_service)
            }
            EventKind::SlotExited { skipped, .. } => 1 + u64::from(skipped),
            _ => 0,
        }
    }

    fn record_load(&mut self, state: &ClusterState, obs: &Observations, now_unix_ms: u64) {
        let reports = groups::report(state, obs);
        let workers = reports.iter().find(|report| report.group == Group::Workers);
        let demand = workers.and_then(|workers| workers.demand.as_ref());

        let sample = self.history.sample_mut(now_unix_ms);
        sample.workers = sample.workers.max(workers.map(|workers| workers.ready));
        sample.work_s = sample.work_s.max(demand.map(|demand| demand.work_s));
    }

    fn record_failed_jobs(&mut self, state: &ClusterState, obs: &Observations, now_unix_ms: u64) {
        let Some(counts) = job_counts::read(state, obs) else { return };
        let Some(previous) = self.failed_jobs.replace(counts.failed) else { return };

        // A driver that has restarted counts from zero again.
        let increase = counts.failed.checked_sub(previous).unwrap_or(counts.failed);
        let sample = self.history.sample_mut(now_unix_ms);
        sample.failed_jobs = sample.failed_jobs.saturating_add(increase);
    }
}

fn find_nodes_out_of_service(state: &ClusterState) -> BTreeSet<String> {
    let nodes = state.nodes.iter().filter(|(_, node)| node.lifecycle != Lifecycle::Ready);
    nodes.map(|(id, _)| id.to_string()).collect()
}
