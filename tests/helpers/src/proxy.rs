//! A link that can fail: a TCP proxy between two members, each direction of which can be cut or
//! slowed while connections stay open. Like in a network, nothing is refused: data wait and arrive
//! late or never. Needs no root; TLS passes unchanged.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// One direction of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flow {
    #[default]
    Open,
    /// Nothing passes.
    Cut,
    /// Every piece arrives this much later.
    Slow(Duration),
}

/// Both directions, and how often connections were broken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Condition {
    forth: Flow,
    back: Flow,
    breaks: u64,
}

/// A running link; ends when dropped.
pub struct Proxy {
    condition: watch::Sender<Condition>,
    task: JoinHandle<()>,
}

impl Proxy {
    /// Listens on `at` and forwards to `target`.
    ///
    /// # Errors
    /// The address is taken.
    pub async fn start(at: SocketAddr, target: SocketAddr) -> anyhow::Result<Self> {
        let listener = TcpListener::bind(at).await.with_context(|| format!("listening on {at}"))?;
        let (condition, seen) = watch::channel(Condition::default());
        let task = tokio::spawn(async move {
            while let Ok((stream, from)) = listener.accept().await {
                tokio::spawn(forward(stream, from.ip(), target, seen.clone()));
            }
        });
        Ok(Self { condition, task })
    }

    /// From now on, what goes to the target and what comes back.
    pub fn set(&self, forth: Flow, back: Flow) {
        self.condition.send_modify(|condition| (condition.forth, condition.back) = (forth, back));
    }

    /// Breaks every connection there is.
    pub fn reset(&self) {
        self.condition.send_modify(|condition| condition.breaks += 1);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
        self.reset();
    }
}

/// Connects from the caller's address: a node's certificate is valid only there, and members send
/// their answers there.
async fn reach(target: SocketAddr, from: IpAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::new(from, 0))?;
    socket.connect(target).await
}

async fn forward(
    stream: TcpStream,
    from: IpAddr,
    target: SocketAddr,
    mut condition: watch::Receiver<Condition>,
) {
    let breaks = condition.borrow().breaks;
    // While nothing passes, nobody is reached either.
    if condition.wait_for(|now| now.forth != Flow::Cut).await.is_err() {
        return;
    }
    let Ok(there) = reach(target, from).await else { return };
    let _ = (stream.set_nodelay(true), there.set_nodelay(true));
    let (from_here, to_here) = stream.into_split();
    let (from_there, to_there) = there.into_split();
    let forth = copy(from_here, to_there, condition.clone(), |now| now.forth);
    let back = copy(from_there, to_here, condition.clone(), |now| now.back);
    tokio::select! {
        () = forth => {}
        () = back => {}
        _ = condition.wait_for(|now| now.breaks != breaks) => {}
    }
}

async fn copy(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut condition: watch::Receiver<Condition>,
    of: fn(&Condition) -> Flow,
) {
    let mut buffer = vec![0; 16 * 1024];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let Ok(flow) = condition.wait_for(|now| of(now) != Flow::Cut).await.map(|now| of(&now))
        else {
            return;
        };
        if let Flow::Slow(late) = flow {
            sleep(late).await;
        }
        if to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    #[tokio::test]
    async fn a_cut_direction_is_silent_and_its_data_arrive_later() {
        let server = TcpListener::bind((crate::address(0, 2), 7001)).await.unwrap();
        let at = SocketAddr::from((crate::address(0, 1), 7001));
        let proxy = Proxy::start(at, server.local_addr().unwrap()).await.unwrap();
        let mut client = TcpStream::connect(at).await.unwrap();
        let (mut peer, _) = server.accept().await.unwrap();
        let mut byte = [0];
        proxy.set(Flow::Open, Flow::Cut);
        client.write_all(b"a").await.unwrap();
        peer.read_exact(&mut byte).await.unwrap();
        peer.write_all(b"b").await.unwrap();
        let answer = timeout(Duration::from_millis(100), client.read_exact(&mut byte)).await;
        assert!(answer.is_err(), "{answer:?}");
        proxy.set(Flow::Open, Flow::Open);
        client.read_exact(&mut byte).await.unwrap();
        assert_eq!(byte, *b"b");
        proxy.reset();
        assert!(matches!(client.read(&mut byte).await, Ok(0) | Err(_)), "it is still connected");
    }
}
