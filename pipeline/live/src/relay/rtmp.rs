//! Relays RTMP, without looking at its bytes.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use vp_media::live::Protocol;

use super::connections::{Closed, Connection, IDLE_TIMEOUT, Relay, Status};

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

impl Relay {
    pub(super) async fn serve_rtmp(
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
        let server = timeout(IDLE_TIMEOUT, socket.connect(server)).await??;
        let source = server.local_addr()?;
        publisher.set_nodelay(true)?;
        server.set_nodelay(true)?;

        let (connection, copy) = Connection::new(Protocol::Rtmp, address);
        let status = connection.status.clone();
        let relay = self.clone();
        let task = async move {
            relay_rtmp(&relay, publisher, server, copy, &status).await;
            if let Some(connection) = relay.claim(Protocol::Rtmp, source).await {
                let _ = ended.try_send(connection);
            }
        };
        self.offer(connection, address.ip(), source, task).await;
        Ok(())
    }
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
            if timeout(IDLE_TIMEOUT, to_server.write_all(&buffer[..size])).await.is_err() {
                status.close(Closed::ByServer);
                return;
            }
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
        () = status.publisher.wait_for_disconnect() => status.close(Closed::ByServer),
        () = outbound => status.close(Closed::ByServer),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_that_stops_reading_ends_the_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut encoder = TcpStream::connect(address).await.unwrap();
        let (publisher, _) = listener.accept().await.unwrap();
        let silent_server = TcpStream::connect(address).await.unwrap();
        tokio::spawn(async move { while encoder.write_all(&[0; 4096]).await.is_ok() {} });

        let (Connection { status, copy: reader, .. }, copy) =
            Connection::new(Protocol::Rtmp, address);
        drop(reader);
        let relay = Relay::default();
        let relaying = relay_rtmp(&relay, publisher, silent_server, copy, &status);
        timeout(8 * IDLE_TIMEOUT, relaying).await.unwrap();
        assert_eq!(status.closed.get().unwrap().0, Closed::ByServer);
    }
}
