//! A connection after its handshake. It closes itself if it gets no authorized request in time,
//! or when an operator's certificate expires. However much it receives, it yields to the others.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop;
use tokio::time::Sleep;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::connection_limiter::{Bounds, ConnectionPermit};
use super::socket::Socket;
use crate::certificate::Certificate;
use crate::name::Who;

/// tokio lets a task spend 128 units before it must yield, so a connection's turn ends after about
/// 16 kB, which is one TLS record.
const BYTES_PER_BUDGET_UNIT: usize = 128;

pub(super) struct HandshakeDone {
    pub stream: TlsStream<Socket>,
    pub from: SocketAddr,
    pub permit: ConnectionPermit,
}

/// The client of a connection. Every request has it in its extensions.
#[derive(Clone, Debug)]
pub struct Caller {
    /// `None` if the listener does not request a certificate.
    pub certificate: Option<Certificate>,
    pub from: IpAddr,
    authorized: Arc<AtomicBool>,
}

impl Caller {
    /// A caller without a connection.
    pub fn new(certificate: Option<Certificate>, from: IpAddr) -> Self {
        Self { certificate, from, authorized: Arc::default() }
    }

    /// Reports an authorized request, so that the connection stays open.
    pub fn mark_authorized(&self) {
        self.authorized.store(true, Ordering::Relaxed);
    }
}

/// The stream for the gRPC server.
pub struct Connection {
    stream: TlsStream<Socket>,
    caller: Caller,
    _permit: ConnectionPermit,
    /// Until the first authorized request, the connection closes at this time.
    first_request_deadline: Option<Pin<Box<Sleep>>>,
    end: Option<Pin<Box<Sleep>>>,
}

impl Connection {
    /// Moves the connection to the runtime of the caller. Fails if it broke meanwhile.
    pub(super) fn new(done: HandshakeDone, bounds: &Bounds) -> io::Result<Self> {
        let HandshakeDone { mut stream, from, permit } = done;
        stream.get_mut().0.adopt()?;
        let shown = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let certificate = shown.map(|leaf| Certificate::read(leaf).map_err(io::Error::other));
        let certificate = certificate.transpose()?;
        let validity = certificate.as_ref().and_then(find_remaining_validity);
        let sleep = |time| Box::pin(tokio::time::sleep(time));
        Ok(Self {
            stream,
            caller: Caller::new(certificate, from.ip()),
            _permit: permit,
            first_request_deadline: Some(sleep(bounds.first_request)),
            end: bounds.life.into_iter().chain(validity).min().map(sleep),
        })
    }

    /// Fails if a time limit was reached. Writes check it too: if the client reads nothing, the
    /// server waits in a write and never reads.
    fn check_deadlines(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.caller.authorized.load(Ordering::Relaxed) {
            self.first_request_deadline = None;
        }
        let mut is_due = |timer: &mut Option<Pin<Box<Sleep>>>| {
            timer.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready())
        };
        // `|` polls both timers, so that each can wake this task.
        let is_over = is_due(&mut self.first_request_deadline) | is_due(&mut self.end);
        if is_over { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }
}

/// TLS checks the expiry only in the handshake, so a thief could keep a connection open for ever.
/// Only operators are limited, because a node's session must outlive its certificate.
fn find_remaining_validity(certificate: &Certificate) -> Option<Duration> {
    let Who::Operator { .. } = certificate.name.who else { return None };
    let now_s = vp_common::clock::unix_ms() / 1000;
    Some(Duration::from_secs(certificate.not_after.saturating_sub(now_s)))
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_deadlines(cx)?;

        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        spend_budget(cx, buffer.filled().len() - filled_before);
        Poll::Ready(Ok(()))
    }
}

/// Charges the task's cooperative budget for bytes that it has read. tokio itself charges one unit
/// for a read of any size, and h2 handles frames until a read is pending. A flood of tiny frames
/// would therefore hold a thread of the runtime, while heartbeats and Raft's messages wait.
fn spend_budget(cx: &mut Context<'_>, read_bytes: usize) {
    for _ in 0..read_bytes / BYTES_PER_BUDGET_UNIT {
        let Poll::Ready(unit) = coop::poll_proceed(cx) else { return };
        unit.made_progress();
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_deadlines(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_deadlines(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};
    use rustls::pki_types::ServerName;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::time::timeout;
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::authority::{Authority, OPERATOR_LIFETIME};
    use crate::listener::Listener;
    use crate::{Rank, tls};

    const SHORT: Duration = Duration::from_millis(100);
    /// Longer than any test.
    const LONG: Duration = Duration::from_secs(60);

    const BOUNDS: Bounds = Bounds {
        handshake: LONG,
        first_request: SHORT,
        life: None,
        handshakes: 1,
        handshakes_per_address: 1,
        connections: 1,
        connections_per_address: 1,
    };

    /// The connection of an operator with this much validity left, and its other end.
    async fn connected(
        validity: Duration,
    ) -> (Connection, tokio_rustls::client::TlsStream<TcpStream>) {
        let authority = Authority::create("dev").unwrap();
        let own = authority.coordinator(1).unwrap();
        let server = tls::members_only(&authority, &own).unwrap();
        let listener = Listener::bind("127.0.0.1:0".parse().unwrap(), server, BOUNDS).unwrap();
        let to = listener.address().unwrap();
        let mut incoming = std::pin::pin!(listener.incoming().unwrap());
        let issued_s =
            vp_common::clock::unix_ms() / 1000 - (OPERATOR_LIFETIME - validity).as_secs();
        let ada = authority.operator(Rank::Admin, "ada", issued_s).unwrap();
        let client = TlsConnector::from(tls::client(&ada.roots(), Some(&ada)).unwrap());
        let other = async {
            let stream = TcpStream::connect(to).await.unwrap();
            client.connect(ServerName::IpAddress(to.ip().into()), stream).await.unwrap()
        };
        let (connection, other) = tokio::join!(incoming.next(), other);
        (connection.unwrap().unwrap(), other)
    }

    #[tokio::test]
    async fn a_connection_without_an_authorized_request_is_closed() {
        let (mut connection, _other) = connected(LONG).await;
        let read = timeout(LONG / 2, connection.read(&mut [0])).await.expect("it ends");
        assert_eq!(read.expect_err("nothing was sent").kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_connection_with_an_authorized_request_stays_open() {
        let (mut connection, _other) = connected(LONG).await;
        connection.connect_info().mark_authorized();
        assert!(timeout(SHORT * 3, connection.read(&mut [0])).await.is_err());
    }

    #[tokio::test]
    async fn a_busy_connection_yields_to_other_tasks_and_loses_nothing() {
        let (mut connection, mut other) = connected(LONG).await;
        connection.connect_info().mark_authorized();

        // This fits into the kernel's buffers, so all of it is ready before the first read.
        let sent = vec![7; 64 * 1024];
        other.write_all(&sent).await.unwrap();
        other.shutdown().await.unwrap();

        let mut received = vec![connection.read_u8().await.unwrap()];
        let first_turn = connection.read_to_end(&mut received).now_or_never();
        assert!(first_turn.is_none(), "it has read everything without yielding");

        let rest = connection.read_to_end(&mut received);
        timeout(LONG / 2, rest).await.expect("it continues").unwrap();
        assert_eq!(received, sent);
    }

    #[tokio::test]
    async fn an_operators_connection_ends_with_the_certificate() {
        let (mut connection, _other) = connected(LONG).await;
        connection.connect_info().mark_authorized();
        let end = connection.end.as_mut().expect("it has a deadline");
        let now = tokio::time::Instant::now();
        assert!(end.deadline() <= now + LONG);

        end.as_mut().reset(now);
        let read = timeout(LONG / 2, connection.read(&mut [0])).await.expect("it ends");
        assert_eq!(read.expect_err("nothing was sent").kind(), io::ErrorKind::TimedOut);
    }
}
