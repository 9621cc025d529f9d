//! Passes each connection on to MediaMTX, and keeps a copy of what the publisher sends.
//! `docs/internals/live.md` says why the media is not read from MediaMTX.
//!
//! A connection is *unclaimed* until its key has been accepted. Anybody can open one, so the
//! unclaimed connections share a limited amount of memory.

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

use crate::srt::{Packet, Reorderer};

/// MediaMTX reads 2 s of RTMP before it asks about the key. This holds them at 60 Mbit/s.
const COPY_BUFFER_BYTES: usize = 16 << 20;
/// How much the unclaimed connections of one protocol may hold together.
const MAX_UNCLAIMED_BYTES: usize = 64 << 20;
/// Each of them counts as at least this much, which limits their number to 64.
const MIN_CONNECTION_BYTES: usize = 1 << 20;
/// No SRT packet is larger.
const DATAGRAM_BYTES: usize = 1500;
const QUEUED_DATAGRAMS: usize = 4096;
/// MediaMTX has forgotten a connection to which it has not reacted for so long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closed {
    ByPublisher,
    /// MediaMTX has closed it, either at our request or after a timeout or an error.
    ByServer,
}

/// What the relay knows about a connection.
pub struct Status {
    pub opened_at: SystemTime,
    /// Who has closed the connection, and when.
    pub closed: OnceLock<(Closed, SystemTime)>,
    pub lost_packets: AtomicU64,
    is_claimed: AtomicBool,
    /// How much it has sent before it was claimed.
    unclaimed_bytes: AtomicUsize,
}

impl Status {
    fn close(&self, closed: Closed) {
        self.closed.get_or_init(|| (closed, SystemTime::now()));
    }
}

pub struct Connection {
    pub protocol: Protocol,
    /// Yields all bytes of RTMP, or the payload of SRT. If nobody reads it, the publisher stalls.
    pub copy: Box<dyn AsyncRead + Send + Unpin>,
    pub status: Arc<Status>,
}

impl Connection {
    /// Creates a connection, and returns it with the writer that feeds its `copy`.
    fn new(protocol: Protocol) -> (Self, DuplexStream) {
        let (writer, copy) = tokio::io::duplex(COPY_BUFFER_BYTES);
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

impl Unclaimed {
    fn measure(&self) -> MemoryUsage {
        let bytes = self.connection.status.unclaimed_bytes.load(Ordering::Relaxed);
        MemoryUsage { publisher: self.publisher, bytes: bytes.max(MIN_CONNECTION_BYTES) }
    }
}

struct MemoryUsage {
    publisher: IpAddr,
    bytes: usize,
}

#[derive(Clone, Default)]
pub struct Relay {
    /// Each list begins with the oldest connection.
    unclaimed: Arc<Mutex<BTreeMap<Protocol, Vec<Unclaimed>>>>,
}

impl Relay {
    /// Takes the connection that MediaMTX sees come from `source`.
    pub async fn claim(&self, protocol: Protocol, source: SocketAddr) -> Option<Connection> {
        let mut unclaimed = self.unclaimed.lock().await;
        let waiting = unclaimed.get_mut(&protocol)?;
        let index = waiting.iter().rposition(|unclaimed| unclaimed.source == source)?;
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

    /// Relays RTMP to `server`. Connections that end while they are unclaimed go to `ended`.
    pub async fn serve_rtmp(
        self,
        listener: TcpListener,
        server: SocketAddr,
        ended: mpsc::Sender<Connection>,
    ) -> Infallible {
        loop {
            if let Err(error) = self.accept_rtmp(&listener, server, ended.clone()).await {
                tracing::info!(%error, "RTMP connection not relayed");
                sleep(ACCEPT_RETRY_DELAY).await;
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

    /// Relays SRT to `server`. A handshake with a new socket id begins a new session.
    pub async fn serve_srt(self, listener: UdpSocket, server: SocketAddr) -> Infallible {
        let listener = Arc::new(listener);
        let mut sessions = BTreeMap::<SocketAddr, SrtSessionHandle>::new();
        let mut buffer = vec![0; DATAGRAM_BYTES];
        loop {
            let Ok((size, publisher)) = listener.recv_from(&mut buffer).await else { continue };
            let datagram = &buffer[..size];

            if let Some(Packet::Handshake { socket_id, .. }) = Packet::parse(datagram) {
                sessions.retain(|_, session| !session.queue.is_closed());
                if sessions.get(&publisher).is_none_or(|session| session.socket_id != socket_id) {
                    match self.accept_srt(&listener, publisher, server).await {
                        Ok(queue) => {
                            sessions.insert(publisher, SrtSessionHandle { socket_id, queue });
                        }
                        Err(error) => tracing::info!(%error, "SRT connection not relayed"),
                    }
                }
            }

            if let Some(session) = sessions.get(&publisher) {
                // A full queue is like a lossy network: MediaMTX asks for the packet again.
                let _ = session.queue.try_send(datagram.to_vec());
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
            // This frees the connection if nobody else has claimed it.
            relay.claim(Protocol::Srt, source).await;
        };
        self.start(connection, publisher.ip(), source, task).await;
        Ok(queue)
    }
}

/// Ends connections until the others are within [`MAX_UNCLAIMED_BYTES`].
fn evict(waiting: &mut Vec<Unclaimed>) {
    let mut usages: Vec<_> = waiting.iter().map(Unclaimed::measure).collect();
    while let Some(index) = choose_victim(&usages, MAX_UNCLAIMED_BYTES) {
        usages.remove(index);
        waiting.remove(index).task.abort();
    }
}

/// If the limit is exceeded, chooses the oldest connection of the IP address that holds the most,
/// so that a client that opens many connections displaces only its own.
fn choose_victim(usages: &[MemoryUsage], limit_bytes: usize) -> Option<usize> {
    let mut bytes_by_address = BTreeMap::<IpAddr, usize>::new();
    for usage in usages {
        *bytes_by_address.entry(usage.publisher).or_default() += usage.bytes;
    }
    if bytes_by_address.values().sum::<usize>() <= limit_bytes {
        return None;
    }

    let most_bytes = *bytes_by_address.values().max()?;
    usages.iter().position(|usage| bytes_by_address[&usage.publisher] == most_bytes)
}

/// Forwards bytes in both directions until one side closes.
async fn relay_rtmp(
    relay: &Relay,
    mut publisher: TcpStream,
    mut server: TcpStream,
    mut copy: DuplexStream,
    status: &Status,
) {
    let (mut from_publisher, mut to_publisher) = publisher.split();
    let (mut from_server, mut to_server) = server.split();

    let inbound = async {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(size @ 1..) = from_publisher.read(&mut buffer).await {
            relay.charge(status, size).await;
            // Errors are ignored, because the copy of a refused publisher has no reader, and
            // `outbound` notices when the server has closed.
            let _ = copy.write_all(&buffer[..size]).await;
            let _ = to_server.write_all(&buffer[..size]).await;
        }
        status.close(Closed::ByPublisher);
        let _ = to_server.shutdown().await;
        // MediaMTX may still ask about the key.
        sleep(IDLE_TIMEOUT).await;
    };

    let outbound = async {
        let mut buffer = vec![0; 1 << 12];
        while let Ok(size @ 1..) = from_server.read(&mut buffer).await {
            // A failed write is ignored, because the publisher's last bytes may still be unread.
            if timeout(IDLE_TIMEOUT, to_publisher.write_all(&buffer[..size])).await.is_err() {
                break;
            }
        }
    };

    tokio::select! {
        () = inbound => {}
        () = outbound => status.close(Closed::ByServer),
    }
}

struct SrtSessionHandle {
    socket_id: u32,
    /// Carries the publisher's datagrams to the session's task.
    queue: mpsc::Sender<Vec<u8>>,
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
        let mut replied_at = Instant::now();
        // Send errors are ignored, because SRT retransmits what is lost.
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
                reply = timeout_at(replied_at + IDLE_TIMEOUT, self.server.recv(&mut buffer)) => {
                    let Ok(Ok(size)) = reply else { break Closed::ByServer };
                    replied_at = Instant::now();
                    let _ = self.listener.send_to(&buffer[..size], self.publisher).await;
                    match Packet::parse(&buffer[..size]) {
                        Some(Packet::End) => break Closed::ByServer,
                        Some(ack @ Packet::Ack { .. }) => self.update_copy(ack).await,
                        _ => {}
                    }
                }
            }
        };
        self.status.close(closed);
        self.update_copy(Packet::End).await;
    }

    /// MediaMTX asks about the key during the handshake, so earlier data is unauthenticated.
    async fn receive(&mut self, packet: Option<Packet<'_>>) {
        let is_claimed = self.status.is_claimed.load(Ordering::Relaxed);
        match packet {
            // A handshake has two rounds, and only the number in the second one is binding.
            Some(Packet::Handshake { first_sequence, .. }) if !is_claimed => {
                self.reorderer = Reorderer::new(first_sequence);
            }
            Some(data @ Packet::Data { .. }) if is_claimed => self.update_copy(data).await,
            _ => {}
        }
    }

    async fn update_copy(&mut self, packet: Packet<'_>) {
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
        // Each connection is given by its host and its bytes.
        let cases: [(&[(u8, usize)], _); 4] = [
            (&[(1, 1), (2, 1), (2, 1)], None),
            (&[(1, 1), (2, 1), (2, 1), (3, 1)], Some(1)),
            (&[(1, 1), (2, 1), (3, 1), (4, 1)], Some(0)),
            (&[(1, 1), (1, 1), (2, 3)], Some(2)),
        ];
        for (hosts, expected) in cases {
            let usages: Vec<_> = hosts
                .iter()
                .map(|&(host, bytes)| MemoryUsage { publisher: [10, 0, 0, host].into(), bytes })
                .collect();
            assert_eq!(choose_victim(&usages, 3), expected, "{hosts:?}");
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
        let handshake = |first_sequence| Packet::Handshake { first_sequence, socket_id: 1 };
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
