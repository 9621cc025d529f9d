//! The Lambdas `ingest` and `register`. Both handle S3 events of the uploads bucket. The handler in
//! the function's configuration selects one of them.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use aws_lambda_events::event::s3::S3Event;
use lambda_runtime::{LambdaEvent, service_fn};
use vp_cloud::{Session, s3::ObjectStore};
use vp_config::clock::unix_ms;
use vp_ingest::{
    intake::{Ingest, Outcome},
    settings::Settings,
};

/// Ingest stops retrying Kafka this long before the invocation times out.
const RESERVE: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_target(false)
        .with_writer(std::io::stderr)
        .init();
    let settings = Settings::from_environment().map_err(anyhow::Error::msg)?;
    let ingest = Ingest::new(ObjectStore::new(&Session::from_environment().await), settings);
    // Lambda sets this variable to the configured handler.
    let only_register = std::env::var("_HANDLER").is_ok_and(|handler| handler == "register");
    if !only_register {
        let kafka = ingest.kafka.clone();
        tokio::spawn(async move { kafka.connect().await });
    }
    let run = lambda_runtime::run(service_fn(|event: LambdaEvent<S3Event>| {
        Box::pin(handle(&ingest, only_register, event))
    }));
    run.await.map_err(|error| anyhow::anyhow!("runtime: {error}"))
}

async fn handle(
    ingest: &Ingest,
    only_register: bool,
    event: LambdaEvent<S3Event>,
) -> Result<Vec<Outcome>, lambda_runtime::Error> {
    let left = Duration::from_millis(event.context.deadline.saturating_sub(unix_ms()));
    let deadline = Instant::now() + left.saturating_sub(RESERVE);
    let mut outcomes = Vec::new();
    for record in event.payload.records {
        let (bucket, key) =
            (record.s3.bucket.name.unwrap_or_default(), record.s3.object.key.unwrap_or_default());
        let Some(key) = vp_jobs::event::decode_key(&key) else {
            tracing::warn!(bucket, key, "event dropped: its key is not UTF-8");
            continue;
        };
        let outcome = if only_register {
            ingest.register(&bucket, &key).await
        } else {
            ingest.object(&bucket, &key, deadline).await
        };
        let outcome = outcome.with_context(|| format!("ingest s3://{bucket}/{key}"));
        let outcome = outcome.map_err(|error| {
            tracing::error!(bucket, key, error = format!("{error:#}"), "upload was not handled");
            format!("{error:#}")
        })?;
        tracing::info!(bucket, key, ?outcome, "upload is handled");
        outcomes.push(outcome);
    }
    Ok(outcomes)
}
