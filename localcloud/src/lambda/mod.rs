//! Lambda for the local region: S3 events invoke real `lambda_runtime` programs with Lambda's
//! semantics.
//!
//! ```text
//! S3 webhook ───────────> server ─> fair queue ─> Runtime API ─> function ─> journal
//! sweep (lists buckets) ────^          ^─ retry after 1 s, 2 s
//! ```
//!
//! An event is delivered at least once: if this service is killed, the sweep finds the objects that
//! the journal does not have. Not implemented: dead-letter queues, synchronous invocation, layers,
//! versions, throttling.

pub mod config;
mod delivery;
pub mod event;
mod journal;
pub(crate) mod process;
mod queue;
mod server;
mod sweep;

use std::{path::Path, sync::Arc};

use anyhow::Context as _;
use tokio::{signal::unix, task::JoinSet};
use vp_cloud::{Session, s3::ObjectStore};

use config::Config;
use delivery::Delivery;
use journal::Journal;

/// Runs the service of the region in `state` until it is stopped (TERM or INT).
pub async fn run(state: &Path) -> anyhow::Result<()> {
    let config: Config = crate::read_json(&state.join("lambda.json"))?;
    let folder = state.join("lambda");
    let doing = || format!("journal in {}", folder.display());
    std::fs::create_dir_all(folder.join("logs")).with_context(doing)?;
    let journal = Arc::new(Journal::open(&folder).with_context(doing)?);
    let store = ObjectStore::new(&Session::from_environment().await);
    let address = &config.address;
    let listener = crate::listen(address).await?;
    tracing::info!(address, functions = config.functions.len(), "lambda service started");

    let mut tasks = JoinSet::new();
    let mut deliveries = Vec::new();
    for function in &config.functions {
        let retries = config.retry_after_ms.clone();
        let delivery = Arc::new(Delivery::new(function.clone(), journal.clone(), retries));
        for worker in 0..function.concurrency.max(1) {
            tasks.spawn(process::keep(delivery.clone(), worker, address.clone(), folder.clone()));
        }
        deliveries.push(delivery);
    }
    let server = axum::serve(listener, server::router(deliveries.clone()));
    tasks.spawn(sweep::sweep(config, deliveries, store));
    let mut terminate = unix::signal(unix::SignalKind::terminate())?;
    let mut interrupt = unix::signal(unix::SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        served = server => served.context("lambda server")?,
        ended = tasks.join_next() => anyhow::bail!("a task of the lambda service ended: {ended:?}"),
    }
    // Dropping the tasks kills the function processes.
    tasks.shutdown().await;
    tracing::info!("lambda service stopped");
    Ok(())
}
