//! Answers MediaMTX's question whether a connection is allowed, and the agent's probe.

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
use tokio::sync::mpsc::{Receiver, UnboundedPublisher};
use vp_jobs::hash;
use vp_media::live::Protocol;

use crate::access::Access;
use crate::mediamtx::{MediaMtx, Publisher};
use crate::relay::{Connection, Relay};
use crate::rtmp;
use crate::streams::Address;

/// The handshake and the commands of RTMP are within so many bytes.
const COMMAND_BYTES: u64 = 16 << 10;

/// A connection that has the key of a stream. MediaMTX still refuses it if there is another.
pub struct Admitted {
    pub address: Address,
    pub connection: Connection,
    /// `None` if MediaMTX has closed the connection without asking.
    pub publisher: Option<Publisher>,
    pub key_sha256: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Question {
    action: String,
    protocol: String,
    path: String,
    /// RTMP has the key here.
    query: String,
    /// SRT has the key here.
    password: String,
    id: Option<String>,
}

struct Admission {
    access: Mutex<Access>,
    mediamtx: MediaMtx,
    relay: Relay,
    admit: UnboundedSender<Admitted>,
}

/// Also starts a task for `ended`, the RTMP connections that have ended without an admission.
pub fn router(
    access: Access,
    mediamtx: MediaMtx,
    relay: Relay,
    mut ended: Receiver<Connection>,
    admit: UnboundedSender<Admitted>,
) -> Router {
    let state = Arc::new(Admission { access: Mutex::new(access), mediamtx, relay, admit });
    let admission = state.clone();
    tokio::spawn(async move {
        while let Some(connection) = ended.recv().await {
            admission.admit_ended(connection).await;
        }
    });
    Router::new().route("/admit", post(decide)).route("/healthz", get(health)).with_state(state)
}

async fn health(State(admission): State<Arc<Admission>>) -> Result<&'static str, StatusCode> {
    admission.mediamtx.is_serving().await.then_some("ok\n").ok_or(StatusCode::SERVICE_UNAVAILABLE)
}

/// Nobody may read from MediaMTX.
async fn decide(
    State(admission): State<Arc<Admission>>,
    Json(question): Json<Question>,
) -> StatusCode {
    let is_allowed = match question.action.as_str() {
        "api" => question.password == admission.mediamtx.password,
        "publish" => admission.admit_publisher(question).await.is_some(),
        _ => false,
    };
    if is_allowed { StatusCode::OK } else { StatusCode::UNAUTHORIZED }
}

impl Admission {
    async fn admit_publisher(&self, question: Question) -> Option<()> {
        let address = Address::parse(&question.path)?;
        let key_sha256 = self.check_key(&address, &question.query, question.password).await?;

        let protocol = if question.protocol == "srt" { Protocol::Srt } else { Protocol::Rtmp };
        let publisher = Publisher { protocol, id: question.id? };
        let source = self.mediamtx.find_source(&publisher).await;
        let source = source.inspect_err(|error| tracing::warn!(%error, "publisher not found"));
        let connection = self.relay.claim(protocol, source.ok()??).await?;
        self.admit
            .send(Admitted { address, connection, publisher: Some(publisher), key_sha256 })
            .ok()
    }

    /// MediaMTX never asks about a stream that is shorter than 2 s, or has a codec that it does not
    /// know. The first must still be recorded, and the owner must learn of the second.
    async fn admit_ended(&self, mut connection: Connection) -> Option<()> {
        let mut head = Vec::new();
        (&mut connection.copy).take(COMMAND_BYTES).read_to_end(&mut head).await.ok()?;
        let target = rtmp::find_target(&head)?;
        let (path, query) = target.split_once('?')?;
        let address = Address::parse(path)?;
        let key_sha256 = self.check_key(&address, query, String::new()).await?;

        connection.copy = Box::new(Cursor::new(head).chain(connection.copy));
        self.admit.send(Admitted { address, connection, publisher: None, key_sha256 }).ok()
    }

    /// Returns the hash of the key if it allows publishing.
    async fn check_key(&self, address: &Address, query: &str, password: String) -> Option<String> {
        let key = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "key");
        let key_sha256 = hash::of_bytes(key.map_or(password, |(_, key)| key.into()).as_bytes());

        let mut access = self.access.lock().await;
        let verdict = Box::pin(access.may_publish(address, &key_sha256, Instant::now())).await;
        if !verdict.inspect_err(|error| tracing::warn!(%error, "publisher not checked")).ok()? {
            return None;
        }
        Some(key_sha256)
    }
}
