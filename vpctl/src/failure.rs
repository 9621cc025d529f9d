//! Errors: what happened, what to do next, and the exit code.

use std::fmt::Display;
use std::path::Path;

use vp_cloud::error::CloudError;
use vp_cloud::s3::StoreError;
use vp_deploy::DeployError;
use vp_localcloud::region::RegionError;

/// The command failed, no coordinator answers, or a job failed.
pub const EXIT_FAILED: u8 = 1;
/// Degraded, or not restored after a drill.
pub const EXIT_DEGRADED: u8 = 2;
/// The next failure stops a service.
pub const EXIT_NO_TOLERANCE: u8 = 3;
/// The coordinators, or a service, have no quorum.
pub const EXIT_QUORUM_LOST: u8 = 4;
/// Invalid arguments (sysexits' EX_USAGE).
pub const EXIT_USAGE: u8 = 64;
/// Ended by Ctrl-C: 128 + SIGINT, as in shells.
pub const EXIT_INTERRUPTED: u8 = 130;

/// How a command ends: with an exit code, or with an error that is not printed yet.
pub type Exit = Result<u8, Failure>;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("{0}")]
    Usage(String),
    /// A wrong setting, with its file and line.
    #[error("{0}")]
    Setting(String),
    /// The cluster's address is not known.
    #[error("no cluster is known: {reason}")]
    NoCluster { reason: String },
    #[error("no operator certificate: {reason}")]
    NoCertificate { reason: String },
    /// Coordinator and certificate belong to different clusters, or the certificate has expired.
    #[error("{reason}")]
    Untrusted { reason: String },
    /// No coordinator answered.
    #[error("no coordinator answers ({tried})")]
    Unreachable { tried: String },
    #[error("{0}")]
    Refused(String),
    #[error("{what}")]
    NotNow { what: String, next: String },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Cloud(#[from] CloudError),
    #[error(transparent)]
    Region(#[from] RegionError),
    #[error(transparent)]
    Deploy(#[from] DeployError),
    #[error("{path}")]
    File { path: String, source: std::io::Error },
    /// A file or record of another program has unexpected content.
    #[error("{what} has unexpected content: {reason}")]
    Malformed { what: String, reason: String },
}

impl Failure {
    /// `what` prevents the command now; `next` is the next step for the user.
    pub fn not_now(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self::NotNow { what: what.into(), next: next.into() }
    }

    /// `list_command` lists the existing objects.
    pub fn missing(what: &str, name: impl Display, list_command: &str) -> Self {
        let next = format!("`{list_command}` lists the existing ones");
        Self::not_now(format!("{what} {name} does not exist"), next)
    }

    pub fn malformed(what: impl Into<String>, reason: impl ToString) -> Self {
        Self::Malformed { what: what.into(), reason: reason.to_string() }
    }

    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_)
            | Self::Setting(_)
            | Self::Region(RegionError::Invalid(_) | RegionError::Spec(_)) => EXIT_USAGE,
            _ => EXIT_FAILED,
        }
    }

    /// The next step for the user, if there is one.
    pub fn next_step(&self) -> Option<&str> {
        let text = match self {
            Self::Usage(_) => "vpctl --help lists the commands",
            Self::NoCluster { .. } => {
                "start one with `vpctl dev up`, select another one with --region-name NAME, \
                 or give its coordinators with --coordinators HOST:PORT,… or $VP_COORDINATORS"
            }
            Self::NoCertificate { .. } => {
                "give its directory with --certificate DIR or $VP_CERTIFICATE \
                 (it contains certificate.pem and key.pem)"
            }
            Self::Untrusted { .. } => "use the cluster's own certificate with --certificate DIR",
            Self::Unreachable { .. } => {
                "for a local region: `vpctl dev status`, then `vpctl dev up` repairs it; \
                 otherwise check --coordinators"
            }
            Self::NotNow { next, .. } => next,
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
            Self::Region(RegionError::Malformed { .. }) => {
                "`vpctl dev down` removes what is left of the region, also without its record"
            }
            Self::Region(RegionError::ControlApiStateLost { .. }) => {
                "the region cannot be repaired: `vpctl dev down`, then `vpctl dev up`"
            }
            Self::Region(RegionError::Spec(_)) => {
                "docs/reference/spec.md shows a spec with its keys"
            }
            Self::Region(RegionError::Other(_) | RegionError::Deploy(_)) => {
                "`vpctl dev status` shows what runs, `vpctl dev logs` its output; \
                 the same command continues from where it stopped"
            }
            _ => return None,
        };
        Some(text)
    }

    /// Adds the file name to an error about a spec.
    pub fn in_file(self, path: &Path) -> Self {
        let named = |reason: String| format!("{}: {reason}", path.display());
        match self {
            Self::Region(RegionError::Spec(reason)) => {
                Self::Region(RegionError::Spec(named(reason)))
            }
            Self::Refused(reason) => Self::Refused(named(reason)),
            other => other,
        }
    }

    /// For `map_err` on errors of a local file.
    pub fn file(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.display().to_string();
        move |source| Self::File { path, source }
    }
}

#[cfg(test)]
mod tests {
    use vp_config::with_causes;

    use super::*;

    #[test]
    fn only_wrong_usage_ends_with_64() {
        assert_eq!(Failure::Usage("x".to_owned()).exit_code(), 64);
        assert_eq!(Failure::Region(RegionError::Invalid("x".to_owned())).exit_code(), 64);
        assert_eq!(Failure::Region(RegionError::Spec("x".to_owned())).exit_code(), 64);
        assert_eq!(Failure::Unreachable { tried: "a".to_owned() }.exit_code(), 1);
        assert_eq!(Failure::NoCluster { reason: "x".to_owned() }.exit_code(), 1);
    }

    #[test]
    fn only_errors_about_a_spec_contain_its_file() {
        let text_of = |failure: Failure| with_causes(&failure.in_file(Path::new("wanted.yaml")));
        assert_eq!(
            text_of(Failure::Region(RegionError::Spec("line 2, column 3: no".to_owned()))),
            "wanted.yaml: line 2, column 3: no"
        );
        assert_eq!(text_of(Failure::Refused("apply: no".to_owned())), "wanted.yaml: apply: no");
        assert_eq!(
            text_of(Failure::Region(RegionError::Invalid("lease_ms is 5".to_owned()))),
            "lease_ms is 5"
        );
    }
}
