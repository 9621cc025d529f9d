//! Answers MediaMTX's question whether a connection is allowed, and the agent's probe.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use tokio::sync::mpsc::UnboundedSender;
use vp_jobs::hash;

use crate::mediamtx::MediaMtx;
use crate::streams::{Address, Streams};

const WRONG_KEY: &str = "A sender was refused, because its key is wrong or has been replaced.";

/// A connection that has the key of a stream. MediaMTX still refuses it if there is another.
pub struct Admitted {
    pub address: Address,
    pub connection: String,
    pub key_sha256: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Question {
    action: String,
    path: String,
    /// RTMP has the key here.
    query: String,
    /// SRT has the key here.
    password: String,
    id: Option<String>,
}

struct Admission {
    streams: Streams,
    mediamtx: MediaMtx,
    admit: UnboundedSender<Admitted>,
}

pub fn router(streams: Streams, mediamtx: MediaMtx, admit: UnboundedSender<Admitted>) -> Router {
    let state = Arc::new(Admission { streams, mediamtx, admit });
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
        "publish" => admission.admit_sender(question).await.is_some(),
        _ => false,
    };
    if is_allowed { StatusCode::OK } else { StatusCode::UNAUTHORIZED }
}

impl Admission {
    async fn admit_sender(
        &self,
        Question { path, query, password, id, .. }: Question,
    ) -> Option<()> {
        let address = Address::parse(&path)?;
        let stream = self.streams.read(&address).await;
        let stream =
            stream.inspect_err(|error| tracing::warn!(%error, "stream not read")).ok()??;
        let key = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "key");
        let key_sha256 = hash::of_bytes(key.map_or(password, |(_, key)| key.into()).as_bytes());
        if key_sha256 != stream.key_sha256 {
            self.streams.tell(&address, WRONG_KEY, true).await;
            return None;
        }
        self.admit.send(Admitted { address, connection: id?, key_sha256 }).ok()
    }
}
