//! Passes each connection on to MediaMTX, and keeps a copy of what the publisher sends.
//! `docs/internals/live.md` says why the media is not read from MediaMTX.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{Mutex, mpsc};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use vp_media::live::Protocol;

use crate::RETRY_AFTER;
use crate::srt::{Packet, Reorderer};

/// MediaMTX reads 2 s of RTMP before it asks about the key. This holds them at 60 Mbit/s.
const COPY_BYTES: usize = 16 << 20;
/// What the connections of one protocol may hold together while they wait for their admission.
const MAX_UNCLAIMED_BYTES: usize = 64 << 20;
/// Each counts as at least this, which limits their number to 64.
const MIN_CONNECTION_BYTES: usize = 1 << 20;
/// The largest packet of SRT.
const DATAGRAM_BYTES: usize = 1500;
const QUEUED_DATAGRAMS: usize = 4096;
/// MediaMTX has forgotten a connection to which it has not reacted for so long.
const FORGOTTEN: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closed {
    ByPublisher,
    /// By MediaMTX: because we have asked for it, or after a timeout or an error.
    ByServer,
}

/// What the relay knows about a connection.
pub struct Status {
    pub opened_at: SystemTime,
    pub closed: OnceLock<(Closed, SystemTime)>,
    pub lost_packets: AtomicU64,
    is_claimed: AtomicBool,
    /// What it has sent before it was claimed.
    unclaimed_bytes: AtomicUsize,
}

impl Status {
    fn close(&self, how: Closed) {
        self.closed.get_or_init(|| (how, SystemTime::now()));
    }
}

pub struct Connection {
    pub protocol: Protocol,
    /// All bytes of RTMP, or the payload of SRT. The publisher is slowed down if nobody reads them.
    pub copy: Box<dyn AsyncRead + Send + Unpin>,
    pub status: Arc<Status>,
}

impl Connection {
    /// Also returns the end to which the copy is written.
    fn new(protocol: Protocol) -> (Self, DuplexStream) {
        let (writer, copy) = tokio::io::duplex(COPY_BYTES);
        let status = Status {
            opened_at: SystemTime::now(),
            closed: OnceLock::new(),
            lost_packets: 0.into(),
            is_claimed: false.into(),
            unclaimed_bytes: 0.into(),
        };
        (Self { protocol, copy: Box::new(copy), status: Arc::new(status) }, writer)
    }
}

struct Unclaimed {
    connection: Connection,
    publisher: IpAddr,
    /// Where MediaMTX sees it come from.
    source: SocketAddr,
    task: AbortHandle,
}

#[derive(Clone, Default)]
pub struct Relay {
    /// The oldest first.
    unclaimed: Arc<Mutex<BTreeMap<Protocol, Vec<Unclaimed>>>>,
}

impl Relay {
    /// Takes the connection that MediaMTX sees come from `source`.
    pub async fn claim(&self, protocol: Protocol, source: SocketAddr) -> Option<Connection> {
        let mut unclaimed = self.unclaimed.lock().await;
        let waiting = unclaimed.get_mut(&protocol)?;
        let index = waiting.iter().rposition(|one| one.source == source)?;
        let connection = waiting.remove(index).connection;
        connection.status.is_claimed.store(true, Ordering::Relaxed);
        Some(connection)
    }

    /// Counts bytes that an RTMP connection has sent. That can end it, or another unclaimed one.
    async fn charge(&self, status: &Status, bytes: usize) {
        if !status.is_claimed.load(Ordering::Relaxed) {
            status.unclaimed_bytes.fetch_add(bytes, Ordering::Relaxed);
            evict(self.unclaimed.lock().await.entry(Protocol::Rtmp).or_default());
        }
    }

    /// Runs `task`, and offers its connection to [`Self::claim`].
    async fn start(
        &self,
        connection: Connection,
        publisher: IpAddr,
        source: SocketAddr,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let mut unclaimed = self.unclaimed.lock().await;
        let waiting = unclaimed.entry(connection.protocol).or_default();
        let task = tokio::spawn(task).abort_handle();
        waiting.push(Unclaimed { connection, publisher, source, task });
        evict(waiting);
    }

    /// `ended` gets the connections that have ended before anybody claimed them.
    pub async fn serve_rtmp(
        self,
        listener: TcpListener,
        server: SocketAddr,
        ended: mpsc::Sender<Connection>,
    ) -> Infallible {
        loop {
            if let Err(error) = self.accept_rtmp(&listener, server, ended.clone()).await {
                tracing::info!(%error, "RTMP connection not relayed");
                sleep(RETRY_AFTER / 10).await;
            }
        }
    }

    async fn accept_rtmp(
        &self,
        listener: &TcpListener,
        server: SocketAddr,
        ended: mpsc::Sender<Connection>,
    ) -> io::Result<()> {
        let (publisher, address) = listener.accept().await?;
        let socket = TcpSocket::new_v4()?;
        socket.bind((server.ip(), 0).into())?;
        let server = socket.connect(server).await?;
        let source = server.local_addr()?;
        publisher.set_nodelay(true)?;
        server.set_nodelay(true)?;

        let (connection, copy) = Connection::new(Protocol::Rtmp);
        let status = connection.status.clone();
        let relay = self.clone();
        let task = async move {
            relay_rtmp(&relay, publisher, server, copy, &status).await;
            if let Some(connection) = relay.claim(Protocol::Rtmp, source).await {
                let _ = ended.try_send(connection);
            }
        };
        self.start(connection, address.ip(), source, task).await;
        Ok(())
    }

    pub async fn serve_srt(self, listener: UdpSocket, server: SocketAddr) -> Infallible {
        let listener = Arc::new(listener);
        // The SRT socket id of each publisher, and the queue of its task.
        let mut sessions = BTreeMap::<SocketAddr, (u32, mpsc::Sender<Vec<u8>>)>::new();
        let mut buffer = vec![0; DATAGRAM_BYTES];
        loop {
            let Ok((size, publisher)) = listener.recv_from(&mut buffer).await else { continue };
            let datagram = &buffer[..size];
            if let Some(Packet::Handshake { socket, .. }) = Packet::parse(datagram) {
                sessions.retain(|_, (_, queue)| !queue.is_closed());
                if sessions.get(&publisher).is_none_or(|(known, _)| *known != socket) {
                    match self.accept_srt(&listener, publisher, server).await {
                        Ok(queue) => drop(sessions.insert(publisher, (socket, queue))),
                        Err(error) => tracing::info!(%error, "SRT connection not relayed"),
                    }
                }
            }
            if let Some((_, queue)) = sessions.get(&publisher) {
                // A full queue is like a lossy network: MediaMTX asks for the packet again.
                let _ = queue.try_send(datagram.to_vec());
            }
        }
    }

    async fn accept_srt(
        &self,
        listener: &Arc<UdpSocket>,
        publisher: SocketAddr,
        server: SocketAddr,
    ) -> io::Result<mpsc::Sender<Vec<u8>>> {
        let socket = UdpSocket::bind((server.ip(), 0)).await?;
        socket.connect(server).await?;
        let source = socket.local_addr()?;

        let (queue, datagrams) = mpsc::channel(QUEUED_DATAGRAMS);
        let (connection, copy) = Connection::new(Protocol::Srt);
        let session = SrtSession {
            listener: listener.clone(),
            publisher,
            server: socket,
            reorderer: Reorderer::new(0),
            copy,
            status: connection.status.clone(),
        };
        let relay = self.clone();
        let task = async move {
            session.run(datagrams).await;
            relay.claim(Protocol::Srt, source).await;
        };
        self.start(connection, publisher.ip(), source, task).await;
        Ok(queue)
    }
}

/// Ends connections until the others are within [`MAX_UNCLAIMED_BYTES`].
fn evict(waiting: &mut Vec<Unclaimed>) {
    let measure = |one: &Unclaimed| {
        let bytes = one.connection.status.unclaimed_bytes.load(Ordering::Relaxed);
        (one.publisher, bytes.max(MIN_CONNECTION_BYTES))
    };
    let mut sizes = Vec::from_iter(waiting.iter().map(measure));
    while let Some(index) = choose_evicted(&sizes, MAX_UNCLAIMED_BYTES) {
        sizes.remove(index);
        waiting.remove(index).task.abort();
    }
}

/// Above the limit: the oldest connection of the address that holds the most bytes. So a client
/// that opens many displaces only its own.
fn choose_evicted(sizes: &[(IpAddr, usize)], limit: usize) -> Option<usize> {
    let mut held = BTreeMap::<IpAddr, usize>::new();
    for (publisher, bytes) in sizes {
        *held.entry(*publisher).or_default() += bytes;
    }
    if held.values().sum::<usize>() <= limit {
        return None;
    }
    (0..sizes.len()).rev().max_by_key(|index| held[&sizes[*index].0])
}

async fn relay_rtmp(
    relay: &Relay,
    mut publisher: TcpStream,
    mut server: TcpStream,
    mut copy: DuplexStream,
    status: &Status,
) {
    let (mut from_publisher, mut to_publisher) = publisher.split();
    let (mut from_server, mut to_server) = server.split();
    let forward = async {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(size @ 1..) = from_publisher.read(&mut buffer).await {
            relay.charge(status, size).await;
            // The copy of a refused publisher has no reader, and `answer` sees the server's end.
            let _ = copy.write_all(&buffer[..size]).await;
            let _ = to_server.write_all(&buffer[..size]).await;
        }
        status.close(Closed::ByPublisher);
        let _ = to_server.shutdown().await;
        // MediaMTX may still ask about the key.
        sleep(FORGOTTEN).await;
    };
    let answer = async {
        let mut buffer = vec![0; 1 << 12];
        while let Ok(size @ 1..) = from_server.read(&mut buffer).await {
            // A failed write is no end, because the publisher's last bytes may still be unread.
            if timeout(FORGOTTEN, to_publisher.write_all(&buffer[..size])).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        () = forward => {}
        () = answer => status.close(Closed::ByServer),
    }
}

struct SrtSession {
    listener: Arc<UdpSocket>,
    publisher: SocketAddr,
    server: UdpSocket,
    reorderer: Reorderer,
    copy: DuplexStream,
    status: Arc<Status>,
}

impl SrtSession {
    async fn run(mut self, mut datagrams: mpsc::Receiver<Vec<u8>>) {
        let mut buffer = vec![0; DATAGRAM_BYTES];
        let mut answered_at = Instant::now();
        // Errors of sending are ignored, because SRT repeats what is lost.
        let closed = loop {
            tokio::select! {
                datagram = datagrams.recv() => {
                    let Some(datagram) = datagram else { break Closed::ByPublisher };
                    let packet = Packet::parse(&datagram);
                    self.receive(packet).await;
                    let _ = self.server.send(&datagram).await;
                    if packet == Some(Packet::End) {
                        break Closed::ByPublisher;
                    }
                }
                answer = timeout_at(answered_at + FORGOTTEN, self.server.recv(&mut buffer)) => {
                    let Ok(Ok(size)) = answer else { break Closed::ByServer };
                    answered_at = Instant::now();
                    let _ = self.listener.send_to(&buffer[..size], self.publisher).await;
                    match Packet::parse(&buffer[..size]) {
                        Some(Packet::End) => break Closed::ByServer,
                        Some(ack @ Packet::Ack { .. }) => self.follow(ack).await,
                        _ => {}
                    }
                }
            }
        };
        self.status.close(closed);
        self.follow(Packet::End).await;
    }

    /// MediaMTX asks about the key during the handshake, so earlier data is unauthenticated.
    async fn receive(&mut self, packet: Option<Packet<'_>>) {
        let is_claimed = self.status.is_claimed.load(Ordering::Relaxed);
        match packet {
            // A handshake has two rounds, and only the number in the second one is binding.
            Some(Packet::Handshake { first_sequence, .. }) if !is_claimed => {
                self.reorderer = Reorderer::new(first_sequence);
            }
            Some(data @ Packet::Data { .. }) if is_claimed => self.follow(data).await,
            _ => {}
        }
    }

    async fn follow(&mut self, packet: Packet<'_>) {
        let bytes = self.reorderer.push(packet);
        let lost = std::mem::take(&mut self.reorderer.lost_packets);
        self.status.lost_packets.fetch_add(lost, Ordering::Relaxed);
        // The copy of a refused publisher has no reader.
        let _ = self.copy.write_all(&bytes).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_connections_displaces_its_own() {
        // The host and the bytes of each connection.
        let cases: [(&[(u8, usize)], _); 4] = [
            (&[(1, 1), (2, 1), (2, 1)], None),
            (&[(1, 1), (2, 1), (2, 1), (3, 1)], Some(1)),
            (&[(1, 1), (2, 1), (3, 1), (4, 1)], Some(0)),
            (&[(1, 1), (1, 1), (2, 3)], Some(2)),
        ];
        for (hosts, expected) in cases {
            let sizes = hosts.iter().map(|(host, bytes)| ([10, 0, 0, *host].into(), *bytes));
            assert_eq!(choose_evicted(&Vec::from_iter(sizes), 3), expected, "{hosts:?}");
        }
    }

    #[tokio::test]
    async fn srt_is_copied_only_after_its_admission_and_from_its_last_handshake() {
        let bind = async || UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (mut connection, copy) = Connection::new(Protocol::Srt);
        let mut session = SrtSession {
            listener: Arc::new(bind().await),
            publisher: ([127, 0, 0, 1], 1).into(),
            server: bind().await,
            reorderer: Reorderer::new(0),
            copy,
            status: connection.status.clone(),
        };
        let handshake = |first_sequence| Packet::Handshake { first_sequence, socket: 1 };
        let steps = [
            (false, handshake(0)),
            (false, Packet::Data { sequence: 0, payload: b"unauthenticated" }),
            (false, handshake(7)),
            (true, Packet::Data { sequence: 7, payload: b"a" }),
            (true, handshake(7)),
            (true, Packet::Data { sequence: 8, payload: b"b" }),
        ];
        for (is_claimed, packet) in steps {
            connection.status.is_claimed.store(is_claimed, Ordering::Relaxed);
            session.receive(Some(packet)).await;
        }
        drop(session);

        let mut copied = String::new();
        connection.copy.read_to_string(&mut copied).await.unwrap();
        assert_eq!(copied, "ab");
    }
}
