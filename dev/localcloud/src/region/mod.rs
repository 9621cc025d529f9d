//! A local region: started step by step, inspected, stopped, and removed. Instances are in
//! `instance-manager`; what runs on them is in the image.
//!
//! ```text
//! up: checks → state directory → control API → Lambda service → S3 → resolver → manager
//!     → load balancer → image → buckets → stack
//! ```

mod checks;
mod deploy;
mod down;
mod env;
mod landlock;
mod lock;
mod options;
mod record;
mod restart;
mod roles;
mod services;
mod spec;
mod status;
mod up;

pub use crate::network::Network;
pub use crate::process::RecordedProcess;
pub use down::{down, stop};
pub use landlock::check_confinement;
pub use options::{UpOptions, list_regions, state_of};
pub use record::Record;
pub use status::{InstanceStatus, RegionStatus, ServiceStatus};

use std::path::{Path, PathBuf};
use std::time::Duration;

use vp_common::ports::KUBE_APISERVER_PORT;
use vp_pki::Rank;

use crate::instance_manager::launcher::Launcher;

/// Time between a spot notice and the termination.
pub const SPOT_NOTICE: Duration = Duration::from_secs(120);

/// Progress of `up` and `down`; the names of steps are stable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    Started {
        step: &'static str,
    },
    /// A step has succeeded. `changed` is false if there was nothing to do.
    Done {
        step: &'static str,
        took: Duration,
        changed: bool,
    },
}

/// Receives the progress.
pub type Report<'a> = &'a mut (dyn FnMut(Progress) + Send);

/// Why a command on a region failed, with the next step.
#[derive(Debug, thiserror::Error)]
pub enum RegionError {
    /// The machine is not ready: a port in use, a missing tool, too little disk or memory.
    #[error("{}", .0.join("\n"))]
    Unready(Vec<String>),
    /// There is no region in that directory.
    #[error("no region in {}: start one first (vpctl dev up)", .0.display())]
    Absent(PathBuf),
    /// The directory is not empty and not a region's.
    #[error(
        "{} is not a region's directory and not empty: \
         nothing in it was changed (choose another with --state)",
        .0.display()
    )]
    Foreign(PathBuf),
    #[error("{0}")]
    Invalid(String),
    /// An invalid spec, in one line without the file's name.
    #[error("{0}")]
    Spec(String),
    /// A file of the region is invalid.
    #[error("{}: {reason}", path.display())]
    Malformed { path: PathBuf, reason: String },
    #[error(transparent)]
    Deploy(#[from] vp_deploy::DeployError),
    /// Any other error. No caller distinguishes them.
    #[error(transparent)]
    Other(#[from] anyhow::Error),
}

/// A region that has been started. Has no connections.
#[derive(Debug, Clone)]
pub struct Region {
    record: Record,
    state: PathBuf,
}

impl Region {
    /// Starts a region, or repairs it: steps that are already done change nothing. A region whose
    /// control API has ended gets a new cluster, and then needs [`Self::resume_jobs`].
    ///
    /// # Errors
    /// `Unready`, `Invalid` and `Spec` before anything is started; otherwise the failed step.
    /// Running it again continues from there.
    pub async fn up(options: &UpOptions, progress: Report<'_>) -> Result<Self, RegionError> {
        up::up(options, progress).await
    }

    pub fn open(state: &Path) -> Result<Self, RegionError> {
        Ok(Self { record: Record::load(state)?, state: state.to_path_buf() })
    }

    /// The record written by `up`: name, network, endpoints, buckets, keys.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Where the web app is served.
    pub fn page_url(&self) -> String {
        format!("http://{}/", self.record.service_address(checks::LOAD_BALANCER_PORT))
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
