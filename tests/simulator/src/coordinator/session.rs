//! The agents' sessions with a coordinator: `api::agents` with a simulated stream.

use std::sync::Arc;

use tokio::sync::mpsc;
use tonic::{Code, Status};
use vp_aws::ec2::{Instance, InstanceState};
use vp_cluster::{MemberId, NodeId};
use vp_coordinator::{api::agents::open_session, leader::Leader};
use vp_proto::v1::{AgentMessage, Hello, agent_message::Body, coordinator_message};

use crate::{
    agent::machine,
    network::{End, Machine, Packet, StreamId},
    world::World,
};

/// Serves one stream, as `AgentSession::run` does. Returns the last packet.
async fn serve(
    leader: Arc<Leader>,
    hello: Hello,
    instance: Option<Instance>,
    mut incoming: mpsc::UnboundedReceiver<Body>,
    send: impl Fn(Packet),
) -> Packet {
    let not_leader = || {
        let member = MemberId(leader.raft.status().leader);
        Packet::NotLeader(
            leader.state().coordinators.members.get(&member).map(|member| member.slot),
        )
    };
    if !leader.leads() {
        return not_leader();
    }
    let instance = async { instance.ok_or_else(|| Status::permission_denied("it does not run")) };
    let (session, mut handle, mut answers) = match open_session(&leader, &hello, instance).await {
        Ok(opened) => opened,
        Err(status) if status.code() == Code::PermissionDenied => return Packet::Refused,
        Err(_) => return Packet::Closed,
    };
    let mut leading = leader.raft.leading();
    while leader.leads() {
        tokio::select! {
            biased;
            Some(Ok(answer)) = answers.recv() => send(Packet::FromCoordinator(answer)),
            changed = handle.desired.changed() => {
                // A later stream of the agent may have replaced this one.
                if changed.is_err() {
                    break;
                }
                let desired = handle.desired.borrow_and_update().clone();
                let desired = desired.map(coordinator_message::Body::Desired);
                if desired.is_some_and(|desired| !session.send(desired)) {
                    break;
                }
            }
            body = incoming.recv() => {
                if body.is_none() || !session.take(AgentMessage { body }).await {
                    break;
                }
            }
            _ = leading.changed() => {}
        }
    }
    leader.sessions.close(&NodeId(hello.instance_id), handle.stream);
    leader.wake.notify_one();
    if leader.leads() { Packet::Closed } else { not_leader() }
}

impl World {
    pub fn coordinator_receives(&mut self, id: Machine, stream: StreamId, packet: Packet) {
        if let Packet::FromAgent(message) = &packet {
            self.note_signal(message);
            self.note_reports(message);
        }
        let Some(coordinator) = self.coordinators.get_mut(&id) else { return };
        let Some(process) = &mut coordinator.process else {
            // The kernel refuses the connection. Without power, nothing answers.
            if coordinator.has_power {
                self.send(stream, End::Agent, Packet::Closed);
            }
            return;
        };
        match packet {
            Packet::FromAgent(Body::Hello(hello)) => {
                let host = machine(&hello.instance_id).and_then(|machine| self.hosts.get(&machine));
                let instance = host
                    .and_then(|host| host.description(self.now))
                    .filter(|instance| instance.state == InstanceState::Running);
                let (messages, incoming) = mpsc::unbounded_channel();
                process.sessions.insert(stream, messages);
                let leader = process.leader.clone();
                let effects = process.effects.clone();
                let send = move |packet| {
                    effects.push(move |world| world.send(stream, End::Agent, packet));
                };
                process.tasks.spawn(async move {
                    send(serve(leader, hello, instance, incoming, &send).await);
                });
            }
            Packet::FromAgent(body) => {
                // The process may be a new one, which does not know the stream.
                let session = process.sessions.get(&stream);
                if session.is_none_or(|session| session.send(body).is_err()) {
                    self.send(stream, End::Agent, Packet::Closed);
                }
            }
            _ => drop(process.sessions.remove(&stream)),
        }
        self.run_coordinator(id);
    }
}
