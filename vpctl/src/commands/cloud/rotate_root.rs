//! `cloud rotate-root` replaces the root certificate of a running cluster, and `cloud reset-keys`
//! all keys of one that is down.

use std::time::Duration;

use serde_json::json;
use vp_deploy::rollout::{Cloud, rotation};
use vp_deploy::{Deployment, Release, remind_of_rotation};
use vp_pki::Stage;

use super::up;
use crate::arguments::{RotateRootArguments, RotationStep};
use crate::failure::Exit;
use crate::terminal::{Screen, confirm};
use crate::view;

pub async fn run(
    cloud: &Cloud,
    release: &Release,
    screen: &Screen,
    options: RotateRootArguments,
) -> Exit {
    let RotateRootArguments { step, yes, timeout } = options;
    let deployment = &cloud.deployment;
    let target = match step {
        RotationStep::Add => Stage::Added,
        RotationStep::Switch => Stage::Switched,
        RotationStep::Retire => Stage::Settled,
    };

    let to_advance = rotation::check_step(cloud, release, target).await?;
    if let Some(rotation) = to_advance {
        if !yes {
            confirm(screen, "Replace all instances, one at a time?", "yes").await?;
        }
        deployment.advance_rotation(rotation).await?;
    }

    let is_confirmed = yes || to_advance.is_some();
    up::deploy(cloud, release, screen, is_confirmed, Duration::from_secs(timeout)).await?;
    rotation::check_instances(deployment, release).await?;
    show_roots(deployment, screen).await
}

async fn show_roots(deployment: &Deployment, screen: &Screen) -> Exit {
    let authority = deployment.load_trust().await?.authority;
    let signing = authority.hash().to_string();
    let trusted: Vec<String> = authority.hashes().iter().map(ToString::to_string).collect();

    let mut text = format!("signing: {signing}\n");
    text += &view::render_lines("trusted: ", &trusted);
    text += &view::render_lines("", remind_of_rotation(authority.rotation()));
    view::show(screen, &json!({"signing": signing, "trusted": trusted}), &text)
}

pub async fn reset_keys(cloud: &Cloud, screen: &Screen, yes: bool) -> Exit {
    let deployment = &cloud.deployment;
    rotation::check_down(deployment).await?;
    if !yes {
        confirm(screen, "Discard the root certificate and the sealing key?", "yes").await?;
    }

    deployment.discard_trust().await?;
    let text = "the keys are discarded, and `vpctl cloud up` creates new ones\n\
                If admin still has its first password, replace that afterwards with \
                `vpctl cloud shell vpctl user password admin`.\n";
    view::show(screen, &json!({"discarded": true}), text)
}
