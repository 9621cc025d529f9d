//! The thread that owns a node. It is a thread and not a future so that fdatasync never blocks the
//! runtime. Queued work is processed together, so one sync serves many proposals. `handle` is the
//! interface to it.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, PoisonError};
use std::time::Instant;

use fail::fail_point;
use raft::{SnapshotStatus, StateRole};
use tokio::sync::{oneshot, watch};

use super::handle::{
    Applied, LeaderContact, RaftHandle, Reply, Reports, Request, RequestError, Status,
};
use super::node::{Machine, Node, NodeError, Outbox, Progress};
use super::storage::Store;

const QUEUE: usize = 4096;

/// Starts the thread. The future ends with the thread: `Ok` after [`RaftHandle::stop`], otherwise
/// the reason why it cannot continue.
pub fn start<S, M, O>(
    node: Node<S, M>,
    outbox: O,
) -> (RaftHandle, impl Future<Output = Result<(), NodeError>> + Send + 'static)
where
    S: Store + Send + 'static,
    M: Machine,
    O: Outbox + Send + 'static,
{
    let (handle, mut task) = Task::new(node, outbox);
    let (ended, end) = oneshot::channel();
    let spawned = std::thread::Builder::new().name("raft".to_owned()).spawn(move || {
        // raft-rs panics on impossible states, and the owner of the process decides how to react.
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| task.run()));
        drop(task);
        let outcome = outcome.unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
            Err(NodeError::Panicked(text.unwrap_or_default()))
        });
        let _ = ended.send(outcome);
    });
    (handle, async move {
        spawned.map_err(NodeError::Thread)?;
        end.await.unwrap_or_else(|_| Err(NodeError::Panicked("the thread ended".to_owned())))
    })
}

type Reads = Vec<Reply<u64>>;

/// The thread's work is a separate type, so that the simulator can call it directly.
pub struct Task<S: Store, M, O> {
    node: Node<S, M>,
    outbox: O,
    inbox: Receiver<Request>,
    status: watch::Sender<Status>,
    reports: Reports,
    /// The term and the caller of each proposal, by its index.
    proposals: BTreeMap<u64, (u64, Reply<Applied>)>,
    /// The readers of the next round.
    waiting: Reads,
    rounds: BTreeMap<u64, Reads>,
    /// The term in which the rounds started. raft-rs drops them when the term ends.
    rounds_term: u64,
    /// A quorum has confirmed these reads, which wait for their entries to be applied.
    confirmed: Vec<(u64, Reads)>,
    round: u64,
    /// The term in which this member leads.
    leading: watch::Sender<Option<u64>>,
}

impl<S: Store, M: Machine, O: Outbox> Task<S, M, O> {
    /// Creates a task and its handle. Nothing happens before [`Task::run_once`].
    pub fn new(node: Node<S, M>, outbox: O) -> (RaftHandle, Self) {
        let (requests, inbox) = sync_channel(QUEUE);
        let (status, watched) =
            watch::channel(Status { id: node.config().id, ..Status::default() });
        let (leading, leads) = watch::channel(None);
        let reports = Reports::default();
        let leader_contact = Arc::new(LeaderContact {
            since: Instant::now(),
            last_ms: AtomicU64::new(0),
            committed: AtomicU64::new(0),
        });
        let handle = RaftHandle {
            requests,
            status: watched,
            leading: leads,
            reports: reports.clone(),
            leader_contact,
        };
        let task = Self {
            node,
            outbox,
            inbox,
            status,
            reports,
            proposals: BTreeMap::new(),
            waiting: Vec::new(),
            rounds: BTreeMap::new(),
            rounds_term: 0,
            confirmed: Vec::new(),
            round: 0,
            leading,
        };
        (handle, task)
    }

    pub fn node(&mut self) -> &mut Node<S, M> {
        &mut self.node
    }

    fn run(&mut self) -> Result<(), NodeError> {
        let tick = self.node.config().tick;
        let mut next_tick = Instant::now() + tick;
        self.drive()?;
        loop {
            let wait = next_tick.saturating_duration_since(Instant::now());
            let first = match self.inbox.recv_timeout(wait) {
                Ok(request) => Some(request),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return self.node.save(),
            };
            let due = Instant::now() >= next_tick;
            if !self.handle_requests(first, due)? {
                return self.node.save();
            }
            if due {
                // Ticks that were missed while this process was paused are not repeated.
                next_tick = Instant::now() + tick;
            }
        }
    }

    /// Processes everything queued, passes on a tick if `tick`, and does the work that follows.
    /// Returns false if it was asked to stop.
    pub fn run_once(&mut self, tick: bool) -> Result<bool, NodeError> {
        self.handle_requests(None, tick)
    }

    fn handle_requests(&mut self, first: Option<Request>, tick: bool) -> Result<bool, NodeError> {
        let mut next = first.or_else(|| self.inbox.try_recv().ok());
        let mut handled = 0;
        while let Some(request) = next {
            if !self.handle_request(request) {
                return Ok(false);
            }
            handled += 1;
            next = if handled < QUEUE { self.inbox.try_recv().ok() } else { None };
        }
        for (peer, sent) in
            std::mem::take(&mut *self.reports.lock().unwrap_or_else(PoisonError::into_inner))
        {
            self.node.raw().report_snapshot(
                peer,
                if sent { SnapshotStatus::Finish } else { SnapshotStatus::Failure },
            );
        }
        if tick {
            fail_point!("task::tick");
            self.node.raw().tick();
        }
        self.drive()?;
        Ok(true)
    }

    fn handle_request(&mut self, request: Request) -> bool {
        let current_term = self.node.raw().raft.term;
        match request {
            Request::Propose { reply, .. } | Request::Change(_, reply) if !self.node.leads() => {
                let _ = reply.send(Err(RequestError::NotLeader));
            }
            Request::Propose { term: Some(term), reply, .. } if term != current_term => {
                let _ = reply.send(Err(RequestError::NotLeader));
            }
            Request::Propose { command, reply, .. } => {
                fail_point!("task::propose");
                let proposed = self.node.propose(command);
                self.track_proposal(proposed, reply);
            }
            Request::Change(change, reply) => {
                let proposed = self.node.propose_change(change);
                self.track_proposal(proposed, reply);
            }
            Request::Group(reply) => drop(reply.send(self.node.group())),
            Request::Read(reply) if self.node.leads() => self.waiting.push(reply),
            Request::Read(reply) => drop(reply.send(Err(RequestError::NotLeader))),
            Request::Step(message) => {
                fail_point!("task::step");
                if let Err(error) = self.node.raw().step(message) {
                    tracing::debug!(%error, "peer message refused");
                }
            }
            Request::Unreachable(peer) => self.node.raw().report_unreachable(peer),
            Request::PeerExited(peer) => {
                let raft = &mut self.node.raw().raft;
                if raft.state == StateRole::Follower
                    && raft.leader_id == peer
                    && peer != raft::INVALID_ID
                {
                    tracing::info!(leader = peer, "the leader's process has ended");
                    let term = raft.term;
                    raft.become_follower(term, raft::INVALID_ID);
                }
            }
            Request::Campaign => {
                let raft = &self.node.raw().raft;
                // raft-rs would let a member that is not a voter yet elect itself.
                if raft.state == StateRole::Follower
                    && raft.promotable()
                    && raft.leader_id == raft::INVALID_ID
                    && let Err(error) = self.node.raw().campaign()
                {
                    tracing::debug!(%error, "not a candidate");
                }
            }
            Request::Transfer(peer) => self.node.raw().transfer_leader(peer),
            Request::Stop => return false,
        }
        true
    }

    fn track_proposal(&mut self, proposed: raft::Result<(u64, u64)>, reply: Reply<Applied>) {
        match proposed {
            Ok((index, term)) => drop(self.proposals.insert(index, (term, reply))),
            Err(_) => drop(reply.send(Err(RequestError::Dropped))),
        }
    }

    /// Starts a read round that serves every read requested so far. Only one is in progress at a
    /// time; later reads share the next one. If an answer is lost, Raft's heartbeats request it
    /// again. Returns true if a round started and its messages are ready to be sent.
    fn begin_reads(&mut self) -> bool {
        let term = self.node.raw().raft.term;
        if self.rounds_term != term {
            for read in std::mem::take(&mut self.rounds).into_values().flatten() {
                let _ = read.send(Err(RequestError::NotLeader));
            }
            self.rounds_term = term;
        }
        let begins = !self.waiting.is_empty() && self.rounds.is_empty() && self.node.may_read();
        if begins {
            fail_point!("task::read_round");
            self.round += 1;
            let reads = std::mem::take(&mut self.waiting);
            self.node.raw().read_index(self.round.to_le_bytes().to_vec());
            self.rounds.insert(self.round, reads);
        }
        begins
    }

    fn drive(&mut self) -> Result<(), NodeError> {
        self.begin_reads();
        loop {
            let progress = self.node.drive(&mut self.outbox)?;
            self.answer(progress);
            // The end of a round may allow the next one to start, which must not wait for another
            // event.
            if !self.begin_reads() {
                break;
            }
        }
        self.publish();
        Ok(())
    }

    fn answer(&mut self, progress: Progress) {
        fail_point!("task::answer");
        for (index, term, reply) in progress.replies {
            if let Some((proposed, caller)) = self.proposals.remove(&index) {
                let answer = if proposed == term {
                    Ok(Applied { index, reply })
                } else {
                    Err(RequestError::UnknownOutcome)
                };
                let _ = caller.send(answer);
            }
        }
        for read in progress.reads {
            let round = read.request_ctx.as_slice().try_into().map_or(0, u64::from_le_bytes);
            if let Some(reads) = self.rounds.remove(&round) {
                self.confirmed.push((read.index, reads));
            }
        }
        let applied = self.node.applied();
        for (index, reads) in self.confirmed.extract_if(.., |read| read.0 <= applied) {
            for read in reads {
                let _ = read.send(Ok(index));
            }
        }
        if !self.node.leads() || progress.restored {
            for (_, (_, caller)) in std::mem::take(&mut self.proposals) {
                let _ = caller.send(Err(RequestError::UnknownOutcome));
            }
            let rounds = std::mem::take(&mut self.rounds).into_values().flatten();
            let confirmed = std::mem::take(&mut self.confirmed).into_iter().flat_map(|c| c.1);
            let waiting = std::mem::take(&mut self.waiting);
            for read in rounds.chain(confirmed).chain(waiting) {
                let _ = read.send(Err(RequestError::NotLeader));
            }
        }
    }

    fn publish(&mut self) {
        let applied = self.node.applied();
        let may_read = self.node.may_read();
        let before = *self.leading.borrow();
        let raft = &self.node.raw().raft;
        let status = Status {
            id: raft.id,
            term: raft.term,
            leader: raft.leader_id,
            commit: raft.raft_log.committed,
            applied,
            // Once true, it stays true for the term, because applying lags behind committing only
            // briefly.
            established: may_read
                && (applied >= raft.raft_log.committed || before == Some(raft.term)),
        };
        let leading = status.leads().then_some(status.term);
        if leading != before {
            fail_point!("task::leadership");
            tracing::info!(?before, ?leading, index = applied, "leadership changed");
            self.leading.send_replace(leading);
        }
        self.status.send_if_modified(|old| {
            let changed = *old != status;
            *old = status;
            changed
        });
    }
}
