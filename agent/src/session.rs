//! The session with the leader, on a thread of its own so that a busy control loop never delays a
//! heartbeat. It finds the leader, authenticates with this instance's certificate, sends a
//! heartbeat every quarter of a lease, renews leases and watchdogs from the acknowledgements, and
//! passes on the desired sets. It never waits for a disk.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fail::fail_point;
use rustls::ClientConfig;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Endpoint;
use vp_common::with_causes;
use vp_pki::{DialError, DialOptions};
use vp_proto::MAX_MESSAGE_BYTES;
use vp_proto::v1::agents_client::AgentsClient;
use vp_proto::v1::{
    AgentMessage, CoordinatorMessage, Hello, ReadLog, Welcome, agent_message, coordinator_message,
};

use crate::call_error::CallError;
use crate::certificate::Certificates;
use crate::clock::Instant;
use crate::heartbeat::HeartbeatState;
use crate::lease::Renewal;
use crate::logs;
use crate::settings::Settings;
use crate::shared::Shared;
use crate::watchdog;

/// A handshake can take this long on an overloaded machine, however short the lease is.
const MIN_DIAL_TIMEOUT: Duration = Duration::from_millis(500);
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(5);

pub async fn run(settings: Arc<Settings>, shared: Arc<Shared>, certificates: Arc<Certificates>) {
    let session = Session { settings, shared, sequence: 0 };
    tokio::select! {
        () = certificates.run() => {}
        () = session.run(&certificates) => {}
    }
}

/// Shortens `pause` randomly by up to a half, so that agents do not synchronize.
fn jitter(pause: Duration) -> Duration {
    let random =
        Instant::now().0 ^ u64::from(std::process::id()).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let half = pause / 2;
    half + half.mul_f64((random >> 3 & 0xff) as f64 / 255.0)
}

struct Session {
    settings: Arc<Settings>,
    shared: Arc<Shared>,
    sequence: u64,
}

impl Session {
    async fn run(mut self, certificates: &Certificates) {
        let mut pause = SHORTEST_PAUSE;
        let mut hint = None;
        let mut next = 0;
        let mut failures = 0;
        loop {
            let count = self.settings.coordinators.len();
            let (target, hinted) = match hint.take() {
                Some(leader) => (leader, true),
                None => (self.settings.coordinators[next % count], false),
            };
            let before = self.sequence;
            let tls = certificates.ready().await;
            let Err(ended) = self.run_session(&tls, target).await;
            if let CallError::Certificate(_) | CallError::Dial(DialError::Refused { .. }) = ended {
                certificates.refused(&tls);
            }
            if self.sequence > before {
                // The session was accepted, so the backoff starts again.
                pause = SHORTEST_PAUSE;
                failures = 0;
            }
            failures += 1;
            let mut wait = None;
            match &ended {
                // Follows the redirect even to an address that is not in the user data, because the
                // leader may have joined later. Both coordinators have to authenticate with
                // certificates.
                CallError::Redirect(Some(leader)) if !hinted => {
                    hint = Some(*leader);
                    continue;
                }
                CallError::Refused(reason) => {
                    tracing::warn!(coordinator = %target, reason, "refused by a coordinator");
                    wait = Some(PAUSE_AFTER_REFUSAL);
                }
                error @ (CallError::Certificate(_)
                | CallError::Dial(
                    DialError::Refused { .. } | DialError::Untrusted { .. },
                )) => {
                    tracing::warn!(coordinator = %target, error = with_causes(error), "no session");
                }
                error => {
                    tracing::debug!(coordinator = %target, error = with_causes(error), "no session")
                }
            }
            next += 1;
            if wait.is_some() || failures % count == 0 {
                tokio::time::sleep(wait.unwrap_or_else(|| jitter(pause))).await;
                pause = (pause * 2).min(LONGEST_PAUSE);
            }
        }
    }

    async fn run_session(
        &mut self,
        tls: &Arc<ClientConfig>,
        target: SocketAddr,
    ) -> Result<Infallible, CallError> {
        fail_point!("session::connect");
        let lease = self.settings.lease;
        let patience = (lease / 2).max(Duration::from_millis(500));
        // These add up to half a lease, so that the agent notices a partition in time to connect
        // elsewhere. Heartbeats are more frequent, so normally no pings are sent.
        let ping_interval = lease * 3 / 10;
        let ping_timeout = lease / 5;
        let endpoint = Endpoint::from_static("http://coordinator")
            .http2_keep_alive_interval(ping_interval)
            .keep_alive_timeout(ping_timeout)
            .keep_alive_while_idle(true);
        let within = (lease / 4).max(MIN_DIAL_TIMEOUT);
        let from = Some(self.settings.node.address);
        let options = DialOptions { to: target, from, tls: tls.clone(), within };
        let channel = vp_pki::dial(endpoint, &options).await?;
        let mut client = AgentsClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let (to_leader, messages) = mpsc::channel(16);
        let hello = AgentMessage { body: Some(agent_message::Body::Hello(self.hello())) };
        to_leader.try_send(hello).map_err(|_| CallError::Failed("stream closed".into()))?;
        fail_point!("session::hello");
        let opened = timeout(patience, client.session(ReceiverStream::new(messages))).await;
        let mut answers = opened.map_err(|_| timed_out("answer", patience))??.into_inner();
        let first = timeout(patience, answers.message()).await;
        let first =
            first.map_err(|_| timed_out("welcome", patience))??.and_then(|first| first.body);
        let Some(coordinator_message::Body::Welcome(welcome)) = first else {
            return Err(CallError::Failed("the session did not begin with a welcome".into()));
        };
        tracing::info!(
            coordinator = %target, session = welcome.session, term = welcome.term,
            "session opened"
        );
        fail_point!("session::welcomed");
        self.shared.leases().new_session();
        let outcome = self.exchange_heartbeats(&welcome, &to_leader, &mut answers).await;
        tracing::info!(coordinator = %target, session = welcome.session, "session ended");
        outcome
    }

    async fn exchange_heartbeats(
        &mut self,
        welcome: &Welcome,
        to_leader: &mpsc::Sender<AgentMessage>,
        answers: &mut Streaming<CoordinatorMessage>,
    ) -> Result<Infallible, CallError> {
        let mut heartbeats = HeartbeatState::new(welcome, Instant::now());
        let shared = self.shared.clone();
        let mut ticks = tokio::time::interval(heartbeats.every());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                answer = answers.message() => match answer? {
                    Some(message) => self.handle_message(&mut heartbeats, message, to_leader),
                    None => return Err(CallError::Failed("closed by the coordinator".into())),
                },
                _ = ticks.tick() => {
                    if heartbeats.is_over(Instant::now()) {
                        return Err(timed_out("acknowledgement", heartbeats.patience()));
                    }
                    self.send_heartbeat(&mut heartbeats, to_leader);
                }
                () = shared.reported.notified() => {
                    if heartbeats.may_send_early(Instant::now()) {
                        self.send_heartbeat(&mut heartbeats, to_leader);
                    }
                }
            }
        }
    }

    /// If the channel is full, the heartbeat is dropped, because the next one repeats its content.
    fn send_heartbeat(
        &mut self,
        heartbeats: &mut HeartbeatState,
        to_leader: &mpsc::Sender<AgentMessage>,
    ) {
        fail_point!("session::heartbeat");
        self.sequence += 1;
        let bodies = heartbeats.build_heartbeat(self.sequence, &self.shared, Instant::now());
        fail_point!("session::before_it_leaves");
        for body in bodies {
            let _ = to_leader.try_send(AgentMessage { body: Some(body) });
        }
    }

    /// Reads on another thread, because a slow disk must not delay a heartbeat.
    fn read_log(&self, request: ReadLog, to_leader: &mpsc::Sender<AgentMessage>) {
        let settings = self.settings.clone();
        let to_leader = to_leader.clone();
        tokio::task::spawn_blocking(move || {
            let part = agent_message::Body::LogPart(logs::read(&settings, &request));
            let _ = to_leader.try_send(AgentMessage { body: Some(part) });
        });
    }

    fn handle_message(
        &mut self,
        heartbeats: &mut HeartbeatState,
        message: CoordinatorMessage,
        to_leader: &mpsc::Sender<AgentMessage>,
    ) {
        match message.body {
            Some(coordinator_message::Body::Ack(ack)) => {
                fail_point!("session::acknowledged");
                let renewals = heartbeats.handle_ack(&ack, &self.shared, Instant::now());
                fail_point!("session::renew_guards");
                let watchdogs = self.shared.report().watchdogs.clone();
                for Renewal { slot, generation, deadline } in renewals {
                    let run_dir = self.settings.layout.run_dir(&slot);
                    if !watchdogs.contains_key(&slot) {
                        // A role may wait for this lease.
                        self.shared.wake.notify_one();
                    } else if watchdogs[&slot] == generation
                        && let Err(error) = watchdog::renew(&run_dir, generation, deadline)
                    {
                        tracing::debug!(%slot, %error, "watchdog not renewed");
                    }
                }
            }
            Some(coordinator_message::Body::Desired(desired)) => {
                fail_point!("session::desired");
                self.shared.desired.send_replace(Some(Arc::new(desired)));
            }
            Some(coordinator_message::Body::ReadLog(request)) => self.read_log(request, to_leader),
            Some(coordinator_message::Body::Welcome(_)) | None => {}
        }
    }

    fn hello(&self) -> Hello {
        let node = &self.settings.node;
        Hello {
            cluster: self.settings.cluster.clone(),
            instance_id: node.instance_id.clone(),
            address: node.address.to_string(),
            agent_version: env!("CARGO_PKG_VERSION").into(),
            cpu_millis: node.vcpus * 1000,
            memory_mib: node.memory_mib,
        }
    }
}

fn timed_out(what: &str, patience: Duration) -> CallError {
    CallError::Failed(format!("no {what} within {} ms", patience.as_millis()))
}
