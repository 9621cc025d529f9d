//! Admits publishers. MediaMTX asks about RTMP through its authentication hook, and the relay asks
//! about SRT. Whatever MediaMTX says, only a stream's key or passphrase admits a connection to it.

use std::io::{self, Cursor};
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::sync::mpsc::{self, UnboundedSender};
use uuid::Uuid;
use vp_jobs::hash;
use vp_live::{rtmp, srt::Keys};
use vp_media::live::Protocol;
use vp_store::web::streams::{Stream, StreamPath};

use crate::access::{Access, Credential};
use crate::mediamtx::{MAX_BODY_BYTES, MediaMtx};
use crate::relay::{Connection, Publisher, Relay, SrtRequest};
use crate::services::Addresses;

/// The handshake and the commands of RTMP fit into this many bytes.
const COMMAND_BYTES: u64 = 16 << 10;
/// How many connections that have ended before their admission can still wait for it.
const MAX_ENDED_CONNECTIONS: usize = 8;

/// A connection that may publish to a stream. The channel still refuses it if there is another.
pub struct Admitted {
    pub stream: StreamPath,
    pub connection: Connection,
    /// It is `None` if MediaMTX has closed the connection without asking.
    pub publisher: Option<Publisher>,
    /// This stands for the passphrase too, because the two are replaced together.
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
    password: String,
    id: Option<String>,
}

struct Admission {
    access: Mutex<Access>,
    mediamtx: MediaMtx,
    relay: Relay,
    admissions: UnboundedSender<Admitted>,
}

/// Starts the relay, and sends the connections that may publish to `admissions`. Returns the HTTP
/// server for MediaMTX's hook and the probes, which the caller must run.
pub async fn start(
    addresses: Addresses,
    access: Access,
    admissions: UnboundedSender<Admitted>,
) -> anyhow::Result<impl Future<Output = io::Result<()>>> {
    let listener = TcpListener::bind(addresses.admission).await.context("binding the HTTP port")?;
    let (ended_sender, mut ended) = mpsc::channel(MAX_ENDED_CONNECTIONS);
    let (srt_sender, mut srt_requests) = mpsc::channel(1);
    let state = Arc::new(Admission {
        access: Mutex::new(access),
        mediamtx: MediaMtx::new(addresses.mediamtx_api)?,
        relay: Relay::start(addresses, ended_sender, srt_sender).await?,
        admissions,
    });

    let admission = state.clone();
    tokio::spawn(async move {
        loop {
            tokio::select! {
                Some(connection) = ended.recv() => admission.admit_ended(connection).await,
                Some(request) = srt_requests.recv() => admission.admit_srt(request).await,
                else => break,
            };
        }
    });

    let router = Router::new()
        .route("/admit", post(authenticate))
        .route("/healthz", get("ok\n"))
        .route("/readyz", get(check_readiness))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .with_state(state);
    Ok(axum::serve(listener, router).into_future())
}

async fn check_readiness(State(admission): State<Arc<Admission>>) -> (StatusCode, &'static str) {
    if admission.mediamtx.is_serving().await {
        (StatusCode::OK, "ok\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "MediaMTX does not answer; is `mediamtx` in the spec?\n")
    }
}

/// Allows publishers with a valid key and our own API calls. Nobody may play from MediaMTX.
async fn authenticate(
    State(admission): State<Arc<Admission>>,
    Json(request): Json<AuthRequest>,
) -> StatusCode {
    let is_allowed = match request.action.as_str() {
        "api" => request.password == admission.mediamtx.password,
        // The relay passes SRT on only after its admission, and with a path that no stream has.
        "publish" if request.protocol == "srt" => Uuid::try_parse(&request.path).is_ok(),
        "publish" => admission.admit_rtmp(request).await.is_some(),
        _ => false,
    };
    if is_allowed { StatusCode::OK } else { StatusCode::UNAUTHORIZED }
}

impl Admission {
    /// Returns `None` if the publisher is refused.
    async fn admit_rtmp(&self, request: AuthRequest) -> Option<()> {
        let stream = StreamPath::parse(&request.path)?;
        let key_sha256 = self.check_key(&stream, &request.query).await?;

        let source = match self.mediamtx.find_source(request.id?.parse().ok()?).await {
            Ok(source) => source?,
            Err(error) => {
                tracing::warn!(%error, "publisher not found");
                return None;
            }
        };

        self.admit(stream, self.relay.claim(Protocol::Rtmp, source).await?, key_sha256)
    }

    async fn admit_srt(&self, request: SrtRequest) -> Option<()> {
        let stream = StreamPath::parse(&request.conclusion.stream_id()?)?;
        let key_material = request.conclusion.key_material();
        let record = self.check(&stream, Credential::SrtKeyMaterial(key_material)).await?;
        let keys = Keys::unlock(key_material, &record.srt_passphrase)?;

        let connection = self.relay.claim(Protocol::Srt, request.source).await?;
        request.accept.send(keys).ok()?;
        self.admit(stream, connection, record.key_sha256)
    }

    fn admit(&self, stream: StreamPath, connection: Connection, key_sha256: String) -> Option<()> {
        let publisher = Some(connection.status.publisher.clone());
        self.admissions.send(Admitted { stream, connection, publisher, key_sha256 }).ok()
    }

    /// MediaMTX never asks about a stream that is shorter than 2 s, or has a codec that it does not
    /// know. The first must still be recorded, and the owner must learn of the second.
    async fn admit_ended(&self, mut connection: Connection) -> Option<()> {
        let mut head = Vec::new();
        (&mut connection.copy).take(COMMAND_BYTES).read_to_end(&mut head).await.ok()?;
        let target = rtmp::find_target(&head)?;
        let (path, query) = target.split_once('?')?;
        let stream = StreamPath::parse(path)?;
        let key_sha256 = self.check_key(&stream, query).await?;

        connection.copy = Box::new(Cursor::new(head).chain(connection.copy));
        self.admissions.send(Admitted { stream, connection, publisher: None, key_sha256 }).ok()
    }

    /// Returns the hash of the key if it allows publishing.
    async fn check_key(&self, stream: &StreamPath, query: &str) -> Option<String> {
        let (_, key) = form_urlencoded::parse(query.as_bytes())
            .find(|(name, _)| name == "key")
            .unwrap_or_default();
        let key_sha256 = hash::digest(key.as_bytes());
        self.check(stream, Credential::KeySha256(&key_sha256)).await?;
        Some(key_sha256)
    }

    async fn check(&self, stream: &StreamPath, credential: Credential<'_>) -> Option<Stream> {
        let mut access = self.access.lock().await;
        match Box::pin(access.authorize(stream, credential, Instant::now())).await {
            Ok(record) => record,
            Err(error) => {
                tracing::warn!(%error, "publisher not checked");
                None
            }
        }
    }
}
