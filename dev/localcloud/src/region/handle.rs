//! The addresses and files of a region that has been started.

use std::path::{Path, PathBuf};
use std::time::Duration;

use vp_common::ports::KUBE_APISERVER_PORT;
use vp_pki::Rank;

use super::error::RegionError;
use super::record::Record;
use super::{deploy, services};
use crate::instance_manager::launcher::Launcher;

/// Time between a spot notice and the termination.
pub const SPOT_NOTICE: Duration = Duration::from_secs(120);

/// A region that has been started. Has no connections.
#[derive(Debug, Clone)]
pub struct Region {
    pub(super) record: Record,
    pub(super) state: PathBuf,
}

impl Region {
    pub fn open(state: &Path) -> Result<Self, RegionError> {
        Ok(Self { record: Record::load(state)?, state: state.to_path_buf() })
    }

    /// The record written by `up`: name, network, endpoints, buckets, keys.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Where the web app is served.
    pub fn page_url(&self) -> String {
        format!("http://{}/", self.record.service_address(services::LOAD_BALANCER_PORT))
    }

    /// Where the API of Kubernetes is served, `address:port`; `None`: the region has none.
    pub fn kubernetes_address(&self) -> Option<String> {
        self.record.machines.then(|| self.record.service_address(KUBE_APISERVER_PORT))
    }

    /// Directory of an operator's certificate: `certificate.pem` and `key.pem`.
    pub fn operator(&self, rank: Rank) -> PathBuf {
        deploy::operator(&self.state, rank)
    }

    /// Gives an instance a spot notice. The control API terminates it after [`SPOT_NOTICE`].
    pub async fn interrupt(&self, instance: &str) -> Result<(), RegionError> {
        let launcher = Launcher::new(&self.record.endpoint_url);
        Ok(launcher.interrupt(instance, SPOT_NOTICE).await?)
    }

    pub fn state(&self) -> &Path {
        &self.state
    }

    /// The log files of the services (name, path), whether or not they exist yet; instances'
    /// consoles are `instances/ID/console.log`.
    pub fn logs(&self) -> Vec<(String, PathBuf)> {
        services::SERVICES.map(|name| (name.to_owned(), services::log(&self.state, name))).into()
    }
}
