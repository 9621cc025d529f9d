//! Carries out what `vp-media` decides: it moves bytes between S3 and a temporary directory, and runs
//! ffmpeg there. The Lambda `ingest` calls [`planning`], and the entrance of streams [`live`].
//! Spark's tasks start the program.

mod captions;
mod edits;
mod ffmpeg;
mod files;
pub mod live;
mod outputs;
pub mod planning;
mod probing;
mod speech_to_text;
mod tasks;
mod upload;

use std::path::PathBuf;

use vp_cloud::s3::{ObjectStore, StoreError};
use vp_config::with_causes;
use vp_media::{BadVideo, MediaError};

/// So many requests of one task run at a time.
const AT_ONCE: usize = 8;
/// Of the temporary directories.
pub const DIRECTORY_PREFIX: &str = "vp-worker-";

/// Why work has ended without a result. `vp_jobs::tasks::TaskState` explains the kinds.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Bad(#[from] BadVideo),
    #[error("The job was cancelled.")]
    Cancelled,
    #[error("{0}")]
    Crashed(String),
    #[error("{0}")]
    Exhausted(String),
    #[error("{0}")]
    Interrupted(String),
    #[error("{0}")]
    Broken(String),
}

fn bad<T>(sentence: impl Into<String>) -> Result<T, Failure> {
    Err(BadVideo(sentence.into()).into())
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        let text = with_causes(&error);
        match error {
            StoreError::File { .. } => Self::Exhausted(text),
            StoreError::NotFound { .. } | StoreError::Malformed { .. } => Self::Broken(text),
            _ => Self::Interrupted(text),
        }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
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

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        Self::Broken(error.to_string())
    }
}

#[derive(Clone, Debug)]
pub struct Transcoder {
    pub store: ObjectStore,
    pub results_bucket: String,
    /// A larger file of a result is written in parts of this size, each by a task. At least 5 MiB.
    pub part_bytes: u64,
    /// The directory in which a machine keeps the recognizer and its model.
    pub cache: PathBuf,
}

impl Transcoder {
    pub fn new(store: ObjectStore, results_bucket: String) -> Self {
        let default = || std::env::temp_dir().join("vp-cache");
        let cache = std::env::var_os("VP_CACHE").map_or_else(default, PathBuf::from);
        Self { store, results_bucket, part_bytes: 32 << 20, cache }
    }

    /// Writes an intermediate object.
    async fn put(&self, key: &str, bytes: Vec<u8>) -> Result<(), Failure> {
        self.store.put(&self.results_bucket, key, bytes.into(), "application/octet-stream").await?;
        Ok(())
    }

    async fn read<T: serde::de::DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Failure> {
        Ok(self.store.read(&self.results_bucket, key).await?)
    }

    /// Reads a record that an earlier step has written.
    async fn require<T: serde::de::DeserializeOwned>(&self, key: &str) -> Result<T, Failure> {
        self.read(key).await?.ok_or_else(|| Failure::Broken(format!("{key} is missing")))
    }

    /// Writes a record unless it exists, and returns the one that does.
    async fn settle<T>(&self, key: &str, record: T) -> Result<T, Failure>
    where
        T: serde::Serialize + serde::de::DeserializeOwned,
    {
        let is_written = self.store.write_once(&self.results_bucket, key, &record).await?;
        if is_written { Ok(record) } else { self.require(key).await }
    }
}
