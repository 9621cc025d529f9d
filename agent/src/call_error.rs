//! Why a session or an enrolment failed.

use std::net::SocketAddr;

use tonic::{Code, Status};

#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The agent connects to the leader next.
    #[error("another coordinator leads")]
    Redirect(Option<SocketAddr>),
    /// An operator has to act, so the agent retries rarely.
    #[error("refused: {0}")]
    Refused(String),
    /// The agent requests a new certificate.
    #[error("the certificate was refused: {0}")]
    Certificate(String),
    /// After this error and the next one, the agent tries another coordinator.
    #[error(transparent)]
    Dial(#[from] vp_pki::DialError),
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
