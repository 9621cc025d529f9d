//! This instance's certificate: requested from the leader, stored on disk for the next start, and
//! renewed at half its lifetime or when a coordinator refuses it. The agent only measures the time
//! since it got the certificate, so a wrong clock cannot lock it out: the coordinators decide
//! whether a certificate is valid, and enrolment needs none.
//!
//! ```text
//! new key ──> request ──> Enroll at the leader ──> call back ──> certificate ──> disk, sessions
//! ```
//!
//! In the call back the agent proves that it has the key (`vp_pki::proof`).
//!
//! An open session keeps the certificate it started with.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};
use tonic::transport::Endpoint;
use vp_common::ports::ENROLMENT_PORT;
use vp_common::with_causes;
use vp_pki::proof::ChallengeResponder;
use vp_pki::request::KeyAndCsr;
use vp_pki::{Credentials, DialOptions, Name, tls};
use vp_proto::v1::EnrollRequest;
use vp_proto::v1::enrolment_client::EnrolmentClient;

use crate::call_error::CallError;
use crate::settings::Settings;

/// Timeout of the connection to a coordinator.
const REACH: Duration = Duration::from_secs(1);
/// Timeout of the coordinator's answer, which includes a call to EC2 and the call back.
const ANSWER: Duration = Duration::from_secs(8);
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// Shortest time between two enrolments, so that an agent does not enrol in a loop while one
/// coordinator refuses its certificates.
const BETWEEN: Duration = Duration::from_secs(5);
/// The age of a certificate from disk is unknown, so the agent renews it this soon after its start.
const AFTER_START: Duration = Duration::from_secs(30);

/// For `map_err`: says what failed.
fn failed<E: std::error::Error>(what: &str) -> impl FnOnce(E) -> CallError {
    move |error| CallError::Failed(format!("{what}: {}", with_causes(&error)))
}

pub struct Certificates {
    settings: Arc<Settings>,
    directory: PathBuf,
    /// The configuration of connections with the certificate.
    current: watch::Sender<Option<Arc<ClientConfig>>>,
    refused: Notify,
}

impl Certificates {
    /// Starts with the certificate from an earlier run, if there is one on disk.
    pub fn open(settings: Arc<Settings>) -> Self {
        let directory = settings.layout.agent().join("certificate");
        let is_trusted = |stored: &Credentials| {
            stored.roots().first().is_some_and(|signer| settings.roots.contains(signer))
        };
        let stored = Credentials::load(&directory).ok().filter(is_trusted);
        let current = stored.and_then(|stored| tls::client(&settings.roots, Some(&stored)).ok());
        Self { settings, directory, current: watch::Sender::new(current), refused: Notify::new() }
    }

    pub async fn ready(&self) -> Arc<ClientConfig> {
        let mut current = self.current.subscribe();
        loop {
            if let Some(tls) = current.borrow_and_update().clone() {
                return tls;
            }
            // Cannot fail, because `self` has the sender.
            let _ = current.changed().await;
        }
    }

    /// Reports that a coordinator refused the certificate of `tls`. Requests a new one, unless it
    /// was already replaced. Until then the old one is used, since other coordinators may accept
    /// it.
    pub fn refused(&self, tls: &Arc<ClientConfig>) {
        if self.current.borrow().as_ref().is_some_and(|current| Arc::ptr_eq(current, tls)) {
            self.refused.notify_one();
        }
    }

    /// Renews the certificate for ever.
    pub async fn run(&self) {
        let start = Instant::now();
        let stored = self.current.borrow().is_some();
        let mut due = start + if stored { AFTER_START } else { Duration::ZERO };
        let mut calm = start;
        let mut pause = SHORTEST_PAUSE;
        loop {
            tokio::select! {
                () = tokio::time::sleep_until(due) => {}
                () = self.refused.notified() => tokio::time::sleep_until(calm).await,
            }
            match self.enrol().await {
                Ok(lifetime) => {
                    pause = SHORTEST_PAUSE;
                    due = Instant::now() + lifetime / 2;
                    calm = Instant::now() + BETWEEN;
                }
                Err(error) => {
                    tracing::warn!(error = with_causes(&error), "no certificate yet");
                    due = Instant::now() + pause;
                    pause = (pause * 2).min(LONGEST_PAUSE);
                }
            }
        }
    }

    /// One enrolment: generates a key and asks every coordinator until one answers. Returns the
    /// lifetime of the certificate.
    async fn enrol(&self) -> Result<Duration, CallError> {
        let node = &self.settings.node;
        let fresh = KeyAndCsr::new(&Name::node(&self.settings.cluster, &node.instance_id))
            .map_err(failed("cannot generate a key"))?;
        // Addresses that may call back: the coordinators of the user data, and the leaders that
        // they name.
        let known: BTreeSet<_> = self.settings.coordinators.iter().map(SocketAddr::ip).collect();
        let callers = RefCell::new(known.clone());
        let answering = ChallengeResponder::bind(node.address, &fresh)
            .await
            .map_err(failed("the port of the call back is in use: does another agent run here?"))?;
        let mut targets = VecDeque::from_iter(known);
        let mut asked = BTreeSet::new();
        let asking = async {
            let mut last = CallError::Failed("no coordinator is known".to_owned());
            while let Some(target) = targets.pop_front() {
                asked.insert(target);
                match self.ask(target, &fresh).await {
                    // Asks the named leader next, unless it was asked already: outdated hints must
                    // not cause a loop.
                    Err(error @ CallError::Redirect(Some(leader))) => {
                        callers.borrow_mut().insert(leader.ip());
                        if !asked.contains(&leader.ip()) {
                            targets.retain(|target| *target != leader.ip());
                            targets.push_front(leader.ip());
                        }
                        last = error;
                    }
                    Err(error @ CallError::Refused(_)) => return Err(error),
                    Err(error) => last = error,
                    granted => return granted,
                }
            }
            Err(last)
        };
        tokio::select! {
            () = answering.run(|caller| callers.borrow().contains(&caller)) => {
                Err(CallError::Failed("the agent cannot answer call backs any more".to_owned()))
            }
            asked = asking => asked,
        }
    }

    async fn ask(&self, coordinator: IpAddr, fresh: &KeyAndCsr) -> Result<Duration, CallError> {
        let node = &self.settings.node;
        let to = SocketAddr::new(coordinator, ENROLMENT_PORT);
        let tls = tls::client(&self.settings.roots, None).map_err(failed("cannot set up TLS"))?;
        let way = DialOptions { to, from: Some(node.address), tls, within: REACH };
        let channel = vp_pki::dial(Endpoint::from_static("http://coordinator"), &way).await?;
        let request = EnrollRequest {
            cluster: self.settings.cluster.clone(),
            instance_id: node.instance_id.clone(),
            address: node.address.to_string(),
            certificate_request: fresh.der().to_vec(),
        };
        let answer = timeout(ANSWER, EnrolmentClient::new(channel).enroll(request)).await;
        let silent = |_| CallError::Failed(format!("no answer within {} s", ANSWER.as_secs()));
        let granted = answer.map_err(silent)??.into_inner();
        let credentials = fresh.granted(granted.certificates.into_iter().map(Into::into).collect());
        self.take(credentials).await?;
        tracing::info!(coordinator = %to, lifetime_s = granted.lifetime_s, "certificate received");
        Ok(Duration::from_secs(granted.lifetime_s.max(2)))
    }

    async fn take(&self, credentials: Credentials) -> Result<(), CallError> {
        let current = tls::client(&self.settings.roots, Some(&credentials))
            .map_err(failed("the certificate does not match the request"))?;
        self.current.send_replace(Some(current));
        let directory = self.directory.clone();
        // Saved on another thread, because this one sends the heartbeats. If saving fails, the next
        // start enrols again.
        let saved = tokio::task::spawn_blocking(move || credentials.save(&directory)).await;
        if let Ok(Err(error)) = saved {
            tracing::warn!(%error, "certificate not saved for the next start");
        }
        Ok(())
    }
}
