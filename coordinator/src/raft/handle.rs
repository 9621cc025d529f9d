//! The handle to the thread that owns a node: proposals, membership changes, reads, status, and
//! messages from peers. `task` processes them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use raft::eraftpb::{ConfChangeV2, Message, MessageType};
use tokio::sync::{oneshot, watch};

use super::node::{Group, MAX_COMMAND_BYTES};

/// How long a successor may take to become leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// A command that was applied here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    pub index: u64,
    pub reply: Vec<u8>,
}

/// Why a request has no answer. Only after `UnknownOutcome` it may still take effect.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("not the leader")]
    NotLeader,
    /// It was refused before it reached the log, so the caller may try again later.
    #[error("too many requests in flight, try again")]
    Dropped,
    #[error("a command of {bytes} bytes is over the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
    /// Leadership was lost while it was in flight, so it may or may not take effect.
    #[error("leadership was lost: the outcome is unknown")]
    UnknownOutcome,
    /// This member stopped before it processed the request.
    #[error("this coordinator is stopping")]
    Shutdown,
}

/// A member's view of the group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub id: u64,
    pub term: u64,
    /// The leader's id, or 0 if none is known.
    pub leader: u64,
    /// The highest committed index known.
    pub commit: u64,
    /// The highest index applied here.
    pub applied: u64,
    /// It leads and has applied the first entry of its term, so its state is current.
    pub established: bool,
}

impl Status {
    /// Whether this member leads with a current state.
    pub fn leads(&self) -> bool {
        self.established
    }
}

pub(super) type Reply<T> = oneshot::Sender<Result<T, RequestError>>;

#[expect(
    clippy::large_enum_variant,
    reason = "nearly every request is a Step: the queue is sized for it"
)]
pub(super) enum Request {
    Propose { command: Vec<u8>, term: Option<u64>, reply: Reply<Applied> },
    Change(ConfChangeV2, Reply<Applied>),
    Group(oneshot::Sender<Group>),
    Read(Reply<u64>),
    Step(Message),
    Unreachable(u64),
    PeerExited(u64),
    Campaign,
    Transfer(u64),
    Stop,
}

/// A handle to the thread that owns the node. It is cheap to clone.
#[derive(Clone)]
pub struct RaftHandle {
    pub(super) requests: SyncSender<Request>,
    pub(super) status: watch::Receiver<Status>,
    pub(super) leading: watch::Receiver<Option<u64>>,
    pub(super) reports: Reports,
    pub(super) leader_contact: Arc<LeaderContact>,
}

/// When this member last had everything that a leader had committed, which bounds its state's age.
pub(super) struct LeaderContact {
    pub(super) since: Instant,
    /// The time after `since` plus one, so that 0 can mean never.
    pub(super) last_ms: AtomicU64,
    /// The highest index known to be committed.
    pub(super) committed: AtomicU64,
}

/// Each peer, with whether its snapshot was sent. These are kept outside the queue, because a lost
/// report would stop replication to the peer for ever.
pub(super) type Reports = Arc<Mutex<Vec<(u64, bool)>>>;

impl RaftHandle {
    /// Queues a request and waits for the answer, which is `if_gone` if the thread ends first.
    async fn ask<T>(
        &self,
        request: impl FnOnce(Reply<T>) -> Request,
        if_gone: RequestError,
    ) -> Result<T, RequestError> {
        let (reply, answer) = oneshot::channel();
        self.requests.try_send(request(reply)).map_err(|error| match error {
            TrySendError::Full(_) => RequestError::Dropped,
            TrySendError::Disconnected(_) => RequestError::Shutdown,
        })?;
        answer.await.unwrap_or(Err(if_gone))
    }

    /// Appends `command` and waits until it is applied here.
    pub async fn propose(&self, command: Vec<u8>) -> Result<Applied, RequestError> {
        self.submit(None, command).await
    }

    /// Works like [`Self::propose`], but fails with [`RequestError::NotLeader`] if `term` is given
    /// and this member leads in another one.
    pub async fn submit(
        &self,
        term: Option<u64>,
        command: Vec<u8>,
    ) -> Result<Applied, RequestError> {
        if command.len() > MAX_COMMAND_BYTES {
            return Err(RequestError::TooLarge { bytes: command.len(), limit: MAX_COMMAND_BYTES });
        }
        let request = |reply| Request::Propose { command, term, reply };
        self.ask(request, RequestError::UnknownOutcome).await
    }

    /// Appends a membership change and waits until it is applied here. Fails with
    /// [`RequestError::Dropped`] while another one is in progress.
    pub async fn change(&self, change: ConfChangeV2) -> Result<Applied, RequestError> {
        self.ask(|reply| Request::Change(change, reply), RequestError::UnknownOutcome).await
    }

    /// Returns the group's current configuration, unless this member is stopping or too busy.
    pub async fn group(&self) -> Option<Group> {
        let (reply, answer) = oneshot::channel();
        self.requests.try_send(Request::Group(reply)).ok()?;
        answer.await.ok()
    }

    /// Waits until everything that was acknowledged before this call is applied here. Returns the
    /// index that it waited for.
    pub async fn read_index(&self) -> Result<u64, RequestError> {
        self.ask(Request::Read, RequestError::Shutdown).await
    }

    pub fn status(&self) -> Status {
        *self.status.borrow()
    }

    pub fn watch(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Returns the term in which this member leads. `changed` reports only later changes.
    pub fn leading(&self) -> watch::Receiver<Option<u64>> {
        let mut leading = self.leading.clone();
        leading.mark_unchanged();
        leading
    }

    /// Queues a message from a peer whose envelope was checked. It is dropped when the queue is
    /// full, as Raft allows. Returns false if the thread has ended.
    pub fn step(&self, message: Message) -> bool {
        self.observe_leader_message(&message);
        !matches!(
            self.requests.try_send(Request::Step(message)),
            Err(TrySendError::Disconnected(_))
        )
    }

    /// If this member has applied everything that is known to be committed, a message from the
    /// current leader shows that its state is recent. The commit index in a heartbeat covers only
    /// entries that this member is known to have; the one in an append is the leader's. Delayed
    /// messages of earlier leaders are ignored.
    fn observe_leader_message(&self, message: &Message) {
        let committed = match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgHeartbeat => message.commit,
            MessageType::MsgSnapshot => message.get_snapshot().get_metadata().index,
            _ => return,
        };
        // This counts from any sender, because a committed index stays committed.
        let known =
            self.leader_contact.committed.fetch_max(committed, Ordering::Relaxed).max(committed);
        let status = self.status.borrow();
        let followed = message.term == status.term && message.from == status.leader;
        if followed && known > 0 && status.applied >= known {
            self.leader_contact.last_ms.store(
                self.leader_contact.since.elapsed().as_millis() as u64 + 1,
                Ordering::Relaxed,
            );
        }
    }

    /// Returns the time since the leader last sent a message while everything known to be committed
    /// was applied here, or `None` if that has not happened yet. For a leader it is 0, although
    /// only a read confirms that it still leads.
    ///
    /// The age does not include how long that message took, because only this member's clock is
    /// used. Only a read returns the current state.
    pub fn age_ms(&self) -> Option<u64> {
        if self.status().leads() {
            return Some(0);
        }
        let last = self.leader_contact.last_ms.load(Ordering::Relaxed);
        // Both values are rounded down, so two is added.
        (last > 0).then(|| {
            (self.leader_contact.since.elapsed().as_millis() as u64 + 2).saturating_sub(last)
        })
    }

    /// Reports that the last message to `peer` was not delivered.
    pub fn report_unreachable(&self, peer: u64) {
        let _ = self.requests.try_send(Request::Unreachable(peer));
    }

    /// Reports that `peer`'s process has ended, since nothing listens on its port. If it was the
    /// leader, this member no longer follows it and may vote for another.
    pub fn report_peer_exited(&self, peer: u64) {
        let _ = self.requests.try_send(Request::PeerExited(peer));
    }

    /// Stands for election now, unless this member follows a leader. The usual pre-vote and vote
    /// decide.
    pub fn campaign(&self) {
        let _ = self.requests.try_send(Request::Campaign);
    }

    /// Reports whether the snapshot for `peer` was sent. It is processed within a tick, even if the
    /// queue is full.
    pub fn report_snapshot(&self, peer: u64, sent: bool) {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner).push((peer, sent));
    }

    /// Asks this member, the leader, to transfer leadership to `peer`.
    pub fn transfer_leadership(&self, peer: u64) {
        let _ = self.requests.try_send(Request::Transfer(peer));
    }

    /// Transfers leadership to the most advanced member before this one stops. Returns true if this
    /// member does not lead any more.
    pub async fn step_down(&self) -> bool {
        if !self.status().leads() {
            return true;
        }
        let Some(group) = self.group().await else { return false };
        let voters = group.peers.iter().filter(|(id, _)| group.conf.voters.contains(id));
        // Prefers active peers, but does not require it, because Raft clears `recent_active` at
        // every quorum check.
        let Some((successor, _)) =
            voters.min_by_key(|(_, peer)| (!peer.recent_active, peer.behind))
        else {
            return false;
        };
        tracing::info!(to = successor, "handing leadership over");
        self.transfer_leadership(*successor);
        let mut status = self.watch();
        tokio::time::timeout(TRANSFER_TIMEOUT, status.wait_for(|status| !status.leads()))
            .await
            .is_ok_and(|waited| waited.is_ok())
    }

    /// Stops the thread. The future returned by [`start`] then ends.
    pub fn stop(&self) {
        let _ = self.requests.try_send(Request::Stop);
    }
}
