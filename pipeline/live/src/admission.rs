//! The HTTP endpoints of live ingest: MediaMTX's authentication hook, and the health check.

use std::io::Cursor;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use tokio::io::AsyncReadExt;
use tokio::sync::Mutex;
use tokio::sync::mpsc::{Receiver, UnboundedSender};
use vp_jobs::hash;
use vp_media::live::Protocol;

use crate::access::Access;
use crate::mediamtx::{MediaMtx, Publisher};
use crate::relay::{Connection, Relay};
use crate::rtmp;
use crate::streams::StreamPath;

/// The handshake and the commands of RTMP fit into this many bytes.
const COMMAND_BYTES: u64 = 16 << 10;

/// A connection that has the key of a stream. MediaMTX still refuses it if there is another.
pub struct Admitted {
    pub stream: StreamPath,
    pub connection: Connection,
    /// It is `None` if MediaMTX has closed the connection without asking.
    pub publisher: Option<Publisher>,
    pub key_sha256: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AuthRequest {
    action: String,
    protocol: String,
    path: String,
    /// RTMP carries the key here.
    query: String,
    /// SRT carries the key here.
    password: String,
    id: Option<String>,
}

struct Admission {
    access: Mutex<Access>,
    mediamtx: MediaMtx,
    relay: Relay,
    admissions: UnboundedSender<Admitted>,
}

/// Returns the HTTP routes, and starts a task that checks `ended`: the RTMP connections that have
/// ended before MediaMTX asked about them. Both send what they allow to `admissions`.
pub fn start(
    access: Access,
    mediamtx: MediaMtx,
    relay: Relay,
    mut ended: Receiver<Connection>,
    admissions: UnboundedSender<Admitted>,
) -> Router {
    let state = Arc::new(Admission { access: Mutex::new(access), mediamtx, relay, admissions });
    let admission = state.clone();
    tokio::spawn(async move {
        while let Some(connection) = ended.recv().await {
            admission.admit_ended(connection).await;
        }
    });

    Router::new()
        .route("/admit", post(authenticate))
        .route("/healthz", get(check_health))
        .with_state(state)
}

async fn check_health(State(admission): State<Arc<Admission>>) -> Result<&'static str, StatusCode> {
    if admission.mediamtx.is_serving().await {
        Ok("ok\n")
    } else {
        Err(StatusCode::SERVICE_UNAVAILABLE)
    }
}

/// Allows publishers with a valid key and our own API calls. Nobody may play from MediaMTX.
async fn authenticate(
    State(admission): State<Arc<Admission>>,
    Json(request): Json<AuthRequest>,
) -> StatusCode {
    let is_allowed = match request.action.as_str() {
        "api" => request.password == admission.mediamtx.password,
        "publish" => admission.admit_publisher(request).await.is_some(),
        _ => false,
    };
    if is_allowed { StatusCode::OK } else { StatusCode::UNAUTHORIZED }
}

impl Admission {
    /// Returns `None` if the publisher is refused.
    async fn admit_publisher(&self, request: AuthRequest) -> Option<()> {
        let stream = StreamPath::parse(&request.path)?;
        let key_sha256 = self.check_key(&stream, &request.query, request.password).await?;

        let protocol = if request.protocol == "srt" { Protocol::Srt } else { Protocol::Rtmp };
        let publisher = Publisher { protocol, id: request.id? };
        let source = match self.mediamtx.find_source(&publisher).await {
            Ok(source) => source?,
            Err(error) => {
                tracing::warn!(%error, "publisher not found");
                return None;
            }
        };

        let connection = self.relay.claim(protocol, source).await?;
        let admitted = Admitted { stream, connection, publisher: Some(publisher), key_sha256 };
        self.admissions.send(admitted).ok()
    }

    /// MediaMTX never asks about a stream that is shorter than 2 s, or has a codec that it does not
    /// know. The first must still be recorded, and the owner must learn of the second.
    async fn admit_ended(&self, mut connection: Connection) -> Option<()> {
        let mut head = Vec::new();
        (&mut connection.copy).take(COMMAND_BYTES).read_to_end(&mut head).await.ok()?;
        let target = rtmp::find_target(&head)?;
        let (path, query) = target.split_once('?')?;
        let stream = StreamPath::parse(path)?;
        let key_sha256 = self.check_key(&stream, query, String::new()).await?;

        connection.copy = Box::new(Cursor::new(head).chain(connection.copy));
        self.admissions.send(Admitted { stream, connection, publisher: None, key_sha256 }).ok()
    }

    /// Returns the hash of the key if it allows publishing.
    async fn check_key(
        &self,
        stream: &StreamPath,
        query: &str,
        password: String,
    ) -> Option<String> {
        let parameter = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "key");
        let key = parameter.map_or(password, |(_, key)| key.into_owned());
        let key_sha256 = hash::digest(key.as_bytes());

        let mut access = self.access.lock().await;
        match Box::pin(access.may_publish(stream, &key_sha256, Instant::now())).await {
            Ok(is_allowed) => is_allowed.then_some(key_sha256),
            Err(error) => {
                tracing::warn!(%error, "publisher not checked");
                None
            }
        }
    }
}
