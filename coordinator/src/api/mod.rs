//! The gRPC services of a coordinator: for enrolling instances, agents, operators, and coordinators
//! that want to join (Raft peers are in `raft::peers`). `admission` decides who may call which.

pub mod admission;
pub mod agents;
pub mod audit;
pub mod coordinators;
pub mod enrolment;
mod explain;
pub mod group;
pub mod identity;
pub mod limits;
pub mod log_archive;
pub mod metrics;
mod mutations;
pub mod operators;
mod scaling;
mod status;
mod volumes;
mod wire;

use tonic::{Code, Request, Response, Status, metadata::MetadataValue};
use vp_aws::error::CloudError;
use vp_cluster::{JoinRefusal, MemberId, NodeId, Rejection};
use vp_common::ports::COORDINATOR_PORT;
use vp_pki::{Caller, Certificate, Serial, Who};
use vp_proto::LEADER_KEY;

use crate::{
    leader::{CommandError, Leader},
    raft::RequestError,
};

type Reply<T> = Result<Response<T>, Status>;

/// Builds a follower's answer, which names the leader's address if that is known.
pub fn not_leader(leader: &Leader) -> Status {
    let address = leader_address(leader);
    let text = if address.is_empty() {
        "no leader is known yet: try again".to_owned()
    } else {
        format!("the leader is at {address}")
    };
    let mut status = Status::failed_precondition(text);
    if let Ok(value) = MetadataValue::try_from(&address) {
        status.metadata_mut().insert(LEADER_KEY, value);
    }
    status
}

/// The message is for people. For programs, the details have the code and its fields as JSON.
fn rejected(rejection: &Rejection) -> Status {
    let details = serde_json::to_vec(rejection).unwrap_or_default();
    Status::with_details(Code::FailedPrecondition, rejection.to_string(), details.into())
}

/// Works like [`rejected`], for an instance that may not join.
fn refused(refusal: JoinRefusal) -> Status {
    let temporary = matches!(refusal, JoinRefusal::TryLater { .. });
    let code = if temporary { Code::Unavailable } else { Code::PermissionDenied };
    let details = serde_json::to_vec(&refusal).unwrap_or_default();
    Status::with_details(code, refusal.to_string(), details.into())
}

/// Returns the gRPC status of a failed command or read. Only an unknown outcome gives `UNKNOWN`.
pub fn not_done(leader: &Leader, error: impl Into<CommandError>) -> Status {
    match error.into() {
        CommandError::Rejected(rejection) => rejected(&rejection),
        CommandError::Log(RequestError::NotLeader) => not_leader(leader),
        CommandError::Log(refused @ (RequestError::Dropped | RequestError::Shutdown)) => {
            Status::unavailable(refused.to_string())
        }
        CommandError::Log(error @ RequestError::TooLarge { .. }) => {
            Status::invalid_argument(error.to_string())
        }
        error @ (CommandError::Log(RequestError::UnknownOutcome) | CommandError::Reply(_)) => {
            Status::unknown(error.to_string())
        }
    }
}

/// A transient error gives `ABORTED`, which `vpctl` retries, so that brief throttling does not stop
/// a command halfway. The retry repeats the whole request, including its checks.
fn translate_cloud_error(error: CloudError) -> Status {
    let message = format!("a call to AWS failed: {error}");
    match error {
        CloudError::Unreachable { .. } => Status::aborted(message),
        _ => Status::failed_precondition(message),
    }
}

/// Returns the caller's instance certificate. `admission` has checked that there is one.
fn instance<T>(request: &Request<T>) -> Result<(NodeId, Certificate, Serial), Status> {
    let certificate =
        request.extensions().get::<Caller>().and_then(|caller| caller.certificate.clone());
    let identity =
        certificate.and_then(|certificate| match (&certificate.name.who, certificate.serial) {
            (Who::Node { instance_id }, Some(serial)) => {
                Some((NodeId(instance_id.clone()), certificate, serial))
            }
            _ => None,
        });
    identity.ok_or_else(|| Status::unauthenticated("an instance's certificate is needed"))
}

fn leader_address(leader: &Leader) -> String {
    let state = leader.state();
    let member = state.coordinators.members.get(&MemberId(leader.raft.status().leader));
    member.map_or(String::new(), |member| format!("{}:{}", member.address, COORDINATOR_PORT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_is_sent_with_its_code() {
        let status = rejected(&Rejection::NoSuchNode("i-1".into()));
        assert_eq!(status.details(), br#"{"no_such_node":"i-1"}"#);
    }

    #[test]
    fn only_a_transient_aws_error_asks_for_a_retry() {
        let operation = "DescribeAutoScalingGroups";
        let throttled = CloudError::Unreachable { operation, reason: "Throttling".to_owned() };
        let denied = CloudError::Denied { operation, reason: "not authorized".to_owned() };

        assert_eq!(translate_cloud_error(throttled).code(), Code::Aborted);
        assert_eq!(translate_cloud_error(denied).code(), Code::FailedPrecondition);
    }
}
