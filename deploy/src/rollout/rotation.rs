//! The rules for replacing the root certificate of a running cluster.
//!
//! A step of a rotation is one write to S3, followed by the rollout of `cloud up`. It replaces the
//! instances because their user data names the roots, and etcd reads them only at its start.

use vp_aws::ec2::InstanceState;
use vp_pki::{Rotation, Stage};

use super::cloud::Cloud;
use super::plan::Plan;
use crate::deployment::Deployment;
use crate::error::DeployError;
use crate::release::Release;
use crate::root::name_step;

/// Checks that the cluster may go to the stage `target`. Returns the rotation to advance, or `None`
/// if that has happened already, so that only the rollout is left.
pub async fn check_step(
    cloud: &Cloud,
    release: &Release,
    target: Stage,
) -> Result<Option<Rotation>, DeployError> {
    let deployment = &cloud.deployment;
    cloud.wait_for_earlier_operation().await?;
    if deployment.stack.launches().await?.is_none() {
        return Err(DeployError::NotRunning(deployment.names.cluster.clone()));
    }

    let rotation = deployment.read_rotation().await?;
    if !is_new_step(target, rotation)? {
        return Ok(None);
    }
    if !Plan::build(cloud, release).await?.is_empty() {
        return Err(DeployError::with_advice(
            "the previous step, this release or config.yaml is not rolled out; nothing has changed",
            "run `vpctl cloud up` first",
        ));
    }
    check_instances(deployment, release).await?;
    Ok(Some(rotation))
}

/// Tells the next step from a repetition of the latest one, and refuses any other.
fn is_new_step(target: Stage, rotation: Rotation) -> Result<bool, DeployError> {
    let next = rotation.next().stage();
    let is_repeated = rotation.steps > 0 && target == rotation.stage();
    if target == next || is_repeated {
        return Ok(!is_repeated);
    }
    Err(DeployError::with_advice(
        format!("{} is not the next step; nothing has changed", name_step(target)),
        format!("run `vpctl cloud rotate-root {}`", name_step(next)),
    ))
}

/// Fails if an instance has missed the latest step, because the next one would lock it out. EC2 is
/// asked rather than the leader, which does not know the instances that are still booting.
pub async fn check_instances(
    deployment: &Deployment,
    release: &Release,
) -> Result<(), DeployError> {
    let image = deployment.find_image(release).await?;
    let instances = deployment.compute.instances_of(&deployment.names.cluster).await?;
    let outdated: Vec<String> = instances
        .into_iter()
        .filter(|instance| instance.state != InstanceState::ShuttingDown)
        .filter(|instance| Some(&instance.image) != image.as_ref())
        .map(|instance| instance.id)
        .collect();
    if outdated.is_empty() {
        return Ok(());
    }
    Err(DeployError::with_advice(
        format!("the latest change is not rolled out to {}", outdated.join(", ")),
        "run `vpctl cloud up`, terminate any of these instances that remains, and try again",
    ))
}

/// Fails if the cluster runs, because its keys must not be discarded then.
pub async fn check_down(deployment: &Deployment) -> Result<(), DeployError> {
    if deployment.read_settings().await?.is_some() {
        return Err(DeployError::with_advice(
            "a running cluster needs its keys; nothing has changed",
            "run `vpctl cloud down` first, or replace only the root with `vpctl cloud rotate-root`",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use Stage::{Added, Settled, Switched};

    use super::*;

    #[test]
    fn a_step_can_be_repeated_but_not_skipped() {
        for (steps, expected) in [
            (0, [Some(true), None, None]),
            (1, [Some(false), Some(true), None]),
            (2, [None, Some(false), Some(true)]),
            (3, [Some(true), None, Some(false)]),
        ] {
            let decide = |step| is_new_step(step, Rotation { steps }).ok();
            assert_eq!([Added, Switched, Settled].map(decide), expected, "after {steps} steps");
        }
    }
}
