//! The errors that all stages share.

/// The video cannot be transcoded this way, so a retry would not help. The message is written for
/// the person who uploaded it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadVideo(pub String);

/// The error of a function that reads a file: either reading failed, or the content is unusable.
#[derive(Debug, thiserror::Error)]
pub enum MediaError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Bad(#[from] BadVideo),
}

/// Returns `Err(BadVideo(message))`.
pub(crate) fn bad<T>(message: impl Into<String>) -> Result<T, BadVideo> {
    Err(BadVideo(message.into()))
}
