//! The errors of all operations on records.

use vp_aws::s3::StoreError;
use vp_transcode::Failure;

/// Why an operation on records failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A value breaks a rule of its record, and nothing was written.
    #[error("{0}")]
    Invalid(String),
    /// The stored records do not allow the operation.
    #[error("{problem}")]
    Refused { problem: String, advice: String },
    /// A recipe or its function cannot be used.
    #[error(transparent)]
    Recipe(#[from] vp_jobs::recipe::RecipeError),
    /// S3 has failed, or a record is damaged ([`StoreError::Malformed`]).
    #[error(transparent)]
    S3(#[from] StoreError),
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Interrupted(reason) => {
                Self::S3(StoreError::Unreachable { place: String::new(), reason })
            }
            failure => Self::refused(failure.to_string(), "check the cluster's S3 buckets"),
        }
    }
}

impl Error {
    /// Creates an error that says what prevents the operation, and what the operator can do.
    pub fn refused(problem: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::Refused { problem: problem.into(), advice: advice.into() }
    }

    /// Creates an error for an unknown name. `list_command` lists the existing ones.
    pub fn missing(what: &str, name: impl std::fmt::Display, list_command: &str) -> Self {
        let advice = format!("`{list_command}` lists the existing ones");
        Self::refused(format!("{what} {name} does not exist"), advice)
    }
}
