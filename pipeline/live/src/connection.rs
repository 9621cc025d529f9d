//! The child process that receives one connection, and what the rest of live ingest sees of it.
//! An attacker may control that process, so nothing here relies on it to answer or to end.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, copy, sink};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, timeout};
use vp_media::live::Protocol;
use vp_receiver::report::Report;
use vp_sandbox::{Profile, ReadOnly};

/// A publisher that sends no media for this long is disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A receiver has this long to tell its publisher that the connection ends.
const HANG_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// These hold about ten seconds of media, or 16 MiB.
const QUEUED_REPORTS: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closed {
    ByPublisher,
    /// We have closed it, or its receiver has failed.
    ByServer,
}

/// A handle that ends a connection.
#[derive(Clone, Debug)]
pub struct Publisher {
    pub address: String,
    disconnect: Arc<Notify>,
}

impl Publisher {
    pub fn new(address: String) -> Self {
        Self { address, disconnect: Arc::default() }
    }

    /// Does nothing if the connection has already ended.
    pub fn disconnect(&self) {
        self.disconnect.notify_one();
    }
}

/// The channel's tests compare actions, and with them the publishers that they name.
impl PartialEq for Publisher {
    fn eq(&self, other: &Self) -> bool {
        self.address == other.address
    }
}

pub struct Status {
    pub publisher: Publisher,
    pub opened_at: SystemTime,
    /// Who has closed the connection, and when.
    pub closed: OnceLock<(Closed, SystemTime)>,
    pub lost_packets: AtomicU64,
    pub damaged_packets: AtomicU64,
    /// This is 0 unless the publisher has said how many tracks it sends.
    pub announced_tracks: AtomicU8,
    pub last_media_at: watch::Receiver<Instant>,
}

/// A connection that is admitted.
pub struct Connection {
    pub protocol: Protocol,
    /// Yields the media until the connection ends. If nobody reads it, the publisher stalls.
    pub reports: mpsc::Receiver<Report>,
    pub status: Arc<Status>,
}

/// A running `vp-receiver`, which is killed when this is dropped.
pub struct Receiver {
    _child: Child,
    socket: BufReader<UnixStream>,
    protocol: Protocol,
    address: SocketAddr,
    opened_at: SystemTime,
}

impl Receiver {
    /// `connection` is a blocking socket that is connected to the publisher.
    pub fn start(
        binary: &ReadOnly,
        protocol: Protocol,
        connection: OwnedFd,
        address: SocketAddr,
    ) -> anyhow::Result<Self> {
        let (name, profile) = match protocol {
            Protocol::Rtmp => ("rtmp", Profile::Plain),
            Protocol::Srt => ("srt", Profile::Srt),
        };
        let (socket, childs_socket) = std::os::unix::net::UnixStream::pair()?;
        socket.set_nonblocking(true)?;

        let mut command = Command::from(vp_sandbox::receiver_command(binary, profile)?);
        // The address only tells the processes apart in `ps`.
        command.arg0("vp-receiver").arg(name).arg(address.to_string()).kill_on_drop(true);
        command.stdin(connection).stdout(OwnedFd::from(childs_socket)).stderr(Stdio::null());
        Ok(Self {
            _child: command.spawn()?,
            socket: BufReader::new(UnixStream::from_std(socket)?),
            protocol,
            address,
            opened_at: SystemTime::now(),
        })
    }

    /// Returns `None` if the process has ended, or sends something else.
    pub async fn read_report(&mut self) -> Option<Report> {
        let kind = self.socket.read_u8().await.ok()?;
        let mut body = vec![0; self.socket.read_u16().await.ok()?.into()];
        self.socket.read_exact(&mut body).await.ok()?;
        Report::decode(kind, body)
    }

    /// Answers [`Report::Target`]. Returns `None` if the process has ended.
    pub async fn answer(&mut self, line: &str) -> Option<()> {
        self.socket.write_all(format!("{line}\n").as_bytes()).await.ok()
    }

    /// Ends the connection. A publisher of SRT would not notice for seconds if we only killed it.
    pub async fn hang_up(mut self) {
        let _ = self.socket.shutdown().await;
        let _ = timeout(HANG_UP_TIMEOUT, copy(&mut self.socket, &mut sink())).await;
    }

    /// Passes the media on from now on, until the connection ends.
    pub fn into_connection(mut self) -> Connection {
        let (media_clock, last_media_at) = watch::channel(Instant::now());
        let status = Arc::new(Status {
            publisher: Publisher::new(self.address.to_string()),
            opened_at: self.opened_at,
            closed: OnceLock::new(),
            lost_packets: AtomicU64::new(0),
            damaged_packets: AtomicU64::new(0),
            announced_tracks: AtomicU8::new(0),
            last_media_at,
        });
        let (queue, reports) = mpsc::channel(QUEUED_REPORTS);
        let connection = Connection { protocol: self.protocol, reports, status: status.clone() };

        tokio::spawn(async move {
            let closed = tokio::select! {
                closed = self.forward(&queue, &status, &media_clock) => closed,
                () = status.publisher.disconnect.notified() => Closed::ByServer,
            };
            status.closed.get_or_init(|| (closed, SystemTime::now()));
            drop(queue);
            self.hang_up().await;
        });
        connection
    }

    async fn forward(
        &mut self,
        queue: &mpsc::Sender<Report>,
        status: &Status,
        media_clock: &watch::Sender<Instant>,
    ) -> Closed {
        while let Ok(Some(report)) = timeout(STALL_TIMEOUT, self.read_report()).await {
            match report {
                Report::End => return Closed::ByPublisher,
                Report::LostPackets(count) => {
                    status.lost_packets.fetch_add(count.into(), Ordering::Relaxed);
                }
                Report::Tracks(count) => status.announced_tracks.store(count, Ordering::Relaxed),
                Report::Waiting => {
                    media_clock.send_replace(Instant::now());
                }
                report => {
                    media_clock.send_replace(Instant::now());
                    if queue.send(report).await.is_err() {
                        break;
                    }
                }
            }
        }
        Closed::ByServer
    }
}
