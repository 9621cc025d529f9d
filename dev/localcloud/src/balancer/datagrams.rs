//! Forwards UDP as a Network Load Balancer does: all datagrams of a client go to the same node.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};

use super::probe::find_server;

/// A flow ends after this time without a datagram, as on AWS.
const IDLE: Duration = Duration::from_secs(120);
/// Datagrams of one client. Further ones are dropped.
const QUEUE: usize = 1024;
const MAX_BYTES: usize = 1 << 16;

/// Sends to `udp_port` of a node that serves `tcp_port`.
pub async fn forward(
    socket: UdpSocket,
    tcp_port: u16,
    udp_port: u16,
    nodes: watch::Receiver<Vec<String>>,
) -> anyhow::Result<()> {
    let socket = Arc::new(socket);
    let mut buffer = vec![0; MAX_BYTES];
    let mut flows = HashMap::<SocketAddr, mpsc::Sender<Vec<u8>>>::new();
    loop {
        let (length, client) = socket.recv_from(&mut buffer).await?;
        flows.retain(|_, flow| !flow.is_closed());
        let flow = flows.entry(client).or_insert_with(|| {
            let (flow, datagrams) = mpsc::channel(QUEUE);
            let socket = socket.clone();
            let mut nodes = nodes.clone();
            tokio::spawn(async move {
                let candidates = nodes.borrow().clone();
                let Some(node) = find_server(&candidates, tcp_port).await else { return };

                tokio::select! {
                    _ = relay(&socket, client, (node, udp_port), datagrams) => {}
                    _ = nodes.wait_for(|running| running.iter().all(|other| other != node)) => {}
                }
            });
            flow
        });
        let _ = flow.try_send(buffer[..length].to_vec());
    }
}

async fn relay(
    socket: &UdpSocket,
    client: SocketAddr,
    node: (&str, u16),
    mut datagrams: mpsc::Receiver<Vec<u8>>,
) -> std::io::Result<()> {
    let server = UdpSocket::bind((socket.local_addr()?.ip(), 0)).await?;
    let mut buffer = vec![0; MAX_BYTES];
    server.connect(node).await?;
    loop {
        tokio::select! {
            Some(datagram) = datagrams.recv() => server.send(&datagram).await?,
            length = server.recv(&mut buffer) => socket.send_to(&buffer[..length?], client).await?,
            () = tokio::time::sleep(IDLE) => return Ok(()),
        };
    }
}
