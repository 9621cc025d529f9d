//! Why a command has failed. The exit codes are those of `vpctl`.

use std::io;
use std::path::Path;

use vp_common::with_causes;
use vp_jobs::tasks::TaskState;
use vp_transcode::Failure;
use vp_transcode::local::TaskFailure;

const EXIT_FAILED: u8 = 1;
/// This is `EX_USAGE` of sysexits.h.
pub const EXIT_USAGE: u8 = 64;
/// Shells report 128 plus the number of SIGINT.
const EXIT_INTERRUPTED: u8 = 130;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An argument or the recipe is wrong.
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Failed(String),
    #[error("interrupted; no outputs were written")]
    Interrupted,
}

impl Error {
    pub fn usage(error: impl std::error::Error) -> Self {
        Self::Usage(with_causes(&error))
    }

    pub fn unwritable(path: &Path, error: &io::Error) -> Self {
        Self::Failed(format!("cannot write to {}: {error}", path.display()))
    }

    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => EXIT_USAGE,
            Self::Failed(_) => EXIT_FAILED,
            Self::Interrupted => EXIT_INTERRUPTED,
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure.to_string())
    }
}

impl From<TaskFailure> for Error {
    fn from(failure: TaskFailure) -> Self {
        Self::Failed(match failure.state {
            TaskState::Exhausted => format!(
                "{failure}\nThis computer may lack memory or disk space. Try fewer --cores, or \
                 put --output and TMPDIR on a larger disk."
            ),
            TaskState::Broken => format!("{failure}\nThis is a bug in vp. Please report it."),
            _ => match failure.traceback {
                Some(traceback) => format!("{}\n\n{}", failure.reason, traceback.trim_end()),
                None => failure.reason,
            },
        })
    }
}
