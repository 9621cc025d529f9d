//! The errors of all commands on a region.

use std::path::PathBuf;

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
         nothing in it was changed (choose another with --state-dir)",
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
