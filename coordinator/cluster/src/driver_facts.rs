//! Reads what the driver reports in the facts of its probe (`roles/driver/role.yaml`).

use std::collections::BTreeMap;

use crate::{
    health::is_healthy,
    model::{ClusterState, Group, Observations, Symptom},
};

/// The tasks that one worker runs.
pub(crate) struct RunningTasks<'a> {
    pub count: u32,
    pub oldest_job: Option<&'a str>,
}

/// Returns the facts of the driver's probe, unless they are stale.
pub(crate) fn read_driver_facts<'a>(
    state: &ClusterState,
    obs: &'a Observations,
) -> Option<&'a BTreeMap<String, String>> {
    let mut reports = obs.slots.iter().filter(|(_, report)| report.facts.contains_key("work_s"));
    let (_, report) = reports.find(|(id, _)| {
        let Some(slot) = state.slots.get(id) else { return false };

        // A worker decodes untrusted files, so it must not decide what the cluster costs.
        let is_trusted = state.role(id).is_some_and(|role| role.group == Group::Core);
        is_trusted && is_healthy(state, obs, id, slot)
    })?;
    Some(&report.facts)
}

/// Splits a fact of the form `ADDRESS=VALUE,ADDRESS=VALUE`.
fn read_entries<'a>(
    state: &ClusterState,
    obs: &'a Observations,
    name: &str,
) -> Vec<(&'a str, &'a str)> {
    let fact = read_driver_facts(state, obs).and_then(|facts| facts.get(name));
    let entries = fact.into_iter().flat_map(|fact| fact.split(','));
    entries.filter_map(|entry| entry.split_once('=')).collect()
}

/// Returns the running tasks by worker address. Idle workers are absent.
pub(crate) fn read_running_tasks<'a>(
    state: &ClusterState,
    obs: &'a Observations,
) -> BTreeMap<&'a str, RunningTasks<'a>> {
    let entries = read_entries(state, obs, "busy").into_iter();
    let workers = entries.filter_map(|(address, value)| {
        let mut fields = value.splitn(2, ':');
        let count = fields.next()?.parse().ok()?;
        Some((address, RunningTasks { count, oldest_job: fields.next() }))
    });
    workers.collect()
}

/// Returns the symptoms of the workers that the driver has found faulty, by worker address.
pub(crate) fn read_faulty_workers<'a>(
    state: &ClusterState,
    obs: &'a Observations,
) -> BTreeMap<&'a str, Symptom> {
    let entries = read_entries(state, obs, "faulty").into_iter();
    let workers = entries.filter_map(|(address, code)| match code {
        "fails" => Some((address, Symptom::TasksFail)),
        "hangs" => Some((address, Symptom::TasksHang)),
        "crawls" => Some((address, Symptom::TasksCrawl)),
        _ => None,
    });
    workers.collect()
}
