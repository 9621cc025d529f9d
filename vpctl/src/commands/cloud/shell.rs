//! `cloud shell` runs a shell or a command in which `vpctl` and `kubectl` use the deployed cluster.

use std::os::unix::process::CommandExt;
use std::path::Path;

use vp_common::with_causes;
use vp_deploy::rollout::Cloud;
use vp_deploy::{DeployError, Keys};

use crate::commands::kubeconfig;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;

/// Passes the keys in the environment, so that they are never printed.
pub async fn run(cloud: &Cloud, screen: &Screen, command: &[String]) -> Exit {
    let shell = std::env::var("SHELL").unwrap_or_else(|_| "sh".to_owned());
    let (binary, arguments) = command.split_first().unwrap_or((&shell, &[]));
    let Keys { access_key, secret_key, token } = &cloud.keys;
    let buckets = cloud.deployment.names.buckets();

    let certificate = cloud.renew_certificate().await?;
    let kubeconfig = certificate.join("kubeconfig");
    // This is no error, because the shell is also needed to repair a cluster that does not respond.
    if let Err(failure) = write_kubeconfig(cloud, &kubeconfig).await {
        screen.note(&format!("kubectl is not ready: {}", with_causes(&failure)));
    }

    // After `cloud down`, `vpctl backup` and `vpctl user` still work on the buckets.
    let coordinators = match cloud.find_coordinators().await {
        Err(DeployError::NotRunning(_)) => {
            screen.note("the cluster is down, so only commands that use its buckets work");
            // Without an address, `vpctl` would turn to a local region.
            vec!["cluster-is-down.invalid".to_owned()]
        }
        coordinators => coordinators?,
    };

    let error = std::process::Command::new(binary)
        .args(arguments)
        .env("KUBECONFIG", kubeconfig)
        .env_remove("VP_STATE")
        .env_remove("AWS_SESSION_TOKEN")
        .env("VP_COORDINATORS", coordinators.join(","))
        .env("VP_CERTIFICATE", certificate)
        .env("VP_UPLOADS_BUCKET", buckets.uploads)
        .env("VP_RESULTS_BUCKET", buckets.results)
        .env("VP_CLUSTER_BUCKET", buckets.cluster)
        .env("AWS_REGION", &cloud.config.region)
        .env("AWS_ACCESS_KEY_ID", access_key)
        .env("AWS_SECRET_ACCESS_KEY", secret_key)
        .envs(token.iter().map(|token| ("AWS_SESSION_TOKEN", token)))
        .exec();
    Err(Failure::file(binary.as_ref())(error))
}

/// Points kubectl at an API server that is healthy now.
async fn write_kubeconfig(cloud: &Cloud, path: &Path) -> Result<(), Failure> {
    if !cloud.config.kubernetes {
        return Ok(());
    }
    let cluster = cloud.connect_to_cluster().await?;
    let address = kubeconfig::find_public_server(&cluster, &cloud.deployment.compute).await?;
    kubeconfig::write(path, &address, &cloud.renew_certificate().await?)
}
