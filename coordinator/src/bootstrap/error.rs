//! Why a coordinator gets no identity.

use std::path::PathBuf;

use super::record::RecordError;
use crate::raft::storage::StorageError;

#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("this coordinator cannot use its disk; if that lasts, terminate the instance")]
    Disk(#[from] StorageError),
    #[error("the operating system provides no random numbers")]
    NoRandomness,
    #[error(
        "the state in {directory} differed from the majority's, so this coordinator must not \
         serve; terminate the instance, its successor copies the majority's state"
    )]
    Diverged { directory: PathBuf },
    #[error("this disk belongs to cluster {found:?}, not to {wanted:?}")]
    OtherCluster { found: String, wanted: String },
    #[error(
        "the cluster uses `apply` rules of version {found}, \
         but this binary knows only versions up to {known}: start a newer binary"
    )]
    Newer { found: u32, known: u32 },
    /// The only error that a retry can fix.
    #[error(transparent)]
    Record(#[from] RecordError),
}
