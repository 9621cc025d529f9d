//! `cloud rotate-root` replaces the root certificate of a running cluster, and `cloud reset-keys`
//! all keys of one that is down.
//!
//! A step of a rotation is one write to S3, followed by the rollout of `cloud up`. It replaces the
//! instances because their user data names the roots, and etcd reads them only at its start.

use std::time::Duration;

use serde_json::json;
use vp_aws::ec2::InstanceState;
use vp_deploy::{DeployError, Deployment, Release};
use vp_pki::{Rotation, Stage};

use super::{Cloud, confirm, plan::Plan, rollback, up};
use crate::arguments::{RotateRootArguments, RotationStep};
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

pub async fn run(
    cloud: &Cloud,
    release: &Release,
    screen: &Screen,
    options: RotateRootArguments,
) -> Exit {
    let RotateRootArguments { step, yes, timeout } = options;
    let deployment = &cloud.deployment;
    rollback::wait_for_earlier_operation(cloud, screen).await?;
    if deployment.stack.launches().await?.is_none() {
        return Err(DeployError::NotRunning(deployment.names.cluster.clone()).into());
    }

    let rotation = deployment.read_rotation().await?;
    let is_new = is_new_step(step, rotation)?;
    if is_new {
        check_nothing_pending(cloud, release).await?;
        check_instances(deployment, release).await?;
        if !yes {
            confirm(screen, "Replace all instances, one at a time?", "yes").await?;
        }
        deployment.advance_rotation(rotation).await?;
    }

    let timeout = Duration::from_secs(timeout);
    let exit_code = up::deploy(cloud, release, screen, yes || is_new, timeout).await?;
    if exit_code != 0 {
        return Ok(exit_code);
    }
    check_instances(deployment, release).await?;
    show_roots(deployment, screen).await
}

/// Returns a warning while two roots are trusted, so that a rotation is not forgotten halfway.
pub fn remind(rotation: Rotation) -> Option<String> {
    if rotation.stage() == Stage::Settled {
        return None;
    }
    let next = find_latest_step(rotation.next());
    Some(format!("The old root is still trusted. `vpctl cloud rotate-root {next}` comes next."))
}

fn find_latest_step(rotation: Rotation) -> RotationStep {
    match rotation.stage() {
        Stage::Added => RotationStep::Add,
        Stage::Switched => RotationStep::Switch,
        Stage::Settled => RotationStep::Retire,
    }
}

/// Tells the next step from a repetition of the latest one, and refuses any other.
fn is_new_step(step: RotationStep, rotation: Rotation) -> Result<bool, Failure> {
    let next = find_latest_step(rotation.next());
    let is_repeated = rotation.steps > 0 && step == find_latest_step(rotation);
    if step == next || is_repeated {
        return Ok(!is_repeated);
    }
    Err(Failure::with_advice(
        format!("{step} is not the next step; nothing has changed"),
        format!("run `vpctl cloud rotate-root {next}`"),
    ))
}

async fn check_nothing_pending(cloud: &Cloud, release: &Release) -> Result<(), Failure> {
    let plan = Plan::build(cloud, release).await?;
    if plan.changes.is_empty() && !plan.recovery.is_needed() {
        return Ok(());
    }
    Err(Failure::with_advice(
        "the previous step, this release or config.yaml is not rolled out; nothing has changed",
        "run `vpctl cloud up` first",
    ))
}

/// Fails if an instance has missed the latest step, because the next one would lock it out. EC2 is
/// asked rather than the leader, which does not know the instances that are still booting.
async fn check_instances(deployment: &Deployment, release: &Release) -> Result<(), Failure> {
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
    Err(Failure::with_advice(
        format!("the latest change is not rolled out to {}", outdated.join(", ")),
        "run `vpctl cloud up`, terminate any of these instances that remains, and try again",
    ))
}

async fn show_roots(deployment: &Deployment, screen: &Screen) -> Exit {
    let authority = deployment.load_trust().await?.authority;
    let signing = authority.hash().to_string();
    let trusted: Vec<String> = authority.hashes().iter().map(ToString::to_string).collect();

    let mut text = format!("signing: {signing}\n");
    text += &view::render_lines("trusted: ", &trusted);
    text += &view::render_lines("", remind(authority.rotation()));
    view::show(screen, &json!({"signing": signing, "trusted": trusted}), &text)
}

pub async fn reset_keys(cloud: &Cloud, screen: &Screen, yes: bool) -> Exit {
    let deployment = &cloud.deployment;
    if deployment.read_settings().await?.is_some() {
        return Err(Failure::with_advice(
            "a running cluster needs its keys; nothing has changed",
            "run `vpctl cloud down` first, or replace only the root with `vpctl cloud rotate-root`",
        ));
    }
    if !yes {
        confirm(screen, "Discard the root certificate and the sealing key?", "yes").await?;
    }

    deployment.discard_trust().await?;
    let text = "the keys are discarded, and `vpctl cloud up` creates new ones\n\
                If admin still has its first password, replace that afterwards with \
                `vpctl cloud shell vpctl user add admin --admin`.\n";
    view::show(screen, &json!({"discarded": true}), text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::RotationStep::{Add, Retire, Switch};

    #[test]
    fn a_step_can_be_repeated_but_not_skipped() {
        for (steps, expected) in [
            (0, [Some(true), None, None]),
            (1, [Some(false), Some(true), None]),
            (2, [None, Some(false), Some(true)]),
            (3, [Some(true), None, Some(false)]),
        ] {
            let decide = |step| is_new_step(step, Rotation { steps }).ok();
            assert_eq!([Add, Switch, Retire].map(decide), expected, "after {steps} steps");
        }
    }
}
