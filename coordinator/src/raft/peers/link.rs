//! One outgoing stream to another member, reconnected when it breaks. A refused connection shows
//! that the peer's process has ended (docs/internals/coordinators.md).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fail::fail_point;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;
use vp_pki::DialError;
use vp_proto::MAX_MESSAGE_BYTES;
use vp_proto::v1::Envelope;
use vp_proto::v1::peers_client::PeersClient;

use crate::raft::RaftHandle;
use crate::trust::Trust;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// An election waits this long after the leader has exited, so that the others notice it too.
const ELECTION_DELAY: Duration = Duration::from_millis(10);
/// An additional delay for each member that stands for election first. It avoids split votes.
const ELECTION_STAGGER: Duration = Duration::from_millis(40);

pub(super) struct OutboundMessage {
    pub envelope: Envelope,
    pub snapshot: bool,
}

pub(super) struct Link {
    pub peer: u64,
    pub address: SocketAddr,
    pub trust: Arc<Trust>,
    /// How many members stand for election before this one if the peer's process ends. It is
    /// computed when the stream is created.
    pub rank: u32,
    pub queue: mpsc::Receiver<OutboundMessage>,
}

impl Link {
    pub async fn run(mut self, raft: RaftHandle) {
        let endpoint = Endpoint::from_static("http://coordinator")
            .http2_keep_alive_interval(Duration::from_millis(500))
            .keep_alive_timeout(Duration::from_secs(1))
            .keep_alive_while_idle(true);
        let options = self.trust.dial_options(self.address, Duration::from_secs(1));
        let mut backoff = BACKOFF_MIN;
        loop {
            fail_point!("peers::connect");
            match vp_pki::dial(endpoint.clone(), &options).await {
                Ok(channel) => {
                    tracing::info!(peer = self.peer, "peer connected");
                    let connected = Instant::now();
                    if !self.stream(PeersClient::new(channel), &raft).await {
                        return;
                    }
                    tracing::info!(peer = self.peer, "peer disconnected");
                    // Reconnects at once the first time, to distinguish an ended process from a
                    // broken connection.
                    backoff = if connected.elapsed() > BACKOFF_MAX {
                        Duration::ZERO
                    } else {
                        BACKOFF_MIN
                    };
                }
                Err(error @ (DialError::Untrusted { .. } | DialError::Refused { .. })) => {
                    tracing::warn!(
                        peer = self.peer,
                        error = &error as &dyn std::error::Error,
                        "peer does not belong to this cluster"
                    );
                }
                Err(error) => {
                    tracing::debug!(
                        peer = self.peer,
                        error = &error as &dyn std::error::Error,
                        "peer not reachable"
                    );
                    if is_refused(&error) {
                        raft.report_peer_exited(self.peer);
                        let raft = raft.clone();
                        let wait = ELECTION_DELAY + ELECTION_STAGGER * self.rank;
                        tokio::spawn(async move {
                            tokio::time::sleep(wait).await;
                            raft.campaign();
                        });
                    }
                }
            }
            raft.report_unreachable(self.peer);
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
            // Messages queued while disconnected are outdated.
            loop {
                match self.queue.try_recv() {
                    Ok(message) if message.snapshot => raft.report_snapshot(self.peer, false),
                    Ok(_) => {}
                    Err(mpsc::error::TryRecvError::Empty) => break,
                    Err(mpsc::error::TryRecvError::Disconnected) => return,
                }
            }
        }
    }

    /// Sends until the connection breaks (true) or the Raft thread has ended (false).
    async fn stream(
        &mut self,
        client: PeersClient<tonic::transport::Channel>,
        raft: &RaftHandle,
    ) -> bool {
        fail_point!("peers::stream", |_| true);
        let mut client = client.max_encoding_message_size(MAX_MESSAGE_BYTES);
        let (stream, envelopes) = mpsc::channel(16);
        let call = client.send(ReceiverStream::new(envelopes));
        tokio::pin!(call);
        loop {
            let message = tokio::select! {
                outcome = &mut call => {
                    if let Err(status) = outcome {
                        tracing::debug!(peer = self.peer, %status, "peer stream ended");
                    }
                    return true;
                }
                message = self.queue.recv() => message,
            };
            let Some(message) = message else { return false };
            let sent = tokio::select! {
                _ = &mut call => false,
                sent = stream.send(message.envelope) => sent.is_ok(),
            };
            if message.snapshot {
                raft.report_snapshot(self.peer, sent);
            }
            if !sent {
                return true;
            }
        }
    }
}

/// Whether the peer's machine answered that nothing listens on the port. A machine that is down or
/// cut off does not answer.
fn is_refused(error: &DialError) -> bool {
    matches!(
        error,
        DialError::Unreachable { source, .. }
            if source.kind() == std::io::ErrorKind::ConnectionRefused
    )
}
