//! Starts a receiver for each connection, and decides whether its publisher may send.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::timeout;
use uuid::Uuid;
use vp_aws::s3::StoreError;
use vp_jobs::hash;
use vp_media::live::Protocol;
use vp_receiver::report::Report;
use vp_sandbox::ReadOnly;
use vp_store::web::streams::StreamPath;

use crate::access::Access;
use crate::connection::{Connection, Receiver};

/// A connection has this long for its handshake and for the check of its key.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(15);

/// A connection that may publish to a stream. The channel still refuses it if there is another.
pub struct Admitted {
    pub stream: StreamPath,
    pub connection: Connection,
    /// This stands for the passphrase too, because the two are replaced together.
    pub key_sha256: String,
}

/// What a publisher has proved to know.
struct Claim {
    stream: StreamPath,
    key_sha256: String,
}

pub struct Admission {
    receiver_binary: ReadOnly,
    access: Arc<Mutex<Access>>,
    admissions: UnboundedSender<Admitted>,
}

impl Admission {
    /// The connections that may publish go to `admissions`.
    pub fn new(
        receiver_binary: ReadOnly,
        access: Access,
        admissions: UnboundedSender<Admitted>,
    ) -> Self {
        Self { receiver_binary, access: Arc::new(Mutex::new(access)), admissions }
    }

    /// Returns when the connection is admitted or refused. Dropping the future refuses it.
    pub async fn receive(&self, protocol: Protocol, connection: OwnedFd, address: SocketAddr) {
        let mut receiver =
            match Receiver::start(&self.receiver_binary, protocol, connection, address) {
                Ok(receiver) => receiver,
                Err(error) => return tracing::warn!(%error, "receiver not started"),
            };

        let verdict = timeout(ADMISSION_TIMEOUT, self.admit(protocol, &mut receiver)).await;
        let Ok(Some(Claim { stream, key_sha256 })) = verdict else {
            return receiver.hang_up().await;
        };
        let connection = receiver.into_connection();
        // This fails only while the process stops.
        let _ = self.admissions.send(Admitted { stream, connection, key_sha256 });
    }

    /// Returns `None` if the publisher is refused.
    async fn admit(&self, protocol: Protocol, receiver: &mut Receiver) -> Option<Claim> {
        let Report::Target(target) = receiver.read_report().await? else { return None };
        let claim = match protocol {
            Protocol::Rtmp => read_key(&target)?,
            Protocol::Srt => self.check_passphrase(StreamPath::parse(&target)?, receiver).await?,
        };

        let mut access = self.lock_access().await;
        let authorization = async move {
            let is_allowed = access.authorize(&claim.stream, &claim.key_sha256, Instant::now());
            Ok(Box::pin(is_allowed).await?.then_some(claim))
        };
        let claim = finish_check(authorization).await?;
        if protocol == Protocol::Rtmp {
            receiver.answer("").await?;
        }
        Some(claim)
    }

    /// SRT does not send its passphrase, so only the receiver can check it.
    async fn check_passphrase(&self, stream: StreamPath, receiver: &mut Receiver) -> Option<Claim> {
        let mut access = self.lock_access().await;
        let path = stream.clone();
        let lookup = async move { Box::pin(access.look_up(&path, Instant::now())).await };

        // An attacker should not learn whether the stream exists.
        let (passphrase, key_sha256) = match finish_check(lookup).await {
            Some(record) => (record.srt_passphrase, record.key_sha256),
            None => (Uuid::new_v4().to_string(), String::new()),
        };
        receiver.answer(&passphrase).await?;

        if receiver.read_report().await != Some(Report::Authenticated) {
            self.lock_access().await.notify_wrong_key(&stream, Instant::now()).await;
            return None;
        }
        Some(Claim { stream, key_sha256 })
    }

    async fn lock_access(&self) -> OwnedMutexGuard<Access> {
        self.access.clone().lock_owned().await
    }
}

/// Finishes a check even if its connection is displaced, so that it counts against its budget.
async fn finish_check<T: Send + 'static>(
    check: impl Future<Output = Result<Option<T>, StoreError>> + Send + 'static,
) -> Option<T> {
    let result = tokio::spawn(check).await.ok()?;
    result.inspect_err(|error| tracing::warn!(%error, "publisher not checked")).ok()?
}

/// Reads a target of the form `OWNER/ID?key=KEY`.
fn read_key(target: &str) -> Option<Claim> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut parameters = form_urlencoded::parse(query.as_bytes());
    let (_, key) = parameters.find(|(name, _)| name == "key").unwrap_or_default();
    Some(Claim { stream: StreamPath::parse(path)?, key_sha256: hash::digest(key.as_bytes()) })
}
