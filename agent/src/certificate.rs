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

const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The coordinator needs time for a call to EC2 and for the call back.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// This keeps an agent from enrolling in a loop while one coordinator refuses its certificates.
const MIN_ENROLMENT_INTERVAL: Duration = Duration::from_secs(5);
/// The age of a certificate from disk is unknown, so the agent renews it this soon after its start.
const FIRST_RENEWAL_DELAY: Duration = Duration::from_secs(30);

/// Returns a closure for `map_err` that says what has failed.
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
            // This cannot fail, because `self` has the sender.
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
        let mut due = start + if stored { FIRST_RENEWAL_DELAY } else { Duration::ZERO };
        let mut earliest_retry = start;
        let mut pause = SHORTEST_PAUSE;
        loop {
            tokio::select! {
                () = tokio::time::sleep_until(due) => {}
                () = self.refused.notified() => tokio::time::sleep_until(earliest_retry).await,
            }
            match self.enrol().await {
                Ok(lifetime) => {
                    pause = SHORTEST_PAUSE;
                    due = Instant::now() + lifetime / 2;
                    earliest_retry = Instant::now() + MIN_ENROLMENT_INTERVAL;
                }
                Err(error) => {
                    tracing::warn!(error = with_causes(&error), "no certificate yet");
                    due = Instant::now() + pause;
                    pause = (pause * 2).min(LONGEST_PAUSE);
                }
            }
        }
    }

    /// Asks the coordinators in turn to certify a new key, and returns the certificate's lifetime.
    async fn enrol(&self) -> Result<Duration, CallError> {
        let node = &self.settings.node;
        let new_key = KeyAndCsr::new(&Name::node(&self.settings.cluster, &node.instance_id))
            .map_err(failed("cannot generate a key"))?;
        // Only the coordinators of the user data, and the leaders that they name, may call back.
        let known: BTreeSet<_> = self.settings.coordinators.iter().map(SocketAddr::ip).collect();
        let callers = RefCell::new(known.clone());
        let responder = ChallengeResponder::bind(node.address, &new_key)
            .await
            .map_err(failed("the port of the call back is in use: does another agent run here?"))?;
        let mut targets = VecDeque::from_iter(known);
        let mut asked = BTreeSet::new();
        let asking = async {
            let mut last_error = CallError::Failed("no coordinator is known".to_owned());
            while let Some(target) = targets.pop_front() {
                asked.insert(target);
                match self.request_certificate(target, &new_key).await {
                    // No leader is asked twice, because outdated hints must not cause a loop.
                    Err(error @ CallError::Redirect(Some(leader))) => {
                        callers.borrow_mut().insert(leader.ip());
                        if !asked.contains(&leader.ip()) {
                            targets.retain(|target| *target != leader.ip());
                            targets.push_front(leader.ip());
                        }
                        last_error = error;
                    }
                    Err(error @ CallError::Refused(_)) => return Err(error),
                    Err(error) => last_error = error,
                    granted => return granted,
                }
            }
            Err(last_error)
        };
        tokio::select! {
            () = responder.run(|caller| callers.borrow().contains(&caller)) => {
                Err(CallError::Failed("the agent cannot answer call backs any more".to_owned()))
            }
            asked = asking => asked,
        }
    }

    async fn request_certificate(
        &self,
        coordinator: IpAddr,
        new_key: &KeyAndCsr,
    ) -> Result<Duration, CallError> {
        let node = &self.settings.node;
        let to = SocketAddr::new(coordinator, ENROLMENT_PORT);
        let tls = tls::client(&self.settings.roots, None).map_err(failed("cannot set up TLS"))?;
        let options = DialOptions { to, from: Some(node.address), tls, within: DIAL_TIMEOUT };
        let channel = vp_pki::dial(Endpoint::from_static("http://coordinator"), &options).await?;
        let request = EnrollRequest {
            cluster: self.settings.cluster.clone(),
            instance_id: node.instance_id.clone(),
            address: node.address.to_string(),
            certificate_request: new_key.der().to_vec(),
        };
        let answer = timeout(RESPONSE_TIMEOUT, EnrolmentClient::new(channel).enroll(request)).await;
        let timed_out =
            |_| CallError::Failed(format!("no answer within {} s", RESPONSE_TIMEOUT.as_secs()));
        let granted = answer.map_err(timed_out)??.into_inner();
        let credentials =
            new_key.granted(granted.certificates.into_iter().map(Into::into).collect());
        self.install(credentials).await?;
        tracing::info!(coordinator = %to, lifetime_s = granted.lifetime_s, "certificate received");
        Ok(Duration::from_secs(granted.lifetime_s.max(2)))
    }

    async fn install(&self, credentials: Credentials) -> Result<(), CallError> {
        let current = tls::client(&self.settings.roots, Some(&credentials))
            .map_err(failed("the certificate does not match the request"))?;
        self.current.send_replace(Some(current));
        let directory = self.directory.clone();
        // It is saved on another thread, because this one sends the heartbeats. If saving fails,
        // the next start enrols again.
        let saved = tokio::task::spawn_blocking(move || credentials.save(&directory)).await;
        if let Ok(Err(error)) = saved {
            tracing::warn!(%error, "certificate not saved for the next start");
        }
        Ok(())
    }
}
