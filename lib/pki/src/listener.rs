//! A coordinator's listener: accepts TCP connections, authenticates the clients with TLS, and
//! limits the number of connections, so that unauthenticated clients cannot block members.
//!
//! ```text
//! listener's thread: accept ─> within the address's limit? ─> handshake (with timeout) ─┐
//! server's runtime:                                      gRPC <─ Connection <───────────┘
//! ```
//!
//! Handshakes run on their own thread, so that many of them do not delay established connections
//! (docs/internals/trust.md). If there are too many, the listener aborts the oldest. The
//! limits apply to each address and in total.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;

mod connection;
mod connection_limiter;
mod socket;

use connection::HandshakeDone;
pub use connection::{Caller, Connection};
pub use connection_limiter::Bounds;
use connection_limiter::{ConnectionLimiter, ConnectionPermit};
use socket::Socket;

/// An open port. It closes when the stream of [`Listener::incoming`] is dropped.
pub struct Listener {
    listener: std::net::TcpListener,
    acceptor: TlsAcceptor,
    bounds: Bounds,
}

/// Queue length of authenticated connections for the server.
const READY: usize = 64;
/// Priority between that of members' requests (0) and that of roles (10).
const NICE: i32 = 5;
/// Pause after an error that affects all connections, such as no free file descriptors.
const PAUSE: Duration = Duration::from_millis(50);

impl Listener {
    pub fn bind(address: SocketAddr, tls: Arc<ServerConfig>, bounds: Bounds) -> io::Result<Self> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(Self { listener: socket.listen(BACKLOG)?.into_std()?, acceptor: tls.into(), bounds })
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Connections for `Server::serve_with_incoming`. Poll the stream on the runtime that serves
    /// them.
    pub fn incoming(self) -> io::Result<impl Stream<Item = Result<Connection, io::Error>>> {
        let (ready, done) = mpsc::channel(READY);
        let bounds = self.bounds;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("listener".to_owned()).spawn(move || {
            lower_thread_priority();
            if let Err(error) = runtime.block_on(self.run(ready)) {
                tracing::error!(%error, "cannot accept connections");
            }
        })?;
        Ok(ReceiverStream::new(done).filter_map(move |done: HandshakeDone| {
            let from = done.from;
            let connection = Connection::new(done, &bounds)
                .inspect_err(|error| tracing::debug!(%from, %error, "closed after its handshake"));
            std::future::ready(connection.ok().map(Ok))
        }))
    }

    async fn run(self, ready: mpsc::Sender<HandshakeDone>) -> io::Result<()> {
        let listener = TcpListener::from_std(self.listener)?;
        let limiter = Arc::new(ConnectionLimiter::new(self.bounds));
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = ready.closed() => return Ok(()),
            };
            let (stream, from) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::debug!(%error, "connection not accepted");
                    let _ = timeout(PAUSE, ready.closed()).await;
                    continue;
                }
            };
            // Above the limit, the connection is closed without an answer, which costs least.
            let Some(permit) = limiter.enter(from.ip()) else { continue };
            let _ = stream.set_nodelay(true);
            let acceptor = self.acceptor.clone();
            let ready = ready.clone();
            let handshake = |permit: ConnectionPermit| async move {
                match timeout(self.bounds.handshake, acceptor.accept(Socket::new(stream))).await {
                    Ok(Ok(stream)) => {
                        let permit = permit.handshake_done();
                        let _ = ready.send(HandshakeDone { stream, from, permit }).await;
                    }
                    Ok(Err(error)) => tracing::debug!(%from, %error, "handshake refused"),
                    Err(_) => tracing::debug!(%from, "handshake timed out"),
                }
            };
            permit.during(|permit| tokio::spawn(handshake(permit)).abort_handle());
        }
    }
}

/// Connections that the kernel queues: enough if a thousand agents connect at the same time.
const BACKLOG: u32 = 1024;

/// Lowers the priority of the calling thread, for threads that serve unauthenticated clients.
pub fn lower_thread_priority() {
    // SAFETY: the system call gets no pointers. On Linux it only changes the calling thread. An
    // error is ignored: the thread then keeps its priority.
    unsafe { nix::libc::setpriority(nix::libc::PRIO_PROCESS, 0, NICE) };
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;
    use crate::{Authority, tls};

    const LONG: Duration = Duration::from_secs(60);
    /// High limits, so that only timeouts apply.
    const BOUNDS: Bounds = Bounds {
        handshake: Duration::from_millis(200),
        first_request: LONG,
        life: None,
        handshakes: 9,
        handshakes_per_address: 9,
        connections: 9,
        connections_per_address: 9,
    };

    #[tokio::test]
    async fn a_handshake_that_takes_too_long_is_aborted_even_if_there_is_no_other() {
        let own = Authority::create("dev").unwrap().coordinator(1).unwrap();
        let listener =
            Listener::bind("127.0.0.1:0".parse().unwrap(), tls::anybody(&own).unwrap(), BOUNDS)
                .unwrap();
        let to = listener.address().unwrap();
        let _incoming = listener.incoming().unwrap();
        let mut stream = TcpStream::connect(to).await.unwrap();
        // The beginning of a TLS hello, and nothing more.
        stream.write_all(&[22, 3, 1]).await.unwrap();
        let read = timeout(LONG / 2, stream.read(&mut [0])).await.expect("it is ended");
        assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    }
}
