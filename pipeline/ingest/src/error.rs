//! Why ingest fails: the file is unusable (`BadInput`: the job fails), or the infrastructure has a
//! problem (all others: Lambda retries).

use vp_cloud::s3::StoreError;

/// Why an upload was not ingested.
#[derive(Debug, thiserror::Error)]
pub enum IngestError {
    /// The upload cannot be processed. The sentence is for the person who uploaded it.
    #[error("{0}")]
    BadInput(String),
    /// S3 refused or did not answer.
    #[error("object store")]
    Store(#[from] StoreError),
    #[error(transparent)]
    Other(#[from] anyhow::Error),
}

pub fn bad<T>(sentence: impl Into<String>) -> Result<T, IngestError> {
    Err(IngestError::BadInput(sentence.into()))
}
