//! A coordinator's disk: the Raft log (must never lose an acknowledged byte), the newest snapshot,
//! and the applied state (a cache that can be rebuilt from both).
//!
//! ```text
//! Node --append--> log.rs      segments, one checksummed frame per Ready, fdatasync
//!      --install-> snapshot.rs one file, replaced by rename
//!      --applied-> applied.rs  sled; rebuilt if lost or damaged
//! ```
//!
//! The meaning of entries is in `raft::Machine`; `raft::node` decides when to compact.

pub mod applied;
pub mod disk;
mod file;
pub mod frame;
pub mod identity;
mod last_segment;
pub mod log;
pub mod snapshot;

use std::path::PathBuf;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};

/// The state after applying everything up to `index`.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    pub index: u64,
    /// The term of the entry at that index.
    pub term: u64,
    pub conf: ConfState,
    /// The machine's snapshot at that index.
    pub state: Vec<u8>,
}

/// The member that a disk belongs to. Unlike an address, its id is never reused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's name or id.
    pub cluster: String,
    /// The member's Raft id, which is never 0.
    pub member: u64,
}

impl std::fmt::Display for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "member {} of cluster {:?}", self.member, self.cluster)
    }
}

/// Why the disk cannot be used. If a write returned any of these, the store refuses all further
/// writes, because the result of an interrupted sync is unknown until the disk is opened again.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("cannot {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// Synced bytes have changed or are missing. The member must not vote with this disk.
    #[error(
        "{path} is damaged at byte {offset}: {reason}; \
         this disk must not be used, replace the member"
    )]
    Damaged { path: PathBuf, offset: u64, reason: String },
    #[error("the disk at {path} belongs to {found}, not to {wanted}")]
    WrongIdentity { path: PathBuf, found: Identity, wanted: Identity },
    /// The disk was in use and has lost its log, so the member could vote twice in a term.
    #[error(
        "the disk at {path} was used before ({evidence}), but its log is missing; \
         this member must not vote"
    )]
    Emptied { path: PathBuf, evidence: &'static str },
    #[error(
        "the log at {path} ends at index {last} but {what} is at index {index}: entries are missing"
    )]
    LogBehind { path: PathBuf, last: u64, what: &'static str, index: u64 },
    #[error("the disk at {path} is in use by another process")]
    InUse { path: PathBuf },
    #[error(
        "an earlier write to {path} failed; the log accepts no writes until it is opened again"
    )]
    Poisoned { path: PathBuf },
    #[error("the applied-state cache failed")]
    Cache(#[from] sled::Error),
}

impl StorageError {
    pub(crate) fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
        source: std::io::Error,
    ) -> Self {
        StorageError::Io { action, path: path.into(), source }
    }

    pub(crate) fn damaged(
        path: impl Into<PathBuf>,
        offset: usize,
        reason: impl Into<String>,
    ) -> Self {
        StorageError::Damaged { path: path.into(), offset: offset as u64, reason: reason.into() }
    }
}

/// The writing half of a Raft store; the reading half is [`raft::Storage`]. The simulator has an
/// implementation of its own.
pub trait Store: raft::Storage {
    /// Makes entries and hard state durable with at most one sync. Entries from the index of the
    /// first one on are replaced. With `sync` false (only the commit index changed) nothing needs
    /// to reach the disk.
    fn append(
        &mut self,
        entries: &[Entry],
        hard_state: Option<&HardState>,
        sync: bool,
    ) -> Result<(), StorageError>;

    /// Makes a snapshot received from the leader, or the initial one, durable. The log then
    /// continues after it.
    fn install(&mut self, snapshot: &Snapshot) -> Result<(), StorageError>;

    /// Makes a snapshot of the applied state durable, then drops log entries up to `compact_to` (at
    /// most its index).
    fn save_snapshot(&mut self, snapshot: &Snapshot, compact_to: u64) -> Result<(), StorageError>;

    /// Saves applied state so that a restart replays less. It may be lost without harm.
    fn save_applied(&mut self, applied: &Applied) -> Result<(), StorageError>;

    /// Loads the newest applied state from the cache, or else from the snapshot, if there is one.
    fn load_applied(&self) -> Result<Option<Applied>, StorageError>;

    /// Whether this store has never contained anything.
    fn is_empty(&self) -> bool;
}
