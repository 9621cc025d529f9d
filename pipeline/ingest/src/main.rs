//! The Lambdas `register` and `ingest`. The handler in the function's configuration selects one.
//!
//! ```text
//! S3 ─> queue ─> register: the upload is a job at once ─> FIFO queue ─> ingest ─> Kafka
//! ```

use std::time::{Duration, Instant};

use anyhow::Context as _;
use lambda_runtime::{LambdaEvent, service_fn};
use vp_cloud::{Session, queues::Queues, s3::ObjectStore};
use vp_config::clock::unix_ms;
use vp_ingest::intake::{Ingest, remove_old_directories};
use vp_ingest::{register::Register, settings::Settings};
use vp_jobs::event::{self, Batch, Created, Message};

/// Ingest stops retrying Kafka this long before the invocation times out.
const RESERVE: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_target(false)
        .with_writer(std::io::stderr)
        .init();
    let session = Session::from_environment().await;
    let store = ObjectStore::new(&session);
    // Lambda sets this variable to the configured handler.
    if std::env::var("_HANDLER").is_ok_and(|handler| handler == "register") {
        let register = Register::from_environment(store, Queues::new(session.shared()));
        let register = register.map_err(anyhow::Error::msg)?;
        return serve(async |message, _| register.event(&message.id, &message.body).await).await;
    }
    let ingest = Ingest::new(store, Settings::from_environment().map_err(anyhow::Error::msg)?);
    remove_old_directories();
    let kafka = ingest.kafka.clone();
    tokio::spawn(async move { kafka.connect().await });
    serve(async |message, deadline| {
        let attempt = message.deliveries();
        for Created { bucket, key } in event::objects(&message.body) {
            let outcome = Box::pin(ingest.attempt(attempt, &bucket, &key, deadline)).await;
            let outcome = outcome.with_context(|| format!("ingest s3://{bucket}/{key}"))?;
            tracing::info!(bucket, key, attempt, ?outcome, "upload is handled");
        }
        Ok(())
    })
    .await
}

/// Calls `handle` for each message, with its deadline. After an error, SQS repeats the batch.
async fn serve(
    handle: impl AsyncFn(&Message, Instant) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let handle = &handle;
    let run = lambda_runtime::run(service_fn(move |event: LambdaEvent<Batch>| {
        Box::pin(async move {
            let left = Duration::from_millis(event.context.deadline.saturating_sub(unix_ms()));
            let deadline = Instant::now() + left.saturating_sub(RESERVE);
            let mut result = Ok(());
            for message in &event.payload.messages {
                if let Err(error) = handle(message, deadline).await {
                    tracing::error!(error = format!("{error:#}"), "upload was not handled");
                    result = Err(lambda_runtime::Error::from(format!("{error:#}")));
                }
            }
            result
        })
    }));
    run.await.map_err(|error| anyhow::anyhow!("runtime: {error}"))
}
