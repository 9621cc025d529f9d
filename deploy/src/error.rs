//! The errors of deployments and of calls to the coordinators.

use vp_aws::error::CloudError;
use vp_aws::s3::StoreError;

/// Why an operation on a cluster failed.
#[derive(Debug, thiserror::Error)]
pub enum DeployError {
    #[error(transparent)]
    Cloud(#[from] CloudError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Recipe(#[from] vp_jobs::recipe::RecipeError),
    #[error("no cluster {0} runs in this account and region")]
    NotRunning(String),
    #[error("the removal of the cluster was interrupted; `vpctl cloud down` must finish it first")]
    HalfRemoved,
    #[error("most coordinators are gone, and there is no intact snapshot of this cluster")]
    SnapshotMissing,
    #[error("most coordinators are gone, and their latest snapshot is outdated")]
    SnapshotOutdated,
    #[error("the coordinator on {0} is stopped, and Auto Scaling was told not to replace it")]
    Paused(String),
    #[error("the coordinators have changed since the plan was made")]
    PlanOutdated,
    /// An operation failed. `reasons` has AWS's text for each resource that failed.
    #[error("the stack {name} is {status}: {}", reasons.join("; "))]
    Stack { name: String, status: String, reasons: Vec<String> },
    /// A resource has failed, and CloudFormation has not finished undoing the operation.
    #[error("the stack {name} is being rolled back: {}", reasons.join("; "))]
    RollingBack { name: String, reasons: Vec<String> },
    /// Something that the deployment needs is invalid.
    #[error("{what}: {reason}")]
    Unusable { what: String, reason: String },
    /// A wrong setting, with its file and line.
    #[error("{0}")]
    Setting(String),
    #[error("no operator certificate: {reason}")]
    NoCertificate { reason: String },
    /// Coordinator and certificate belong to different clusters, or the certificate has expired.
    #[error("{reason}")]
    Untrusted { reason: String },
    /// No coordinator responded.
    #[error("no coordinator answers ({tried})")]
    Unreachable { tried: String },
    /// The leader has refused a call.
    #[error("{0}")]
    Refused(String),
    /// The operator can solve this problem by following the advice.
    #[error("{problem}")]
    WithAdvice { problem: String, advice: String },
}

impl From<vp_store::Error> for DeployError {
    fn from(error: vp_store::Error) -> Self {
        match error {
            vp_store::Error::Invalid(reason) => Self::Setting(reason),
            vp_store::Error::Refused { problem, advice } => Self::WithAdvice { problem, advice },
            vp_store::Error::Recipe(error) => Self::Recipe(error),
            vp_store::Error::S3(error) => Self::Store(error),
        }
    }
}

impl DeployError {
    pub(crate) fn with_advice(problem: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::WithAdvice { problem: problem.into(), advice: advice.into() }
    }

    pub(crate) fn unusable(what: impl Into<String>, error: &dyn std::error::Error) -> Self {
        Self::Unusable { what: what.into(), reason: vp_common::with_causes(error) }
    }
}
