//! Listens at the public ports, and gives each connection a socket of its own for its receiver.

use std::convert::Infallible;
use std::io;
use std::net::{self, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrStorage, bind, setsockopt, socket, sockopt,
};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};
use vp_media::live::Protocol;

use crate::admission::Admission;
use crate::lobby::Lobby;
use crate::services::Addresses;

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_STRAY_DATAGRAMS: usize = 100;
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(10);

/// Listens for both protocols in the background. Fails if a port is taken.
pub async fn start(addresses: Addresses, admission: Admission) -> anyhow::Result<()> {
    let rtmp = TcpListener::bind(addresses.rtmp).await.context("binding the RTMP port")?;
    let srt = bind_shared(addresses.srt).context("binding the SRT port")?;
    srt.set_nonblocking(true)?;

    let admission = Arc::new(admission);
    tokio::spawn(serve_rtmp(rtmp, admission.clone()));
    tokio::spawn(serve_srt(UdpSocket::from_std(srt)?, addresses.srt, admission));
    Ok(())
}

async fn serve_rtmp(listener: TcpListener, admission: Arc<Admission>) -> Infallible {
    let mut lobby = Lobby::default();
    loop {
        let Ok((stream, publisher)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let admission = admission.clone();
        lobby.enter(publisher, async move {
            if let Ok(connection) = wait_for_first_byte(stream).await {
                admission.receive(Protocol::Rtmp, connection, publisher).await;
            }
        });
    }
}

/// The health checks of a load balancer send nothing, and should not cost a process.
async fn wait_for_first_byte(stream: TcpStream) -> io::Result<OwnedFd> {
    if timeout(FIRST_BYTE_TIMEOUT, stream.peek(&mut [0])).await?? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    stream.set_nodelay(true)?;
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    Ok(stream.into())
}

/// Only the first datagram of a publisher arrives here, because the kernel prefers the socket that
/// is connected to it. That datagram is dropped, and the publisher repeats it after 250 ms.
async fn serve_srt(listener: UdpSocket, own: SocketAddr, admission: Arc<Admission>) -> Infallible {
    let mut lobby = Lobby::default();
    let mut buffer = [0; 64];
    loop {
        let Ok((size, publisher)) = listener.recv_from(&mut buffer).await else { continue };
        if !is_induction(&buffer[..size]) {
            continue;
        }

        let admission = admission.clone();
        lobby.enter(publisher, async move {
            match connect_shared(own, publisher) {
                Ok(connection) => admission.receive(Protocol::Srt, connection, publisher).await,
                Err(error) => tracing::info!(%error, "SRT connection not received"),
            }
        });
    }
}

/// Whether a datagram is the first handshake of a connection (draft-sharabayko-srt-01, 3.2.1).
fn is_induction(datagram: &[u8]) -> bool {
    const HANDSHAKE: [u8; 2] = [0x80, 0];
    const INDUCTION: [u8; 4] = [0, 0, 0, 1];
    datagram.starts_with(&HANDSHAKE) && datagram.get(36..40) == Some(&INDUCTION)
}

/// Binds a UDP socket to a port that further sockets of the same user can share.
fn bind_shared(address: SocketAddr) -> io::Result<net::UdpSocket> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let socket = socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&socket, sockopt::ReusePort, &true)?;
    bind(socket.as_raw_fd(), &SockaddrStorage::from(address))?;
    Ok(socket.into())
}

fn connect_shared(own: SocketAddr, publisher: SocketAddr) -> io::Result<OwnedFd> {
    let socket = bind_shared(own)?;
    socket.connect(publisher)?;

    // Until it was connected, it could get the handshakes of others, who will repeat them.
    socket.set_nonblocking(true)?;
    for _ in 0..MAX_STRAY_DATAGRAMS {
        if socket.recv(&mut [0]).is_err() {
            break;
        }
    }
    socket.set_nonblocking(false)?;
    Ok(socket.into())
}
