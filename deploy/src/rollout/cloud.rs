//! Connects to the account and the cluster that the operator's files name.

use std::path::PathBuf;

use vp_aws::{Endpoints, Session, account};
use vp_common::ports::COORDINATOR_PORT;
use vp_pki::Rank;

use super::files::{blame_key, read_config, read_keys, read_ssh_key};
use crate::cluster::{Cluster, Renewal, load_certificate};
use crate::config::Config;
use crate::deployment::Deployment;
use crate::error::DeployError;
use crate::keys::Keys;
use crate::names::Names;
use crate::progress::Reporter;

/// The operator's files, and clients for the account that they name.
pub struct Cloud {
    pub directory: PathBuf,
    pub config: Config,
    pub keys: Keys,
    pub session: Session,
    pub deployment: Deployment,
    /// The name of the AWS identity, which is also the one in its certificate.
    pub operator: String,
    pub(super) reporter: Reporter,
}

impl Cloud {
    /// Reads `config.yaml` and `.env` in `directory`, and asks AWS whose keys these are.
    pub async fn connect(directory: PathBuf, reporter: Reporter) -> Result<Self, DeployError> {
        let directory = std::path::absolute(&directory)
            .map_err(|error| DeployError::unusable(directory.display().to_string(), &error))?;
        let config = read_config(&directory)?;
        let keys = read_keys(&directory)?;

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
            reporter,
        })
    }

    pub(super) fn read_ssh_key(&self) -> Result<Option<String>, DeployError> {
        read_ssh_key(&self.directory, &self.config)
    }

    /// Returns an error that names a key of `config.yaml` and its line.
    pub(super) fn blame_key(&self, key: &str, reason: &str) -> DeployError {
        blame_key(&self.directory, key, reason)
    }

    /// Renews the operator's certificate if it is due, and returns its directory.
    pub async fn renew_certificate(&self) -> Result<PathBuf, DeployError> {
        let directory = self.directory.join(".vp").join(&self.config.name);
        self.deployment.load_trust().await?.renew_operator(
            Rank::Admin,
            &self.operator,
            &directory,
        )?;
        Ok(directory)
    }

    /// Returns the coordinators' public addresses as `address:port`.
    pub async fn find_coordinators(&self) -> Result<Vec<String>, DeployError> {
        let [addresses] = self.deployment.stack.outputs(["Coordinators"]).await?;
        Ok(addresses.split(',').map(|address| format!("{address}:{COORDINATOR_PORT}")).collect())
    }

    pub async fn connect_to_cluster(&self) -> Result<Cluster, DeployError> {
        let coordinators = self.find_coordinators().await?;
        let directory = self.renew_certificate().await?;
        let cluster = Cluster::new(coordinators, load_certificate(&directory)?);
        let session = self.session.clone();
        let find_session = async move || Ok(session);
        Ok(cluster.with_renewal(Renewal::new(directory, find_session, self.reporter.clone())))
    }

    pub async fn find_web_url(&self) -> Result<String, DeployError> {
        let [url] = self.deployment.stack.outputs(["WebUrl"]).await?;
        Ok(url)
    }

    /// Reports the progress of an operation that an interrupted command has left running, if any.
    pub async fn wait_for_earlier_operation(&self) -> Result<(), DeployError> {
        let stack = &self.deployment.stack;
        if !stack.describe().await?.is_some_and(|stack| stack.is_busy()) {
            return Ok(());
        }

        let name = "earlier operation";
        match self.reporter.run_step(name, async |progress| stack.follow(progress).await).await {
            // This does not stop the command, because the operator may have removed the cause.
            Err(error @ DeployError::Stack { .. }) => {
                self.reporter.note(&format!("The earlier operation has failed; {error}"));
                Ok(())
            }
            result => result,
        }
    }
}
