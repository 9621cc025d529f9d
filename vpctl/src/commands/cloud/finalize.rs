//! `cloud finalize` brings the apply version of a release into force, once all of it is rolled out.

use serde_json::json;
use vp_deploy::{DeployError, Deployment, Release};
use vp_proto::v1::FinalizeUpgradeRequest;

use super::{Cloud, confirm};
use crate::cluster::Client;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

pub async fn run(cloud: &Cloud, release: &Release, screen: &Screen, yes: bool) -> Exit {
    let deployment = &cloud.deployment;
    let apply_version = release.apply_version;
    check_rolled_out(deployment, release).await?;
    let previous_version = deployment.read_apply_version().await?;
    if !yes && previous_version != Some(apply_version) {
        confirm(screen, "Finalize the upgrade? It cannot be rolled back then.", "yes").await?;
    }

    // The record comes first, so that `cloud up` refuses older releases even if this command is
    // interrupted. Only the leader's refusal proves that a rollback is still safe.
    let cluster = cloud.connect_to_cluster().await?;
    deployment.record_apply_version(apply_version).await?;
    let request = FinalizeUpgradeRequest { apply_version };
    let response = cluster.call_leader("finalize", Client::finalize_upgrade, request).await;
    if let Err(Failure::Refused(_)) = response
        && let Some(previous_version) = previous_version
    {
        deployment.record_apply_version(previous_version).await?;
    }
    let accepted = response?;

    view::show(screen, &json!({"apply_version": apply_version}), &format!("{}\n", accepted.note))
}

/// Checks the stack's images and Lambdas. The leader checks that the instances have followed.
async fn check_rolled_out(deployment: &Deployment, release: &Release) -> Result<(), Failure> {
    let not_running = || DeployError::NotRunning(deployment.names.cluster.clone());
    let current = deployment.read_settings().await?.ok_or_else(not_running)?;
    let image = deployment.find_image(release).await?;

    let has_image = current.launches.values().all(|launch| Some(&launch.image) == image.as_ref());
    if has_image && current.lambdas == release.lambdas() {
        return Ok(());
    }
    Err(Failure::with_advice(
        "this release is not rolled out completely; nothing has changed",
        "run `vpctl cloud up` with it first",
    ))
}
