//! HTTP: the webhook of the S3 server, direct invocations, and the Runtime API of the Lambdas
//! (`/HANDLER/WORKER/2018-06-01/runtime/…`).

use std::sync::Arc;

use axum::{
    Json, Router,
    body::Bytes,
    extract::{DefaultBodyLimit, Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use serde_json::Value;
use tokio::sync::watch;
use vp_common::clock::unix_ms;

use super::{delivery::Delivery, event::Created, notifications::Notifications};

/// Lambda's limit for a request or an answer is 6 MiB.
const MAX_BODY: usize = 6 << 20;

type Deliveries = watch::Receiver<Vec<Arc<Delivery>>>;

pub fn router(notifications: Arc<Notifications>, deliveries: Deliveries) -> Router {
    let runtime_api = Router::new()
        .route("/invocation/next", get(next))
        .route("/invocation/{id}/{outcome}", post(answer))
        .with_state(deliveries.clone());
    Router::new()
        .route("/{handler}/invocations", post(invoke).with_state(deliveries))
        .route("/events", post(events).get(|| async { "ok" }))
        .with_state(notifications)
        .nest("/{handler}/{worker}/2018-06-01/runtime", runtime_api)
        .layer(DefaultBodyLimit::max(MAX_BODY))
}

async fn events(
    State(notifications): State<Arc<Notifications>>,
    Json(body): Json<Value>,
) -> Result<(), (StatusCode, String)> {
    let parsed = Created::from_webhook(&body, unix_ms());
    for created in parsed.map_err(|reason| (StatusCode::BAD_REQUEST, reason))? {
        // The S3 server does not wait long for the answer.
        let notifications = notifications.clone();
        tokio::spawn(async move { notifications.send(created).await });
    }
    Ok(())
}

fn find(deliveries: &Deliveries, handler: &str) -> Result<Arc<Delivery>, StatusCode> {
    let found = deliveries.borrow().iter().find(|one| one.lambda.handler == handler).cloned();
    found.ok_or(StatusCode::NOT_FOUND)
}

/// The control API forwards Lambda's `Invoke` to this (dev/localcloud/aws/lambdas.py).
async fn invoke(
    State(deliveries): State<Deliveries>,
    Path(handler): Path<String>,
    body: Bytes,
) -> Result<Response, StatusCode> {
    let event = serde_json::from_slice(&body).map_err(|_| StatusCode::BAD_REQUEST)?;
    let mut outcome = find(&deliveries, &handler)?.call(event);
    match outcome.recv().await.ok_or(StatusCode::SERVICE_UNAVAILABLE)? {
        Ok(response) => Ok(response.into_response()),
        Err(error) => Ok(([("X-Amz-Function-Error", "Unhandled")], error).into_response()),
    }
}

async fn next(
    State(deliveries): State<Deliveries>,
    Path((handler, worker)): Path<(String, usize)>,
) -> Result<impl IntoResponse, StatusCode> {
    let invocation = find(&deliveries, &handler)?.next(worker).await;
    let event = Json(invocation.event());
    let headers = [
        ("Lambda-Runtime-Aws-Request-Id", invocation.id),
        ("Lambda-Runtime-Deadline-Ms", invocation.deadline_unix_ms.to_string()),
        ("Lambda-Runtime-Invoked-Function-Arn", format!("arn:aws:lambda:::function:{handler}")),
    ];
    Ok((headers, event))
}

/// `outcome` is `response` or `error`.
async fn answer(
    State(deliveries): State<Deliveries>,
    Path((handler, worker, id, outcome)): Path<(String, usize, String, String)>,
    body: String,
) -> Result<StatusCode, StatusCode> {
    let delivery = find(&deliveries, &handler)?;
    match outcome.as_str() {
        _ if !delivery.is_running(worker, &id) => return Err(StatusCode::BAD_REQUEST),
        "response" => delivery.succeed(worker, body).await,
        _ => delivery.fail(worker, &body).await,
    }
    Ok(StatusCode::ACCEPTED)
}
