//! `drill` kills an instance and measures the recovery. This module chooses and kills the
//! instance, and collects observations. `recovery` computes the times from them.

mod recovery;
mod report;
mod spot;

use std::cmp::Reverse;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};
use vp_aws::ec2::{Compute, InstanceState};
use vp_deploy::cluster::Cluster;
use vp_proto::status::{ClusterStatus, Health, Lifecycle, NodeStatus};

use self::recovery::Recovery;
use self::report::Report;
use super::node_names::find_node;
use crate::arguments::DrillArguments;
use crate::context::Context;
use crate::failure::{EXIT_DEGRADED, EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::{Screen, start_spinner, until_ctrl_c};
use crate::view::overview::strip_index;
use crate::view::units::to_millis;
use crate::{dev, view};

pub use self::recovery::Target;

/// This limits the precision of the measured times. More frequent polls would slow down the
/// recovery, because a local region shares its CPUs with the drill.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns 0 if the cluster in the end tolerates as many failures as before, otherwise 2.
pub async fn run(
    context: &Context,
    cluster: &Cluster,
    screen: &Screen,
    options: DrillArguments,
) -> Exit {
    if options.spot {
        return spot::run(context, cluster, screen, &options).await;
    }

    let before = cluster.status().await?;
    let target = choose_target(&before, &options)?;
    refuse_without_tolerance(&before, options.force)?;

    let compute = context.ec2().await?;
    let instance = compute.describe_instance(&target.instance).await?;
    if instance.state != InstanceState::Running {
        return Err(Failure::with_advice(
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

    let recovery = watch::Sender::new(Recovery::new(target, &before, options.silent));
    let measure = async {
        tokio::select! {
            () = observe(cluster, &compute, &instance.id, before.revision, started, &recovery) => {}
            () = wait_until_restored(screen, recovery.subscribe()) => {}
            () = tokio::time::sleep_until(started + Duration::from_secs(options.timeout)) => {}
        }
    };
    let interrupted = until_ctrl_c(measure).await.is_none();

    let report = recovery.borrow().report();
    view::show(screen, &report, &report.render(screen))?;
    if interrupted {
        screen.note("the recovery continues; follow it with `vpctl status --watch`");
        return Ok(EXIT_INTERRUPTED);
    }
    Ok(if report.restored_ms.is_some() { 0 } else { EXIT_DEGRADED })
}

/// Runs a drill as a step of another command, which handles Ctrl-C and shows the result. `before`
/// is the cluster's current status.
pub async fn terminate(
    cluster: &Cluster,
    compute: &Compute,
    screen: &Screen,
    target: Target,
    before: &ClusterStatus,
    timeout: Duration,
) -> Result<Report, Failure> {
    let instance = target.instance.clone();
    let started = Instant::now();
    compute.terminate(&instance).await?;

    let recovery = watch::Sender::new(Recovery::new(target, before, false));
    tokio::select! {
        () = observe(cluster, compute, &instance, before.revision, started, &recovery) => {}
        () = wait_until_restored(screen, recovery.subscribe()) => {}
        () = tokio::time::sleep(timeout) => {}
    }
    Ok(recovery.borrow().report())
}

/// Chooses the instance: that of a coordinator, one with a role, a given one, or the one with the
/// most slots.
fn choose_target(status: &ClusterStatus, options: &DrillArguments) -> Result<Target, Failure> {
    if let Some(id) = options.coordinator {
        let coordinator = status
            .coordinators
            .iter()
            .find(|coordinator| coordinator.id == id && coordinator.instance.is_some())
            .ok_or_else(|| Failure::missing("coordinator", id, "vpctl status"))?;
        return Ok(Target::from_coordinator(coordinator));
    }

    let instance = match &options.node {
        Some(name) => find_node(status, name)?,
        None => find_busiest_node(status, options.role.as_deref())?,
    };
    let node = status
        .nodes
        .iter()
        .find(|node| node.instance == instance && node.lifecycle == Lifecycle::Ready);
    let node = node.ok_or_else(|| {
        Failure::with_advice(format!("{instance} is not ready"), "`vpctl nodes` lists the others")
    })?;
    Ok(Target::from_node(node, status))
}

/// Finds the ready node with the most slots of `role`. Ties go to the node with the most slots
/// overall, and then to the lowest id.
fn find_busiest_node(status: &ClusterStatus, role: Option<&str>) -> Result<String, Failure> {
    let count_slots = |node: &NodeStatus| {
        node.slots.iter().filter(|slot| role.is_none_or(|role| strip_index(slot) == role)).count()
    };
    let ready = status
        .nodes
        .iter()
        .filter(|node| node.lifecycle == Lifecycle::Ready && count_slots(node) > 0);
    let busiest =
        ready.max_by_key(|node| (count_slots(node), node.slots.len(), Reverse(&node.instance)));
    busiest.map(|node| node.instance.clone()).ok_or_else(|| match role {
        Some(role) => Failure::missing("a holder of role", role, "vpctl roles"),
        None => Failure::with_advice(
            "no node holds a slot",
            "`vpctl plan` shows what the cluster waits for",
        ),
    })
}

fn refuse_without_tolerance(status: &ClusterStatus, force: bool) -> Result<(), Failure> {
    if force || !matches!(status.health, Health::NoTolerance | Health::QuorumLost) {
        return Ok(());
    }
    let reasons = status.reasons.join("; ");
    Err(Failure::with_advice(
        format!("the cluster tolerates no failure now ({reasons}): a drill would stop a service"),
        "wait until `vpctl status` is better, or add --force",
    ))
}

/// Kills an instance without EC2 knowing, and returns the time at which it did.
async fn kill_silently(context: &Context, instance: &str) -> Result<Instant, Failure> {
    let only_local = |_| {
        Failure::Usage(
            "--silent needs a local region: \
             elsewhere an instance can only be killed through EC2"
                .to_owned(),
        )
    };
    dev::kill_instance(context.region().map_err(only_local)?, instance).await?;
    Ok(Instant::now())
}

/// Passes observations to `recovery`, for ever. Errors are ignored, because coordinators may be
/// unavailable for a moment during a drill.
async fn observe(
    cluster: &Cluster,
    compute: &Compute,
    instance: &str,
    mut revision: u64,
    started: Instant,
    recovery: &watch::Sender<Recovery>,
) {
    let elapsed_ms = || to_millis(started.elapsed());
    let events = repeat_every(POLL_INTERVAL, async || {
        let Ok(mut stream) = cluster.events(revision, true).await else { return };
        while let Ok(Some(event)) = stream.message().await {
            revision = revision.max(event.revision);
            recovery.send_modify(|recovery| recovery.on_event(elapsed_ms(), &event));
        }
    });
    let statuses = repeat_every(POLL_INTERVAL, async || {
        let Ok(status) = cluster.status().await else { return };
        recovery.send_modify(|recovery| recovery.on_status(elapsed_ms(), &status));
    });
    let plans = repeat_every(POLL_INTERVAL, async || {
        let Ok(plan) = cluster.plan().await else { return };
        recovery.send_modify(|recovery| recovery.on_plan(elapsed_ms(), &plan));
    });
    let ec2 = repeat_every(POLL_INTERVAL, async || {
        let Ok(described) = compute.describe_instance(instance).await else { return };
        if described.state == InstanceState::Terminated {
            recovery.send_modify(|recovery| recovery.on_terminated(elapsed_ms()));
        }
    });
    tokio::join!(events, statuses, plans, ec2);
}

async fn repeat_every(period: Duration, mut action: impl AsyncFnMut()) {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        action().await;
    }
}

/// Shows the stages of the recovery until it is over.
async fn wait_until_restored(screen: &Screen, mut recovery: watch::Receiver<Recovery>) {
    let bar = start_spinner("recovery");
    while recovery.changed().await.is_ok() {
        let recovery = recovery.borrow();
        screen.show_progress(&bar, "  ", &recovery.describe_stage());
        if recovery.is_over() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str, lifecycle: Lifecycle, slots: &[(&str, u32)]) -> NodeStatus {
        let slots = slots.iter().map(|(role, index)| format!("{role}-{index}")).collect();
        NodeStatus { instance: id.to_owned(), lifecycle, slots, ..Default::default() }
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
        assert_eq!(find_busiest_node(&cluster(), None).expect("one"), "i-2");
        assert_eq!(find_busiest_node(&cluster(), Some("driver")).expect("one"), "i-3");
        assert_eq!(find_busiest_node(&cluster(), Some("redis")).expect_err("none").exit_code(), 1);
    }

    #[test]
    fn without_tolerance_a_drill_is_refused_unless_forced() {
        let mut status = cluster();
        status.health = Health::NoTolerance;
        assert!(refuse_without_tolerance(&status, false).is_err());
        assert!(refuse_without_tolerance(&status, true).is_ok());
        status.health = Health::Degraded;
        assert!(refuse_without_tolerance(&status, false).is_ok());
    }
}
