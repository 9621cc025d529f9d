//! `drill --spot` gives a worker a spot notice, and measures how it leaves. As on AWS, the region
//! terminates the instance two minutes later, also if the drill was interrupted.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;
use vp_common::role::Group;
use vp_deploy::cluster::Cluster;
use vp_proto::status::{ClusterStatus, Lifecycle, NodeStatus};

use super::report::{Stage, render_stages};
use crate::arguments::DrillArguments;
use crate::commands::node_names::find_node;
use crate::context::Context;
use crate::failure::{EXIT_DEGRADED, EXIT_INTERRUPTED, Exit, Failure};
use crate::region::LocalInstance;
use crate::terminal::{Screen, Style, start_spinner, until_ctrl_c};
use crate::view::units::to_millis;
use crate::{dev, view};

/// EC2 terminates a spot instance this long after its notice.
const SPOT_NOTICE: Duration = Duration::from_secs(120);
/// This interval limits the precision of the measured times.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The output of `vpctl drill --spot`. Times are milliseconds since the notice, or `None` for a
/// stage that was not observed.
#[derive(Debug, Default, Serialize)]
struct Report {
    instance: String,
    /// The leader lets the node leave.
    noticed_ms: Option<u64>,
    /// The group has launched another instance.
    requested_ms: Option<u64>,
    /// The instance no longer runs.
    left_ms: Option<u64>,
    /// The group has its size without this node.
    replaced_ms: Option<u64>,
    /// It was terminated before the two minutes were over.
    in_time: bool,
}

/// Returns 0 if the node has left and its group is complete again, otherwise 2.
pub async fn run(
    context: &Context,
    cluster: &Cluster,
    screen: &Screen,
    options: &DrillArguments,
) -> Exit {
    let region = context.cluster_region().map_err(|_| {
        Failure::Usage("--spot needs a local region: elsewhere only EC2 gives notices".to_owned())
    })?;
    let instance = choose_worker(&cluster.status().await?, options.node.as_deref())?;
    let old_workers = dev::list_workers(region).await.into_iter().map(|worker| worker.id).collect();

    screen.note(&format!("spot notice for {instance}"));
    let started = Instant::now();
    dev::send_spot_notice(region, &instance).await?;

    let mut report = Report { instance, ..Report::default() };
    let measure = async {
        let bar = start_spinner("spot notice");
        while !report.is_over() && started.elapsed().as_secs() < options.timeout {
            let (status, instances) = tokio::join!(cluster.status(), dev::list_workers(region));
            let at_ms = to_millis(started.elapsed());
            report.on_instances(at_ms, &instances, &old_workers);
            if let Ok(status) = status {
                report.on_status(at_ms, &status);
            }
            if let Some(stage) = report.list_stages().iter().find(|stage| stage.at_ms.is_none()) {
                screen.show_progress(&bar, "  next stage: ", stage.name);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let interrupted = until_ctrl_c(measure).await.is_none();

    view::show(screen, &report, &report.render(screen))?;
    if interrupted {
        screen.note("the notice stays; follow the node with `vpctl status --watch`");
        return Ok(EXIT_INTERRUPTED);
    }
    Ok(if report.is_over() { 0 } else { EXIT_DEGRADED })
}

/// Lists the workers that are ready and are not leaving.
fn list_staying_workers(status: &ClusterStatus) -> impl Iterator<Item = &NodeStatus> {
    status.nodes.iter().filter(|node| {
        node.group == Group::Workers.as_str()
            && node.lifecycle == Lifecycle::Ready
            && node.leaving.is_none()
    })
}

/// Chooses the named worker, or else the one with the lowest id.
fn choose_worker(status: &ClusterStatus, name: Option<&str>) -> Result<String, Failure> {
    let named = name.map(|name| find_node(status, name)).transpose()?;
    let ids = list_staying_workers(status).map(|node| &node.instance);
    let chosen = ids.filter(|id| named.as_ref().is_none_or(|named| named == *id)).min();
    chosen.cloned().ok_or_else(|| {
        let problem = match named {
            Some(id) => format!("{id} is not a ready worker"),
            None => "no worker is ready".to_owned(),
        };
        Failure::with_advice(problem, "`vpctl nodes` lists the nodes with their groups")
    })
}

impl Report {
    /// `old_workers` are the group's instances before the notice.
    fn on_instances(
        &mut self,
        at_ms: u64,
        instances: &[LocalInstance],
        old_workers: &BTreeSet<String>,
    ) {
        if instances.iter().any(|worker| !old_workers.contains(&worker.id)) {
            self.requested_ms.get_or_insert(at_ms);
        }
        let is_running =
            instances.iter().any(|worker| worker.id == self.instance && worker.is_running);
        // An empty list means that the region did not respond.
        if !is_running && !instances.is_empty() {
            let left_ms = *self.left_ms.get_or_insert(at_ms);
            self.in_time = left_ms < to_millis(SPOT_NOTICE);
        }
    }

    fn on_status(&mut self, at_ms: u64, status: &ClusterStatus) {
        if list_staying_workers(status).any(|node| node.instance == self.instance) {
            return;
        }
        self.noticed_ms.get_or_insert(at_ms);
        let group = status.groups.iter().find(|group| group.name == Group::Workers.as_str());
        if group.is_some_and(|group| list_staying_workers(status).count() >= group.size as usize) {
            self.replaced_ms.get_or_insert(at_ms);
        }
    }

    fn is_over(&self) -> bool {
        self.left_ms.is_some() && self.replaced_ms.is_some()
    }

    fn list_stages(&self) -> Vec<Stage> {
        let left = if self.in_time || self.left_ms.is_none() {
            "the node has finished its tasks, and its instance is terminated"
        } else {
            "EC2 has terminated the instance; Spark repeats its unfinished tasks"
        };
        vec![
            Stage::new("noticed", self.noticed_ms, "the leader lets the node leave"),
            Stage::new("requested", self.requested_ms, "the group has launched a replacement"),
            Stage::new("left", self.left_ms, left),
            Stage::new("replaced", self.replaced_ms, "the group has its size again"),
        ]
    }

    fn render(&self, screen: &Screen) -> String {
        let stages = render_stages(self.list_stages(), screen);
        let instance = screen.paint(Style::Bold, &self.instance);
        let seconds = SPOT_NOTICE.as_secs();
        format!("{instance}\n  spot notice: {seconds} s until EC2 terminates it\n\n{stages}")
    }
}

#[cfg(test)]
mod tests {
    use vp_proto::status::GroupStatus;

    use super::*;

    /// Each node is given as its id, its group and why it leaves. The group `workers` has size 1.
    fn cluster(nodes: &[(&str, &str, &str)]) -> ClusterStatus {
        let node = |(id, group, leaving): &(&str, &str, &str)| NodeStatus {
            instance: (*id).to_owned(),
            group: (*group).to_owned(),
            leaving: (!leaving.is_empty()).then(|| (*leaving).to_owned()),
            lifecycle: Lifecycle::Ready,
            ..Default::default()
        };
        let groups = vec![GroupStatus { name: "workers".into(), size: 1, ..Default::default() }];
        ClusterStatus { nodes: nodes.iter().map(node).collect(), groups, ..Default::default() }
    }

    fn running(id: &str) -> LocalInstance {
        LocalInstance { id: id.to_owned(), is_running: true }
    }

    #[test]
    fn only_a_worker_that_stays_is_chosen() {
        let status =
            cluster(&[("i-1", "core", ""), ("i-2", "workers", "spot"), ("i-3", "workers", "")]);
        assert_eq!(choose_worker(&status, None).expect("one"), "i-3");
        assert!(choose_worker(&status, Some("i-1")).is_err());
    }

    #[test]
    fn the_drill_is_over_when_the_node_has_left_and_is_replaced() {
        for (left_ms, in_time) in [(9_000, true), (120_500, false)] {
            let mut report = Report { instance: "i-1".to_owned(), ..Report::default() };
            let old_workers = BTreeSet::from(["i-1".to_owned()]);
            report.on_instances(100, &[], &old_workers);
            report.on_status(100, &cluster(&[("i-1", "workers", "")]));
            report.on_status(2_000, &cluster(&[("i-1", "workers", "spot")]));
            report.on_instances(3_000, &[running("i-1"), running("i-2")], &old_workers);
            report
                .on_status(5_000, &cluster(&[("i-1", "workers", "spot"), ("i-2", "workers", "")]));
            assert!(!report.is_over());
            report.on_instances(left_ms, &[running("i-2")], &old_workers);
            assert!(report.is_over());
            let times =
                [report.noticed_ms, report.requested_ms, report.replaced_ms, report.left_ms];
            assert_eq!(times, [2_000, 3_000, 5_000, left_ms].map(Some));
            assert_eq!(report.in_time, in_time);
        }
    }
}
