//! The agents' service. An agent sends a hello, then heartbeats; it receives acknowledgements and
//! desired sets. Agents are not trusted even with a certificate: each can write only its own
//! records, and the rate and length of its messages are limited.
//!
//! ```text
//! Hello -> certificate (newest?) -> known, or EC2 -> RegisterNode -> Welcome
//! Heartbeat -> sessions -> ReadIndex -> Ack of the pairs the state still grants
//! Released -> SlotReleased
//! ```

use std::{
    collections::BTreeMap,
    str::FromStr,
    sync::{Arc, Mutex, PoisonError},
};

use fail::fail_point;
use futures::TryFutureExt;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tracing::{info, warn};
use vp_aws::ec2::Instance;
use vp_cluster::{ClusterState, Command, Generation, NodeId, Session, SlotId, Zone, groups};
use vp_common::role;
use vp_pki::Certificate;
use vp_proto::v1::{self, agent_message::Body, agents_server::Agents, coordinator_message};

use super::{
    Reply,
    identity::Verifier,
    instance,
    limits::{self, RateLimiter, TokenBucket},
    not_leader, refused,
};
use crate::leader::doubts::parse_doubts;
use crate::{
    catalogue,
    leader::{
        CommandError, Leader,
        desired_state::slot_ref,
        sessions::{HeartbeatResult, SessionHandle},
    },
};

/// An agent is disconnected if it leaves more answers than this unread.
const OUTBOX: usize = 16;

pub struct AgentsApi {
    leader: Arc<Leader>,
    verifier: Verifier,
    hellos: RateLimiter<NodeId>,
}

type Answer = Result<v1::CoordinatorMessage, Status>;

#[tonic::async_trait]
impl Agents for AgentsApi {
    type SessionStream = ReceiverStream<Answer>;

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentMessage>>,
    ) -> Reply<Self::SessionStream> {
        if !self.leader.leads() {
            return Err(not_leader(&self.leader));
        }
        let (node, certificate, serial) = instance(&request)?;
        let mut incoming = request.into_inner();
        let hello = match timeout(limits::HELLO_WITHIN, incoming.message()).await {
            Ok(Ok(Some(v1::AgentMessage { body: Some(Body::Hello(hello)) }))) => hello,
            Ok(Err(status)) => return Err(status),
            Ok(Ok(_)) => return Err(Status::invalid_argument("the first message must be a hello")),
            Err(_) => return Err(Status::deadline_exceeded("no hello in time")),
        };
        fail_point!("agents::hello");
        self.check_hello(&hello, &node, &certificate)?;
        if !self.leader.certificates.admits(&node, serial) {
            return Err(Status::unauthenticated(format!(
                "a newer certificate than {serial} was issued to {node}: enrol again"
            )));
        }
        self.leader.certificates.record_expiry(node.clone(), certificate.not_after);
        if !self.hellos.take(&node) {
            return Err(Status::resource_exhausted(format!(
                "{node} opens sessions too often: once a second is enough"
            )));
        }
        let instance = self.verifier.look_up(&hello.instance_id, &hello.address).map_err(refused);
        let (agent, handle, answers) = open_session(&self.leader, &hello, instance).await?;
        tokio::spawn(agent.run(incoming, handle));
        Ok(Response::new(ReceiverStream::new(answers)))
    }
}

impl AgentsApi {
    pub fn new(leader: Arc<Leader>, verifier: Verifier) -> Self {
        Self { leader, verifier, hellos: RateLimiter::new(limits::HELLOS) }
    }

    /// A certificate is valid for one instance at one address in one cluster.
    fn check_hello(
        &self,
        hello: &v1::Hello,
        node: &NodeId,
        certificate: &Certificate,
    ) -> Result<(), Status> {
        self.verifier.verify_cluster(&hello.cluster).map_err(refused)?;
        let address = certificate.address.map(|address| address.to_string());
        if hello.instance_id == node.0 && Some(&hello.address) == address.as_ref() {
            return Ok(());
        }
        let id = clip(&hello.instance_id, 40);
        let claimed_address = clip(&hello.address, 40);
        Err(Status::permission_denied(format!(
            "the hello is from {id} at {claimed_address}, but the certificate is for {node} at {}",
            address.unwrap_or_default()
        )))
    }
}

/// Opens a session for an agent whose hello matches its certificate. The first answer is the
/// welcome. `instance` asks EC2; it is awaited only for an unknown node.
pub async fn open_session(
    leader: &Arc<Leader>,
    hello: &v1::Hello,
    instance: impl Future<Output = Result<Instance, Status>>,
) -> Result<(AgentSession, SessionHandle, mpsc::Receiver<Answer>), Status> {
    let node = NodeId(hello.instance_id.clone());
    let session = match find_session(&leader.state(), &node, hello) {
        Some(session) => session,
        None => register(leader, &node, hello, &instance.await?).await?,
    };
    fail_point!("agents::registered");
    let Some(handle) = leader.sessions.open(&node, session) else {
        // The agent must try again soon, because the loss may never be committed.
        return Err(Status::unavailable("the loss of this session is being proposed"));
    };
    let (outbox, answers) = mpsc::channel(OUTBOX + 1);
    let final_permit = Mutex::new(outbox.clone().try_reserve_owned().ok());
    let lease_ms = leader.settings.user_data.lease_ms;
    let welcome = v1::Welcome {
        session: session.0,
        lease_ms,
        heartbeat_ms: lease_ms / 4,
        term: leader.raft.status().term,
    };
    let _ = outbox.try_send(Ok(answer(coordinator_message::Body::Welcome(welcome))));
    info!(node = %node, session = session.0, "agent session opened");
    let agent = AgentSession {
        leader: leader.clone(),
        node,
        session,
        stream: handle.stream,
        outbox,
        final_permit,
    };
    leader.wake.notify_one();
    Ok((agent, handle, answers))
}

/// A known, healthy node keeps its session, so a restart of its agent or a new leader needs no log
/// entry and no call to EC2.
fn find_session(state: &ClusterState, id: &NodeId, hello: &v1::Hello) -> Option<Session> {
    let node = state.nodes.get(id)?;
    let same = node.address == hello.address && node.agent_version == hello.agent_version;
    (same && node.is_live()).then_some(node.session)
}

fn is_terminating(leader: &Leader, group: &str, id: &NodeId) -> bool {
    let obs = leader.observations();
    // The call that terminates such an instance may be on its way to AWS.
    if groups::is_given_up(&leader.state(), &obs, id) {
        return true;
    }

    let group = obs.auto_scaling.get(group);
    let instance = group.and_then(|group| group.instances.get(id));
    instance.is_some_and(|instance| !instance.is_active())
}

async fn register(
    leader: &Leader,
    id: &NodeId,
    hello: &v1::Hello,
    instance: &Instance,
) -> Result<Session, Status> {
    let mut groups = leader.settings.user_data.groups.iter();
    let Some(own_group) = groups.find(|group| instance.group.as_ref() == Some(&group.name)) else {
        return Err(Status::permission_denied(format!("{id} is in no group of this cluster")));
    };
    // The leader may be completing its lifecycle hook already, so it must not get a slot.
    if !leader.state().nodes.contains_key(id) && is_terminating(leader, &own_group.name, id) {
        return Err(Status::permission_denied(format!("{id} is being terminated")));
    }

    let command = Command::RegisterNode {
        node: id.clone(),
        address: hello.address.clone(),
        zone: Zone(instance.zone.clone()),
        group: catalogue::group(own_group.group),
        instance_type: instance.kind.clone(),
        image: instance.image.clone(),
        memory_mib: hello.memory_mib,
        cpu_millis: hello.cpu_millis,
        agent_version: clip(&hello.agent_version, 40),
    };
    leader.sessions.mark_registering(id);
    match leader.propose(command).await {
        Ok(index) => Ok(Session(index)),
        Err(CommandError::Rejected(rejection)) => {
            Err(Status::permission_denied(rejection.to_string()))
        }
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

/// One agent's stream, after its welcome.
pub struct AgentSession {
    leader: Arc<Leader>,
    node: NodeId,
    session: Session,
    stream: u64,
    outbox: mpsc::Sender<Answer>,
    /// This reserves room for the final status, even if the outbox is full.
    final_permit: Mutex<Option<mpsc::OwnedPermit<Answer>>>,
}

impl AgentSession {
    async fn run(self, mut incoming: Streaming<v1::AgentMessage>, mut handle: SessionHandle) {
        // Watches only the leadership. The status changes with every log entry and would wake ten
        // thousand sessions each time.
        let mut leading = self.leader.raft.leading();
        let since = Instant::now();
        let mut bucket = TokenBucket::new(limits::MESSAGES, since.elapsed());
        while self.leader.leads() {
            tokio::select! {
                message = incoming.message() => {
                    let Ok(Some(message)) = message else { break };
                    if !bucket.take(since.elapsed()) {
                        self.end(Status::resource_exhausted("the agent sends too many messages"));
                        break;
                    }
                    if !self.take(message).await {
                        break;
                    }
                }
                changed = handle.desired.changed() => {
                    // The sender is dropped when a later stream has replaced this one.
                    if changed.is_err() {
                        break;
                    }
                    let desired = handle.desired.borrow_and_update().clone();
                    if let Some(desired) = desired
                        && !self.send(coordinator_message::Body::Desired(desired))
                    {
                        break;
                    }
                }
                Some(request) = handle.log_reads.recv() => {
                    if !self.send(coordinator_message::Body::ReadLog(request)) {
                        break;
                    }
                }
                _ = leading.changed() => break,
            }
        }
        if !self.leader.leads() {
            self.end(not_leader(&self.leader));
        }
        self.leader.sessions.close(&self.node, self.stream);
        self.leader.wake.notify_one();
        info!(node = %self.node, session = self.session.0, "agent session closed");
    }

    /// Handles one message completely before the next one. Returns false when the session is over.
    pub async fn take(&self, message: v1::AgentMessage) -> bool {
        match message.body {
            Some(Body::Heartbeat(heartbeat)) => self.handle_heartbeat(heartbeat).await,
            Some(Body::Released(released)) => self.handle_release(released).await,
            Some(Body::LogPart(part)) => {
                self.leader.sessions.log_part(&self.node, part);
                true
            }
            Some(Body::Hello(_)) | None => false,
        }
    }

    async fn handle_heartbeat(&self, heartbeat: v1::Heartbeat) -> bool {
        if heartbeat.slots.len() > limits::SLOTS {
            self.end(Status::invalid_argument(format!(
                "more than {} slots in one heartbeat",
                limits::SLOTS
            )));
            return false;
        }
        let notice = heartbeat.notice();
        let mut reports = BTreeMap::new();
        let mut pairs = Vec::new();
        for report in heartbeat.slots {
            let valid_slot = report.slot.as_ref().filter(|slot| role::is_name(&slot.role));
            let Some(slot) = valid_slot.and_then(|slot| SlotId::from_str(&slot.to_string()).ok())
            else {
                continue;
            };
            pairs.push((slot.clone(), Generation(report.generation)));
            reports.insert(slot, truncate_report(report));
        }
        fail_point!("agents::heartbeat");
        match self.leader.sessions.record_heartbeat(
            &self.node,
            self.stream,
            reports,
            heartbeat.measures,
        ) {
            HeartbeatResult::Replaced => return false,
            HeartbeatResult::Changed => self.leader.wake.notify_one(),
            HeartbeatResult::Unchanged => {}
        }
        self.leader.sessions.record_doubts(&self.node, parse_doubts(&heartbeat.doubts));
        if self.leader.sessions.record_notice(&self.node, notice) {
            self.leader.wake.notify_one();
        }
        // A quorum must confirm that this member still leads before any lease is renewed.
        let confirmed = self.leader.raft.read_index().await.is_ok();
        if !confirmed || !self.leader.sessions.acknowledge(&self.node, self.stream) {
            return self.leader.leads();
        }
        fail_point!("agents::confirmed");
        let state = self.leader.state();
        let is_live = state
            .nodes
            .get(&self.node)
            .is_some_and(|node| node.session == self.session && node.is_live());
        if !is_live {
            return false;
        }
        let renewed = pairs.iter().filter(|pair| is_granted(&state, &self.node, pair)).map(
            |(slot, generation)| v1::SlotGeneration {
                slot: Some(slot_ref(slot)),
                generation: generation.0,
            },
        );
        fail_point!("agents::acknowledge");
        self.send(coordinator_message::Body::Ack(v1::Ack {
            sequence: heartbeat.sequence,
            renewed: renewed.collect(),
        }))
    }

    async fn handle_release(&self, released: v1::Released) -> bool {
        fail_point!("agents::released", |_| true);
        let Some(pair) = released.slot else { return false };
        let Some(slot) =
            pair.slot.as_ref().and_then(|slot| SlotId::from_str(&slot.to_string()).ok())
        else {
            return false;
        };
        let generation = Generation(pair.generation);
        let state = self.leader.state();
        let is_held = is_granted(&state, &self.node, &(slot.clone(), generation));
        if is_held && state.slots[&slot].releasing {
            let command =
                Command::SlotReleased { slot: slot.clone(), generation, node: self.node.clone() };
            if let Err(error) = self.leader.propose(command).await {
                warn!(%slot, %error, "release not recorded; the agent repeats it");
            }
            self.leader.wake.notify_one();
        }
        true
    }

    /// Returns false if the agent does not read its answers.
    pub fn send(&self, body: coordinator_message::Body) -> bool {
        let sent = self.outbox.try_send(Ok(answer(body))).is_ok();
        if !sent {
            self.end(Status::resource_exhausted("the agent does not read its answers"));
        }
        sent
    }

    /// Ends the stream with `status`. Only the first call has an effect.
    fn end(&self, status: Status) {
        if let Some(permit) =
            self.final_permit.lock().unwrap_or_else(PoisonError::into_inner).take()
        {
            permit.send(Err(status));
        }
    }
}

/// Whether the state grants exactly this slot and generation to `node`, as a renewal requires.
fn is_granted(
    state: &ClusterState,
    node: &NodeId,
    (slot, generation): &(SlotId, Generation),
) -> bool {
    state
        .slots
        .get(slot)
        .is_some_and(|held| held.holder.as_ref() == Some(node) && held.generation == *generation)
}

fn clip(text: &str, characters: usize) -> String {
    text.chars().take(characters).collect()
}

/// Truncates the texts of a report, because they are stored, shown and compared.
fn truncate_report(mut report: v1::SlotObservation) -> v1::SlotObservation {
    report.message = clip(&report.message, limits::TEXT_CHARACTERS);
    if let Some(exit) = &mut report.last_exit {
        let lines = exit.log.lines().take(limits::EXIT_LOG_LINES);
        let lines: Vec<_> = lines.map(|line| clip(line, limits::TEXT_CHARACTERS)).collect();
        exit.log = lines.join("\n");
        if let Some(v1::exit::End::Signal(text) | v1::exit::End::NotStarted(text)) = &mut exit.end {
            *text = clip(text, limits::TEXT_CHARACTERS);
        }
    }
    let facts = std::mem::take(&mut report.facts).into_iter().collect::<BTreeMap<_, _>>();
    let short = |(name, value): (&String, &String)| {
        (clip(name, limits::FACT_NAME_CHARACTERS), clip(value, limits::FACT_VALUE_CHARACTERS))
    };
    report.facts = facts.iter().take(limits::FACTS).map(short).collect();
    report
}

fn answer(body: coordinator_message::Body) -> v1::CoordinatorMessage {
    v1::CoordinatorMessage { body: Some(body) }
}

#[cfg(test)]
mod tests {
    use vp_cluster::Slot;

    use super::*;

    #[test]
    fn what_a_report_says_is_cut_to_what_is_kept_and_shown() {
        let long = "ä".repeat(100_000);
        let facts = (0..1000).map(|number| (format!("{number}{long}"), long.clone())).collect();
        let report = truncate_report(v1::SlotObservation {
            message: long.clone(),
            facts,
            last_exit: Some(v1::Exit { log: "line\n".repeat(1000), ..v1::Exit::default() }),
            ..v1::SlotObservation::default()
        });
        assert_eq!(report.message.chars().count(), limits::TEXT_CHARACTERS);
        assert_eq!(report.last_exit.unwrap().log.lines().count(), limits::EXIT_LOG_LINES);
        assert_eq!(report.facts.len(), limits::FACTS);
        for (name, value) in &report.facts {
            assert_eq!(name.chars().count(), limits::FACT_NAME_CHARACTERS);
            assert_eq!(value.chars().count(), limits::FACT_VALUE_CHARACTERS);
        }
    }

    #[test]
    fn an_acknowledgement_names_only_what_the_state_grants_to_this_node_at_this_generation() {
        let slot = SlotId::new("driver", 1);
        let held =
            Slot { holder: Some("i-1".into()), generation: Generation(7), ..Slot::default() };
        let state =
            ClusterState { slots: [(slot.clone(), held)].into(), ..ClusterState::default() };
        let granted = |node: &str, generation| {
            is_granted(&state, &node.into(), &(slot.clone(), Generation(generation)))
        };
        assert!(granted("i-1", 7));
        assert!(!granted("i-1", 6) && !granted("i-1", 8) && !granted("i-2", 7));
        assert!(!is_granted(&state, &"i-1".into(), &(SlotId::new("driver", 2), Generation(7))));
    }
}
