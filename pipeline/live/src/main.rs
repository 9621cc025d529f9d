//! The entrance of live streams (`docs/live.md`). It runs MediaMTX, and ends when that ends.
//!
//! ```text
//! MediaMTX ─ asks ─> admission ─> a channel for each stream ─> broadcast ─> Kafka, S3
//!    └─ writes recordings ────────┘
//! ```

mod admission;
mod broadcast;
mod channel;
mod mediamtx;
mod streams;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::{LocalSet, spawn_local};
use vp_cloud::{Session, s3::ObjectStore};
use vp_convert::Converter;
use vp_ingest::produce::Kafka;

use admission::Admitted;
use broadcast::Broadcast;
use channel::Channel;
use mediamtx::MediaMtx;
use streams::{Address, Streams};

const USAGE: &str = "usage: vp-live MEDIAMTX CONFIG_FILE; roles/live/role.yaml has its variables";
const REPLICATION: i32 = 3;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// What all channels share.
struct Services {
    converter: Converter,
    kafka: Kafka,
    mediamtx: MediaMtx,
    streams: Streams,
    uploads_bucket: String,
    /// MediaMTX writes a folder for each stream into it.
    recordings: PathBuf,
}

fn variable(name: &str) -> anyhow::Result<String> {
    vp_ingest::settings::needed(name).map_err(anyhow::Error::msg)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [program, config] = arguments.as_slice() else { bail!(USAGE) };
    tracing_subscriber::fmt().with_ansi(false).with_target(false).init();
    let store = ObjectStore::new(&Session::from_environment().await);
    let cluster_bucket = variable("VP_CLUSTER_BUCKET")?;
    let services = Rc::new(Services {
        converter: Converter::new(store.clone(), variable("VP_RESULTS_BUCKET")?),
        kafka: Kafka::new(store.clone(), cluster_bucket.clone(), REPLICATION),
        mediamtx: MediaMtx::new(variable("VP_MEDIAMTX_API")?)?,
        streams: Streams::new(store, cluster_bucket),
        uploads_bucket: variable("VP_UPLOADS_BUCKET")?,
        recordings: variable("VP_RECORDINGS")?.into(),
    });
    // What an earlier process has left may be hours old.
    if services.recordings.exists() {
        std::fs::remove_dir_all(&services.recordings).context("removing old recordings")?;
    }
    let address = variable("VP_LIVE_LISTEN")?;
    let listener = TcpListener::bind(&address).await.with_context(|| address.clone())?;
    let (admit, admissions) = mpsc::unbounded_channel();
    let router = admission::router(services.streams.clone(), services.mediamtx.clone(), admit);
    let mut child = Command::new(program);
    child.arg(config).env_clear().kill_on_drop(true);
    let mut child = child.spawn().with_context(|| program.clone())?;
    let kafka = services.kafka.clone();
    tokio::spawn(async move { kafka.connect().await });
    let channels = LocalSet::new();
    tokio::select! {
        served = axum::serve(listener, router) => served.context("the server has failed"),
        status = child.wait() => bail!("MediaMTX has ended with {}", status?),
        never = channels.run_until(dispatch(services, admissions)) => match never {},
    }
}

/// Continues the open broadcasts, and then passes each admission to the channel of its stream.
async fn dispatch(
    services: Rc<Services>,
    mut admissions: UnboundedReceiver<Admitted>,
) -> Infallible {
    let start = |address: &Address, broadcast| {
        let (sender, receiver) = mpsc::unbounded_channel();
        let channel = Channel::new(services.clone(), address.clone(), broadcast);
        spawn_local(Box::pin(channel.run(receiver)));
        sender
    };
    let open = loop {
        match Box::pin(Broadcast::find_open(&services)).await {
            Ok(open) => break open,
            Err(error) => tracing::warn!(error = format!("{error:#}"), "open broadcasts not read"),
        }
        tokio::time::sleep(RETRY_AFTER).await;
    };
    let mut channels = BTreeMap::<Address, UnboundedSender<Admitted>>::new();
    for (address, broadcast) in open {
        channels.insert(address.clone(), start(&address, Some(broadcast)));
    }
    while let Some(admitted) = admissions.recv().await {
        channels.retain(|_, channel| !channel.is_closed());
        let channel = channels.entry(admitted.address.clone());
        // It cannot close in between, because all channels run on this thread.
        let _ = channel.or_insert_with_key(|address| start(address, None)).send(admitted);
    }
    std::future::pending().await
}
