//! `cloud` deploys a cluster on AWS, from `.env` and `config.yaml`.

mod contact;
mod down;
mod finalize;
mod plan;
mod rollback;
mod rotate_root;
mod shell;
mod sizing;
mod status;
mod up;
mod verify;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;
use vp_aws::{Endpoints, Session, account, error::CloudError, s3::StoreError};
use vp_common::ports::COORDINATOR_PORT;
use vp_common::with_causes;
use vp_deploy::{Config, DeployError, Deployment, Keys, Names, Progress, Release};
use vp_pki::Rank;

use super::audit::record::Recorder;
use super::startup::print_step;
use crate::arguments::{CloudArguments, CloudCommand};
use crate::cluster::Cluster;
use crate::context::load_certificate;
use crate::failure::{Exit, Failure};
use crate::renewal::{AwsAccess, Renewal};
use crate::terminal::{Screen, start_spinner};
use crate::view;

const CONFIG_FILE: &str = "config.yaml";
/// Only this text identifies the restriction, because a stack's events have no error codes.
const NO_LOAD_BALANCERS: &str = "does not support creating load balancers";

pub async fn run(screen: &Screen, arguments: CloudArguments) -> Exit {
    let CloudArguments { directory, release, command } = arguments;
    // `verify` handles Ctrl-C itself, because it must undo its changes.
    let handles_ctrl_c = matches!(command, CloudCommand::Verify(_));
    let work = async {
        let connect = Cloud::connect(directory, screen);
        match command {
            CloudCommand::Template => show_template(screen),
            CloudCommand::Up { yes, timeout } => {
                let cloud = connect.await?;
                let release = open_release(release)?;
                rollback::wait_for_earlier_operation(&cloud, screen).await?;
                match up::run(&cloud, &release, screen, yes, Duration::from_secs(timeout)).await {
                    Err(failure @ Failure::Deploy(DeployError::RollingBack { .. })) => {
                        rollback::report_and_follow(&cloud, screen, failure).await
                    }
                    exit => exit,
                }
            }
            CloudCommand::Verify(options) => {
                verify::run(&connect.await?, &open_release(release)?, screen, options).await
            }
            CloudCommand::Finalize { yes } => {
                finalize::run(&connect.await?, &open_release(release)?, screen, yes).await
            }
            CloudCommand::RotateRoot(options) => {
                rotate_root::run(&connect.await?, &open_release(release)?, screen, options).await
            }
            CloudCommand::ResetKeys { yes } => {
                rotate_root::reset_keys(&connect.await?, screen, yes).await
            }
            CloudCommand::Diff => {
                let cloud = connect.await?;
                rollback::wait_for_earlier_operation(&cloud, screen).await?;
                let plan = plan::Plan::build(&cloud, &open_release(release)?).await?;
                view::show(screen, &plan, &plan.render(screen))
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

/// Finds the audit log of the cluster that the operator's files name.
pub async fn create_recorder(
    arguments: &CloudArguments,
    screen: &Screen,
) -> Result<Recorder, Failure> {
    let cloud =
        Cloud::connect(arguments.directory.clone(), screen).await.map_err(add_cloud_advice)?;
    let bucket = cloud.deployment.names.buckets().cluster;
    Ok(Recorder { store: cloud.deployment.store, bucket, operator: Some(cloud.operator) })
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

/// The operator's files, and clients for the account that they name.
struct Cloud {
    directory: PathBuf,
    config: Config,
    keys: Keys,
    session: Session,
    deployment: Deployment,
    /// The name of the AWS identity, which is also the one in its certificate.
    operator: String,
    screen: Screen,
}

impl Cloud {
    async fn connect(directory: PathBuf, screen: &Screen) -> Result<Self, Failure> {
        let directory = std::path::absolute(&directory).map_err(Failure::file(&directory))?;
        let config = parse_file(&directory.join(CONFIG_FILE), Config::parse)?.ok_or_else(|| {
            Failure::with_advice(
                format!("there is no config.yaml in {}", directory.display()),
                "create it as in deploy/config.example.yaml, or empty for the defaults; \
                 a container sees it only with -v \"$PWD:/deploy\"",
            )
        })?;
        let keys = match parse_file(&directory.join(".env"), Keys::parse)? {
            Some(keys) => keys,
            None => Keys::from_variables(std::env::vars()).map_err(|reason| {
                let problem = format!("there is no .env in {}, and {reason}", directory.display());
                Failure::with_advice(problem, "create .env as in deploy/env.example")
            })?,
        };

        let endpoints = Endpoints {
            region: Some(config.region.clone()),
            credentials: Some((keys.access_key.clone(), keys.secret_key.clone())),
            ..Endpoints::default()
        };
        let session = Session::for_deployment(endpoints, keys.token.clone()).await;
        let identity = account::identity(session.shared()).await?;
        let operator = identity.name().to_owned();
        let account = identity.account;
        let names = Names { cluster: config.name.clone(), account, region: config.region.clone() };
        Ok(Self {
            deployment: Deployment::new(names, &session),
            directory,
            config,
            keys,
            session,
            operator,
            screen: screen.clone(),
        })
    }

    fn read_ssh_key(&self) -> Result<Option<String>, Failure> {
        let Some(path) = &self.config.ssh_path else { return Ok(None) };
        vp_deploy::read_public_key(&self.directory.join(path))
            .map(Some)
            .map_err(|reason| self.blame_key("ssh_path", &reason))
    }

    /// Returns a failure that names a key of `config.yaml` and its line.
    fn blame_key(&self, key: &str, reason: &str) -> Failure {
        let file = self.directory.join(CONFIG_FILE);
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let problem = Config::describe_problem(&text, key, reason);
        Failure::Setting(format!("{}: {problem}", file.display()))
    }

    /// Renews the operator's certificate if it is due, and returns its directory.
    async fn renew_certificate(&self) -> Result<PathBuf, Failure> {
        let directory = self.directory.join(".vp").join(&self.config.name);
        self.deployment.load_trust().await?.renew_operator(
            Rank::Admin,
            &self.operator,
            &directory,
        )?;
        Ok(directory)
    }

    /// Returns the coordinators' public addresses as `address:port`.
    async fn find_coordinators(&self) -> Result<Vec<String>, Failure> {
        let [addresses] = self.deployment.stack.outputs(["Coordinators"]).await?;
        Ok(addresses.split(',').map(|address| format!("{address}:{COORDINATOR_PORT}")).collect())
    }

    async fn connect_to_cluster(&self) -> Result<Cluster, Failure> {
        let coordinators = self.find_coordinators().await?;
        let directory = self.renew_certificate().await?;
        let cluster = Cluster::new(coordinators, load_certificate(&directory)?);
        let access = AwsAccess::Session(Box::new(self.session.clone()));
        Ok(cluster.with_renewal(Renewal::new(directory, access, &self.screen)))
    }

    async fn find_web_url(&self) -> Result<String, Failure> {
        let [url] = self.deployment.stack.outputs(["WebUrl"]).await?;
        Ok(url)
    }
}

/// Parses a file, or returns `None` if it does not exist.
fn parse_file<T>(path: &Path, parse: fn(&str) -> Result<T, String>) -> Result<Option<T>, Failure> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.map_err(Failure::file(path))?,
    };
    parse(&text)
        .map(Some)
        .map_err(|reason| Failure::Setting(format!("{}: {reason}", path.display())))
}

/// Shows the progress of `work`, and then a line with its duration.
async fn run_step<T>(
    screen: &Screen,
    name: &str,
    work: impl AsyncFnOnce(Progress<'_>) -> Result<T, DeployError>,
) -> Result<T, Failure> {
    let started = Instant::now();
    let bar = start_spinner(name);
    let prefix = format!("  {name}: ");
    let result = work(&mut |text| screen.show_progress(&bar, &prefix, text)).await;
    bar.finish_and_clear();

    let value = result?;
    print_step(screen, name, started.elapsed(), "");
    Ok(value)
}

/// Fails unless the user types `word`.
pub async fn confirm(screen: &Screen, question: &str, word: &str) -> Result<(), Failure> {
    screen.note(&format!("{question} Type {word} to continue."));
    // Unlike a blocking task of Tokio, a plain thread does not keep the process alive after Ctrl-C.
    let (sender, reply) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(std::io::stdin().lines().next().and_then(Result::ok)));
    match reply.await.ok().flatten() {
        Some(reply) if reply.trim() == word => Ok(()),
        _ => Err(Failure::Refused(format!("the answer was not {word}; nothing has changed"))),
    }
}
