//! Errors of cloud calls: one variant for each reaction of the caller. The SDK has already retried
//! temporary errors, except for a detach (`ec2`).

use std::error::Error;

use aws_smithy_runtime_api::client::{orchestrator::HttpResponse, result::SdkError};
use aws_smithy_types::error::metadata::ProvideErrorMetadata;
use vp_common::with_causes;

/// Why a cloud call failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CloudError {
    /// The object does not exist. This is no proof that an instance is terminated.
    #[error("{operation}: not found: {reason}")]
    NotFound { operation: &'static str, code: String, reason: String },
    /// No answer, or an internal error of the service. The call may have had an effect: check
    /// before you try again.
    #[error("{operation}: outcome unknown: {reason}")]
    Unreachable { operation: &'static str, reason: String },
    /// The credentials do not allow this.
    #[error("{operation}: denied: {reason}")]
    Denied { operation: &'static str, reason: String },
    /// The request is invalid, or not possible in the current state. `code` is that of the service,
    /// for example `VolumeInUse`.
    #[error("{operation}: refused ({code}): {reason}")]
    Invalid { operation: &'static str, code: String, reason: String },
}

impl CloudError {
    /// Whether the service answered that the object does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::NotFound { .. })
    }

    /// The service's error code, if it refused the request.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::NotFound { code, .. } | Self::Invalid { code, .. } => Some(code),
            _ => None,
        }
    }
}

/// The id of a new object, which every answer of `operation` must have.
#[cfg(any(feature = "account", feature = "ebs", feature = "ec2"))]
pub(crate) fn required_id(operation: &'static str, id: Option<&str>) -> Result<String, CloudError> {
    let reason = "the answer has no id".to_owned();
    id.map(str::to_owned).ok_or(CloudError::Unreachable { operation, reason })
}

/// Translates an SDK error. `operation` is the name of the call in the API.
pub(crate) fn translate<E>(operation: &'static str, error: SdkError<E, HttpResponse>) -> CloudError
where
    E: ProvideErrorMetadata + Error + 'static,
{
    match error {
        SdkError::ServiceError(answer) => {
            let meta = answer.err().meta();
            let code = meta.code().unwrap_or("Unknown").to_owned();
            let reason = meta.message().unwrap_or("no message").to_owned();
            classify(operation, code, reason)
        }
        SdkError::ConstructionFailure(_) => CloudError::Invalid {
            operation,
            code: "Construction".to_owned(),
            reason: with_causes(&error),
        },
        other => CloudError::Unreachable { operation, reason: with_causes(&other) },
    }
}

fn classify(operation: &'static str, code: String, reason: String) -> CloudError {
    const DENIED: [&str; 11] = [
        "AccessDenied",
        "AccessDeniedException",
        "UnauthorizedOperation",
        "AuthFailure",
        "InvalidClientTokenId",
        "SignatureDoesNotMatch",
        "ExpiredToken",
        "ExpiredTokenException",
        "UnrecognizedClientException",
        "RequestExpired",
        "OptInRequired",
    ];
    const TROUBLE: [&str; 12] = [
        "InternalError",
        "InternalFailure",
        "ServiceUnavailable",
        "Unavailable",
        "RequestLimitExceeded",
        "Throttling",
        "ThrottlingException",
        "TooManyRequestsException",
        "ServiceException",
        "ResourceNotReadyException",
        "RequestTimeout",
        "Unknown",
    ];
    // Auto Scaling and CloudFormation have no error code for a missing object: only the message of
    // a ValidationError shows it.
    let missing = code.contains("NotFound")
        || (code == "ValidationError"
            && (reason.contains("not found") || reason.contains("does not exist")));
    if missing {
        CloudError::NotFound { operation, code, reason }
    } else if DENIED.contains(&code.as_str()) {
        CloudError::Denied { operation, reason }
    } else if TROUBLE.contains(&code.as_str()) {
        CloudError::Unreachable { operation, reason: format!("{code}: {reason}") }
    } else {
        CloudError::Invalid { operation, code, reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(code: &str, reason: &str) -> CloudError {
        classify("Call", code.to_owned(), reason.to_owned())
    }

    #[test]
    fn error_codes_are_classified_by_the_reaction_of_the_caller() {
        assert!(of("InvalidInstanceID.NotFound", "i-1").is_not_found());
        assert!(of("ValidationError", "AutoScalingGroup name not found - dev").is_not_found());
        assert_eq!(
            of("ValidationError", "MinSize is larger than MaxSize").code(),
            Some("ValidationError")
        );
        assert_eq!(of("VolumeInUse", "vol-1 is attached").code(), Some("VolumeInUse"));
        assert!(matches!(of("UnauthorizedOperation", ""), CloudError::Denied { .. }));
        assert!(matches!(of("InternalError", ""), CloudError::Unreachable { .. }));
        assert!(matches!(of("Unknown", ""), CloudError::Unreachable { .. }));
    }
}
