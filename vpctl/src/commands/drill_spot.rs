//! `drill --spot`: gives a worker a spot notice, and measures how it leaves. As on AWS, the region
//! terminates the instance two minutes later, also if the drill was interrupted.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;
use vp_config::role::Group;
use vp_localcloud::region::{InstanceStatus, Region, SPOT_NOTICE};
use vp_proto::v1::{ClusterStatus, Lifecycle, NodeStatus};

use super::healing_text::time_or;
use super::mutations::node_named;
use crate::arguments::DrillArguments;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::failure::{EXIT_DEGRADED, EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::{Screen, Style, spinner, until_ctrl_c};
use crate::view;
use crate::view::table::Table;
use crate::view::units::millis;

/// Measured times are as exact as this.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// `vpctl drill --spot -o json`. Times are milliseconds since the notice; null: not observed.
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
pub async fn drill(
    context: &Context,
    cluster: &Cluster,
    screen: &Screen,
    options: &DrillArguments,
) -> Exit {
    let region = context.region_of_cluster().map_err(|_| {
        Failure::Usage("--spot needs a local region: elsewhere only EC2 gives notices".to_owned())
    })?;
    let instance = choose(&cluster.status().await?, options.node.as_deref())?;
    let known = workers(region).await.into_iter().map(|one| one.id).collect();
    screen.note(&format!("spot notice for {instance}"));
    let started = Instant::now();
    region.interrupt(&instance).await?;
    let mut report = Report { instance, ..Report::default() };
    let measure = async {
        let bar = spinner("spot notice");
        while !report.is_over() && started.elapsed().as_secs() < options.timeout {
            let (status, instances) = tokio::join!(cluster.status(), workers(region));
            let at_ms = millis(started.elapsed());
            report.on_instances(at_ms, &instances, &known);
            if let Ok(status) = status {
                report.on_status(at_ms, &status);
            }
            if let Some((name, ..)) = report.stages().iter().find(|stage| stage.1.is_none()) {
                screen.progress(&bar, "  next stage: ", name);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let interrupted = until_ctrl_c(measure).await.is_none();
    view::show(screen, &report, &report.text(screen))?;
    if interrupted {
        screen.note("the notice stays; follow the node with `vpctl status --watch`");
        return Ok(EXIT_INTERRUPTED);
    }
    Ok(if report.is_over() { 0 } else { EXIT_DEGRADED })
}

/// Empty if the control API does not answer.
async fn workers(region: &Region) -> Vec<InstanceStatus> {
    let mut instances = region.status().await.instances;
    instances.retain(|one| one.group == Some(region.record().names().workers_group()));
    instances
}

/// Workers that are ready and do not leave.
fn staying(status: &ClusterStatus) -> impl Iterator<Item = &NodeStatus> {
    status.nodes.iter().filter(|node| {
        node.group == Group::Workers.as_str()
            && node.lifecycle() == Lifecycle::Ready
            && node.leaving.is_empty()
    })
}

/// The named worker, or the one with the lowest id.
fn choose(status: &ClusterStatus, name: Option<&str>) -> Result<String, Failure> {
    let named = name.map(|name| node_named(status, name)).transpose()?;
    let ids = staying(status).map(|node| &node.instance_id);
    let chosen = ids.filter(|id| named.as_ref().is_none_or(|named| named == *id)).min();
    chosen.cloned().ok_or_else(|| {
        let problem = match named {
            Some(id) => format!("{id} is not a ready worker"),
            None => "no worker is ready".to_owned(),
        };
        Failure::not_now(problem, "`vpctl nodes` lists the nodes with their groups")
    })
}

impl Report {
    /// `known` are the group's instances before the notice.
    fn on_instances(&mut self, at_ms: u64, instances: &[InstanceStatus], known: &BTreeSet<String>) {
        if instances.iter().any(|one| !known.contains(&one.id)) {
            self.requested_ms.get_or_insert(at_ms);
        }
        let runs = instances.iter().any(|one| one.id == self.instance && one.state == "running");
        if !runs && !instances.is_empty() {
            self.in_time = *self.left_ms.get_or_insert(at_ms) < millis(SPOT_NOTICE);
        }
    }

    fn on_status(&mut self, at_ms: u64, status: &ClusterStatus) {
        if staying(status).any(|node| node.instance_id == self.instance) {
            return;
        }
        self.noticed_ms.get_or_insert(at_ms);
        let group = status.groups.iter().find(|group| group.name == Group::Workers.as_str());
        if group.is_some_and(|group| staying(status).count() >= group.size as usize) {
            self.replaced_ms.get_or_insert(at_ms);
        }
    }

    fn is_over(&self) -> bool {
        self.left_ms.is_some() && self.replaced_ms.is_some()
    }

    /// In the order of their times. Missing stages are last.
    fn stages(&self) -> [(&'static str, Option<u64>, &'static str); 4] {
        let left = if self.in_time || self.left_ms.is_none() {
            "the node has finished its tasks, and its instance is terminated"
        } else {
            "EC2 has terminated the instance; Spark repeats its unfinished tasks"
        };
        let mut stages = [
            ("noticed", self.noticed_ms, "the leader lets the node leave"),
            ("requested", self.requested_ms, "the group has launched a replacement"),
            ("left", self.left_ms, left),
            ("replaced", self.replaced_ms, "the group has its size again"),
        ];
        stages.sort_by_key(|(_, at, _)| at.unwrap_or(u64::MAX));
        stages
    }

    fn text(&self, screen: &Screen) -> String {
        let stages = self.stages();
        let stages = Table::indented(&stages)
            .column("STAGE", |(name, ..)| name)
            .column("AFTER", |(_, at, _)| time_or(*at, "not seen"))
            .column("MEANING", |(.., meaning)| meaning)
            .render(screen);
        let instance = screen.paint(Style::Bold, &self.instance);
        let seconds = SPOT_NOTICE.as_secs();
        format!("{instance}\n  spot notice: {seconds} s until EC2 terminates it\n\n{stages}")
    }
}

#[cfg(test)]
mod tests {
    use vp_proto::v1::GroupStatus;

    use super::*;

    /// Nodes as (id, group, why it leaves). `workers` has the size 1.
    fn cluster(nodes: &[(&str, &str, &str)]) -> ClusterStatus {
        let node = |(id, group, leaving): &(&str, &str, &str)| NodeStatus {
            instance_id: (*id).to_owned(),
            group: (*group).to_owned(),
            leaving: (*leaving).to_owned(),
            lifecycle: Lifecycle::Ready.into(),
            ..Default::default()
        };
        let groups = vec![GroupStatus { name: "workers".into(), size: 1, ..Default::default() }];
        ClusterStatus { nodes: nodes.iter().map(node).collect(), groups, ..Default::default() }
    }

    fn running(id: &str) -> InstanceStatus {
        InstanceStatus {
            id: id.to_owned(),
            state: "running".to_owned(),
            alive: true,
            pid: None,
            zone: String::new(),
            address: String::new(),
            group: None,
            instance_type: String::new(),
        }
    }

    #[test]
    fn only_a_worker_that_stays_is_chosen() {
        let status =
            cluster(&[("i-1", "core", ""), ("i-2", "workers", "spot"), ("i-3", "workers", "")]);
        assert_eq!(choose(&status, None).expect("one"), "i-3");
        assert!(choose(&status, Some("i-1")).is_err());
    }

    #[test]
    fn the_drill_is_over_when_the_node_has_left_and_is_replaced() {
        for (left_ms, in_time) in [(9_000, true), (120_500, false)] {
            let mut report = Report { instance: "i-1".to_owned(), ..Report::default() };
            let known = BTreeSet::from(["i-1".to_owned()]);
            report.on_instances(100, &[], &known);
            report.on_status(100, &cluster(&[("i-1", "workers", "")]));
            report.on_status(2_000, &cluster(&[("i-1", "workers", "spot")]));
            report.on_instances(3_000, &[running("i-1"), running("i-2")], &known);
            report
                .on_status(5_000, &cluster(&[("i-1", "workers", "spot"), ("i-2", "workers", "")]));
            assert!(!report.is_over());
            report.on_instances(left_ms, &[running("i-2")], &known);
            assert!(report.is_over());
            let times =
                [report.noticed_ms, report.requested_ms, report.replaced_ms, report.left_ms];
            assert_eq!(times, [2_000, 3_000, 5_000, left_ms].map(Some));
            assert_eq!(report.in_time, in_time);
        }
    }
}
