//! Passes each connection on to MediaMTX, and keeps a copy of what the publisher sends.
//! `docs/live.md` says why the media is not read from MediaMTX.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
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
/// So many connections of each protocol can wait for their admission.
const MAX_UNCLAIMED: usize = 64;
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
        Some(waiting.remove(index).connection)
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

        let publishers = Vec::from_iter(waiting.iter().map(|one| one.publisher));
        if let Some(index) = choose_evicted(&publishers, MAX_UNCLAIMED) {
            waiting.remove(index).task.abort();
        }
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
            relay_rtmp(publisher, server, copy, &status).await;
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
            if let Some(Packet::Handshake { first_sequence, socket }) = Packet::parse(datagram) {
                sessions.retain(|_, (_, queue)| !queue.is_closed());
                if sessions.get(&publisher).is_none_or(|(known, _)| *known != socket) {
                    match self.accept_srt(&listener, publisher, server, first_sequence).await {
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
        first_sequence: u32,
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
            reorderer: Reorderer::new(first_sequence),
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

/// Above the limit: the oldest connection of the address that has the most. So a stranger who opens
/// many displaces only their own.
fn choose_evicted(publishers: &[IpAddr], limit: usize) -> Option<usize> {
    if publishers.len() <= limit {
        return None;
    }
    let count = |index: &usize| publishers.iter().filter(|one| **one == publishers[*index]).count();
    (0..publishers.len()).rev().max_by_key(count)
}

async fn relay_rtmp(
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
                    let _ = self.server.send(&datagram).await;
                    match Packet::parse(&datagram) {
                        Some(Packet::End) => break Closed::ByPublisher,
                        Some(data @ Packet::Data { .. }) => self.follow(data).await,
                        _ => {}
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
        let cases: [(&[u8], _); 3] =
            [(&[1, 2, 2], None), (&[1, 2, 2, 3], Some(1)), (&[1, 2, 3, 4], Some(0))];
        for (hosts, expected) in cases {
            let publishers = Vec::from_iter(hosts.iter().map(|host| [10, 0, 0, *host].into()));
            assert_eq!(choose_evicted(&publishers, 3), expected, "{hosts:?}");
        }
    }
}
