//! HTTP: the webhook of the S3 server and the Runtime API of the functions
//! (`/NAME/WORKER/2018-06-01/runtime/…`).

use std::sync::Arc;

use axum::{
    Json, Router,
    body::Bytes,
    extract::{DefaultBodyLimit, Path, State},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use serde_json::{Value, json};
use vp_config::clock::unix_ms;

use super::{delivery::Delivery, event::Created};
use crate::AWS_REGION;

/// Lambda's limit for an answer is 6 MiB.
const MAX_BODY: usize = 6 << 20;

pub fn router(deliveries: Vec<Arc<Delivery>>) -> Router {
    let runtime_api = Router::new()
        .route("/invocation/next", get(next))
        .route("/invocation/{id}/response", post(response))
        .route("/invocation/{id}/error", post(error))
        .route("/init/error", post(init_error));
    let mut router = Router::new().route("/events", post(events).get(|| async { "ok" }));
    for delivery in &deliveries {
        let path = format!("/{}/{{worker}}/2018-06-01/runtime", delivery.function.name);
        router = router.nest(&path, runtime_api.clone().with_state(Arc::clone(delivery)));
    }
    router.layer(DefaultBodyLimit::max(MAX_BODY)).with_state(deliveries)
}

async fn events(
    State(deliveries): State<Vec<Arc<Delivery>>>,
    Json(body): Json<Value>,
) -> Result<(), (StatusCode, String)> {
    let parsed = Created::from_webhook(&body, unix_ms());
    for created in parsed.map_err(|reason| (StatusCode::BAD_REQUEST, reason))? {
        for delivery in deliveries.iter().filter(|delivery| delivery.wants(&created.object)) {
            delivery.accept(&created);
        }
    }
    Ok(())
}

async fn next(State(delivery): State<Arc<Delivery>>, Path(worker): Path<usize>) -> Response {
    let attempt = delivery.next(worker).await;
    let name = &delivery.function.name;
    let arn = format!("arn:aws:lambda:{AWS_REGION}:123456789012:function:{name}");
    let headers = [
        ("Lambda-Runtime-Aws-Request-Id", attempt.event.id),
        ("Lambda-Runtime-Deadline-Ms", attempt.deadline_unix_ms.to_string()),
        ("Lambda-Runtime-Invoked-Function-Arn", arn),
        ("Lambda-Runtime-Trace-Id", "Root=1-00000000-000000000000000000000000;Sampled=0".into()),
    ];
    (headers, Json(attempt.event.payload)).into_response()
}

fn accepted() -> Response {
    (StatusCode::ACCEPTED, Json(json!({"status": "OK"}))).into_response()
}

fn unknown_request() -> Response {
    let body = json!({"errorMessage": "Invalid request ID", "errorType": "InvalidRequestID"});
    (StatusCode::BAD_REQUEST, Json(body)).into_response()
}

async fn response(
    State(delivery): State<Arc<Delivery>>,
    Path((_, id)): Path<(usize, String)>,
) -> Response {
    let Some(event) = delivery.take(&id) else { return unknown_request() };
    delivery.succeeded(&event);
    accepted()
}

/// Type and message of the error that a function reports.
fn reported(headers: &HeaderMap, body: &[u8]) -> (String, String) {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let header = || headers.get("Lambda-Runtime-Function-Error-Type")?.to_str().ok();
    let kind = body["errorType"].as_str().or_else(header).unwrap_or("Unhandled");
    (kind.to_owned(), body["errorMessage"].as_str().unwrap_or_default().to_owned())
}

async fn error(
    State(delivery): State<Arc<Delivery>>,
    Path((_, id)): Path<(usize, String)>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let Some(event) = delivery.take(&id) else { return unknown_request() };
    let (kind, message) = reported(&headers, &body);
    delivery.failed(event, &kind, &message);
    accepted()
}

async fn init_error(
    State(delivery): State<Arc<Delivery>>,
    Path(worker): Path<usize>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let (kind, message) = reported(&headers, &body);
    let function = &delivery.function.name;
    tracing::warn!(function, worker, kind, message, "function cannot start");
    accepted()
}
