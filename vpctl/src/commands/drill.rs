//! `drill`: kills an instance and measures the recovery. This module chooses and kills the
//! instance, and collects observations. `healing` computes the times from them.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};
use vp_cloud::ec2::{Compute, InstanceState};
use vp_localcloud::process::{self, Held};
use vp_proto::v1::{ClusterStatus, Health, Lifecycle, NodeStatus};

use super::healing::{Healing, Target};
use super::healing_text;
use super::mutations::node_named;
use crate::arguments::DrillArguments;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::failure::{EXIT_DEGRADED, EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::{Screen, spinner, until_ctrl_c};
use crate::view;
use crate::view::units::millis;

/// Interval at which the status is read. Measured times are as exact as this.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval at which the plan and the state in EC2 are read.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns 0 if the cluster in the end tolerates as many failures as before, otherwise 2.
pub async fn drill(
    context: &Context,
    cluster: &Cluster,
    screen: &Screen,
    options: DrillArguments,
) -> Exit {
    let before = cluster.status().await?;
    let target = choose(&before, &options)?;
    refuse_without_tolerance(&before, options.force)?;
    let compute = context.ec2().await?;
    let instance = compute.describe_instance(&target.instance).await?;
    if instance.state != InstanceState::Running {
        return Err(Failure::not_now(
            format!("{} is {} already", instance.id, instance.state.as_str()),
            "`vpctl nodes` lists the others",
        ));
    }
    let slots = target.slots.keys().cloned().collect::<Vec<_>>().join(" ");
    let slots = if slots.is_empty() { "no slots that move" } else { &slots };
    screen.note(&format!("drill on {}: {slots}", target.what));
    let started = if options.silent {
        kill_silently(context, &target.instance).await?
    } else {
        let started = Instant::now();
        compute.terminate(&target.instance).await?;
        started
    };
    let healing = watch::Sender::new(Healing::new(target, &before, options.silent));
    let measure = async {
        tokio::select! {
            () = observe(cluster, &compute, &instance.id, before.revision, started, &healing) => {}
            () = until_restored(screen, healing.subscribe()) => {}
            () = tokio::time::sleep_until(started + Duration::from_secs(options.timeout)) => {}
        }
    };
    let interrupted = until_ctrl_c(measure).await.is_none();
    let report = healing.borrow().report();
    view::show(screen, &report, &healing_text::text(&report, screen))?;
    if interrupted {
        screen.note("the recovery continues; follow it with `vpctl status --watch`");
        return Ok(EXIT_INTERRUPTED);
    }
    Ok(if report.restored_ms.is_some() { 0 } else { EXIT_DEGRADED })
}

/// Chooses the instance: that of a coordinator, one with a role, a given one, or the one with the
/// most slots.
fn choose(status: &ClusterStatus, options: &DrillArguments) -> Result<Target, Failure> {
    if let Some(id) = options.coordinator {
        let one = status.coordinators.iter().find(|c| c.id == id && !c.instance_id.is_empty());
        let one = one.ok_or_else(|| Failure::missing("coordinator", id, "vpctl status"))?;
        return Ok(Target::coordinator(one));
    }
    let instance = match &options.node {
        Some(name) => node_named(status, name)?,
        None => most_loaded(status, options.role.as_deref())?,
    };
    let node = status
        .nodes
        .iter()
        .find(|n| n.instance_id == instance && n.lifecycle() == Lifecycle::Ready);
    let node = node.ok_or_else(|| {
        Failure::not_now(format!("{instance} is not ready"), "`vpctl nodes` lists the others")
    })?;
    Ok(Target::node(node, status))
}

/// The ready node with the most slots of this role, then with the most slots, then with the lowest
/// id.
fn most_loaded(status: &ClusterStatus, role: Option<&str>) -> Result<String, Failure> {
    let of_role =
        |n: &NodeStatus| n.slots.iter().filter(|s| role.is_none_or(|r| s.role == r)).count();
    let ready = status.nodes.iter().filter(|n| n.lifecycle() == Lifecycle::Ready && of_role(n) > 0);
    let best = ready.max_by_key(|n| (of_role(n), n.slots.len(), Reverse(&n.instance_id)));
    best.map(|n| n.instance_id.clone()).ok_or_else(|| match role {
        Some(role) => Failure::missing("a holder of role", role, "vpctl roles"),
        None => Failure::not_now(
            "no node holds a slot",
            "`vpctl plan` shows what the cluster waits for",
        ),
    })
}

fn refuse_without_tolerance(status: &ClusterStatus, force: bool) -> Result<(), Failure> {
    if force || !matches!(status.health(), Health::NoTolerance | Health::QuorumLost) {
        return Ok(());
    }
    let reasons = status.reasons.join("; ");
    Err(Failure::not_now(
        format!("the cluster tolerates no failure now ({reasons}): a drill would stop a service"),
        "wait until `vpctl status` is better, or add --force",
    ))
}

/// Sends SIGKILL to the instance's PID 1, which ends all its processes. EC2 still reports
/// `running`.
async fn kill_silently(context: &Context, instance: &str) -> Result<Instant, Failure> {
    let only_local = |_| {
        Failure::Usage(
            "--silent needs a local region: \
             elsewhere an instance can only be killed through EC2"
                .to_owned(),
        )
    };
    let status = context.region().map_err(only_local)?.status().await;
    let gone = || {
        Failure::not_now(
            format!("{instance} has no running process here"),
            "`vpctl dev status` lists the instances",
        )
    };
    let pid = status
        .instances
        .iter()
        .find(|i| i.id == instance && i.alive)
        .and_then(|i| i.pid)
        .ok_or_else(gone)?;
    let recorded = process::record(pid).ok_or_else(gone)?;
    let trouble = |source| Failure::File { path: format!("process {pid}"), source };
    let held = Held::adopt(&recorded).map_err(trouble)?.ok_or_else(gone)?;
    let started = Instant::now();
    held.kill().map_err(trouble)?;
    Ok(started)
}

/// Passes observations to `healing`, for ever. Errors are ignored, because coordinators may be
/// unavailable for a moment during a drill.
async fn observe(
    cluster: &Cluster,
    compute: &Compute,
    instance: &str,
    mut revision: u64,
    started: Instant,
    healing: &watch::Sender<Healing>,
) {
    let now = || millis(started.elapsed());
    let events = every(POLL_INTERVAL, async || {
        let Ok(mut stream) = cluster.events(revision, true).await else { return };
        while let Ok(Some(event)) = stream.message().await {
            revision = revision.max(event.revision);
            healing.send_modify(|healing| healing.on_event(now(), &event));
        }
    });
    let statuses = every(POLL_INTERVAL, async || {
        let Ok(status) = cluster.status().await else { return };
        healing.send_modify(|healing| healing.on_status(now(), &status));
    });
    let plans = every(SLOW_POLL_INTERVAL, async || {
        let Ok(plan) = cluster.plan().await else { return };
        healing.send_modify(|healing| healing.on_plan(now(), &plan));
    });
    let ec2 = every(SLOW_POLL_INTERVAL, async || {
        let Ok(found) = compute.describe_instance(instance).await else { return };
        if found.state == InstanceState::Terminated {
            healing.send_modify(|healing| healing.on_terminated(now()));
        }
    });
    tokio::join!(events, statuses, plans, ec2);
}

async fn every(period: Duration, mut action: impl AsyncFnMut()) {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        action().await;
    }
}

/// Shows the stages of the recovery until it is over.
async fn until_restored(screen: &Screen, mut healing: watch::Receiver<Healing>) {
    let bar = spinner("recovery");
    while healing.changed().await.is_ok() {
        let healing = healing.borrow();
        screen.progress(&bar, "  ", &healing.stage());
        if healing.is_over() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use vp_proto::v1::SlotRef;

    use super::*;

    fn node(id: &str, lifecycle: Lifecycle, slots: &[(&str, u32)]) -> NodeStatus {
        let slots = slots
            .iter()
            .map(|(role, index)| SlotRef { role: (*role).to_owned(), index: *index })
            .collect();
        NodeStatus {
            instance_id: id.to_owned(),
            lifecycle: lifecycle.into(),
            slots,
            ..Default::default()
        }
    }

    fn cluster() -> ClusterStatus {
        let nodes = vec![
            node("i-3", Lifecycle::Ready, &[("kafka", 1), ("driver", 1)]),
            node("i-2", Lifecycle::Ready, &[("kafka", 2), ("zookeeper", 1)]),
            node("i-1", Lifecycle::Lost, &[("kafka", 3), ("zookeeper", 2), ("spark-worker", 1)]),
        ];
        ClusterStatus { nodes, ..Default::default() }
    }

    #[test]
    fn the_ready_node_with_most_slots_is_chosen_and_of_several_the_lowest_id() {
        assert_eq!(most_loaded(&cluster(), None).expect("one"), "i-2");
        assert_eq!(most_loaded(&cluster(), Some("driver")).expect("one"), "i-3");
        assert_eq!(most_loaded(&cluster(), Some("redis")).expect_err("none").exit_code(), 1);
    }

    #[test]
    fn without_tolerance_a_drill_is_refused_unless_forced() {
        let mut status = cluster();
        status.set_health(Health::NoTolerance);
        assert!(refuse_without_tolerance(&status, false).is_err());
        assert!(refuse_without_tolerance(&status, true).is_ok());
        status.set_health(Health::Degraded);
        assert!(refuse_without_tolerance(&status, false).is_ok());
    }
}
