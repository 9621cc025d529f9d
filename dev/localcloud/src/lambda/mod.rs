//! Lambda for the local region: runs the Lambdas of the stack, which are real `lambda_runtime`
//! binaries.
//!
//! ```text
//! S3 webhook ─> notifications ─> SQS ─> delivery ─> Runtime API ─> Lambda
//!              control API (Invoke) ──────┘
//! ```
//!
//! An event is delivered at least once. Not implemented: limits of memory and disk, throttling,
//! and separate processes for each tenant.

pub(crate) mod code;
pub mod config;
mod delivery;
pub mod event;
mod notifications;
pub(crate) mod process;
mod server;

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Context as _;
use tokio::{signal::unix, sync::watch, task::JoinSet};
use vp_aws::{Session, queues::Queues, s3::ObjectStore};

use crate::deployed::{self, Deployed};
use code::Code;
use config::Config;
use delivery::Delivery;
use notifications::Notifications;

/// Runs the service of the region in `state` until it is stopped (TERM or INT).
pub async fn run(state: &Path) -> anyhow::Result<()> {
    let config: Config = crate::read_json(&state.join("lambda.json"))?;
    let directory = state.join("lambda");
    std::fs::create_dir_all(directory.join("logs"))
        .with_context(|| directory.display().to_string())?;
    let session = Session::from_environment().await;
    let store = ObjectStore::new(&session);
    let queues = Queues::new(session.shared());
    let listener = crate::listen(&config.address).await?;
    tracing::info!(address = config.address, "lambda service started");

    let (latest, deployed) = watch::channel(Deployed::default());
    let notifications = Notifications::new(config.region.clone(), deployed.clone(), queues.clone());
    let notifications = Arc::new(notifications);
    let (publish, deliveries) = watch::channel(Vec::new());
    let router = server::router(notifications.clone(), deliveries);
    let s3_log = state.join(&config.s3_log);
    let sweep_every = Duration::from_millis(config.sweep_every_ms);
    let mut terminate = unix::signal(unix::SignalKind::terminate())?;
    let mut interrupt = unix::signal(unix::SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        () = notifications.sweep(&store, &s3_log, sweep_every) => Ok(()),
        served = axum::serve(listener, router) => served.context("lambda server"),
        read = deployed::follow(state, latest) => read,
        ran = run_lambdas(&config, &directory, (&store, &queues), deployed, publish) => ran,
    }
}

/// Starts all Lambdas again when one of them changes.
async fn run_lambdas(
    config: &Config,
    directory: &Path,
    (store, queues): (&ObjectStore, &Queues),
    mut deployed: watch::Receiver<Deployed>,
    publish: watch::Sender<Vec<Arc<Delivery>>>,
) -> anyhow::Result<()> {
    loop {
        let lambdas = deployed.borrow().lambdas.clone();
        let deliveries = lambdas.iter().map(|one| Delivery::new(one.clone(), queues.clone()));
        let deliveries: Vec<_> = deliveries.map(Arc::new).collect();
        publish.send_replace(deliveries.clone());
        let mut workers = JoinSet::new();
        for delivery in deliveries {
            let code = match Code::fetch(store, &delivery.lambda).await {
                Ok(code) => code.map(Arc::new),
                Err(error) => {
                    let lambda = &delivery.lambda.handler;
                    let error = format!("{error:#}");
                    tracing::warn!(lambda, error, "Lambda has no code");
                    continue;
                }
            };
            for worker in 0..delivery.lambda.concurrency {
                let config = config.clone();
                let directory = directory.to_owned();
                workers.spawn(process::keep(
                    delivery.clone(),
                    code.clone(),
                    worker,
                    config,
                    directory,
                ));
            }
        }
        deployed.wait_for(|now| now.lambdas != lambdas).await?;
        // Kills the Lambdas' processes.
        workers.shutdown().await;
    }
}
