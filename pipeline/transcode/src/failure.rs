//! The error of planning and of tasks.

use std::io;
use std::time::Duration;

use vp_jobs::plan::NoUpload;
use vp_jobs::tasks::{Outcome, TaskState};
use vp_media::model::time::format_duration;
use vp_media::{BadVideo, MediaError};

use crate::ffmpeg::UnfitFfmpeg;

/// Why work has ended without a result. The variant decides whether it is tried again.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The video cannot be transcoded this way.
    #[error(transparent)]
    Bad(#[from] BadVideo),
    /// The job's function has raised an exception, crashed or exceeded a limit.
    #[error("{reason}")]
    Function { reason: String, traceback: Option<String> },
    #[error("The job was cancelled.")]
    Cancelled,
    /// ffmpeg has crashed, because of the video or the machine.
    #[error("{0}")]
    Crashed(String),
    /// A process has stopped making progress, because of the video or the machine.
    #[error("{0}")]
    Hung(String),
    /// ffmpeg was killed, or the machine lacks memory or disk space.
    #[error("{0}")]
    Exhausted(String),
    /// The store is unavailable.
    #[error("{0}")]
    Interrupted(String),
    /// S3 refuses access to the job's input or destination, until somebody changes a setting.
    #[error("{0}")]
    Refused(String),
    /// A record is missing or damaged, or vp has a bug.
    #[error("{0}")]
    Broken(String),
}

impl Failure {
    /// `sentence` is shown to the person who submitted the video.
    pub(crate) fn bad_video(sentence: impl Into<String>) -> Self {
        Self::Bad(BadVideo(sentence.into()))
    }

    /// The upload no longer has the content for which its job was created.
    pub fn upload_gone() -> Self {
        Self::bad_video("The file was deleted or replaced before it was transcoded.")
    }

    pub(crate) fn no_progress(name: &str, timeout: Duration) -> Self {
        let timeout = format_duration(timeout.as_secs_f64());
        Self::Hung(format!("{name} made no progress for {timeout}."))
    }

    pub(crate) fn missing(what: &str) -> Self {
        Self::Broken(format!("{what} is missing"))
    }

    /// Decides what a refusal means. A job in an operator's bucket fails, so that a few archived
    /// files cannot hold up the rest. An upload waits, because vp's permissions must be at fault.
    pub(crate) fn resolve_refusal(self, is_foreign: bool) -> Self {
        match self {
            Self::Refused(cause) if is_foreign => Self::bad_video(format!(
                "S3 has refused a request. Check that the source still exists, and that the \
                 cluster may read it and write to the destination: {cause}"
            )),
            Self::Refused(cause) => Self::Interrupted(cause),
            failure => failure,
        }
    }

    pub(crate) fn into_outcome(self) -> Outcome {
        Outcome {
            state: self.task_state(),
            reason: Some(self.to_string()),
            traceback: match self {
                Self::Function { traceback, .. } => traceback,
                _ => None,
            },
            ..Outcome::default()
        }
    }

    /// The state that a task reports when it ends with this failure.
    pub fn task_state(&self) -> TaskState {
        match self {
            Self::Bad(_) => TaskState::Failed,
            Self::Function { .. } => TaskState::Fatal,
            Self::Cancelled => TaskState::Cancelled,
            Self::Crashed(_) => TaskState::Crashed,
            Self::Hung(_) => TaskState::Hung,
            Self::Exhausted(_) => TaskState::Exhausted,
            Self::Interrupted(_) | Self::Refused(_) => TaskState::Interrupted,
            Self::Broken(_) => TaskState::Broken,
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        // A `ReadAt` that reads from the store wraps its failures in I/O errors.
        error.downcast().unwrap_or_else(|error| Self::Exhausted(format!("local disk: {error}")))
    }
}

impl From<MediaError> for Failure {
    fn from(error: MediaError) -> Self {
        match error {
            MediaError::Io(error) => error.into(),
            MediaError::Bad(error) => error.into(),
        }
    }
}

impl From<UnfitFfmpeg> for Failure {
    fn from(error: UnfitFfmpeg) -> Self {
        Self::bad_video(error.to_string())
    }
}

impl From<NoUpload> for Failure {
    fn from(error: NoUpload) -> Self {
        Self::Broken(error.to_string())
    }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        Self::Broken(error.to_string())
    }
}

impl From<tokio::task::JoinError> for Failure {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::Broken(error.to_string())
    }
}
