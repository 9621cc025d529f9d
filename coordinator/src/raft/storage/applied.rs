//! The applied state in sled: a cache that avoids replaying the log at a restart. If lost or
//! damaged, it is rebuilt from snapshot and log. sled's flush timer is off, its memory cache is
//! small, and every write is flushed.

use std::path::{Path, PathBuf};

use fail::fail_point;
use prost_raft::Message as _;
use raft::eraftpb::{ConfState, Snapshot, SnapshotMetadata};

use super::{Applied, Identity, StorageError};

impl From<Applied> for Snapshot {
    fn from(Applied { index, term, conf, state }: Applied) -> Self {
        let metadata = SnapshotMetadata { conf_state: Some(conf), index, term };
        Self { data: state, metadata: Some(metadata) }
    }
}

impl From<Snapshot> for Applied {
    fn from(mut snapshot: Snapshot) -> Self {
        let SnapshotMetadata { conf_state, index, term } = snapshot.take_metadata();
        Self { index, term, conf: conf_state.unwrap_or_default(), state: snapshot.data }
    }
}

pub struct AppliedCache {
    db: sled::Db,
    path: PathBuf,
}

const KEY: &str = "applied";
const IDENTITY: &str = "identity";

fn open(path: &Path) -> sled::Result<sled::Db> {
    sled::Config::new().path(path).cache_capacity(4 * 1024 * 1024).flush_every_ms(None).open()
}

impl AppliedCache {
    /// Opens the cache. Deletes it if sled cannot read it or if it belongs to another member.
    pub fn open(path: &Path, identity: &Identity) -> Result<Self, StorageError> {
        let label = identity.to_string();
        // sled panics on some kinds of damage.
        let usable = std::panic::catch_unwind(|| {
            open(path).and_then(|db| {
                let owner = db.get(IDENTITY)?;
                db.get(KEY)?;
                Ok(owner.is_none_or(|owner| owner == label.as_bytes()).then_some(db))
            })
        });
        let db = match usable {
            Ok(Ok(Some(db))) => db,
            other => {
                let error = match other {
                    Ok(Ok(_)) => "belongs to another member".to_owned(),
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => "sled panicked".to_owned(),
                };
                tracing::warn!(
                    path = %path.display(), error,
                    "applied-state cache deleted, it is rebuilt from the log"
                );
                std::fs::remove_dir_all(path)
                    .map_err(|source| StorageError::io("remove", path, source))?;
                open(path)?
            }
        };
        db.insert(IDENTITY, label.as_bytes())?;
        Ok(AppliedCache { db, path: path.to_owned() })
    }

    /// Replaces the content and flushes.
    pub fn save(&self, applied: &Applied) -> Result<(), StorageError> {
        let bytes = encode(applied);
        fail_point!("applied::insert");
        self.db.insert(KEY, bytes)?;
        fail_point!("applied::flush");
        self.db.flush()?;
        Ok(())
    }

    /// Returns the cached state, or `None` if there is none or its checksum is wrong.
    pub fn load(&self) -> Result<Option<Applied>, StorageError> {
        let Some(bytes) = self.db.get(KEY)? else {
            return Ok(None);
        };
        let applied = decode(&bytes);
        if applied.is_none() {
            tracing::warn!(
                path = %self.path.display(),
                "cached applied state is damaged, it is rebuilt from the log"
            );
        }
        Ok(applied)
    }
}

/// Writes a checksum of the rest, the index, the term, the length of the members, the members and
/// the state. All numbers are little-endian.
pub fn encode(applied: &Applied) -> Vec<u8> {
    let conf = applied.conf.encode_to_vec();
    let mut bytes = vec![0; 4];
    bytes.extend_from_slice(&applied.index.to_le_bytes());
    bytes.extend_from_slice(&applied.term.to_le_bytes());
    bytes.extend_from_slice(&(conf.len() as u64).to_le_bytes());
    bytes.extend_from_slice(&conf);
    bytes.extend_from_slice(&applied.state);
    let crc = crc32fast::hash(&bytes[4..]);
    bytes[..4].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Reads what [`encode`] wrote, unless it is damaged.
pub fn decode(bytes: &[u8]) -> Option<Applied> {
    let (crc, body) = bytes.split_at_checked(4)?;
    if crc != crc32fast::hash(body).to_le_bytes() || body.len() < 24 {
        return None;
    }
    let number = |at| super::frame::u64_at(body, at);
    let (conf, state) = body[24..].split_at_checked(number(16) as usize)?;
    Some(Applied {
        index: number(0),
        term: number(8),
        conf: ConfState::decode(conf).ok()?,
        state: state.to_vec(),
    })
}
