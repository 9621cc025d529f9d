//! The instance metadata service (IMDSv2) of one instance: returns a token, then data from the
//! control API. It implements only what our binaries use.

use std::sync::Arc;

use anyhow::Context;
use axum::Router;
use axum::extract::{Path as UrlPath, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::config::Config;
use super::launcher::Listed;

/// Port of the metadata service on an instance's own address.
pub const PORT: u16 = 1338;
const MAX_TTL: u64 = 21_600;
const TOKEN: &str = "x-aws-ec2-metadata-token";
const TTL: &str = "x-aws-ec2-metadata-token-ttl-seconds";

struct Service {
    config: Config,
    instance: watch::Receiver<Listed>,
    /// The same for every client; it does not expire.
    token: String,
}

/// A running metadata service; ends when dropped.
pub struct Imds {
    task: JoinHandle<()>,
    instance: watch::Sender<Listed>,
}

impl Drop for Imds {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Imds {
    /// Listens on `address`, which includes the port.
    pub async fn serve(config: Config, instance: Listed, address: &str) -> anyhow::Result<Self> {
        let listener = crate::listen(address).await.context("metadata service")?;
        listener.set_ttl(instance.hop_limit).context("metadata service")?;
        let token = uuid::Uuid::new_v4().to_string();
        let instance = watch::Sender::new(instance);
        let service = Arc::new(Service { config, instance: instance.subscribe(), token });
        let router = Router::new()
            .route("/latest/api/token", put(make_token))
            .route("/latest/{*path}", get(answer))
            .with_state(service);
        let task = tokio::spawn(async move {
            if let Err(error) = axum::serve(listener, router).await {
                tracing::error!(%error, "metadata service ended");
            }
        });
        Ok(Self { task, instance })
    }

    /// Serves these data from now on.
    pub fn update(&self, instance: &Listed) {
        self.instance.send_replace(instance.clone());
    }
}

async fn make_token(State(service): State<Arc<Service>>, headers: HeaderMap) -> Response {
    // As AWS: a request that passed a proxy gets no token.
    if headers.contains_key("x-forwarded-for") {
        return StatusCode::FORBIDDEN.into_response();
    }
    let ttl = headers.get(TTL).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    let Some(ttl) = ttl.filter(|ttl| (1..=MAX_TTL).contains(ttl)) else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    ([(TTL, ttl.to_string())], service.token.clone()).into_response()
}

async fn answer(
    State(service): State<Arc<Service>>,
    UrlPath(path): UrlPath<String>,
    headers: HeaderMap,
) -> Response {
    if headers.get(TOKEN).is_none_or(|token| token != service.token.as_str()) {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let found = content(&service.config, &service.instance.borrow(), path.trim_end_matches('/'));
    match found {
        Some(body) => ([(header::CONTENT_TYPE, "text/plain")], body).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// The body at a path below `/latest/`; `None`: 404, as on AWS.
fn content(config: &Config, instance: &Listed, path: &str) -> Option<Vec<u8>> {
    if path == "user-data" {
        return STANDARD.decode(&instance.user_data).ok().filter(|data| !data.is_empty());
    }
    let text = match path {
        "meta-data/instance-id" => instance.id.clone(),
        "meta-data/instance-type" => instance.instance_type.clone(),
        "meta-data/local-ipv4" => instance.address.clone(),
        "meta-data/placement/availability-zone" => instance.zone.clone(),
        "meta-data/placement/region" => config.aws_region.clone(),
        // The name of the instance's role, and below it the role's credentials.
        "meta-data/iam/security-credentials" => "vp".to_owned(),
        "meta-data/iam/security-credentials/vp" => credentials(instance),
        _ => instance.notices.get(path)?.clone(),
    };
    Some(text.into_bytes())
}

fn credentials(instance: &Listed) -> String {
    let mut answer = serde_json::json!(instance.keys);
    answer["Code"] = "Success".into();
    answer["Type"] = "AWS-HMAC".into();
    answer["LastUpdated"] = "2020-01-01T00:00:00Z".into();
    answer.to_string()
}
