//! Waits for a starting cluster and reports its progress, for `dev up` and `cloud up`.

use std::time::Duration;

use tokio::time::Instant;
use vp_proto::status::{ClusterStatus, Health, Lifecycle, Phase};

use super::client::Cluster;
use crate::progress::{Event, Reporter};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// For this long, it is normal that no coordinator answers, so the error is not shown.
const QUIET_START: Duration = Duration::from_secs(20);
/// The progress line names at most this many of the slots that are not healthy yet.
const MAX_NAMES: usize = 4;

/// How the wait for a cluster has ended.
pub enum Startup {
    Ready,
    TimedOut { progress: String },
}

/// Waits until the cluster is healthy or the time is up.
///
/// # Errors
/// Calls `check` after each poll, and returns its first error.
pub async fn wait_for_health<E>(
    cluster: &Cluster,
    reporter: &Reporter,
    timeout: Duration,
    check: impl Fn() -> Result<(), E>,
) -> Result<Startup, E> {
    let started = Instant::now();
    let step = "cluster";
    let _running = reporter.start(step);
    loop {
        let progress = match cluster.status().await {
            Ok(status) if has_started(&status) => break,
            Ok(status) => describe_progress(&status),
            Err(_) if started.elapsed() < QUIET_START => "coordinators are starting".to_owned(),
            Err(error) => error.to_string(),
        };
        check()?;
        reporter.send(Event::Progress { step, text: &progress });

        if started.elapsed() >= timeout {
            return Ok(Startup::TimedOut { progress });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    reporter.send(Event::Succeeded { step: "cluster healthy", took: started.elapsed() });
    Ok(Startup::Ready)
}

/// Health alone is not enough, because a node that has not joined has no slot that could be missed.
pub fn has_started(status: &ClusterStatus) -> bool {
    status.health == Health::Healthy
        && !status.slots.is_empty()
        && list_incomplete_groups(status).is_empty()
}

fn list_incomplete_groups(status: &ClusterStatus) -> Vec<&str> {
    status
        .groups
        .iter()
        .filter(|group| group.ready < group.min)
        .map(|group| group.name.as_str())
        .collect()
}

/// Returns a line such as `nodes: 4, healthy: 11 of 12; waiting for kafka-3`.
pub fn describe_progress(status: &ClusterStatus) -> String {
    let leader = if status.leader.is_none() { "no leader yet, " } else { "" };
    let ready = status.nodes.iter().filter(|node| node.lifecycle == Lifecycle::Ready).count();
    let mut text = format!("{leader}nodes: {ready}");

    let incomplete_groups = list_incomplete_groups(status);
    if !incomplete_groups.is_empty() {
        text += &format!(" (starting in {})", incomplete_groups.join(" and "));
    }

    let unhealthy: Vec<String> = status
        .slots
        .iter()
        .filter(|slot| slot.phase != Phase::Healthy)
        .map(|slot| slot.slot.clone())
        .chain(status.pods.iter().filter(|pod| !pod.healthy).map(|pod| pod.app.clone()))
        .collect();
    let total = status.slots.len() + status.pods.len();
    text += &format!(", healthy: {} of {total}", total - unhealthy.len());

    let (named, others) = unhealthy.split_at(unhealthy.len().min(MAX_NAMES));
    if !named.is_empty() {
        text += &format!("; waiting for {}", named.join(" "));
    }
    if !others.is_empty() {
        text += &format!(" and {} more", others.len());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_are_starting_are_no_cause_for_complaint() {
        let core =
            vp_proto::status::GroupStatus { name: "core".into(), min: 3, ..Default::default() };
        let status = ClusterStatus { leader: Some(1), groups: vec![core], ..Default::default() };
        assert_eq!(describe_progress(&status), "nodes: 0 (starting in core), healthy: 0 of 0");
    }
}
