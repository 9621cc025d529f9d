//! A cluster for tests of its network interfaces: three real coordinators in a simulated region,
//! and agents that the test plays. The test decides what EC2 answers.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

use std::{
    net::{IpAddr, SocketAddr},
    sync::atomic::{AtomicU8, Ordering},
    time::{Duration, Instant},
};

use anyhow::Context;
use tempfile::TempDir;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Status, Streaming,
    transport::{Channel, Endpoint},
};
use vp_chaos::{
    coordinators::{CLUSTER, Coordinators, NODES_GROUP, Wanted, zone},
    region::{Instance, Region},
};
use vp_common::ports::ENROLMENT_PORT;
use vp_pki::{
    Credentials, DialError, DialOptions, Name, Rank, proof::ChallengeResponder, request::KeyAndCsr,
    tls,
};
use vp_proto::v1::{
    Ack, AgentMessage, Assignment, CoordinatorMessage, EnrollRequest, EnrollResponse, Heartbeat,
    Hello, SlotObservation, agent_message::Body, agents_client::AgentsClient, coordinator_message,
    enrolment_client::EnrolmentClient,
};
use vp_testkit::Network;

use crate::{operator::Operator, region::binaries, speed::check_limit, wait_until};

const PATIENCE: Duration = Duration::from_secs(60);
/// The cluster's lease.
const LEASE: Duration = Duration::from_secs(2);

/// Three coordinators, one of which leads, and an admin.
pub struct Cluster {
    pub coordinators: Coordinators,
    /// The coordinator that leads after the start.
    pub leader: SocketAddr,
    pub admin: Operator,
    pub region: Region,
    pub directory: TempDir,
    network: Network,
    agents: AtomicU8,
}

impl Cluster {
    /// Starts the coordinators and waits until one of them accepts agents. Every node gets a slot.
    pub async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let network = Network::take().unwrap();
        let mut region = Region::start(network.number()).await.unwrap();
        let program = binaries().join("vp-coordinator");
        let wanted = Wanted::idle(64);
        let coordinators =
            Coordinators::start(&program, &mut region, wanted, directory.path(), Vec::new())
                .await
                .unwrap();
        let admin = Operator::new(&region, &coordinators, Rank::Admin, directory.path()).unwrap();
        // The first reconcile round creates the services, and ends all earlier sessions.
        wait_until("the leader has reconciled", PATIENCE, || {
            Ok(admin.json(&["roles"])?["services"][0].is_object().then_some(()))
        })
        .unwrap();
        let leader = coordinators.address(coordinators.leader(PATIENCE).await.unwrap());
        Self { coordinators, leader, admin, region, directory, network, agents: AtomicU8::new(0) }
    }

    /// An address that no instance has.
    pub fn unused_address(&self, host: u8) -> IpAddr {
        self.network.address(66, host).into()
    }

    /// Connects to a coordinator from any address, with any certificate.
    pub async fn connect(
        &self,
        to: SocketAddr,
        from: IpAddr,
        own: Option<&Credentials>,
    ) -> Result<Channel, DialError> {
        let tls = tls::client(&[self.coordinators.root().hash()], own).unwrap();
        let way = DialOptions { to, from: Some(from), tls, within: PATIENCE };
        Box::pin(vp_pki::dial(Endpoint::from_static("http://coordinator"), &way)).await
    }

    /// Asks the leader for a certificate, from any address.
    pub async fn enroll(
        &self,
        from: IpAddr,
        request: EnrollRequest,
    ) -> Result<EnrollResponse, Status> {
        let port = SocketAddr::new(self.leader.ip(), ENROLMENT_PORT);
        let channel = self.connect(port, from, None).await;
        let channel = channel.map_err(|error| Status::from_error(error.into()))?;
        Ok(Box::pin(EnrolmentClient::new(channel).enroll(request)).await?.into_inner())
    }

    /// Opens a session with the leader from any address, with any certificate and hello.
    pub async fn open_session(
        &self,
        from: IpAddr,
        own: &Credentials,
        hello: Hello,
    ) -> Result<Session, Status> {
        let channel = self.connect(self.leader, from, Some(own)).await.unwrap();
        let (requests, messages) = mpsc::channel(4);
        requests.send(AgentMessage { body: Some(Body::Hello(hello)) }).await.unwrap();
        let answers = AgentsClient::new(channel).session(ReceiverStream::new(messages)).await?;
        let answers = answers.into_inner();
        Ok(Session { requests, answers, assignments: Vec::new(), sequence: 0 })
    }
}

/// An agent on an instance of its own.
pub struct Agent {
    pub id: String,
    pub address: IpAddr,
}

impl Agent {
    /// Launches an instance in the nodes' group.
    pub fn launch(cluster: &Cluster, id: &str) -> Self {
        let host = 21 + cluster.agents.fetch_add(1, Ordering::Relaxed);
        let address = IpAddr::from(cluster.network.address(1, host));
        let group = NODES_GROUP.to_owned();
        cluster.region.put(id, Instance { address, zone: zone(1), group, state: "running" });
        Self { id: id.to_owned(), address }
    }

    /// A new key with the request for the instance's certificate.
    pub fn key(&self) -> KeyAndCsr {
        KeyAndCsr::new(&Name::node(CLUSTER, &self.id)).unwrap()
    }

    pub fn enroll_request(&self, key: &KeyAndCsr) -> EnrollRequest {
        EnrollRequest {
            cluster: CLUSTER.to_owned(),
            instance_id: self.id.clone(),
            address: self.address.to_string(),
            certificate_request: key.der().to_vec(),
        }
    }

    /// Sends the request while the agent proves that it has `key`.
    pub async fn enroll_with(
        &self,
        cluster: &Cluster,
        key: &KeyAndCsr,
        request: EnrollRequest,
    ) -> Result<EnrollResponse, Status> {
        let responder = ChallengeResponder::bind(self.address, key).await.unwrap();
        tokio::select! {
            () = responder.run(|_| true) => unreachable!("it runs until it is dropped"),
            answer = cluster.enroll(self.address, request) => answer,
        }
    }

    /// Gets a certificate as an honest agent does.
    pub async fn enroll(&self, cluster: &Cluster) -> Credentials {
        let key = self.key();
        let granted = self.enroll_with(cluster, &key, self.enroll_request(&key)).await.unwrap();
        key.granted(granted.certificates.into_iter().map(Into::into).collect())
    }

    pub fn hello(&self) -> Hello {
        Hello {
            cluster: CLUSTER.to_owned(),
            instance_id: self.id.clone(),
            address: self.address.to_string(),
            agent_version: "test".to_owned(),
            cpu_millis: 2000,
            memory_mib: 2048,
        }
    }

    pub async fn open_session(&self, cluster: &Cluster, own: &Credentials) -> Session {
        cluster.open_session(self.address, own, self.hello()).await.unwrap()
    }
}

/// An open session with the leader.
pub struct Session {
    pub requests: mpsc::Sender<AgentMessage>,
    pub answers: Streaming<CoordinatorMessage>,
    /// The latest desired set.
    pub assignments: Vec<Assignment>,
    sequence: u64,
}

impl Session {
    /// The session of a new honest agent.
    pub async fn of_new_agent(cluster: &Cluster, id: &str) -> Self {
        let agent = Agent::launch(cluster, id);
        let own = agent.enroll(cluster).await;
        agent.open_session(cluster, &own).await
    }

    /// Sends a heartbeat after a short pause, and waits until the leader acknowledges it.
    pub async fn heartbeat(&mut self, slots: Vec<SlotObservation>) -> anyhow::Result<Ack> {
        sleep(Duration::from_millis(50)).await;
        self.sequence += 1;
        let heartbeat = Heartbeat { sequence: self.sequence, slots, ..Heartbeat::default() };
        self.requests.send(AgentMessage { body: Some(Body::Heartbeat(heartbeat)) }).await?;
        let acknowledged = async {
            loop {
                let message = self.answers.message().await?.context("the session was closed")?;
                match message.body {
                    Some(coordinator_message::Body::Desired(desired)) => {
                        self.assignments = desired.assignments;
                    }
                    Some(coordinator_message::Body::Ack(ack)) if ack.sequence == self.sequence => {
                        return anyhow::Ok(ack);
                    }
                    _ => {}
                }
            }
        };

        let sent = Instant::now();
        let ack = timeout(PATIENCE, acknowledged).await.context("no acknowledgement")??;
        check_limit("a heartbeat is acknowledged", sent.elapsed(), LEASE / 2)?;
        Ok(ack)
    }

    /// Sends heartbeats until `work` is done, so that the node keeps its lease on a slow host.
    pub async fn keep_alive_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let heartbeats = async {
            loop {
                self.heartbeat(Vec::new()).await.unwrap();
            }
        };
        tokio::select! {
            () = heartbeats => unreachable!("they go on until they are dropped"),
            result = work => result,
        }
    }

    /// Sends heartbeats until one fails, and returns why.
    pub async fn keep_alive(mut self) -> anyhow::Error {
        loop {
            if let Err(error) = self.heartbeat(Vec::new()).await {
                return error;
            }
        }
    }
}
