//! Finds a node that serves a TCP port.

use std::time::Duration;

use futures::future::select_ok;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub const CONNECT: Duration = Duration::from_secs(1);

/// Tries all nodes at once, because a node that was just lost does not answer.
pub async fn find_server(nodes: &[String], port: u16) -> Option<&str> {
    if nodes.is_empty() {
        return None; // `select_ok` would panic.
    }
    let asked = nodes.iter().map(|node| Box::pin(serves(node, port)));
    Some(tokio::time::timeout(CONNECT, select_ok(asked)).await.ok()?.ok()?.0)
}

/// Returns the node if a program there serves the port. The kernel accepts connections while the
/// program still starts, so this waits until the program closes the connection.
async fn serves(node: &str, port: u16) -> std::io::Result<&str> {
    let mut connection = TcpStream::connect((node, port)).await?;
    connection.shutdown().await?;
    connection.read_to_end(&mut Vec::new()).await?;
    Ok(node)
}
