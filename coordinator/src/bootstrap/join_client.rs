//! Client of the join service: a new coordinator instance asks the leader for a member id. It tries
//! the addresses of its user data and those named in answers until one leads. `bootstrap` decides
//! when to ask.

use std::{
    collections::{BTreeMap, VecDeque},
    future::Future,
    net::SocketAddr,
    time::Duration,
};

use tonic::{Code, Status, transport::Endpoint};
use vp_cluster::apply::version;
use vp_common::ports::COORDINATOR_PORT;
use vp_pki::DialError;
use vp_proto::{
    leader_hint,
    v1::{JoinRequest, coordinators_client::CoordinatorsClient},
};

use crate::{settings::Settings, trust::Trust};

/// At most so many coordinators are asked in one round, including those that others name.
const MAX_ASKED: usize = 16;
/// The leader has to wait for EC2 and for the log.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// This includes the handshake.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// A new member id, and the other members' addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    pub member: u64,
    pub members: BTreeMap<u64, SocketAddr>,
}

/// Assigns member ids.
pub trait Join: Sync {
    /// Asks the leader once. Each answer is a new id.
    fn join(&self, cluster_id: &str) -> impl Future<Output = Result<Joined, String>> + Send;
}

/// Asks the leader over the network. As every coordinator does, this instance makes its own
/// certificate with the root key.
pub struct LeaderJoinClient<'a> {
    pub settings: &'a Settings,
    pub trust: &'a Trust,
}

impl Join for LeaderJoinClient<'_> {
    async fn join(&self, cluster_id: &str) -> Result<Joined, String> {
        let listed = self
            .settings
            .user_data
            .coordinators
            .iter()
            .filter(|peer| peer.id != self.settings.me.id);
        let mut targets: VecDeque<SocketAddr> =
            listed.map(|peer| SocketAddr::from((peer.address, COORDINATOR_PORT))).collect();
        let mut refusals = Vec::new();
        let mut known = targets.clone();
        while let Some(target) = targets.pop_front() {
            let result = tokio::time::timeout(CALL_TIMEOUT, self.ask(target, cluster_id)).await;
            let status = match result
                .unwrap_or_else(|_| Err(Status::new(Code::DeadlineExceeded, "no answer in time")))
            {
                Ok(joined) => return Ok(joined),
                Err(status) => status,
            };
            // The leader may have joined after this instance's user data were written.
            if let Some(leader) = leader_hint(&status)
                && !known.contains(&leader)
                && known.len() < MAX_ASKED
            {
                known.push_back(leader);
                targets.push_front(leader);
            }
            refusals.push(format!("{}: {}", target.ip(), status.message()));
        }
        Err(refusals.join("; "))
    }
}

impl LeaderJoinClient<'_> {
    async fn ask(&self, address: SocketAddr, cluster_id: &str) -> Result<Joined, Status> {
        let settings = self.settings;
        let options = self.trust.dial_options(address, DIAL_TIMEOUT);
        let channel = vp_pki::dial(Endpoint::from_static("http://coordinator"), &options)
            .await
            .map_err(|error| translate_dial_error(&error))?;
        let request = JoinRequest {
            cluster: settings.user_data.cluster.clone(),
            cluster_id: cluster_id.to_owned(),
            coordinator: settings.me.id,
            instance_id: settings.instance_id.clone(),
            address: settings.instance_address.clone(),
            max_apply_version: version::LATEST,
        };
        let answer = CoordinatorsClient::new(channel).join(request).await?.into_inner();
        let parse_member = |member: vp_proto::v1::CoordinatorMember| {
            Some((member.member, SocketAddr::new(member.address.parse().ok()?, COORDINATOR_PORT)))
        };
        Ok(Joined {
            member: answer.member,
            members: answer.members.into_iter().filter_map(parse_member).collect(),
        })
    }
}

/// A peer that fails authentication must be distinguishable from one that does not answer.
fn translate_dial_error(error: &DialError) -> Status {
    match error {
        DialError::Untrusted { source, .. } => Status::unavailable(format!("{error}: {source}")),
        DialError::Unreachable { .. } => Status::unavailable("not reachable"),
        error => Status::unavailable(error.to_string()),
    }
}
