//! The program that Spark's tasks start. It serves many of them, so that it keeps its connections
//! and credentials.

use std::os::fd::AsFd;
use std::path::Path;

use anyhow::{Context, bail};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe::Receiver;
use vp_cloud::{Session, s3::ObjectStore};
use vp_jobs::Recipe;
use vp_jobs::records::Submitted;
use vp_jobs::tasks::{Outcome, TaskState};
use vp_transcode::Transcoder;
use vp_transcode::planning::{Settings, identify};

const USAGE: &str = "usage:
  vp-worker                               answers each request on its input with an outcome
  vp-worker plan RECIPE_FILE BUCKET KEY   makes an upload a job without Kafka, and prints the plan
Both need VP_RESULTS_BUCKET, and the usual variables of AWS. docs/internals/pipeline.md explains them.";

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let transcoder = async || {
        let bucket = std::env::var("VP_RESULTS_BUCKET").context("VP_RESULTS_BUCKET is not set")?;
        anyhow::Ok(Transcoder::new(ObjectStore::new(&Session::from_environment().await), bucket))
    };
    match Vec::from_iter(std::env::args().skip(1)).as_slice() {
        [] => Box::pin(serve(&transcoder().await?)).await,
        [verb, recipe, bucket, key] if verb == "plan" => {
            Box::pin(plan(&transcoder().await?, recipe, bucket, key)).await
        }
        _ => bail!(USAGE),
    }
}

/// Ends when its input is closed, also during a task: then nobody waits for the outcome.
async fn serve(transcoder: &Transcoder) -> anyhow::Result<()> {
    let input = std::io::stdin().as_fd().try_clone_to_owned()?;
    let input = Receiver::from_owned_fd(input).context("the input must be a pipe")?;
    let mut lines = BufReader::new(input).lines();
    while let Some(line) = lines.next_line().await? {
        let outcome = match serde_json::from_str(&line) {
            Ok(request) => tokio::select! {
                outcome = transcoder.run(&request) => outcome,
                _ = lines.next_line() => break,
            },
            Err(error) => {
                let reason = Some(format!("the request is not valid: {error}"));
                Outcome { state: TaskState::Broken, reason, ..Outcome::default() }
            }
        };
        println!("{}", serde_json::to_string(&outcome)?);
    }
    Ok(())
}

async fn plan(transcoder: &Transcoder, file: &str, bucket: &str, key: &str) -> anyhow::Result<()> {
    let name = Path::new(file).file_stem().unwrap_or_default().to_string_lossy();
    let recipe =
        Recipe::parse(&name, file, &std::fs::read_to_string(file).context(file.to_owned())?)?;
    let found = identify(&transcoder.store, bucket, key).await?;
    let Submitted { etag, size, edits, .. } =
        found.with_context(|| format!("s3://{bucket}/{key} does not exist"))?;
    let upload = Submitted::now(bucket, key, &etag, size, &name).with_edits(edits);
    let upload = transcoder.register(upload).await?;
    let plan = transcoder.plan(&upload, recipe, Settings::default()).await?;
    println!("{}", serde_json::to_string(&plan)?);
    Ok(())
}
