//! Live ingest (`docs/internals/live.md`).
//!
//! ```text
//! listeners ─> a receiver process ─ asks ─> admission ─> a channel ─> broadcast ─> S3, Kafka
//!                └─ media ─> recorder ─ recordings ─────────┘
//! ```
#![forbid(unsafe_code)]

mod access;
mod admission;
mod broadcast;
#[cfg(test)]
mod camera;
mod channel;
mod connection;
mod listeners;
mod lobby;
mod notice;
#[cfg(test)]
mod publisher_tests;
mod quota;
mod recorder;
mod services;
mod streams;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;

use anyhow::{Context, ensure};
use axum::{Router, routing::get};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::{LocalSet, spawn_local};
use vp_sandbox::ReadOnly;
use vp_store::web::streams::StreamPath;

use access::Access;
use admission::{Admission, Admitted};
use broadcast::Broadcast;
use channel::Channel;
use services::{Addresses, RETRY_DELAY, Services, require_variable};

const USAGE: &str = "usage: vp-live; roles/live/role.yaml has its variables";

// The channels run on the main thread and the connections on the worker thread, so that no channel
// delays their media.
#[tokio::main(worker_threads = 1)]
async fn main() -> anyhow::Result<()> {
    ensure!(std::env::args().len() == 1, USAGE);
    tracing_subscriber::fmt().with_ansi(false).with_target(false).init();

    let services = Rc::new(Services::from_environment().await?);
    // The recordings of an earlier process are not resumed, because they may be hours old.
    if services.recordings_directory.exists() {
        std::fs::remove_dir_all(&services.recordings_directory)
            .context("removing old recordings")?;
    }

    let addresses = Addresses::read(require_variable)?;
    let access = Access::new(services.quota.clone());
    let (admission_sender, admissions) = mpsc::unbounded_channel();
    let receiver_path = require_variable("VP_RECEIVER")?;
    let receiver_binary = ReadOnly::open(receiver_path.as_ref()).context(receiver_path)?;
    listeners::start(addresses, Admission::new(receiver_binary, access, admission_sender)).await?;

    let health = TcpListener::bind(addresses.health).await.context("binding the HTTP port")?;
    let server = axum::serve(health, Router::new().route("/healthz", get("ok\n"))).into_future();
    tokio::spawn(services.kafka.clone().warm_up());
    tokio::spawn(services.quota.clone().keep_archives());

    let mut terminate = signal(SignalKind::terminate())?;
    let run_channels = async {
        let channels = LocalSet::new();
        tokio::select! {
            never = channels.run_until(dispatch(services, admissions)) => match never {},
            _ = terminate.recv() => tracing::info!("stopping"),
        }
        // The channels' senders were dropped with `dispatch`, so each stores its media and ends.
        channels.await;
    };
    tokio::select! {
        result = server => result.context("the server has failed"),
        () = run_channels => Ok(()),
    }
}

/// Resumes the open broadcasts, and then passes each admission to the channel of its stream.
async fn dispatch(
    services: Rc<Services>,
    mut admissions: UnboundedReceiver<Admitted>,
) -> Infallible {
    let open_broadcasts = loop {
        match Box::pin(Broadcast::find_open(&services)).await {
            Ok(broadcasts) => break broadcasts,
            Err(error) => tracing::warn!(error = format!("{error:#}"), "open broadcasts not read"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };

    let mut channels = BTreeMap::new();
    for (stream, broadcast) in open_broadcasts {
        let channel = spawn_channel(&services, &stream, Some(broadcast));
        channels.insert(stream, channel);
    }

    while let Some(admitted) = admissions.recv().await {
        channels.retain(|_, channel| !channel.is_closed());
        let channel = channels
            .entry(admitted.stream.clone())
            .or_insert_with_key(|stream| spawn_channel(&services, stream, None));
        // The channel cannot have closed in between, because it runs on this thread.
        let _ = channel.send(admitted);
    }
    std::future::pending().await
}

fn spawn_channel(
    services: &Rc<Services>,
    stream: &StreamPath,
    broadcast: Option<Broadcast>,
) -> UnboundedSender<Admitted> {
    let (sender, admissions) = mpsc::unbounded_channel();
    let channel = Channel::new(services.clone(), stream.clone(), broadcast);
    spawn_local(Box::pin(channel.run(admissions)));
    sender
}
