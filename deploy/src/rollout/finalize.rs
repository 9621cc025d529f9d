//! Brings the apply version of a release into force, once all of it is rolled out.

use vp_proto::v1::FinalizeUpgradeRequest;

use super::cloud::Cloud;
use crate::cluster::Client;
use crate::deployment::Deployment;
use crate::error::DeployError;
use crate::release::Release;

/// Finalizes a release that has passed [`check_rolled_out`], and returns the leader's note.
pub async fn apply(cloud: &Cloud, release: &Release) -> Result<String, DeployError> {
    let deployment = &cloud.deployment;
    let apply_version = release.apply_version;
    let previous_version = deployment.read_apply_version().await?;

    // The record comes first, so that `cloud up` refuses older releases even if this command is
    // interrupted. Only the leader's refusal proves that a rollback is still safe.
    let cluster = cloud.connect_to_cluster().await?;
    deployment.record_apply_version(apply_version).await?;
    let request = FinalizeUpgradeRequest { apply_version };
    let response = cluster.call_leader("finalize", Client::finalize_upgrade, request).await;
    if let Err(DeployError::Refused(_)) = response
        && let Some(previous_version) = previous_version
    {
        deployment.record_apply_version(previous_version).await?;
    }
    Ok(response?.note)
}

/// Checks the stack's images and Lambdas. The leader checks that the instances have followed.
pub async fn check_rolled_out(
    deployment: &Deployment,
    release: &Release,
) -> Result<(), DeployError> {
    let not_running = || DeployError::NotRunning(deployment.names.cluster.clone());
    let current = deployment.read_settings().await?.ok_or_else(not_running)?;
    let image = deployment.find_image(release).await?;

    let has_image = current.launches.values().all(|launch| Some(&launch.image) == image.as_ref());
    if has_image && current.lambdas == release.lambdas() {
        return Ok(());
    }
    Err(DeployError::with_advice(
        "this release is not rolled out completely; nothing has changed",
        "run `vpctl cloud up` with it first",
    ))
}
