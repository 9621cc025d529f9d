//! One instance with the real agent binary, and a coordinator that the test controls.

mod archive;
mod enrolment;
pub mod hardship;

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::Command,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use axum::http::{StatusCode, Uri};
use rustls::ServerConfig;
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    runtime::{self, Runtime},
    sync::{mpsc, watch},
    task::JoinHandle,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Request, Response, Status, Streaming,
    transport::{Server, server::Router},
};
use vp_common::ports::{COORDINATOR_PORT, ENROLMENT_PORT};
use vp_pki::{Authority, Bounds, Listener, tls};
use vp_proto::{
    LEADER_KEY,
    v1::{
        agents_server::{Agents, AgentsServer},
        coordinator_message::Body,
        enrolment_server::EnrolmentServer,
        log_archive_server::LogArchiveServer,
        *,
    },
};
use vp_testkit::{
    processes::{Signal, command_line, of_slots},
    program::Program,
    proxy::Proxy,
};

use enrolment::Enroller;

pub const CLUSTER: &str = "t";
pub const INSTANCE: &str = "i-0test";
/// The agent derives its timeouts from the lease. With a shorter one it loses sessions on a busy
/// machine, and cannot restart before the lease ends.
const LEASE_MS: u64 = 4000;

/// Host numbers of the coordinators in the user data. Only the last one leads, and only it runs in
/// most tests.
const COORDINATORS: [u8; 3] = [11, 12, LEADER];
const LEADER: u8 = 13;
/// Where the leader serves agents, behind a proxy.
const BEHIND: u8 = 113;
const AGENT: u8 = 20;

/// Appends to the file that its probe reads, so that the probe never finds it truncated. It has a
/// child in its session, and another one in a session of its own.
pub const SOLID: &str = r#"summary: Keeps a file fresh.
fencing: exclusive
fenced_sinks: true
command: [sh, -c, "sleep 4001 & setsid sleep 4002 &
  while :; do echo \"beat=$VP_GENERATION\" >> {{ run_dir }}/beat; sleep 0.1; done"]
stop: {signal: TERM, timeout_ms: 1000}
probe:
  every_ms: 50
  file: {path: "{{ run_dir }}/beat", max_age_ms: 3000, expect: "beat=(?<beat>[0-9]+)"}
"#;

/// The same role without a lease.
pub fn quorum() -> String {
    SOLID.replace("exclusive", "quorum").replace("fenced_sinks: true\n", "")
}

/// What the agent has reported.
#[derive(Default)]
pub struct Reports {
    /// One for each session.
    pub hellos: Vec<Hello>,
    pub heartbeats: u64,
    pub notice: i32,
    pub slots: BTreeMap<String, SlotObservation>,
    pub measures: NodeMeasures,
    pub released: Vec<(String, u64)>,
}

#[derive(Clone, Default)]
pub struct Coordinator {
    pub archive: Arc<archive::Archive>,
    reports: Arc<Mutex<Reports>>,
    desired: watch::Sender<Desired>,
    is_silent: Arc<AtomicBool>,
    /// A follower names the leader and refuses sessions.
    leader: Option<SocketAddr>,
}

#[tonic::async_trait]
impl Agents for Coordinator {
    type SessionStream = ReceiverStream<Result<CoordinatorMessage, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let mut incoming = request.into_inner();
        let first = incoming.message().await?.and_then(|message| message.body);
        let Some(agent_message::Body::Hello(hello)) = first else {
            return Err(Status::invalid_argument("hello first"));
        };
        self.reports().hellos.push(hello);
        if let Some(leader) = self.leader {
            let mut status = Status::failed_precondition("not the leader");
            status.metadata_mut().insert(LEADER_KEY, leader.to_string().parse().unwrap());
            return Err(status);
        }
        let (answers, outgoing) = mpsc::channel(64);
        tokio::spawn(self.clone().serve(incoming, answers));
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }
}

impl Coordinator {
    /// Ends with the session.
    async fn serve(
        self,
        mut incoming: Streaming<AgentMessage>,
        answers: mpsc::Sender<Result<CoordinatorMessage, Status>>,
    ) -> Option<()> {
        let send = |body| answers.send(Ok(CoordinatorMessage { body: Some(body) }));
        let welcome =
            Welcome { session: 1, lease_ms: LEASE_MS, heartbeat_ms: LEASE_MS / 4, term: 1 };
        send(Body::Welcome(welcome)).await.ok()?;
        let mut desired = self.desired.subscribe();
        desired.mark_changed();
        loop {
            tokio::select! {
                _ = desired.changed() => {
                    let set = desired.borrow_and_update().clone();
                    if set.revision > 0 {
                        send(Body::Desired(set)).await.ok()?;
                    }
                }
                message = incoming.message() => {
                    if let Some(ack) = self.receive(message.ok()??) {
                        send(Body::Ack(ack)).await.ok()?;
                    }
                }
            }
        }
    }

    fn receive(&self, message: AgentMessage) -> Option<Ack> {
        let mut reports = self.reports();
        match message.body? {
            agent_message::Body::Heartbeat(heartbeat) => {
                let pair = |report: &SlotObservation| SlotGeneration {
                    slot: report.slot.clone(),
                    generation: report.generation,
                };
                let renewed = heartbeat.slots.iter().map(pair).collect();
                let named =
                    |report: SlotObservation| (report.slot.as_ref().unwrap().to_string(), report);
                reports.heartbeats += 1;
                reports.notice = heartbeat.notice;
                reports.slots = heartbeat.slots.into_iter().map(named).collect();
                reports.measures = heartbeat.measures.unwrap();
                let is_silent = self.is_silent.load(Relaxed);
                (!is_silent).then_some(Ack { sequence: heartbeat.sequence, renewed })
            }
            agent_message::Body::Released(released) => {
                let pair = released.slot.unwrap();
                reports.released.push((pair.slot.unwrap().to_string(), pair.generation));
                None
            }
            agent_message::Body::Hello(_) | agent_message::Body::LogPart(_) => None,
        }
    }

    pub fn reports(&self) -> MutexGuard<'_, Reports> {
        self.reports.lock().unwrap()
    }

    /// Whether heartbeats are acknowledged from now on.
    pub fn acknowledge(&self, yes: bool) {
        self.is_silent.store(!yes, Relaxed);
    }
}

/// Its processes are killed when it is dropped.
pub struct Node {
    pub coordinator: Coordinator,
    pub enroller: Arc<Enroller>,
    /// Between the agent and the leader.
    pub proxy: Proxy,
    /// The binary of the next agent, and additional environment variables.
    pub program: PathBuf,
    pub environment: Vec<(&'static str, PathBuf)>,
    directory: TempDir,
    subnet: u8,
    runtime: Runtime,
    leader: Option<JoinHandle<()>>,
    agent: Option<Program>,
    revision: u64,
}

impl Node {
    /// With roles as name and `role.yaml`.
    pub fn new(roles: &[(&str, &str)]) -> Self {
        let mut node = Self::without_agent(roles);
        node.start_agent();
        node
    }

    /// The agent is not started yet.
    pub fn without_agent(roles: &[(&str, &str)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        for (name, yaml) in roles {
            let role = directory.path().join("image/roles").join(name);
            fs::create_dir_all(&role).unwrap();
            fs::write(role.join("role.yaml"), yaml).unwrap();
        }
        for path in ["root", "volumes", "image/roles"] {
            fs::create_dir_all(directory.path().join(path)).unwrap();
        }
        let runtime =
            runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let subnet = vp_testkit::next_subnet();
        let at = |host| SocketAddr::from((vp_testkit::address(subnet, host), COORDINATOR_PORT));
        let mut node = Self {
            coordinator: Coordinator::default(),
            enroller: Arc::new(Enroller {
                authority: Authority::create(CLUSTER).unwrap(),
                address: at(LEADER).ip(),
                issued: AtomicU64::new(0),
                lifetime_s: AtomicU64::new(3600),
                age_s: AtomicU64::new(0),
            }),
            proxy: runtime.block_on(Proxy::start(at(LEADER), at(BEHIND))).unwrap(),
            program: env!("CARGO_BIN_EXE_vp-agent").into(),
            environment: Vec::new(),
            directory,
            subnet,
            runtime,
            leader: None,
            agent: None,
            revision: 0,
        };
        node.serve_metadata();
        node.serve_enrolment();
        node.start_coordinator();
        node
    }

    fn address_of(&self, host: u8) -> Ipv4Addr {
        vp_testkit::address(self.subnet, host)
    }

    pub fn address(&self) -> Ipv4Addr {
        self.address_of(AGENT)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn serve_metadata(&self) {
        let coordinators = COORDINATORS.map(|host| {
            format!("{{id: {host}, address: {}, zone: a, group: c}}", self.address_of(host))
        });
        let user_data = format!(
            "cluster: {CLUSTER}\nrun: agent\ngroups: []\ncoordinators: [{}]\nlease_ms: {LEASE_MS}\n\
             aws: {{region: us-east-1, endpoint_url: 'http://a', s3_endpoint_url: 'http://b'}}\n\
             buckets: {{uploads: u, results: r, cluster: c}}\n\
             trust: {{root_sha256: '{}', from_next_release: true}}\n",
            coordinators.join(", "),
            self.enroller.authority.hash()
        );
        let values = BTreeMap::from([
            ("/latest/api/token", "token".to_owned()),
            ("/latest/meta-data/local-ipv4", self.address().to_string()),
            ("/latest/meta-data/instance-id", INSTANCE.to_owned()),
            ("/latest/meta-data/placement/availability-zone", "us-east-1a".to_owned()),
            ("/latest/meta-data/instance-type", "t3.small".to_owned()),
            ("/latest/user-data", user_data),
            ("/latest/meta-data/events/recommendations/rebalance", "{}".to_owned()),
        ]);
        let answer = move |path: Uri| {
            std::future::ready(values.get(path.path()).cloned().ok_or(StatusCode::NOT_FOUND))
        };
        let router = axum::Router::new().fallback(answer);
        let listener = self.runtime.block_on(TcpListener::bind((self.address(), 1338))).unwrap();
        self.runtime.spawn(async move { axum::serve(listener, router).await.unwrap() });
    }

    /// Serves a port of a coordinator until the task is aborted.
    fn serve(&self, at: SocketAddr, tls: Arc<ServerConfig>, service: Router) -> JoinHandle<()> {
        const BOUNDS: Bounds = Bounds {
            handshake: Duration::from_secs(5),
            first_request: Duration::from_secs(60),
            life: None,
            handshakes: 64,
            handshakes_per_address: 64,
            connections: 64,
            connections_per_address: 64,
        };
        let _context = self.runtime.enter();
        // A coordinator that was stopped closes its port a little later.
        let listener =
            self.eventually("a free port", || Listener::bind(at, tls.clone(), BOUNDS).ok());
        let connections = listener.incoming().unwrap();
        self.runtime.spawn(async move { service.serve_with_incoming(connections).await.unwrap() })
    }

    fn serve_agents(&self, host: u8, coordinator: &Coordinator) -> JoinHandle<()> {
        let authority = &self.enroller.authority;
        let own = authority.coordinator(1).unwrap();
        let tls = tls::members_only(authority, &own).unwrap();
        let service = Server::builder()
            .add_service(AgentsServer::new(coordinator.clone()))
            .add_service(LogArchiveServer::new(coordinator.clone()));
        self.serve((self.address_of(host), COORDINATOR_PORT).into(), tls, service)
    }

    fn serve_enrolment(&self) {
        let tls = tls::anybody(&self.enroller.authority.coordinator(1).unwrap()).unwrap();
        let service = EnrolmentServer::from_arc(self.enroller.clone());
        let at = SocketAddr::from((self.address_of(LEADER), ENROLMENT_PORT));
        self.serve(at, tls, Server::builder().add_service(service));
    }

    /// Starts the leader, which acknowledges heartbeats.
    pub fn start_coordinator(&mut self) {
        self.coordinator.acknowledge(true);
        self.leader = Some(self.serve_agents(BEHIND, &self.coordinator));
    }

    pub fn stop_coordinator(&mut self) {
        self.leader.take().unwrap().abort();
        self.coordinator.acknowledge(false);
    }

    /// Starts the other two coordinators, which follow.
    pub fn start_followers(&self) -> [Coordinator; 2] {
        [COORDINATORS[0], COORDINATORS[1]].map(|host| {
            let leader = Some((self.address_of(LEADER), COORDINATOR_PORT).into());
            let follower = Coordinator { leader, ..Coordinator::default() };
            self.serve_agents(host, &follower);
            follower
        })
    }

    pub fn start_agent(&mut self) {
        let mut command = Command::new(&self.program);
        command
            .env("VP_INSTANCE_ROOT", self.path("root"))
            .env("VP_VOLUMES", self.path("volumes"))
            .env("VP_IMAGE", self.path("image"))
            .env("VP_COMPONENTS", self.path("components"))
            .env("AWS_EC2_METADATA_SERVICE_ENDPOINT", format!("http://{}:1338", self.address()))
            .env("VP_LOG", "debug,h2=info,hyper=info,hyper_util=info,reqwest=info")
            .envs(self.environment.clone());
        self.agent = Some(Program::start(command, &self.path("agent.log")).unwrap());
    }

    pub fn agent_pid(&self) -> i32 {
        self.agent.as_ref().unwrap().pid().as_raw()
    }

    pub fn kill_agent(&mut self) {
        self.agent = None;
    }

    /// Stops the agent as systemd does.
    pub fn stop_agent(&mut self) {
        let mut agent = self.agent.take().unwrap();
        agent.signal(Signal::SIGTERM);
        let status = self.eventually("the agent has ended", || agent.ended());
        assert_eq!(status, "exit status: 0");
    }

    pub fn sessions(&self) -> usize {
        self.coordinator.reports().hellos.len()
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.path("agent.log")).unwrap_or_default()
    }

    /// Publishes the node's whole desired set under the next revision.
    pub fn want(&mut self, assignments: Vec<Assignment>) {
        self.want_at(self.revision + 1, assignments);
    }

    pub fn want_at(&mut self, revision: u64, assignments: Vec<Assignment>) {
        let member = |assignment: &Assignment| Member {
            slot: assignment.slot.clone(),
            address: self.address().to_string(),
            ..Member::default()
        };
        let members = assignments.iter().map(member).collect();
        let desired = Desired { term: 1, revision, assignments, members };
        self.coordinator.desired.send_replace(desired);
        self.revision = revision;
    }

    pub fn observation(&self, slot: &str) -> Option<SlotObservation> {
        self.coordinator.reports().slots.get(slot).cloned()
    }

    /// Waits until the agent reports the slot in a phase.
    pub fn reported(&self, slot: &str, phase: Phase) -> SlotObservation {
        self.eventually(&format!("{slot} is {phase:?}"), || {
            self.observation(slot).filter(|report| report.phase() == phase)
        })
    }

    /// Waits until the slot is healthy in another process than `before`.
    pub fn restarted(&self, slot: &str, before: i32) -> SlotObservation {
        self.eventually(&format!("{slot} runs again"), || {
            let report = self.observation(slot)?;
            (report.phase() == Phase::Healthy && report.pid != before).then_some(report)
        })
    }

    /// Live processes of a slot whose command line contains `text`.
    pub fn processes(&self, slot: &str, text: &str) -> Vec<i32> {
        let pids =
            of_slots(&self.path("root/slots").join(slot)).into_iter().map(|process| process.pid);
        pids.filter(|pid| command_line(*pid).contains(text)).collect()
    }

    /// The shell that runs an exclusive role. Its children have the same command line until they
    /// execute their own, so only the parent identifies it.
    pub fn shell_under(&self, slot: &str, watchdog: i32) -> i32 {
        let is_child = |pid: &i32| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            status.contains(&format!("PPid:\t{watchdog}\n"))
        };
        self.processes(slot, "while").into_iter().find(is_child).unwrap()
    }

    /// Waits until no process of an exclusive slot is left. `since`: the last possible
    /// acknowledgement.
    pub fn dies_by_its_lease(&self, slot: &str, since: Instant) {
        let limit = LEASE_AND_MARGIN.saturating_sub(since.elapsed());
        self.within(limit, "all processes have ended", || {
            self.processes(slot, "").is_empty().then_some(())
        });
    }

    /// Waits until a lease from now has certainly ended.
    pub fn outlive_a_lease(&self) {
        let begun = Instant::now();
        self.eventually("a lease", || (begun.elapsed() > LEASE_AND_MARGIN).then_some(()));
    }

    pub fn eventually<T>(&self, what: &str, condition: impl FnMut() -> Option<T>) -> T {
        self.within(Duration::from_secs(60), what, condition)
    }

    /// Waits until `condition` returns a value; fails with the agent's log.
    pub fn within<T>(
        &self,
        limit: Duration,
        what: &str,
        mut condition: impl FnMut() -> Option<T>,
    ) -> T {
        let deadline = Instant::now() + limit;
        loop {
            // The clock is read first, so that a delay of the test is not blamed on the agent.
            let is_in_time = Instant::now() <= deadline;
            if let Some(value) = condition() {
                return value;
            }
            assert!(is_in_time, "not within {limit:?}: {what}\n{}", self.log());
            thread::sleep(Duration::from_millis(50));
        }
    }
}

/// A lease, the watchdog's own time, and delays on two busy cores.
pub const LEASE_AND_MARGIN: Duration = Duration::from_millis(LEASE_MS + 700);

pub fn assignment(role: &str, generation: u64, fencing: &str) -> Assignment {
    Assignment {
        slot: Some(SlotRef { role: role.to_owned(), index: 1 }),
        generation,
        member_id: 1,
        start: true,
        fencing: vp_proto::v1::Fencing::from_str_name(&format!(
            "FENCING_{}",
            fencing.to_uppercase()
        ))
        .unwrap()
        .into(),
        ..Assignment::default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill_agent();
        // Watchdogs end their roles first.
        loop {
            let left = of_slots(&self.path("root/slots"));
            if left.is_empty() {
                return;
            }
            for process in left {
                let _ = process.signal(Signal::SIGKILL);
            }
        }
    }
}
