//! Why a session or an enrolment failed.

use std::net::SocketAddr;

use tonic::{Code, Status};

/// The comment of each variant tells what the agent does next.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// Connect to the leader.
    #[error("another coordinator leads")]
    Redirect(Option<SocketAddr>),
    /// An operator has to act; retry rarely.
    #[error("refused: {0}")]
    Refused(String),
    /// Get a new certificate.
    #[error("the certificate was refused: {0}")]
    Certificate(String),
    /// Try the next coordinator.
    #[error(transparent)]
    Dial(#[from] vp_pki::DialError),
    /// Try the next coordinator.
    #[error("{0}")]
    Failed(String),
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        let message = status.message().to_owned();
        match status.code() {
            Code::FailedPrecondition => Self::Redirect(vp_proto::leader_hint(&status)),
            Code::Unauthenticated => Self::Certificate(message),
            Code::PermissionDenied | Code::InvalidArgument => Self::Refused(message),
            code => Self::Failed(format!("{code:?}: {message}")),
        }
    }
}
