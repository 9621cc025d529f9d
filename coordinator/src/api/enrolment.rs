//! Gives instances their certificate: verifies an instance's claim, calls the instance back to
//! check that it has the key, and issues the certificate.
//!
//! ```text
//! Enroll -> request (signed with its own key, names this instance) -> source address -> EC2
//!        -> call back -> still leading? -> certificate
//! ```
//!
//! Cheap checks come first, and each address causes only a few calls to EC2. See
//! docs/internals/trust.md.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};
use tracing::{debug, info, warn};
use vp_cluster::{EventKind, ExternalText, JoinRefusal, NodeId};
use vp_pki::{Caller, Name, Request as CertificateRequest, proof};
use vp_proto::v1::{self, enrolment_server::Enrolment};

use super::{Reply, identity::Verifier, limits, not_leader, refused};
use crate::{leader::Leader, trust::Trust};

pub struct EnrolmentApi {
    pub leader: Arc<Leader>,
    trust: Arc<Trust>,
    pub verifier: Verifier,
    permits: Semaphore,
    /// Limits how often each address may enrol.
    enroll_limiter: limits::RateLimiter<IpAddr>,
    /// Limits how many refusals are recorded as events.
    refusal_limiter: Mutex<limits::TokenBucket>,
    since: Instant,
}

#[tonic::async_trait]
impl Enrolment for EnrolmentApi {
    async fn enroll(&self, request: Request<v1::EnrollRequest>) -> Reply<v1::EnrollResponse> {
        if !self.leader.leads() {
            return Err(not_leader(&self.leader));
        }
        let caller = request.extensions().get::<Caller>().cloned();
        let claim = request.into_inner();
        let overloaded =
            || Status::resource_exhausted("too many enrolments in progress: try again");
        let _permit = self.permits.try_acquire().map_err(|_| overloaded())?;
        match self.authorize(&claim, caller.as_ref()).await {
            Ok((csr, address)) => {
                self.grant(&claim.instance_id, &csr, address).await.map(Response::new)
            }
            Err(refusal @ JoinRefusal::TryLater { .. }) => Err(refused(refusal)),
            Err(refusal) => {
                self.record_refusal(&claim.instance_id, &refusal).await;
                Err(refused(refusal))
            }
        }
    }
}

impl EnrolmentApi {
    pub fn new(leader: Arc<Leader>, trust: Arc<Trust>, verifier: Verifier) -> Self {
        Self {
            leader,
            trust,
            verifier,
            permits: Semaphore::new(limits::ENROLMENTS_AT_ONCE),
            enroll_limiter: limits::RateLimiter::new(limits::ENROLMENTS),
            refusal_limiter: Mutex::new(limits::TokenBucket::new(
                limits::UNAUTHENTICATED_REFUSALS,
                Duration::ZERO,
            )),
            since: Instant::now(),
        }
    }

    async fn authorize(
        &self,
        claim: &v1::EnrollRequest,
        caller: Option<&Caller>,
    ) -> Result<(CertificateRequest, IpAddr), JoinRefusal> {
        let csr = CertificateRequest::read(&claim.certificate_request);
        let csr = csr.map_err(|error| JoinRefusal::BadCertificateRequest {
            error: ExternalText::new(error),
        })?;
        if csr.name != Name::node(&self.leader.settings.user_data.cluster, &claim.instance_id) {
            return Err(JoinRefusal::OtherName {
                requested: ExternalText::new(&csr.name),
                claim: ExternalText::new(&claim.instance_id),
            });
        }
        self.verifier.verify_cluster(&claim.cluster)?;
        // In a VPC an instance cannot send from the address of another.
        let Some(caller) = caller.filter(|caller| claim.address.parse() == Ok(caller.from)) else {
            return Err(JoinRefusal::OtherSource {
                from: caller.map(|caller| caller.from.to_string()).unwrap_or_default(),
                address: ExternalText::new(&claim.address),
            });
        };
        let address = caller.from;
        // The next steps call EC2 and the instance. The limit is not for the instance's id, because
        // any caller can claim that.
        if !self.enroll_limiter.take(&address) {
            return Err(JoinRefusal::TryLater {
                error: ExternalText::new("this address enrols too often"),
            });
        }
        // The connection no longer counts as unauthenticated while the slow steps run.
        caller.mark_authorized();
        self.verifier.look_up(&claim.instance_id, &claim.address).await?;
        let proved =
            proof::ask(address, self.trust.address(), csr.public_key(), limits::CALL_BACK).await;
        proved.map_err(|error| JoinRefusal::NotProved { error: ExternalText::new(error) })?;
        Ok((csr, address))
    }

    async fn grant(
        &self,
        instance_id: &str,
        csr: &CertificateRequest,
        address: IpAddr,
    ) -> Result<v1::EnrollResponse, Status> {
        // A leader that was replaced meanwhile would issue a serial older than its successor's,
        // which everybody would refuse.
        let term = self.leader.raft.status().term;
        self.leader.raft.read_index().await.map_err(|_| not_leader(&self.leader))?;
        if self.leader.raft.status().term != term {
            return Err(not_leader(&self.leader));
        }
        let serial = self.leader.certificates.issue(&NodeId(instance_id.to_owned()), term);
        let lifetime_s = self.leader.settings.user_data.trust.certificate_lifetime_s;
        let now_s = vp_common::clock::unix_ms() / 1000;
        let chain =
            self.trust.authority.node(csr, address, serial, now_s, Duration::from_secs(lifetime_s));
        let chain = chain.map_err(|error| Status::internal(error.to_string()))?;
        self.leader.certificates.record_expiry(instance_id.into(), now_s + lifetime_s);
        info!(node = instance_id, %serial, "certificate issued");
        Ok(v1::EnrollResponse {
            certificates: chain.iter().map(|certificate| certificate.to_vec()).collect(),
            lifetime_s,
        })
    }

    /// Records a refusal as an event, unless one of the latest events is a refusal of the same
    /// instance. The rate is limited because anybody can cause refusals.
    async fn record_refusal(&self, instance_id: &str, refusal: &JoinRefusal) {
        let subject: String = instance_id.chars().take(40).collect();
        let state = self.leader.state();
        let repeated = state.events.iter().rev().take(20).any(|event| {
            matches!(event.kind, EventKind::JoinRefused(_)) && event.subject == subject
        });
        let within_limit = || {
            self.refusal_limiter
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take(self.since.elapsed())
        };
        if repeated || !(refusal.is_of_our_account() || within_limit()) {
            debug!(node = %subject, reason = %refusal, "enrolment refused");
            return;
        }
        warn!(node = %subject, reason = %refusal, "join refused");
        self.leader.record_event(subject, EventKind::JoinRefused(refusal.clone())).await;
    }
}
