//! The Lambda `publish`. It gets the S3 events of `jobs/` in the results bucket. It
//! closes jobs, and tells the web page about each new object.

mod feed;

use anyhow::Context as _;
use lambda_runtime::{LambdaEvent, service_fn};
use vp_cloud::{Session, s3::ObjectStore};
use vp_jobs::event::{self, Batch};
use vp_publish::Publish;

use feed::Feed;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_target(false)
        .with_writer(std::io::stderr)
        .init();
    let variable = |name| std::env::var(name).with_context(|| format!("{name} is not set"));
    let store = ObjectStore::new(&Session::from_environment().await);
    let feed =
        Feed::new(store.clone(), variable("VP_CLUSTER_BUCKET")?, variable("VP_REDIS_PASSWORD")?);
    let publish = Publish { store, results_bucket: variable("VP_RESULTS_BUCKET")? };
    let run = lambda_runtime::run(service_fn(|event: LambdaEvent<Batch>| {
        Box::pin(handle(&publish, &feed, event.payload))
    }));
    run.await.map_err(|error| anyhow::anyhow!("runtime: {error}"))
}

/// After an error, SQS repeats the whole batch.
async fn handle(publish: &Publish, feed: &Feed, batch: Batch) -> Result<(), lambda_runtime::Error> {
    let objects = batch.messages.iter().flat_map(|message| event::objects(&message.body));
    let ours = objects.filter(|object| object.bucket == publish.results_bucket);
    let keys: Vec<String> = ours.map(|object| object.key).collect();
    let close = async {
        let mut result = Ok(());
        for key in &keys {
            if let Err(error) = publish.object(key).await {
                tracing::error!(key, error = format!("{error:#}"), "job was not closed");
                result = Err(format!("publish {key}: {error:#}").into());
            }
        }
        result
    };
    let (appended, closed) = tokio::join!(feed.append(&keys), close);
    if let Err(error) = appended {
        tracing::info!(error = format!("{error:#}"), "the page will find the objects in S3");
    }
    closed
}
