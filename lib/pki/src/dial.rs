//! Connects to a coordinator with TCP, TLS and HTTP/2, and verifies the server.
//!
//! A channel is one connection and does not reconnect. When it breaks, the caller must dial again.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustls::{AlertDescription, ClientConfig};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};

#[derive(Clone)]
pub struct DialOptions {
    /// The coordinator's address.
    pub to: SocketAddr,
    /// The local address. An instance may use its certificate only from its own address.
    pub from: Option<IpAddr>,
    /// From `tls::client`.
    pub tls: Arc<ClientConfig>,
    /// Timeout for TCP and TLS together.
    pub within: Duration,
}

/// Why there is no connection: one variant for each reaction of the caller, such as another address
/// or a new certificate.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// No answer, or not in time.
    #[error("{to} is not reachable")]
    Unreachable { to: SocketAddr, source: io::Error },
    /// The server is not a coordinator of this cluster.
    #[error("the server at {to} is not a coordinator of this cluster")]
    Untrusted { to: SocketAddr, source: rustls::Error },
    /// The coordinator refuses this certificate.
    #[error("{to} refuses this certificate: {}", reason(*alert))]
    Refused { to: SocketAddr, alert: AlertDescription },
    #[error("{to} does not speak HTTP/2")]
    Http { to: SocketAddr, source: tonic::transport::Error },
}

fn reason(alert: AlertDescription) -> &'static str {
    match alert {
        AlertDescription::CertificateExpired => "it has expired or is not valid yet",
        AlertDescription::UnknownCA => "it was signed by another root",
        AlertDescription::CertificateRequired => "none was sent",
        AlertDescription::BadCertificate => "it belongs to another cluster, or is damaged",
        _ => "it is not accepted",
    }
}

/// Connects. `endpoint` has the HTTP/2 options, such as keep-alive; its address is ignored.
pub async fn dial(endpoint: Endpoint, options: &DialOptions) -> Result<Channel, DialError> {
    let to = options.to;
    let stream = timeout(options.within, secure(options)).await;
    let stream =
        stream.unwrap_or_else(|late| Err(late.into())).map_err(|error| classify(to, error))?;
    let mut once = Some(stream);
    let connector = tower::service_fn(move |_| {
        let stream = once
            .take()
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotConnected, "the connection is closed"));
        std::future::ready(stream.map(TokioIo::new))
    });
    endpoint
        .connect_with_connector(connector)
        .await
        .map_err(|source| DialError::Http { to, source })
}

/// Opens a TCP connection from the local address `from`.
pub async fn connect(to: SocketAddr, from: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(from) = from {
        socket.bind(SocketAddr::new(from, 0))?;
    }
    let stream = socket.connect(to).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn secure(options: &DialOptions) -> io::Result<BufReader<TlsStream<TcpStream>>> {
    let stream = connect(options.to, options.from).await?;
    let connector = TlsConnector::from(options.tls.clone());
    let mut stream = BufReader::new(connector.connect(options.to.ip().into(), stream).await?);
    // In TLS 1.3 the client's handshake ends before the server has checked the client's
    // certificate. If the server accepts it, it sends the HTTP/2 settings. If not, it sends an
    // alert. Later, tonic would report the alert as a broken connection.
    if stream.fill_buf().await?.is_empty() {
        return Err(io::ErrorKind::ConnectionReset.into());
    }
    Ok(stream)
}

fn classify(to: SocketAddr, error: io::Error) -> DialError {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::AlertReceived(alert)) => DialError::Refused { to, alert: *alert },
        Some(other) => DialError::Untrusted { to, source: other.clone() },
        None => DialError::Unreachable { to, source: error },
    }
}
