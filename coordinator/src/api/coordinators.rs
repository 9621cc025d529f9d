//! The join service for new coordinator instances. The caller presents a coordinator certificate
//! that it made with the cluster's root key, and is verified like an agent. It
//! gets a member id that was never used before, once its predecessor is proved to be terminated.
//! Promotion to learner and voter is in `controllers::membership`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use tracing::{info, warn};
use vp_cluster::{Command, CoordinatorChange, NodeId, Rejection};
use vp_proto::v1::{self, coordinators_server::Coordinators};

use super::{Reply, identity::Verifier, not_done, not_leader, refused};
use crate::{
    leader::{CommandError, Leader},
    trust::calling_coordinator,
};

pub struct CoordinatorsApi {
    pub leader: Arc<Leader>,
    /// This is used with the joining coordinator's own Auto Scaling group.
    pub verifier: Verifier,
}

#[tonic::async_trait]
impl Coordinators for CoordinatorsApi {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Reply<v1::JoinResponse> {
        if !self.leader.leads() {
            return Err(not_leader(&self.leader));
        }
        let caller = calling_coordinator(&request)?;
        let request = request.into_inner();
        if caller != u64::from(request.coordinator) {
            return Err(Status::permission_denied(format!(
                "the certificate is for coordinator {caller}, the request for coordinator {}",
                request.coordinator
            )));
        }
        if request.cluster_id != self.leader.cluster_id {
            return Err(Status::permission_denied(format!(
                "the cluster was restored and is now {}: start the join again",
                self.leader.cluster_id
            )));
        }
        self.verify(&request).await.inspect_err(|status| {
            warn!(coordinator = caller, reason = status.message(), "coordinator not verified");
        })?;
        admit(&self.leader, &request).await.map(Response::new)
    }
}

impl CoordinatorsApi {
    /// Checks that the instance runs, in that coordinator's group.
    async fn verify(&self, request: &v1::JoinRequest) -> Result<(), Status> {
        let state = self.leader.state();
        let Some(slot) = state.coordinators.slots.get(&request.coordinator) else {
            return Err(Status::permission_denied(format!(
                "coordinator {} is not configured: see 'vpctl coordinators'",
                request.coordinator
            )));
        };
        let verifier = Verifier { groups: vec![slot.group.clone()], ..self.verifier.clone() };
        verifier.verify_cluster(&request.cluster).map_err(refused)?;
        verifier.look_up(&request.instance_id, &request.address).await.map(drop).map_err(refused)
    }
}

/// Gives a verified instance a new member id.
///
/// # Errors
/// Its predecessor is not known to be terminated, or the command was not committed.
pub async fn admit(leader: &Leader, request: &v1::JoinRequest) -> Result<v1::JoinResponse, Status> {
    let instance = NodeId(request.instance_id.clone());
    let change = CoordinatorChange::Join {
        slot: request.coordinator,
        instance: instance.clone(),
        max_apply_version: request.max_apply_version,
    };
    match leader.propose(Command::Coordinators(change)).await {
        Ok(_) => {}
        Err(CommandError::Rejected(rejection @ Rejection::MemberAlive { .. })) => {
            // Makes `controllers::membership` look up the predecessor's instance in EC2 at once.
            leader.external.lock().coordinator_waits = true;
            return Err(Status::failed_precondition(rejection.to_string()));
        }
        Err(error) => return Err(not_done(leader, error)),
    }
    let state = leader.state();
    let group = &state.coordinators;
    let Some((member, _)) = group.of_instance(&instance) else {
        return Err(Status::unknown("the member id was assigned and removed again"));
    };
    info!(coordinator = request.coordinator, %member, %instance, "coordinator joins");
    let members = group
        .members
        .iter()
        .map(|(id, peer)| v1::CoordinatorMember { member: id.0, address: peer.address.clone() });
    Ok(v1::JoinResponse { member: member.0, members: members.collect() })
}
