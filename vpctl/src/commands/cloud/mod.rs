//! `cloud` deploys a cluster on AWS, from `.env` and `config.yaml`.

mod check;
mod down;
mod plan;
mod rotate_root;
mod shell;
mod status;
mod up;
mod verify;

use std::path::PathBuf;
use std::time::Duration;

use vp_aws::{error::CloudError, s3::StoreError};
use vp_common::with_causes;
use vp_deploy::rollout::{Cloud, Plan};
use vp_deploy::{DeployError, Release};

use super::audit::record::Recorder;
use crate::arguments::{CloudArguments, CloudCommand};
use crate::failure::{EXIT_FAILED, Exit, Failure};
use crate::terminal::Screen;
use crate::view::{self, steps};

/// Only this text identifies the restriction, because a stack's events have no error codes.
const NO_LOAD_BALANCERS: &str = "does not support creating load balancers";

pub async fn run(screen: &Screen, arguments: CloudArguments) -> Exit {
    let CloudArguments { directory, release, command } = arguments;
    // `verify` handles Ctrl-C itself, because it must undo its changes.
    let handles_ctrl_c = matches!(command, CloudCommand::Verify(_));
    let work = async {
        let connect = connect(directory.clone(), screen);
        match command {
            CloudCommand::Check => check::run(&directory, screen),
            CloudCommand::Template => show_template(screen),
            CloudCommand::Up { yes, timeout } => {
                let cloud = connect.await?;
                let release = open_release(release)?;
                let cloud = prepare_plan(cloud).await?;
                match up::run(&cloud, &release, screen, yes, Duration::from_secs(timeout)).await {
                    Err(failure @ Failure::Deploy(DeployError::RollingBack { .. })) => {
                        follow_rollback(&cloud, screen, failure).await
                    }
                    exit => exit,
                }
            }
            CloudCommand::Verify(options) => {
                verify::run(&connect.await?, &open_release(release)?, screen, options).await
            }
            CloudCommand::Finalize { yes } => {
                up::finalize(&connect.await?, &open_release(release)?, screen, yes).await
            }
            CloudCommand::RotateRoot(options) => {
                let cloud = connect.await?.choose_workers_type().await?;
                rotate_root::run(&cloud, &open_release(release)?, screen, options).await
            }
            CloudCommand::ResetKeys { yes } => {
                rotate_root::reset_keys(&connect.await?, screen, yes).await
            }
            CloudCommand::Diff => {
                let cloud = prepare_plan(connect.await?).await?;
                let plan = Plan::build(&cloud, &open_release(release)?).await?;
                view::show(screen, &plan, &plan::render(&plan, screen))
            }
            CloudCommand::Status => status::run(&connect.await?, screen).await,
            CloudCommand::Down { yes, delete_buckets } => {
                down::run(&connect.await?, screen, yes, delete_buckets).await
            }
            CloudCommand::Shell { command } => shell::run(&connect.await?, screen, &command).await,
        }
    };

    if handles_ctrl_c {
        return work.await.map_err(add_cloud_advice);
    }
    let advice = "interrupted; what exists on AWS stays and costs money: \
                `vpctl cloud up` continues, `vpctl cloud down` removes it";
    screen.run_interruptibly(work, advice).await.map_err(add_cloud_advice)
}

async fn prepare_plan(cloud: Cloud) -> Result<Cloud, DeployError> {
    cloud.wait_for_earlier_operation().await?;
    cloud.choose_workers_type().await
}

/// Finds the audit log of the cluster that the operator's files name.
pub async fn create_recorder(
    arguments: &CloudArguments,
    screen: &Screen,
) -> Result<Recorder, Failure> {
    let cloud = connect(arguments.directory.clone(), screen).await.map_err(add_cloud_advice)?;
    let bucket = cloud.deployment.names.buckets().cluster;
    Ok(Recorder { store: cloud.deployment.store, bucket, operator: Some(cloud.operator) })
}

async fn connect(directory: PathBuf, screen: &Screen) -> Result<Cloud, Failure> {
    Ok(Cloud::connect(directory, steps::report_to(&screen.for_step())).await?)
}

fn show_template(screen: &Screen) -> Exit {
    let template = vp_deploy::template::render()?;
    view::show(screen, &serde_json::json!({"template": template}), &template)
}

/// Replaces the general advice for AWS errors, which assumes a local region.
fn add_cloud_advice(failure: Failure) -> Failure {
    let error = match failure {
        Failure::Cloud(error) => DeployError::Cloud(error),
        Failure::Store(error) => DeployError::Store(error),
        Failure::Deploy(error) => error,
        other => return other,
    };
    let advice = match &error {
        DeployError::NoCertificate { .. }
        | DeployError::Untrusted { .. }
        | DeployError::Unreachable { .. } => return error.into(),
        DeployError::Cloud(CloudError::Denied { .. })
        | DeployError::Store(StoreError::Denied { .. }) => {
            "the keys have expired or lack a permission (docs/operating/aws.md): \
             change .env, then run the same command again"
        }
        DeployError::Stack { reasons, .. } | DeployError::RollingBack { reasons, .. }
            if reasons.iter().any(|reason| reason.contains(NO_LOAD_BALANCERS)) =>
        {
            "AWS restricts some new accounts, and vp needs a load balancer: ask AWS Support to \
             allow them (a free case under \"Account and billing\"), then run `vpctl cloud up` \
             again; the uploaded image stays until `vpctl cloud down`"
        }
        DeployError::SnapshotMissing | DeployError::SnapshotOutdated => {
            "`vpctl cloud down` and then `up` start a new cluster with the same users, videos and \
             open jobs; docs/operating/lost-quorum.md shows how to restore an older snapshot"
        }
        DeployError::Paused(_) => {
            "start the instances, let their groups manage them again, and run `vpctl cloud up`"
        }
        DeployError::Cloud(CloudError::Unreachable { .. }) => {
            "AWS did not answer; check the network and `region`, then run the same command again"
        }
        DeployError::PlanOutdated => "run `vpctl cloud up` again",
        DeployError::NotRunning(_) => "`vpctl cloud up` deploys it",
        _ => "after the repair, the same command continues from where it stopped",
    };
    Failure::with_advice(with_causes(&error), advice)
}

fn open_release(release: Option<PathBuf>) -> Result<Release, Failure> {
    let missing = || Failure::Usage("name the files to deploy with --release DIR".to_owned());
    Ok(Release::open(&release.ok_or_else(missing)?)?)
}

/// Prints the failure at once. It then waits, because only the end of the rollback shows whether
/// something is left that costs money.
async fn follow_rollback(cloud: &Cloud, screen: &Screen, failure: Failure) -> Exit {
    screen.print_error(&add_cloud_advice(failure));
    screen.note(
        "The rollback can take 40 minutes, and goes on after Ctrl-C. If it waits for instances \
         of a new cluster, `vpctl cloud down` terminates them.",
    );

    let stack = &cloud.deployment.stack;
    let reporter = steps::report_to(screen);
    reporter.run_step("rollback", async |progress| stack.follow(progress).await).await?;
    Ok(EXIT_FAILED)
}
