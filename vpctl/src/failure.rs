//! Every error says what happened and what to do next, and has an exit code.

use std::fmt::Display;
use std::path::Path;

use vp_aws::error::CloudError;
use vp_aws::s3::StoreError;
use vp_deploy::DeployError;
use vp_jobs::recipe::RecipeError;

/// The command failed, no coordinator answers, or a job failed.
pub const EXIT_FAILED: u8 = 1;
/// The cluster is degraded, or was not restored after a drill.
pub const EXIT_DEGRADED: u8 = 2;
/// The next failure stops a service.
pub const EXIT_NO_TOLERANCE: u8 = 3;
/// The coordinators, or a service, have no quorum.
pub const EXIT_QUORUM_LOST: u8 = 4;
/// The arguments are invalid. This is `EX_USAGE` of sysexits.h.
pub const EXIT_USAGE: u8 = 64;
/// Ctrl-C ended the command. As in shells, the code is 128 + SIGINT.
pub const EXIT_INTERRUPTED: u8 = 130;

/// How a command ends: with an exit code, or with an error that is not printed yet.
pub type Exit = Result<u8, Failure>;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// An argument or a setting is invalid. The text says what is allowed instead.
    #[error("{0}")]
    Usage(String),
    /// The cluster's address is not known.
    #[error("no cluster is known: {reason}")]
    NoCluster { reason: String },
    /// The leader, the sandbox or the user at a prompt, has refused the command.
    #[error("{0}")]
    Refused(String),
    /// A check of `cloud verify` has found this problem.
    #[error("{0}")]
    Check(String),
    /// The user can solve this problem by following the advice.
    #[error("{problem}")]
    WithAdvice { problem: String, advice: String },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Cloud(#[from] CloudError),
    /// An operation on a local region failed.
    #[error("{problem}")]
    Region { problem: String, advice: Option<&'static str>, exit_code: u8 },
    #[error(transparent)]
    Deploy(DeployError),
    #[error("{path}")]
    File { path: String, source: std::io::Error },
    /// A file or record has unexpected content.
    #[error("{what} has unexpected content: {reason}")]
    Malformed { what: String, reason: String },
}

impl From<RecipeError> for Failure {
    fn from(error: RecipeError) -> Self {
        let advice = match error {
            RecipeError::Unknown { .. } => return Self::Usage(error.to_string()),
            RecipeError::UnknownVersion { .. } => "store it again with `vpctl recipes add FILE`",
            RecipeError::Invalid(_) => "use the `vpctl` of the cluster's release, or replace it",
            _ => return Self::Refused(error.to_string()),
        };
        Self::with_advice(error.to_string(), advice)
    }
}

impl From<vp_store::Error> for Failure {
    fn from(error: vp_store::Error) -> Self {
        match error {
            vp_store::Error::Invalid(reason) => Self::Usage(reason),
            vp_store::Error::Refused { problem, advice } => Self::WithAdvice { problem, advice },
            vp_store::Error::Recipe(error) => error.into(),
            vp_store::Error::S3(error) => Self::Store(error),
        }
    }
}

impl From<DeployError> for Failure {
    fn from(error: DeployError) -> Self {
        match error {
            DeployError::Setting(reason) => Self::Usage(reason),
            DeployError::Refused(reason) => Self::Refused(reason),
            DeployError::WithAdvice { problem, advice } => Self::WithAdvice { problem, advice },
            other => Self::Deploy(other),
        }
    }
}

impl Failure {
    /// Creates an error that says what prevents the command, and what the user can do about it.
    pub fn with_advice(problem: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::WithAdvice { problem: problem.into(), advice: advice.into() }
    }

    /// Creates an error for an unknown name. `list_command` lists the existing ones.
    pub fn missing(what: &str, name: impl Display, list_command: &str) -> Self {
        vp_store::Error::missing(what, name, list_command).into()
    }

    pub fn malformed(what: impl Into<String>, reason: impl ToString) -> Self {
        Self::Malformed { what: what.into(), reason: reason.to_string() }
    }

    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => EXIT_USAGE,
            Self::Region { exit_code, .. } => *exit_code,
            _ => EXIT_FAILED,
        }
    }

    /// Returns the next step for the user, if there is one.
    pub fn next_step(&self) -> Option<&str> {
        let advice = match self {
            Self::NoCluster { .. } if cfg!(not(feature = "dev")) => {
                "run this in `vpctl cloud shell`"
            }
            Self::NoCluster { .. } => {
                "start one with `vpctl dev up`, select another one with --region-name NAME, \
                 or give its coordinators with --coordinators HOST:PORT,… or $VP_COORDINATORS"
            }
            Self::Deploy(DeployError::NoCertificate { .. }) => {
                "give its directory with --certificate DIR or $VP_CERTIFICATE \
                 (it contains certificate.pem and key.pem)"
            }
            Self::Deploy(DeployError::Untrusted { .. }) => {
                "use the cluster's own certificate with --certificate DIR"
            }
            Self::Deploy(DeployError::Unreachable { .. }) => {
                "for a local region: `vpctl dev status`, then `vpctl dev up` repairs it; \
                 otherwise check --coordinators"
            }
            Self::WithAdvice { advice, .. } => advice,
            Self::Store(StoreError::Unreachable { .. }) => {
                "is the S3 service up? for a local region: `vpctl dev status`"
            }
            Self::Cloud(CloudError::Unreachable { .. }) => {
                "is the AWS endpoint up? for a local region: `vpctl dev status`"
            }
            Self::Store(StoreError::Denied { .. }) | Self::Cloud(CloudError::Denied { .. }) => {
                "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY \
                 (`vpctl dev env` prints a local region's)"
            }
            Self::Region { advice, .. } => return *advice,
            _ => return None,
        };
        Some(advice)
    }

    /// Puts the name of a file before the leader's reason for refusing its content.
    pub fn in_file(self, path: &Path) -> Self {
        match self {
            Self::Refused(reason) => Self::Refused(format!("{}: {reason}", path.display())),
            other => other,
        }
    }

    /// Returns a function for `map_err` that adds the path to an I/O error.
    pub fn file(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.display().to_string();
        move |source| Self::File { path, source }
    }
}

#[cfg(test)]
mod tests {
    use vp_common::with_causes;

    use super::*;

    #[test]
    fn only_wrong_usage_ends_with_64() {
        assert_eq!(Failure::Usage("x".to_owned()).exit_code(), 64);
        assert_eq!(
            Failure::from(DeployError::Unreachable { tried: "a".to_owned() }).exit_code(),
            1
        );
        assert_eq!(Failure::NoCluster { reason: "x".to_owned() }.exit_code(), 1);
    }

    #[test]
    fn a_refused_spec_is_named() {
        let failure = Failure::Refused("apply: no".to_owned()).in_file(Path::new("spec.yaml"));
        assert_eq!(with_causes(&failure), "spec.yaml: apply: no");
    }
}
