//! Changes a running cluster in this order, and each step can be repeated:
//!
//! ```text
//! recovery → template and permissions → coordinators → core → workers → spec → Lambdas
//! ```
//!
//! That way new instances have the permissions they need, and old coordinators never get a new
//! spec. The new ones get it even if `config.yaml` is unchanged, because they complete it with the
//! definitions of the roles in their image.

use std::time::Duration;

use vp_proto::status::ResizePhase;
use vp_proto::v1::ResizeRequest;

use super::cloud::Cloud;
use super::plan::Plan;
use super::{contact, spec};
use crate::cluster::startup::{Startup, wait_for_health};
use crate::cluster::{Cluster, resize};
use crate::deployment::Deployment;
use crate::error::DeployError;
use crate::recovery::Recovery;
use crate::release::Release;
use crate::settings::{GROUPS, StackSettings};
use crate::trust::Trust;

/// The admin that a new cluster gets.
pub const FIRST_USER: &str = "admin";
const CONSOLE_LINES: usize = 25;

/// Carries out a plan. `timeout` limits each wait for a leader or for a healthy cluster.
///
/// # Errors
/// Returns [`DeployError::RollingBack`] as soon as a resource fails, without awaiting the rollback.
pub async fn apply(
    cloud: &Cloud,
    release: &Release,
    mut plan: Plan,
    timeout: Duration,
) -> Result<(), DeployError> {
    let Cloud { deployment, reporter, .. } = cloud;
    if plan.recovery.is_needed() {
        recover(cloud, &plan.recovery).await?;
    }
    let (trust, _) = reporter
        .run_step("buckets and keys", async |progress| deployment.prepare(progress).await)
        .await?;
    let image = reporter
        .run_step("upload", async |progress| deployment.upload(release, progress).await)
        .await?;
    plan.settings.launches = cloud.config.launches(&image);
    if plan.current.is_none() {
        // New coordinators begin with the newest version that they support.
        deployment.record_apply_version(release.apply_version).await?;
        deployment.cluster_store().ship_recipes(&release.recipes).await?;
    }

    roll_out(cloud, plan, &trust, timeout).await?;
    // An upgrade changes the recipes last, so that a failed one leaves them as they were.
    let damaged_catalog = deployment.cluster_store().ship_recipes(&release.recipes).await?;
    let damaged = reporter.run_step("open jobs", async |_| deployment.resume_jobs().await).await?;
    for record in damaged_catalog.iter().chain(&damaged) {
        reporter.note(&format!("warning: {record}"));
    }

    let password = &derive_first_password(&trust);
    deployment.cluster_store().ensure_user(FIRST_USER, password, true).await?;
    Ok(())
}

/// The password is derived rather than random, so that an interrupted `up` cannot lose it.
fn derive_first_password(trust: &Trust) -> String {
    trust.sealing_key.derive_password("first user")[..24].to_owned()
}

/// Returns `None` if the user has another password, because it was changed or the keys were reset.
pub async fn find_first_password(deployment: &Deployment) -> Result<Option<String>, DeployError> {
    let password = derive_first_password(&deployment.load_trust().await?);
    let is_valid = deployment.cluster_store().has_password(FIRST_USER, &password).await?;
    Ok(is_valid.then_some(password))
}

async fn recover(cloud: &Cloud, recovery: &Recovery) -> Result<(), DeployError> {
    // A leader that cannot write to S3 has left no trace in what the plan has read.
    let status = cloud.connect_to_cluster().await?.status().await;
    if recovery.restore.is_some() && status.is_ok_and(|status| status.leader.is_some()) {
        return Err(DeployError::with_advice(
            "a coordinator leads, so nothing is restored",
            "run `vpctl cloud up` again; if this repeats, the leader cannot write to its bucket",
        ));
    }
    cloud.reporter.run_step("recovery", async |_| cloud.deployment.recover(recovery).await).await
}

/// Brings the stack and the cluster to the planned settings.
async fn roll_out(
    cloud: &Cloud,
    plan: Plan,
    trust: &Trust,
    timeout: Duration,
) -> Result<(), DeployError> {
    let Cloud { deployment, reporter, .. } = cloud;
    let apply = async |name, settings| {
        reporter
            .run_step(name, async |progress| deployment.apply(settings, trust, progress).await)
            .await
    };

    let is_running = plan.current.is_some();

    // The first update holds back what a running cluster must get in order.
    let target = plan.settings;
    let interim = match plan.current {
        Some(current) => target.hold_back(current),
        None => target.clone(),
    };
    apply("stack", &interim).await?;

    let cluster = cloud.connect_to_cluster().await?;
    let contact = contact::reach_and_unblock(cloud, &cluster, &target.operators, timeout);
    check_startup(contact.await?, cloud, &cluster, timeout).await?;

    // Pending changes do not wait for health, because they may be what repairs the cluster. A
    // restored cluster only needs time, though.
    let has_pending_changes = interim != target || (is_running && !plan.changes.is_empty());
    if !has_pending_changes || plan.recovery.restore.is_some() {
        wait_until_healthy(cloud, &cluster, timeout).await?;
    }

    resize_groups(cloud, &cluster, &interim, &target).await?;
    if is_running {
        spec::apply(cloud, &cluster, &target, &plan.changes).await?;
    }
    if has_pending_changes {
        apply("lambdas", &target).await?;
        wait_until_healthy(cloud, &cluster, timeout).await?;
    }
    Ok(())
}

/// Resizes each group whose type or image differs, or whose resize was interrupted.
async fn resize_groups(
    cloud: &Cloud,
    cluster: &Cluster,
    current: &StackSettings,
    target: &StackSettings,
) -> Result<(), DeployError> {
    let Cloud { deployment, reporter, .. } = cloud;
    let status = cluster.status().await?;
    let is_resizing = |name: &str| {
        let group = status.groups.iter().find(|group| group.name == name);
        let resize = group.and_then(|group| group.resize.as_ref());
        resize.is_some_and(|resize| resize.phase != ResizePhase::Done)
    };

    for group in GROUPS {
        let launch = &target.launches[group];
        if current.launches[group] == *launch && !is_resizing(group) {
            continue;
        }
        let request = ResizeRequest {
            group: group.to_owned(),
            instance_type: launch.instance_type.clone(),
            image: launch.image.clone(),
            ..ResizeRequest::default()
        };
        let recorded = resize::start(cluster, &deployment.stack, reporter, request).await?;
        resize::follow(cluster, reporter, &recorded).await?;
        reporter.note(&recorded.describe_end());
    }
    Ok(())
}

async fn wait_until_healthy(
    cloud: &Cloud,
    cluster: &Cluster,
    timeout: Duration,
) -> Result<(), DeployError> {
    let startup =
        wait_for_health::<DeployError>(cluster, &cloud.reporter, timeout, || Ok(())).await?;
    check_startup(startup, cloud, cluster, timeout).await
}

/// If a wait has timed out, reports the console of each instance that has not joined, and fails.
async fn check_startup(
    startup: Startup,
    cloud: &Cloud,
    cluster: &Cluster,
    timeout: Duration,
) -> Result<(), DeployError> {
    let Startup::TimedOut { progress } = startup else {
        return Ok(());
    };

    let Cloud { deployment, reporter, .. } = cloud;
    let status = cluster.status().await.unwrap_or_default();
    let has_joined = |id: &String| {
        status.nodes.iter().any(|node| node.instance == *id)
            || status
                .coordinators
                .iter()
                .any(|coordinator| coordinator.instance.as_ref() == Some(id))
    };
    let instances = deployment.compute.instances_of(&deployment.names.cluster).await?;
    for instance in instances.iter().filter(|instance| !has_joined(&instance.id)) {
        let console = deployment.compute.console(&instance.id).await?;
        let lines: Vec<&str> = console.lines().collect();
        let last_lines = &lines[lines.len().saturating_sub(CONSOLE_LINES)..];
        let tail: String = last_lines.iter().map(|line| format!("  {line}\n")).collect();
        let group = instance.group.as_deref().unwrap_or_default();
        reporter.note(&format!("{} of {group} has not joined. Its console:\n{tail}", instance.id));
    }

    Err(DeployError::with_advice(
        format!("the cluster is not healthy after {} s: {progress}", timeout.as_secs()),
        "`vpctl cloud shell vpctl plan` shows what it waits for; `vpctl cloud up` waits again, \
         and restores lost coordinators; `vpctl cloud down` ends the cost",
    ))
}
