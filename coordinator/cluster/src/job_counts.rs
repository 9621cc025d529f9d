//! The numbers of jobs that the driver reports in the fact `counts`.

use std::collections::BTreeMap;

use crate::{
    driver_facts::read_driver_facts,
    model::{ClusterState, Observations},
};

/// Apart from `open` and `stalled`, these are totals since the driver's process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobCounts {
    pub open: u64,
    /// Jobs that have made no progress for so long that they are an alarm.
    pub stalled: u64,
    pub done: u64,
    pub failed: u64,
    pub cancelled: u64,
    pub attempts_done: u64,
    pub attempts_failed: u64,
}

/// Returns `None` while the driver's report is stale or malformed.
pub fn read(state: &ClusterState, obs: &Observations) -> Option<JobCounts> {
    parse(read_driver_facts(state, obs)?.get("counts")?)
}

fn parse(fact: &str) -> Option<JobCounts> {
    let values: BTreeMap<_, _> = fact.split(',').filter_map(|pair| pair.split_once('=')).collect();
    let count = |name: &str| values.get(name)?.parse().ok();
    Some(JobCounts {
        open: count("open")?,
        stalled: count("stalled")?,
        done: count("done")?,
        failed: count("failed")?,
        cancelled: count("cancelled")?,
        attempts_done: count("attempts_done")?,
        attempts_failed: count("attempts_failed")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Prometheus would take a 0 for a restart, and then count all jobs again.
    #[test]
    fn a_malformed_count_is_unknown_rather_than_zero() {
        let fact = "open=1,stalled=2,done=3,failed=4,cancelled=5,attempts_done=6,attempts_failed=7";
        let counts = parse(&format!("{fact},of_a_later_release=8")).unwrap();
        assert_eq!((counts.done, counts.attempts_done), (3, 6));

        for malformed in ["", "done", "done=", "done=-3"] {
            assert_eq!(parse(&fact.replace("done=3", malformed)), None, "{malformed}");
        }
    }
}
