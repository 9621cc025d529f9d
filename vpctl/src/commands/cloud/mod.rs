//! `cloud`: deploys a cluster on AWS, from `.env` and `config.yaml`.

mod plan;
mod up;

use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;
use vp_cloud::{Endpoints, Session, account, error::CloudError, s3::StoreError};
use vp_config::ports::COORDINATOR_PORT;
use vp_config::with_causes;
use vp_deploy::{Config, DeployError, Deployment, Keys, Names, Release, Report};
use vp_trust::Rank;

use super::{dev::print_step, kubeconfig};
use crate::arguments::{CloudArguments, CloudCommand};
use crate::cluster::Cluster;
use crate::context::certificate;
use crate::failure::{EXIT_DEGRADED, Exit, Failure};
use crate::terminal::{Screen, spinner};
use crate::view::{self, table::Table};

const CONFIG: &str = "config.yaml";

pub async fn cloud(screen: &Screen, arguments: CloudArguments) -> Exit {
    let CloudArguments { directory, release, command } = arguments;
    let work = async {
        let cloud = Cloud::connect(directory).await?;
        match command {
            CloudCommand::Up { yes, timeout } => {
                up::up(&cloud, &open(release)?, screen, yes, Duration::from_secs(timeout)).await
            }
            CloudCommand::Diff => {
                let plan = plan::Plan::make(&cloud, &open(release)?).await?;
                view::show(screen, &plan, &plan.text(screen))
            }
            CloudCommand::Status => status(&cloud, screen).await,
            CloudCommand::Down { yes, delete_buckets } => {
                down(&cloud, screen, yes, delete_buckets).await
            }
            CloudCommand::Shell { command } => shell(&cloud, screen, &command).await,
        }
    };
    let left = "interrupted; what exists on AWS stays and costs money: \
                `vpctl cloud up` continues, `vpctl cloud down` removes it";
    screen.interruptible(work, left).await.map_err(with_advice)
}

/// The general advice for errors of AWS is about a local region.
fn with_advice(failure: Failure) -> Failure {
    let error = match failure {
        Failure::Cloud(error) => DeployError::Cloud(error),
        Failure::Store(error) => DeployError::Store(error),
        Failure::Deploy(error) => error,
        other => return other,
    };
    let next = match &error {
        DeployError::Cloud(CloudError::Denied { .. })
        | DeployError::Store(StoreError::Denied { .. }) => {
            "the keys have expired or lack a right (docs/aws.md): change .env, then run the same \
             command again"
        }
        DeployError::NotRunning(_) => "`vpctl cloud up` deploys it",
        _ => "after the repair, the same command continues from where it stopped",
    };
    Failure::not_now(with_causes(&error), next)
}

fn open(release: Option<PathBuf>) -> Result<Release, Failure> {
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
}

impl Cloud {
    async fn connect(directory: PathBuf) -> Result<Self, Failure> {
        let config = read(&directory.join(CONFIG), Config::parse)?.ok_or_else(|| {
            Failure::not_now(
                format!("there is no config.yaml in {}", directory.display()),
                "create it; an empty file gives the defaults of deploy/config.example.yaml",
            )
        })?;
        let keys = match read(&directory.join(".env"), Keys::parse)? {
            Some(keys) => keys,
            None => Keys::from_variables(std::env::vars()).map_err(|reason| {
                let what = format!("there is no .env in {}, and {reason}", directory.display());
                Failure::not_now(what, "create .env as in deploy/env.example")
            })?,
        };
        let endpoints = Endpoints {
            region: Some(config.region.clone()),
            credentials: Some((keys.access_key.clone(), keys.secret_key.clone())),
            ..Endpoints::default()
        };
        let session = Session::for_deployment(endpoints, keys.token.clone()).await;
        let account = account::account(session.shared()).await?;
        let names = Names { cluster: config.name.clone(), account, region: config.region.clone() };
        Ok(Self { deployment: Deployment::new(names, &session), directory, config, keys, session })
    }

    fn ssh_key(&self) -> Result<Option<String>, Failure> {
        let Some(path) = &self.config.ssh_path else { return Ok(None) };
        vp_deploy::public_key(&self.directory.join(path)).map(Some).map_err(|reason| {
            let file = self.directory.join(CONFIG);
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            let problem = Config::describe_problem(&text, "ssh_path", &reason);
            Failure::Setting(format!("{}: {problem}", file.display()))
        })
    }

    /// Renews the operator's certificate if it is due, and returns its directory.
    async fn certificate(&self) -> Result<PathBuf, Failure> {
        let directory = self.directory.join(".vp").join(&self.config.name);
        let directory = std::path::absolute(&directory).map_err(Failure::file(&directory))?;
        self.deployment.trust().await?.renew_operator(Rank::Admin, "cloud", &directory)?;
        Ok(directory)
    }

    /// Their public addresses, `address:port`.
    async fn coordinators(&self) -> Result<Vec<String>, Failure> {
        let [addresses] = self.deployment.stack.outputs(["Coordinators"]).await?;
        Ok(addresses.split(',').map(|address| format!("{address}:{COORDINATOR_PORT}")).collect())
    }

    async fn cluster(&self) -> Result<Cluster, Failure> {
        Cluster::new(self.coordinators().await?, &certificate(&self.certificate().await?)?)
    }

    async fn page(&self) -> Result<String, Failure> {
        let [page] = self.deployment.stack.outputs(["Page"]).await?;
        Ok(page)
    }
}

/// Parses a file; `None`: it does not exist.
fn read<T>(path: &Path, parse: fn(&str) -> Result<T, String>) -> Result<Option<T>, Failure> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.map_err(Failure::file(path))?,
    };
    parse(&text)
        .map(Some)
        .map_err(|reason| Failure::Setting(format!("{}: {reason}", path.display())))
}

/// Shows the progress of `work`, and then a line with its duration.
async fn step<T>(
    screen: &Screen,
    name: &str,
    work: impl AsyncFnOnce(Report<'_>) -> Result<T, DeployError>,
) -> Result<T, Failure> {
    let begun = Instant::now();
    let bar = spinner(name);
    let prefix = format!("  {name}: ");
    let result = work(&mut |text| screen.progress(&bar, &prefix, text)).await;
    bar.finish_and_clear();
    let value = result?;
    print_step(screen, name, begun.elapsed(), "");
    Ok(value)
}

/// Fails unless the user types `word`.
async fn confirm(screen: &Screen, question: &str, word: &str) -> Result<(), Failure> {
    screen.note(&format!("{question} Type {word} to continue."));
    // A thread of its own does not keep the program alive after Ctrl-C.
    let (send, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || send.send(std::io::stdin().lines().next().and_then(Result::ok)));
    match answer.await.ok().flatten() {
        Some(answer) if answer.trim() == word => Ok(()),
        _ => Err(Failure::Refused(format!("the answer was not {word}; nothing has changed"))),
    }
}

async fn status(cloud: &Cloud, screen: &Screen) -> Exit {
    let Deployment { names, stack, compute, .. } = &cloud.deployment;
    let state = stack.describe().await?.map(|stack| stack.status);
    let instances = compute.instances_of(&names.cluster).await?;
    let mut page = None;
    let mut health = "not running".to_owned();
    let mut reasons = Vec::new();
    if stack.launches().await?.is_some() {
        page = cloud.page().await.ok();
        health = match async { cloud.cluster().await?.status().await }.await {
            Ok(status) => {
                let status = view::model::Status::from(status);
                reasons = status.reasons;
                status.health
            }
            Err(failure) => with_causes(&failure),
        };
    }
    let table = Table::indented(&instances)
        .column("INSTANCE", |one| &one.id)
        .column("STATE", |one| one.state.as_str())
        .optional("GROUP", |one| one.group.as_ref())
        .column("ZONE", |one| &one.zone)
        .optional("PUBLIC ADDRESS", |one| one.public_address.as_ref())
        .column("TYPE", |one| &one.kind)
        .column("IMAGE", |one| &one.image);
    let Names { cluster, account, region } = names;
    let mut text = format!("{cluster} in {region}, account {account}: {health}\n");
    text += &view::lines("  ", &reasons);
    text += &view::lines("  stack: ", state.as_deref().or(Some("none")));
    text += &view::lines("  page:  ", &page);
    if !instances.is_empty() {
        text += &format!("\n{}", table.render(screen));
    }
    let instances = instances.iter().map(|one| {
        json!({
            "id": one.id,
            "group": one.group,
            "type": one.kind,
            "image": one.image,
            "public_address": one.public_address,
        })
    });
    let instances: Vec<_> = instances.collect();
    let answer = json!({"stack": state, "health": health, "page": page, "instances": instances});
    view::show(screen, &answer, &text)?;
    Ok(if health == "healthy" { 0 } else { EXIT_DEGRADED })
}

async fn down(cloud: &Cloud, screen: &Screen, yes: bool, delete_buckets: bool) -> Exit {
    let deployment = &cloud.deployment;
    let Names { cluster, region, .. } = &deployment.names;
    if delete_buckets {
        let question = format!("This deletes {cluster} in {region} with all videos and users.");
        confirm(screen, &question, cluster).await?;
    } else if !yes {
        confirm(screen, &format!("This stops {cluster} in {region}. Its videos stay."), "yes")
            .await?;
    }
    let not_deleted =
        step(screen, "cluster", async |progress| deployment.down(progress).await).await?;
    if !not_deleted.is_empty() {
        let heading = "CloudFormation could not delete these; delete them in AWS's console:";
        screen.note(&format!("{heading}\n{}", view::lines("  ", &not_deleted)));
    }
    if delete_buckets {
        step(screen, "buckets", async |progress| deployment.delete_buckets(progress).await).await?;
    }
    let buckets = deployment.names.buckets();
    let is_left = deployment.stack.describe().await?.is_some();
    let left =
        if is_left { vec![buckets.uploads, buckets.results, buckets.cluster] } else { vec![] };
    let text = if is_left {
        format!(
            "{cluster} is removed. Only its buckets are left, and cost money for what they store:\n\
             {}`vpctl cloud up` continues with them; `vpctl cloud down --delete-buckets` deletes \
             them\n",
            view::lines("  ", &left)
        )
    } else {
        format!("nothing of {cluster} is left\n")
    };
    let answer = json!({"buckets": left, "not_deleted": not_deleted});
    if not_deleted.is_empty() {
        return view::show(screen, &answer, &text);
    }
    view::show(screen, &answer, "").map(|_| EXIT_DEGRADED)
}

/// For an API server that is healthy now.
async fn write_kubeconfig(cloud: &Cloud, path: &Path) -> Result<(), Failure> {
    if !cloud.config.kubernetes {
        return Ok(());
    }
    let cluster = cloud.cluster().await?;
    let address = kubeconfig::public_server(&cluster, &cloud.deployment.compute).await?;
    let pem = certificate(&cloud.certificate().await?)?.to_pem();
    let settings = vp_config::kubernetes::kubeconfig(&address, &pem).to_string();
    vp_config::files::replace(path, settings.as_bytes()).map_err(Failure::file(path))
}

/// Passes the keys in the environment, so that they are never printed.
async fn shell(cloud: &Cloud, screen: &Screen, command: &[String]) -> Exit {
    let shell = std::env::var("SHELL").unwrap_or_else(|_| "sh".to_owned());
    let (program, arguments) = command.split_first().unwrap_or((&shell, &[]));
    let Keys { access_key, secret_key, token } = &cloud.keys;
    let buckets = cloud.deployment.names.buckets();
    let certificate = cloud.certificate().await?;
    let kubeconfig = certificate.join("kubeconfig");
    // The shell is also for a cluster that does not answer.
    if let Err(failure) = write_kubeconfig(cloud, &kubeconfig).await {
        screen.note(&format!("kubectl is not ready: {}", with_causes(&failure)));
    }
    let error = std::process::Command::new(program)
        .args(arguments)
        .env("KUBECONFIG", kubeconfig)
        .env_remove("VP_STATE")
        .env_remove("AWS_SESSION_TOKEN")
        .env("VP_COORDINATORS", cloud.coordinators().await?.join(","))
        .env("VP_CERTIFICATE", certificate)
        .env("VP_UPLOADS_BUCKET", buckets.uploads)
        .env("VP_RESULTS_BUCKET", buckets.results)
        .env("VP_CLUSTER_BUCKET", buckets.cluster)
        .env("AWS_REGION", &cloud.config.region)
        .env("AWS_ACCESS_KEY_ID", access_key)
        .env("AWS_SECRET_ACCESS_KEY", secret_key)
        .envs(token.iter().map(|token| ("AWS_SESSION_TOKEN", token)))
        .exec();
    Err(Failure::file(program.as_ref())(error))
}
