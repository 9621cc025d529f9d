//! A Raft member as a plain struct over a store, a state machine and an outbox, without threads,
//! clock or network, so that the simulator runs the same code. Callers of proposals and reads are
//! in `task`, transport in `peers`.

use std::collections::BTreeMap;
use std::time::Duration;

use fail::fail_point;
use prost_raft::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeV2, ConfState, Entry, EntryType, Message, MessageType, Snapshot,
};
use raft::{ProgressState, RawNode, ReadState, SnapshotStatus, StateRole};

use super::storage::{self, StorageError, Store};

/// A snapshot is sent in one peer message, which also needs room for its envelope.
pub const MAX_SNAPSHOT_BYTES: usize = vp_proto::MAX_MESSAGE_BYTES - 64 * 1024;
/// An append message always carries at least one entry, and more only up to this size.
pub const MAX_COMMAND_BYTES: usize = 1024 * 1024;

/// The replicated state machine. It must be deterministic: equal commands at equal indexes give
/// equal states. It publishes its state itself (in [`Machine::batch_done`]).
pub trait Machine: Send + 'static {
    /// Why bytes are not a snapshot of this machine.
    type Error: std::error::Error + Send + Sync + 'static;

    /// Applies the committed command at `index` and returns the proposer's reply. It never fails,
    /// because a refusal is a reply. Indexes grow but have gaps (empty and membership entries).
    fn apply(&mut self, index: u64, command: &[u8]) -> Vec<u8>;
    fn snapshot(&self) -> Vec<u8>;
    /// Replaces the whole state, or changes nothing if it fails.
    fn restore(&mut self, bytes: &[u8]) -> Result<(), Self::Error>;
    /// The membership entry at `index` was applied and the group is now `conf`, which is part of
    /// the machine's state.
    fn configured(&mut self, index: u64, conf: &ConfState) {
        let _ = (index, conf);
    }
    /// Signals that the state has reached `index`, and can be published.
    fn batch_done(&mut self, index: u64) {
        let _ = index;
    }
}

/// Sends messages to other members. It never blocks, but may drop messages, as Raft allows.
pub trait Outbox {
    /// Sends `message` to member `message.to`. Returns false if it was dropped at once (Raft needs
    /// to know that for snapshots only).
    fn send(&mut self, message: Message) -> bool;
}

#[derive(Clone, Debug)]
pub struct Config {
    /// The member's id, which must not be 0.
    pub id: u64,
    pub tick: Duration,
    /// The number of ticks without a leader until an election (randomized up to twice this).
    pub election_ticks: usize,
    /// The number of ticks between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// The number of applied entries between snapshots.
    pub snapshot_every: u64,
    /// The number of entries kept behind a snapshot, for members a little behind.
    pub keep_entries: u64,
    /// The number of applied entries between writes of the applied-state cache.
    pub cache_every: u64,
}

impl Default for Config {
    /// The caller must set `id`.
    fn default() -> Self {
        Config {
            id: 0,
            tick: Duration::from_millis(100),
            election_ticks: 10,
            heartbeat_ticks: 2,
            snapshot_every: 10_000,
            keep_entries: 1_000,
            cache_every: 1_000,
        }
    }
}

impl Config {
    /// Returns the default with election timeouts that fit into a lease of `lease_ms`. The longest
    /// takes at most half of it, in addition to the quarter until the next heartbeat.
    pub fn for_lease(lease_ms: u64) -> Self {
        let default = Self::default();
        let in_half_a_lease =
            Duration::from_millis(lease_ms) / (2 * 2 * default.election_ticks as u32);
        let tick = default.tick.min(in_half_a_lease);
        Self { tick, ..default }
    }

    /// Returns the longest time without a leader before a member stands for election.
    pub fn longest_election(&self) -> Duration {
        self.tick * 2 * self.election_ticks as u32
    }
}

/// Why a member cannot continue. It stops serving. Everything acknowledged is on its disk.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The disk failed or belongs to another member.
    #[error("storage")]
    Storage(#[from] StorageError),
    #[error("raft")]
    Raft(#[from] raft::Error),
    /// The machine cannot read its own snapshot.
    #[error("machine")]
    Restore(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("cannot decode the membership change at index {index}")]
    Membership {
        index: u64,
        #[source]
        source: prost_raft::DecodeError,
    },
    #[error("cannot start the raft thread")]
    Thread(#[source] std::io::Error),
    /// The thread that owns the node panicked (raft-rs panics on an impossible state).
    #[error("the raft thread panicked: {0}")]
    Panicked(String),
}

/// The results of one [`Node::drive`].
#[derive(Debug, Default)]
pub struct Progress {
    /// The index, term and reply of each applied command, in order.
    pub replies: Vec<(u64, u64, Vec<u8>)>,
    /// The read rounds confirmed by a quorum.
    pub reads: Vec<ReadState>,
    /// A snapshot replaced the state, so proposals below its index have an unknown outcome.
    pub restored: bool,
}

/// The group's configuration and the leader's view of the other members.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Group {
    pub conf: ConfState,
    /// This is empty unless this member leads.
    pub peers: BTreeMap<u64, Peer>,
}

/// The replication state of another member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// It has answered since the last quorum check (once per election timeout).
    pub recent_active: bool,
    /// The number of entries that it may not have yet.
    pub behind: u64,
}

pub struct Node<S: Store, M> {
    raw: RawNode<S>,
    machine: M,
    options: Config,
    applied: u64,
    snapshot_index: u64,
    /// The group has changed, and a new member accepts only a snapshot that lists it.
    snapshot_due: bool,
    cached: u64,
}

impl<S: Store, M: Machine> Node<S, M> {
    /// Opens a member on `store` and restores `machine` to the last saved state. The first
    /// [`Node::drive`] applies the rest of the committed log.
    pub fn new(options: Config, store: S, mut machine: M) -> Result<Self, NodeError> {
        let mut applied = 0;
        if let Some(state) = store.load_applied()? {
            machine.restore(&state.state).map_err(|error| NodeError::Restore(Box::new(error)))?;
            applied = state.index;
            machine.batch_done(applied);
        }
        let config = raft::Config {
            id: options.id,
            election_tick: options.election_ticks,
            heartbeat_tick: options.heartbeat_ticks,
            applied,
            max_size_per_msg: MAX_COMMAND_BYTES as u64,
            max_inflight_msgs: 64,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: 64 * 1024 * 1024,
            max_committed_size_per_ready: 8 * 1024 * 1024,
            ..raft::Config::default()
        };
        config.validate()?;
        let raw = RawNode::new(&config, store, &super::logger::logger())?;
        let snapshot_index = raw.store().first_index()?.saturating_sub(1);
        Ok(Node {
            raw,
            machine,
            options,
            applied,
            snapshot_index,
            snapshot_due: false,
            cached: applied,
        })
    }

    pub fn machine(&self) -> &M {
        &self.machine
    }

    pub fn config(&self) -> &Config {
        &self.options
    }

    /// Returns the raft-rs node. Call [`Node::drive`] after using it.
    pub fn raw(&mut self) -> &mut RawNode<S> {
        &mut self.raw
    }

    pub fn applied(&self) -> u64 {
        self.applied
    }

    pub fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether this member leads and has committed an entry of its own term, as reads require.
    pub fn may_read(&self) -> bool {
        self.leads() && self.raw.raft.commit_to_current_term()
    }

    /// Appends a command on the leader. Returns the (index, term) it will have if it is committed.
    pub fn propose(&mut self, command: Vec<u8>) -> raft::Result<(u64, u64)> {
        self.raw.propose(Vec::new(), command)?;
        Ok((self.raw.raft.raft_log.last_index(), self.raw.raft.term))
    }

    /// Appends a membership change on the leader. Returns the (index, term) it will have if it is
    /// committed. It is refused while another one is not applied yet, or if it does not fit the
    /// configuration (raft-rs would silently replace it with an empty entry).
    pub fn propose_change(&mut self, change: ConfChangeV2) -> raft::Result<(u64, u64)> {
        let joint = !self.conf_state().voters_outgoing.is_empty();
        if self.raw.raft.has_pending_conf() || joint != change.changes.is_empty() {
            return Err(raft::Error::ProposalDropped);
        }
        self.raw.propose_conf_change(Vec::new(), change)?;
        Ok((self.raw.raft.raft_log.last_index(), self.raw.raft.term))
    }

    /// Describes the group and, if this member leads, the progress of every other member.
    pub fn group(&self) -> Group {
        let raft = &self.raw.raft;
        let last = raft.raft_log.last_index();
        let peers = raft.prs().iter().filter(|(id, _)| **id != raft.id).map(|(id, progress)| {
            let behind = if progress.state == ProgressState::Snapshot {
                last
            } else {
                last.saturating_sub(progress.matched)
            };
            (*id, Peer { recent_active: progress.recent_active, behind })
        });
        Group {
            conf: self.conf_state(),
            peers: if self.leads() { peers.collect() } else { BTreeMap::new() },
        }
    }

    /// Does all pending work in raft-rs's documented order: a leader's messages, snapshot, entries
    /// and hard state with one sync, messages that depend on persisted data, apply. After an error
    /// the node must not be used again.
    pub fn drive(&mut self, outbox: &mut impl Outbox) -> Result<Progress, NodeError> {
        let mut progress = Progress::default();
        while self.raw.has_ready() {
            fail_point!("node::ready");
            let mut ready = self.raw.ready();
            for message in ready.take_messages() {
                self.dispatch(outbox, message);
            }
            fail_point!("node::sent");
            if !ready.snapshot().is_empty() {
                let snapshot = ready.snapshot().clone();
                self.install(&snapshot)?;
                progress.restored = true;
            }
            progress.reads.append(&mut ready.take_read_states());
            fail_point!("node::persist");
            self.raw.mut_store().append(ready.entries(), ready.hs(), ready.must_sync())?;
            fail_point!("node::persisted");
            for message in ready.take_persisted_messages() {
                self.dispatch(outbox, message);
            }
            fail_point!("node::promised");
            let committed = ready.take_committed_entries();
            self.apply(committed, &mut progress)?;
            fail_point!("node::advance");
            let mut light = self.raw.advance(ready);
            for message in light.take_messages() {
                self.dispatch(outbox, message);
            }
            let committed = light.take_committed_entries();
            self.apply(committed, &mut progress)?;
            fail_point!("node::applied");
            self.raw.advance_apply();
            self.save_if_due()?;
        }
        Ok(progress)
    }

    /// Reports a dropped snapshot, because raft-rs sends nothing else to a follower while a
    /// snapshot is in transit.
    fn dispatch(&mut self, outbox: &mut impl Outbox, message: Message) {
        let to = message.to;
        let snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        if !outbox.send(message) && snapshot {
            tracing::warn!(peer = to, "snapshot dropped, the peer is probed again");
            self.raw.report_snapshot(to, SnapshotStatus::Failure);
        }
    }

    fn install(&mut self, snapshot: &Snapshot) -> Result<(), NodeError> {
        fail_point!("node::install");
        self.machine
            .restore(&snapshot.data)
            .map_err(|error| NodeError::Restore(Box::new(error)))?;
        self.raw.mut_store().install(snapshot)?;
        let index = snapshot.get_metadata().index;
        self.applied = index;
        self.snapshot_index = index;
        self.cached = index;
        self.machine.batch_done(index);
        tracing::info!(index, "snapshot installed");
        Ok(())
    }

    fn apply(&mut self, entries: Vec<Entry>, progress: &mut Progress) -> Result<(), NodeError> {
        let Some(last) = entries.last().map(|entry| entry.index) else {
            return Ok(());
        };
        for entry in entries {
            let malformed = |source| NodeError::Membership { index: entry.index, source };
            match entry.get_entry_type() {
                EntryType::EntryNormal if entry.data.is_empty() => {} // a new leader's no-op
                EntryType::EntryNormal => {
                    let reply = self.machine.apply(entry.index, &entry.data);
                    progress.replies.push((entry.index, entry.term, reply));
                }
                EntryType::EntryConfChange => {
                    let change = ConfChange::decode(entry.data.as_slice()).map_err(malformed)?;
                    let conf = self.raw.apply_conf_change(&change)?;
                    self.configured(entry.index, &conf);
                    progress.replies.push((entry.index, entry.term, Vec::new()));
                }
                EntryType::EntryConfChangeV2 => {
                    let change = ConfChangeV2::decode(entry.data.as_slice()).map_err(malformed)?;
                    let conf = self.raw.apply_conf_change(&change)?;
                    self.configured(entry.index, &conf);
                    progress.replies.push((entry.index, entry.term, Vec::new()));
                }
            }
        }
        self.applied = last;
        self.machine.batch_done(last);
        Ok(())
    }

    /// The membership entry at `index` changed the group to `conf`. A leader that is not part of it
    /// steps down (Ongaro 2014, §4.2.2), because raft-rs would continue to lead and panic at its
    /// next commit.
    fn configured(&mut self, index: u64, conf: &ConfState) {
        self.machine.configured(index, conf);
        self.snapshot_due = true;
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader && raft.prs().get(raft.id).is_none() {
            tracing::info!(index, "this member led the group that removed it: it steps down");
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
    }

    /// Writes the applied state to the cache. It is called before a regular stop.
    pub fn save(&mut self) -> Result<(), NodeError> {
        if self.applied > self.cached {
            let applied = self.state()?;
            self.raw.mut_store().save_applied(&applied)?;
            self.cached = self.applied;
        }
        Ok(())
    }

    fn state(&self) -> Result<storage::Applied, NodeError> {
        Ok(storage::Applied {
            index: self.applied,
            term: self.raw.store().term(self.applied)?,
            conf: self.conf_state(),
            state: self.machine.snapshot(),
        })
    }

    fn conf_state(&self) -> ConfState {
        self.raw.raft.prs().conf().to_conf_state()
    }

    fn save_if_due(&mut self) -> Result<(), NodeError> {
        if self.snapshot_due || self.applied >= self.snapshot_index + self.options.snapshot_every {
            // Even if this fails, the next attempt is a full interval later.
            self.snapshot_index = self.applied;
            fail_point!("node::snapshot");
            self.snapshot_due = false;
            let applied = self.state()?;
            if applied.state.len() > MAX_SNAPSHOT_BYTES {
                tracing::error!(
                    bytes = applied.state.len(),
                    limit = MAX_SNAPSHOT_BYTES,
                    "state too large for a snapshot, log not compacted"
                );
                return Ok(());
            }
            let compact_to = applied.index.saturating_sub(self.options.keep_entries);
            self.raw.mut_store().save_snapshot(&applied.into(), compact_to)?;
            self.cached = self.applied;
        } else if self.applied >= self.cached + self.options.cache_every {
            self.save()?;
        }
        Ok(())
    }
}
