//! The binary that runs tasks for Spark. One process serves many of them, so that it keeps its
//! connections and credentials.

mod cpu_time;

use std::convert::Infallible;
use std::env;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe::Receiver;
use vp_aws::Session;
use vp_aws::s3::ObjectStore;
use vp_jobs::recipe;
use vp_jobs::records::Submitted;
use vp_jobs::tasks::{Outcome, Request, TaskState};
use vp_store::jobs::identify;
use vp_store::transcoder::create_transcoder;
use vp_transcode::Transcoder;
use vp_transcode::ffprobe::LocalFfprobe;
use vp_transcode::planning::Settings;

const USAGE: &str = "usage:
  vp-worker                               runs each request on its input, and prints the outcome
  vp-worker plan RECIPE_FILE BUCKET KEY   makes an upload a job without Kafka, and prints the plan
Both need VP_RESULTS_BUCKET and the usual variables of AWS. For a local file, use vp-transcode.";

/// This line takes the place of a request, and checks the machine.
const CANARY: &str = "canary";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.as_slice() {
        [] => Box::pin(serve()).await,
        [command, recipe_file, bucket, key] if command == "plan" => {
            Box::pin(plan(Path::new(recipe_file), bucket, key)).await
        }
        _ => bail!(USAGE),
    }
}

/// Runs tasks until the input is closed. That also ends a running task, since nobody waits for it.
async fn serve() -> anyhow::Result<()> {
    let transcoder = create_transcoder(connect().await, read_results_bucket()?);
    let stdin = io::stdin().as_fd().try_clone_to_owned()?;
    let pipe = Receiver::from_owned_fd(stdin).context("the input must be a pipe")?;

    let mut lines = BufReader::new(pipe).lines();
    while let Some(line) = lines.next_line().await? {
        let outcome = tokio::select! {
            outcome = respond(&transcoder, &line) => outcome?,
            Err(_) = send_heartbeats() => break,
            _ = lines.next_line() => break,
        };
        println!("{}", serde_json::to_string(&outcome)?);
    }
    Ok(())
}

/// Prints empty lines, without which `pipeline/driver/vpdriver/spark/transcoder.py` kills this
/// process.
async fn send_heartbeats() -> io::Result<Infallible> {
    loop {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        writeln!(io::stdout())?;
    }
}

async fn respond(transcoder: &Transcoder, line: &str) -> nix::Result<Outcome> {
    if line == CANARY {
        return cpu_time::measure(transcoder.run_canary()).await;
    }
    match serde_json::from_str(line) {
        Ok(request) => run_task(transcoder, &request).await,
        Err(error) => Ok(Outcome {
            state: TaskState::Broken,
            reason: Some(format!("the request is not valid: {error}")),
            ..Outcome::default()
        }),
    }
}

async fn run_task(transcoder: &Transcoder, request: &Request) -> nix::Result<Outcome> {
    // A batch's estimate multiplies the CPU time of a sample, but a worker unpacks only once.
    if request.plan.sample_factor.is_some() {
        for (name, function) in &request.plan.spec.recipe.functions {
            // If this fails, the task tries again and reports why.
            let _ = transcoder.unpack_function(name, function).await;
        }
    }
    cpu_time::measure(transcoder.run(request)).await
}

/// Does the work of the Lambdas, for the tests and benchmarks of the driver.
async fn plan(recipe_file: &Path, bucket: &str, key: &str) -> anyhow::Result<()> {
    let recipe = recipe::load_file(recipe_file)?;
    let client = connect().await;
    let Some(Submitted { input, edits, .. }) = identify(&client, bucket, key).await? else {
        bail!("s3://{bucket}/{key} does not exist");
    };
    let upload = input.upload().context("the job has no upload")?.clone();
    let submitted = Submitted::from_upload(upload, &recipe.name, edits);

    let transcoder = create_transcoder(client, read_results_bucket()?);
    let submitted = transcoder.register(submitted).await?;
    let ffprobe = LocalFfprobe(&transcoder.store);
    let plan = transcoder.plan(&submitted, recipe, Settings::default(), &ffprobe).await?;
    println!("{}", serde_json::to_string(&plan)?);
    Ok(())
}

async fn connect() -> ObjectStore {
    ObjectStore::new(&Session::from_environment().await)
}

fn read_results_bucket() -> anyhow::Result<String> {
    env::var("VP_RESULTS_BUCKET").context("VP_RESULTS_BUCKET is not set")
}
