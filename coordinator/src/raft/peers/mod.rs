//! Transport of Raft messages between coordinators: one outgoing stream per peer with a bounded
//! queue (messages are dropped when it is full, which Raft allows), and the Peers service, which
//! checks every envelope before its message is processed. The messages themselves are handled in
//! `raft`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use fail::fail_point;
use prost_raft::Message as _;
use raft::eraftpb::{EntryType, Message, MessageType};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Request, Response, Status, Streaming, transport::Endpoint};
use vp_common::ports::COORDINATOR_PORT;
use vp_pki::Caller;
use vp_proto::MAX_MESSAGE_BYTES;
use vp_proto::v1::{Envelope, IdentifyRequest, IdentifyResponse, SendSummary, StateCheckpoint};
use vp_proto::v1::{peers_client::PeersClient, peers_server::PeersServer};

mod link;

use vp_common::checks::Checks;

use self::link::{Link, OutboundMessage};
use super::{Outbox, RaftHandle};
use crate::trust::{Trust, calling_coordinator};

const QUEUE: usize = 256;
/// This includes the members that are being added or removed.
const MAX_PEERS: usize = 16;
/// A peer's term may be this far ahead, which is two elections a second for six days.
const MAX_TERM_LEAD: u64 = 1_000_000;
/// The highest term accepted by a member that has none. It allows for about 268 million restores,
/// each of which raises the term by a million.
const MAX_INITIAL_TERM: u64 = 1 << 48;
/// How far a member id may be above the highest known one. Each id is one replaced coordinator.
const MAX_MEMBER_ID_LEAD: u64 = 1000;
/// A coordinator that has not identified itself within this time counts as unreachable.
const IDENTIFY_WITHIN: Duration = Duration::from_millis(700);

/// Another member: its address and the queue of its stream (which ends when this is dropped).
struct Peer {
    address: SocketAddr,
    queue: mpsc::Sender<OutboundMessage>,
}

#[derive(Default)]
struct Peers {
    by_id: BTreeMap<u64, Peer>,
    /// The highest member id known to this member.
    last_member: u64,
}

struct Shared {
    cluster: String,
    id: u64,
    own: SocketAddr,
    trust: Arc<Trust>,
    peers: RwLock<Peers>,
    raft: OnceLock<RaftHandle>,
    refused: AtomicU64,
    diverged_at: AtomicU64,
}

/// Connections of this member to the others, updated from the replicated state.
#[derive(Clone)]
pub struct Network(Arc<Shared>);

/// The queue of outgoing messages, filled by the Raft thread.
pub struct Outgoing(Arc<Shared>);

impl Network {
    /// Creates the connections of member `id` at address `own`, authenticated with `trust`. There
    /// are none before [`Network::connect`].
    pub fn new(cluster: String, id: u64, own: SocketAddr, trust: Arc<Trust>) -> Network {
        Network(Arc::new(Shared {
            cluster,
            id,
            own,
            trust,
            peers: RwLock::default(),
            raft: OnceLock::new(),
            refused: AtomicU64::new(0),
            diverged_at: AtomicU64::new(0),
        }))
    }

    /// Returns the argument for [`crate::raft::start`].
    pub fn outgoing(&self) -> Outgoing {
        Outgoing(self.0.clone())
    }

    /// Starts the streams to `members`, which may include this one. They run on the current runtime
    /// and end with the Raft thread.
    pub fn connect(&self, raft: RaftHandle, members: &BTreeMap<u64, SocketAddr>) {
        if self.0.raft.set(raft).is_ok() {
            self.update(members, members.keys().last().copied().unwrap_or_default());
        }
    }

    /// The service tells peers which instance this is, the indexes and hashes that `state_hash`
    /// returns, and how its checks fare.
    pub fn service(
        &self,
        raft: RaftHandle,
        instance: &str,
        state_hash: StateHash,
        checks: Checks,
    ) -> PeersServer<PeersApi> {
        PeersServer::new(PeersApi {
            checks,
            network: self.0.clone(),
            raft,
            state_hash,
            instance: instance.to_owned(),
        })
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Replaces the set of members. No id above `last_member` has been assigned. Streams to removed
    /// members end.
    pub fn update(&self, members: &BTreeMap<u64, SocketAddr>, last_member: u64) {
        self.0.update(members, last_member);
    }

    /// Records that this member has stopped because a majority has another state at `index`. It is
    /// part of the answer to `Identify`.
    pub fn set_diverged(&self, index: u64) {
        self.0.diverged_at.store(index, Ordering::Relaxed);
    }
}

impl Shared {
    fn update(&self, members: &BTreeMap<u64, SocketAddr>, last_member: u64) {
        let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
        peers.last_member = peers.last_member.max(last_member);
        let known_up_to = last_member;
        peers.by_id.retain(|id, peer| *id > known_up_to || members.get(id) == Some(&peer.address));
        for (&id, &address) in members {
            // A member with this member's own address is its predecessor.
            if id != self.id
                && address != self.own
                && peers.by_id.get(&id).is_none_or(|peer| peer.address != address)
            {
                let rank = members.keys().filter(|other| **other < self.id && **other != id).count()
                    as u32;
                peers.by_id.extend(self.link(id, address, rank).map(|peer| (id, peer)));
            }
        }
    }

    /// Starts a stream, or returns `None` before [`Network::connect`].
    fn link(&self, peer: u64, address: SocketAddr, rank: u32) -> Option<Peer> {
        let raft = self.raft.get()?;
        let (sender, queue) = mpsc::channel(QUEUE);
        let link = Link { peer, address, trust: self.trust.clone(), rank, queue };
        tokio::spawn(link.run(raft.clone()));
        Some(Peer { address, queue: sender })
    }

    /// Whether `from` is a member. A member with an unknown higher id was added while this one was
    /// behind, and only its messages can bring this one up to date. Answers are sent to the address
    /// from which it connects, because members bind outgoing connections to their own address. Its
    /// certificate has proved that it is a coordinator of this cluster.
    fn is_member(&self, from: u64, ip: Option<IpAddr>) -> bool {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        if peers.by_id.contains_key(&from) {
            return true;
        }
        let lead = from.saturating_sub(peers.last_member);
        let is_new = (1..=MAX_MEMBER_ID_LEAD).contains(&lead) && peers.by_id.len() < MAX_PEERS;
        let rank = peers.by_id.keys().filter(|other| **other < self.id).count() as u32;
        drop(peers);
        let (true, Some(ip)) = (is_new && from != self.id, ip) else { return false };
        tracing::info!(peer = from, address = %ip, "unknown member accepted: this one was behind");
        let Some(peer) = self.link(from, SocketAddr::new(ip, self.own.port()), rank) else {
            return false;
        };
        let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
        peers.by_id.entry(from).or_insert(peer);
        true
    }
}

impl Outbox for Outgoing {
    fn send(&mut self, message: Message) -> bool {
        let snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        let envelope = Envelope {
            cluster: self.0.cluster.clone(),
            from: self.0.id,
            to: message.to,
            message: message.encode_to_vec(),
        };
        fail_point!("peers::send", |_| false);
        let peers = self.0.peers.read().unwrap_or_else(PoisonError::into_inner);
        // Raft repeats messages that were dropped.
        peers
            .by_id
            .get(&message.to)
            .is_some_and(|peer| peer.queue.try_send(OutboundMessage { envelope, snapshot }).is_ok())
    }
}

/// Log indexes with the hash of the state at each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hashed {
    /// The hash at the last applied index.
    pub last: (u64, u64),
    /// The hashes at the newest checkpoints, oldest first.
    pub checkpoints: Vec<(u64, u64)>,
}

/// Computes the hashes of this member's state, once for each state. This takes long, so it must run
/// on a thread that may block.
pub type StateHash = Arc<dyn Fn() -> Hashed + Send + Sync>;

pub struct PeersApi {
    checks: Checks,
    network: Arc<Shared>,
    raft: RaftHandle,
    state_hash: StateHash,
    instance: String,
}

/// Parses a Raft message. Protobuf accepts any number for an enum, and raft-rs panics on unknown
/// ones, so every enum field is checked here first.
pub fn decode(bytes: &[u8]) -> Option<Message> {
    let message = Message::decode(bytes).ok()?;
    MessageType::from_i32(message.msg_type)?;
    message
        .entries
        .iter()
        .all(|entry| EntryType::from_i32(entry.entry_type).is_some())
        .then_some(message)
}

/// Whether a peer may be in term `peer_term` if this member is in term `own`. A term that is too
/// far ahead is refused, because it would take days of elections, and accepting it would use up
/// terms. A member without a term has just joined, and the terms of a restored cluster start high.
fn is_plausible_term(own: u64, peer_term: u64) -> bool {
    peer_term <= if own == 0 { MAX_INITIAL_TERM } else { own.saturating_add(MAX_TERM_LEAD) }
}

impl PeersApi {
    /// Checks ids rather than addresses, because a successor reuses its predecessor's address.
    fn check(&self, envelope: &Envelope, ip: Option<IpAddr>) -> Result<Message, Status> {
        let Shared { cluster, id, .. } = &*self.network;
        let denied = |reason: String| Err(Status::permission_denied(reason));
        if envelope.cluster != *cluster || envelope.to != *id {
            return denied(format!("this is member {id} of cluster {cluster:?}"));
        }
        let Some(message) = decode(&envelope.message) else {
            return Err(Status::invalid_argument("not a raft message"));
        };
        if message.from != envelope.from || message.to != *id {
            return denied("sender or receiver do not match the envelope".to_owned());
        }
        if envelope.from == *id || !self.network.is_member(envelope.from, ip) {
            return denied(format!("{} is not a member", envelope.from));
        }
        if !is_plausible_term(self.raft.status().term, message.term) {
            return denied(format!("term {} is not plausible", message.term));
        }
        match message.get_msg_type() {
            MessageType::MsgPropose
            | MessageType::MsgReadIndex
            | MessageType::MsgTransferLeader => denied("peers may not propose".to_owned()),
            // A member sends these messages only to itself.
            MessageType::MsgHup
            | MessageType::MsgBeat
            | MessageType::MsgCheckQuorum
            | MessageType::MsgUnreachable
            | MessageType::MsgSnapStatus => {
                denied("this message is never sent between members".to_owned())
            }
            _ => Ok(message),
        }
    }
}

#[tonic::async_trait]
impl vp_proto::v1::peers_server::Peers for PeersApi {
    async fn send(
        &self,
        request: Request<Streaming<Envelope>>,
    ) -> Result<Response<SendSummary>, Status> {
        if let Err(status) = calling_coordinator(&request) {
            self.network.refused.fetch_add(1, Ordering::Relaxed);
            return Err(status);
        }
        let ip = request.extensions().get::<Caller>().map(|caller| caller.from);
        let mut envelopes = request.into_inner();
        let mut accepted = 0;
        while let Some(envelope) = envelopes.message().await? {
            let message = self.check(&envelope, ip).inspect_err(|status| {
                self.network.refused.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(
                    from = envelope.from,
                    cluster = envelope.cluster,
                    reason = status.message(),
                    "peer envelope refused"
                );
            })?;
            fail_point!("peers::step");
            if !self.raft.step(message) {
                return Err(Status::unavailable("this coordinator is stopping"));
            }
            accepted += 1;
        }
        Ok(Response::new(SendSummary { accepted }))
    }

    async fn identify(
        &self,
        request: Request<IdentifyRequest>,
    ) -> Result<Response<IdentifyResponse>, Status> {
        let cluster = request.into_inner().cluster;
        if cluster != self.network.cluster {
            return Err(Status::permission_denied(format!(
                "this is cluster {:?}",
                self.network.cluster
            )));
        }
        let status = self.raft.status();
        let state_hash = self.state_hash.clone();
        let hashed = tokio::task::spawn_blocking(move || state_hash()).await;
        let Hashed { last: (applied, state_hash), checkpoints } =
            hashed.map_err(|error| Status::internal(format!("cannot hash the state: {error}")))?;
        Ok(Response::new(IdentifyResponse {
            cluster,
            id: self.network.id,
            term: status.term,
            leader_id: status.leader,
            applied,
            state_hash,
            doubts: vp_proto::v1::Doubt::list(&self.checks),
            instance_id: self.instance.clone(),
            max_apply_version: vp_cluster::apply::version::LATEST,
            refused_envelopes: self.network.refused.load(Ordering::Relaxed),
            diverged_at: self.network.diverged_at.load(Ordering::Relaxed),
            checkpoints: checkpoints
                .into_iter()
                .map(|(index, hash)| StateCheckpoint { index, hash })
                .collect(),
        }))
    }
}

/// Asks who is at `address`. Returns `None` unless a coordinator of this cluster answers in time.
pub async fn identify(trust: &Trust, address: &str, cluster_id: &str) -> Option<IdentifyResponse> {
    let options = trust
        .dial_options(SocketAddr::new(address.parse().ok()?, COORDINATOR_PORT), IDENTIFY_WITHIN);
    let request = async {
        let channel =
            vp_pki::dial(Endpoint::from_static("http://coordinator"), &options).await.ok()?;
        PeersClient::new(channel)
            .identify(IdentifyRequest { cluster: cluster_id.to_owned() })
            .await
            .ok()
    };
    Some(timeout(IDENTIFY_WITHIN, request).await.ok()??.into_inner())
}

#[cfg(test)]
mod tests {
    use vp_cluster::coordinators::restore::TERM_STEP;

    use super::*;

    #[test]
    fn a_term_far_ahead_is_a_lie_but_for_a_member_that_has_just_joined_a_restored_cluster() {
        for (own, peer_term, wanted) in [
            (7, 8, true),
            (7, 7 + MAX_TERM_LEAD, true),
            (7, 8 + MAX_TERM_LEAD, false),
            (7, u64::MAX, false),
            (u64::MAX - 1, u64::MAX, true),
            (0, 1 + TERM_STEP, true),
            (0, 1 + 1000 * TERM_STEP, true),
            (0, u64::MAX, false),
        ] {
            assert_eq!(
                is_plausible_term(own, peer_term),
                wanted,
                "term {peer_term} for a member in term {own}"
            );
        }
    }
}
