//! The entrance of live streams (`docs/internals/live.md`). It runs MediaMTX, and ends when that
//! ends.
//!
//! ```text
//! relay ─> MediaMTX ─ asks ─> admission ─> a channel for each stream ─> broadcast ─> Kafka, S3
//!   └─ a copy ─> recorder ─ recordings ────┘
//! ```

mod access;
mod admission;
mod broadcast;
mod channel;
mod mediamtx;
mod quota;
mod recorder;
mod relay;
mod rtmp;
mod srt;
mod streams;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, bail};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpListener, UdpSocket};
use tokio::process::Command;
use tokio::sync::mpsc::{self, UnboundedPublisher, UnboundedReceiver};
use tokio::task::{LocalSet, spawn_local};
use vp_cloud::{Session, s3::ObjectStore};
use vp_ingest::produce::Kafka;
use vp_transcode::Transcoder;

use access::Access;
use admission::Admitted;
use broadcast::Broadcast;
use channel::Channel;
use mediamtx::MediaMtx;
use quota::Quota;
use relay::Relay;
use streams::{Address, Streams};

const USAGE: &str = "usage: vp-live MEDIAMTX CONFIG_FILE; roles/live/role.yaml has its variables";
const REPLICATION: i32 = 3;
/// So many connections that have ended without an admission can wait for one.
const ENDED_CONNECTIONS: usize = 8;
/// The default holds less than a large keyframe. Linux grants at most `net.core.rmem_max`.
const SRT_BUFFER_BYTES: usize = 4 << 20;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// What all channels share.
struct Services {
    transcoder: Transcoder,
    kafka: Kafka,
    mediamtx: MediaMtx,
    streams: Streams,
    quota: Quota,
    uploads_bucket: String,
    /// Each recorder has a directory in it.
    recordings: PathBuf,
}

fn variable(name: &str) -> anyhow::Result<String> {
    vp_ingest::settings::needed(name).map_err(anyhow::Error::msg)
}

// The relay has the worker thread, so that no channel delays its packets.
#[tokio::main(worker_threads = 1)]
async fn main() -> anyhow::Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [program, config] = arguments.as_slice() else { bail!(USAGE) };
    tracing_subscriber::fmt().with_ansi(false).with_target(false).init();
    let store = ObjectStore::new(&Session::from_environment().await);
    let cluster_bucket = variable("VP_CLUSTER_BUCKET")?;
    let streams = Streams::new(store.clone(), cluster_bucket.clone());
    let services = Rc::new(Services {
        transcoder: Transcoder::new(store.clone(), variable("VP_RESULTS_BUCKET")?),
        kafka: Kafka::new(store.clone(), cluster_bucket.clone(), REPLICATION),
        mediamtx: MediaMtx::new(variable("VP_MEDIAMTX_API")?)?,
        streams: streams.clone(),
        quota: Quota {
            store,
            streams,
            cluster_bucket,
            uploads_bucket: variable("VP_UPLOADS_BUCKET")?,
            results_bucket: variable("VP_RESULTS_BUCKET")?,
        },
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
    let access = Access::new(services.quota.clone());
    let (report_ended, ended) = mpsc::channel(ENDED_CONNECTIONS);
    let relay = start_relay(report_ended).await?;
    let router = admission::router(access, services.mediamtx.clone(), relay, ended, admit);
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

async fn start_relay(ended: mpsc::Sender<relay::Connection>) -> anyhow::Result<Relay> {
    let rtmp = TcpListener::bind(variable("VP_RTMP_LISTEN")?).await.context("the port of RTMP")?;
    let srt = UdpSocket::bind(variable("VP_SRT_LISTEN")?).await.context("the port of SRT")?;
    setsockopt(&srt, sockopt::RcvBuf, &SRT_BUFFER_BYTES)?;

    let relay = Relay::default();
    tokio::spawn(relay.clone().serve_rtmp(rtmp, variable("VP_MEDIAMTX_RTMP")?.parse()?, ended));
    tokio::spawn(relay.clone().serve_srt(srt, variable("VP_MEDIAMTX_SRT")?.parse()?));
    Ok(relay)
}

/// Continues the open broadcasts, and then passes each admission to the channel of its stream.
async fn dispatch(
    services: Rc<Services>,
    mut admissions: UnboundedReceiver<Admitted>,
) -> Infallible {
    let start = |address: &Address, broadcast| {
        let (publisher, receiver) = mpsc::unbounded_channel();
        let channel = Channel::new(services.clone(), address.clone(), broadcast);
        spawn_local(Box::pin(channel.run(receiver)));
        publisher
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
