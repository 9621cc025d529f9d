//! The client of the coordinators.
//!
//! `status` asks all of them at once, and prefers the leader's response to the newest of the
//! others. All other calls need the leader, so the client tries one coordinator after another. A
//! follower responds with the leader's address, which is tried after the known addresses.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rustls::ClientConfig;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};
use vp_common::ports::COORDINATOR_PORT;
use vp_pki::{Credentials, DialError, DialOptions, tls};
use vp_proto::status::{ClusterStatus, Event, PlanReport};
use vp_proto::v1::operators_client::OperatorsClient;
use vp_proto::v1::{EventsRequest, Json, PlanRequest, StatusRequest};
use vp_proto::{LEADER_KEY, MAX_MESSAGE_BYTES, leader_hint};

use super::renewal::Renewal;
use crate::error::DeployError;

/// This limits one call, including its connection.
const CALL_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long to search for a leader: two elections at the default lease.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(8);
/// The client pauses this long before it tries all coordinators again.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// These calls change something, so without a response their outcome is unknown.
const MUTATIONS: [&str; 9] = [
    "drain",
    "cordon",
    "move",
    "scale",
    "resize",
    "apply",
    "brake release",
    "gone",
    "coordinators",
];

/// The client of one coordinator. Its methods are the calls for [`Cluster::call_leader`].
pub type Client = OperatorsClient<Channel>;

/// The client of one cluster's coordinators.
#[derive(Clone)]
pub struct Cluster {
    addresses: Vec<String>,
    stale: bool,
    certificate: Credentials,
    renewal: Option<Arc<Renewal>>,
}

impl Cluster {
    /// `addresses` has at least one `HOST:PORT`. The coordinators must belong to the cluster that
    /// issued `certificate`.
    pub fn new(addresses: Vec<String>, certificate: Credentials) -> Self {
        Self { addresses, stale: false, certificate, renewal: None }
    }

    /// Takes the certificate from `renewal` before each call.
    pub fn with_renewal(self, renewal: Renewal) -> Self {
        Self { renewal: Some(Arc::new(renewal)), ..self }
    }

    /// Returns the certificate that the next call would use.
    pub async fn load_certificate(&self) -> Result<Credentials, DeployError> {
        match &self.renewal {
            Some(renewal) => renewal.load().await,
            None => Ok(self.certificate.clone()),
        }
    }

    async fn configure_tls(&self) -> Result<Arc<ClientConfig>, DeployError> {
        let certificate = self.load_certificate().await?;
        tls::client(&certificate.roots(), Some(&certificate))
            .map_err(|error| DeployError::NoCertificate { reason: error.to_string() })
    }

    /// With `true`, `status` may return any coordinator's copy of the state.
    pub fn allow_stale(self, stale: bool) -> Self {
        Self { stale, ..self }
    }

    fn describe_attempts(&self, reasons: &[String]) -> String {
        if reasons.is_empty() { self.addresses.join(", ") } else { reasons.join("; ") }
    }

    /// Fetches the leader's status, or else the newest one that any coordinator has.
    ///
    /// # Errors
    /// Fails if no coordinator responds, or if they refuse the certificate.
    pub async fn status(&self) -> Result<ClusterStatus, DeployError> {
        let tls = &self.configure_tls().await?;
        let mut requests: FuturesUnordered<_> = self
            .addresses
            .iter()
            .map(async |address| (address, Self::request_status(tls, address, self.stale).await))
            .collect();
        let recency =
            |status: &ClusterStatus| (status.leader.is_some(), status.term, status.revision);
        let mut newest: Option<ClusterStatus> = None;
        let mut hint = None;
        let mut is_untrusted = false;
        let mut reasons = Vec::new();

        while let Some((address, response)) = requests.next().await {
            match response {
                // The first response is enough, because it contains its age.
                Ok(status) if self.stale => return Ok(status),
                Ok(status) => {
                    let leader = find_leader_address(&status);
                    if leader.as_ref() == Some(address) {
                        return Ok(status);
                    }
                    if newest.as_ref().is_none_or(|newest| recency(newest) < recency(&status)) {
                        hint = leader.or(hint);
                        newest = Some(status);
                    }
                }
                Err(error) => {
                    is_untrusted |=
                        matches!(error.code(), Code::Unauthenticated | Code::PermissionDenied);
                    hint = leader_hint(&error).map(|leader| leader.to_string()).or(hint);
                    reasons.push(format!("{address}: {}", describe_error(&error)));
                }
            }
        }

        // The list of addresses may be old, so the leader may not be in it.
        if let Some(leader) = hint.filter(|leader| !self.addresses.contains(leader))
            && let Ok(status) = Self::request_status(tls, &leader, false).await
        {
            return Ok(status);
        }

        let tried = self.describe_attempts(&reasons);
        match newest {
            Some(status) => Ok(status),
            None if is_untrusted => Err(DeployError::Untrusted { reason: tried }),
            None => Err(DeployError::Unreachable { tried }),
        }
    }

    /// Fetches the leader's planned actions and what it waits for.
    pub async fn plan(&self) -> Result<PlanReport, DeployError> {
        self.query("plan", Client::plan, PlanRequest {}).await
    }

    /// Streams the events after a revision and, with `follow`, new ones without a time limit.
    pub async fn events(
        &self,
        after_revision: u64,
        follow: bool,
    ) -> Result<EventStream, DeployError> {
        let request = EventsRequest { after_revision, follow };
        self.call_leader("events", Client::events, request).await.map(EventStream)
    }

    /// Works like [`Self::call_leader`], for a call that returns a type of `vp_proto::status`.
    pub async fn query<R: Clone, T: DeserializeOwned>(
        &self,
        name: &str,
        call: impl AsyncFn(&mut Client, R) -> Result<tonic::Response<Json>, Status>,
        request: R,
    ) -> Result<T, DeployError> {
        let response = self.call_leader(name, call, request).await?;
        response.parse().map_err(|error| to_refusal(name, &error))
    }

    async fn request_status(
        tls: &Arc<ClientConfig>,
        address: &str,
        stale: bool,
    ) -> Result<ClusterStatus, Status> {
        let request = async {
            let mut client = Self::connect(tls, address).await?;
            client.status(StatusRequest { stale }).await?.into_inner().parse()
        };
        limit_time(request).await
    }

    async fn connect(tls: &Arc<ClientConfig>, address: &str) -> Result<Client, Status> {
        let unknown = || Status::unavailable(format!("the address of {address} cannot be found"));
        let lookup = tokio::time::timeout(SEARCH_TIMEOUT, tokio::net::lookup_host(address));
        let Ok(Ok(mut resolved)) = lookup.await else { return Err(unknown()) };
        let to = resolved.next().ok_or_else(unknown)?;

        let endpoint = Endpoint::from_static("http://coordinator")
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(Duration::from_secs(2))
            .keep_alive_while_idle(true);
        let options = DialOptions { to, from: None, tls: tls.clone(), within: CALL_TIMEOUT };
        let channel = vp_pki::dial(endpoint, &options).await.map_err(|error| {
            let reason = vp_common::with_causes(&error);
            match error {
                DialError::Refused { .. } | DialError::Untrusted { .. } => {
                    Status::unauthenticated(reason)
                }
                DialError::Unreachable { source, .. } => {
                    Status::unavailable(source.kind().to_string())
                }
                DialError::Http { .. } => Status::unavailable(reason),
            }
        })?;
        Ok(Client::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// Finds the leader and sends `request` to it. `name` names the call in errors.
    ///
    /// # Errors
    /// Fails if the leader refuses the call, or if none is found within [`SEARCH_TIMEOUT`].
    pub async fn call_leader<R: Clone, T>(
        &self,
        name: &str,
        call: impl AsyncFn(&mut Client, R) -> Result<tonic::Response<T>, Status>,
        request: R,
    ) -> Result<T, DeployError> {
        let tls = &self.configure_tls().await?;
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let mut search = LeaderSearch::default();
        while Instant::now() < deadline {
            search.reasons.clear();
            // The hint comes last, because its private address is unreachable from outside AWS.
            for address in self.addresses.iter().cloned().chain(search.hint.take()) {
                let mut client = match Self::connect(tls, &address).await {
                    Ok(client) => client,
                    Err(error) => {
                        search.note_failed_connection(&address, &error);
                        continue;
                    }
                };
                match limit_time(call(&mut client, request.clone())).await {
                    Ok(response) => return Ok(response.into_inner()),
                    Err(error) if is_retryable(&error) => search.note_failed_call(&address, &error),
                    Err(error) => return Err(to_refusal(name, &error)),
                }
            }

            // A refused certificate counts only after a full pass, because just one coordinator's
            // clock may be wrong, or another server may have its old address.
            if let Some(reason) = search.certificate_error.take()
                && !search.has_reached_follower
                && !search.may_have_applied
            {
                return Err(DeployError::Untrusted { reason });
            }
            search.hint = search.hint.filter(|hint| !self.addresses.contains(hint));
            if search.hint.is_none() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        Err(search.to_error(name, self.describe_attempts(&search.reasons)))
    }
}

pub struct EventStream(Streaming<Json>);

impl EventStream {
    /// Waits for the next event. Returns `None` at the end of the stream.
    pub async fn message(&mut self) -> Result<Option<Event>, Status> {
        self.0.message().await?.map(|event| event.parse()).transpose()
    }
}

/// What the failed attempts of one call have revealed.
#[derive(Default)]
struct LeaderSearch {
    /// The leader's address according to a follower.
    hint: Option<String>,
    has_reached_follower: bool,
    /// A request that was sent but got no response may have taken effect.
    may_have_applied: bool,
    certificate_error: Option<String>,
    /// Why the leader aborted the call, which it does after a transient error of AWS.
    abort_reason: Option<String>,
    /// Why each coordinator failed in the latest pass.
    reasons: Vec<String>,
}

impl LeaderSearch {
    fn note_failed_connection(&mut self, address: &str, error: &Status) {
        self.reasons.push(format!("{address}: {}", describe_error(error)));
        if error.code() == Code::Unauthenticated {
            self.certificate_error = Some(error.message().to_owned());
        }
    }

    fn note_failed_call(&mut self, address: &str, error: &Status) {
        self.reasons.push(format!("{address}: {}", describe_error(error)));
        self.has_reached_follower |= is_from_follower(error);
        self.may_have_applied |= is_broken_connection(error)
            || matches!(error.code(), Code::DeadlineExceeded | Code::Unknown);
        if error.code() == Code::Aborted {
            self.abort_reason = Some(error.message().to_owned());
        }
        if let Some(leader) = leader_hint(error) {
            self.hint = Some(leader.to_string());
        }
    }

    fn to_error(&self, name: &str, tried: String) -> DeployError {
        if self.may_have_applied && MUTATIONS.contains(&name) {
            let advice = "check before trying again: `vpctl status`, `vpctl events`";
            DeployError::with_advice(format!("{name} ({tried}): outcome unknown"), advice)
        } else if let Some(reason) = &self.abort_reason {
            DeployError::with_advice(
                format!("{name}: {reason}"),
                "run the command again in a minute",
            )
        } else if self.has_reached_follower {
            let advice = "`vpctl status` shows which coordinators are missing; a majority must run";
            DeployError::with_advice(format!("no coordinator leads ({tried})"), advice)
        } else {
            DeployError::Unreachable { tried }
        }
    }
}

fn is_retryable(error: &Status) -> bool {
    let is_transient = matches!(
        error.code(),
        Code::Unavailable
            | Code::Aborted
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
    );
    is_transient || is_from_follower(error) || is_broken_connection(error)
}

/// A follower sets [`LEADER_KEY`] even if it knows no leader. The leader's refusals lack it.
fn is_from_follower(error: &Status) -> bool {
    leader_hint(error).is_some()
        || (error.code() == Code::FailedPrecondition && error.metadata().contains_key(LEADER_KEY))
}

/// Only a broken connection gives a status with a source.
fn is_broken_connection(error: &Status) -> bool {
    std::error::Error::source(error).is_some()
}

async fn limit_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let response = tokio::time::timeout(CALL_TIMEOUT, call).await;
    response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response in time")))
}

/// Returns the leader's `HOST:PORT` from a status.
fn find_leader_address(status: &ClusterStatus) -> Option<String> {
    let leader = status
        .coordinators
        .iter()
        .find(|member| member.leader || Some(member.id) == status.leader)?;
    let address = leader.address.as_str();
    Some(if address.contains(':') {
        address.to_owned()
    } else {
        format!("{address}:{COORDINATOR_PORT}")
    })
}

/// Creates the id of a call. All attempts share it, so that the leader applies the call only once.
pub fn new_request_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

/// Returns a short reason, such as "connection refused".
fn describe_error(status: &Status) -> String {
    match status.message() {
        "" => format!("{:?}", status.code()),
        message => message.to_owned(),
    }
}

fn to_refusal(name: &str, status: &Status) -> DeployError {
    match status.code() {
        Code::Unimplemented => DeployError::Refused(format!(
            "{name}: the coordinator does not support this call; it may have an older version"
        )),
        _ => DeployError::Refused(format!("{name}: {}", describe_error(status))),
    }
}
