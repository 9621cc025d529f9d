//! The `publish` Lambda: closes jobs on S3 events of the results bucket.

use anyhow::Context as _;
use aws_lambda_events::event::s3::S3Event;
use lambda_runtime::{LambdaEvent, service_fn};
use vp_cloud::{Session, s3::ObjectStore};
use vp_publish::Publish;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_target(false)
        .with_writer(std::io::stderr)
        .init();
    let results_bucket = std::env::var("VP_RESULTS_BUCKET")
        .context("environment variable VP_RESULTS_BUCKET is not set")?;
    let publish =
        Publish { store: ObjectStore::new(&Session::from_environment().await), results_bucket };
    let run = lambda_runtime::run(service_fn(|event: LambdaEvent<S3Event>| {
        Box::pin(handle(&publish, event.payload))
    }));
    run.await.map_err(|error| anyhow::anyhow!("runtime: {error}"))
}

async fn handle(publish: &Publish, event: S3Event) -> Result<(), lambda_runtime::Error> {
    for record in event.records {
        let bucket = record.s3.bucket.name.unwrap_or_default();
        let Some(key) = vp_jobs::event::decode_key(&record.s3.object.key.unwrap_or_default())
            .filter(|_| bucket == publish.results_bucket)
        else {
            tracing::warn!(bucket, "event dropped: wrong bucket, or its key is not UTF-8");
            continue;
        };
        if let Err(error) = publish.object(&key).await {
            tracing::error!(key, error = format!("{error:#}"), "job was not closed");
            return Err(format!("publish {key}: {error:#}").into());
        }
    }
    Ok(())
}
