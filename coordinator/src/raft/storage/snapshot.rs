//! The newest snapshot: one checksummed file, replaced by rename, synced before anything relies on
//! it.

use std::path::Path;

use prost_raft::Message as _;
use raft::eraftpb::Snapshot;

use super::{StorageError, file};

const MAGIC: &[u8; 8] = b"VPSNAP01";
const NAME: &str = "snapshot";

#[derive(Debug, PartialEq)]
pub struct Stored {
    pub snapshot: Snapshot,
    /// It came from a leader or is the initial one, so the log may still have to be reset to it.
    pub received: bool,
}

pub fn write(directory: &Path, stored: &Stored) -> Result<(), StorageError> {
    let body = stored.snapshot.encode_to_vec();
    let mut bytes = MAGIC.to_vec();
    bytes.push(u8::from(stored.received));
    bytes.extend_from_slice(&crc32fast::hash(&body).to_le_bytes());
    bytes.extend_from_slice(&body);
    file::replace(directory, NAME, &bytes)
}

pub fn read(directory: &Path) -> Result<Option<Stored>, StorageError> {
    let path = directory.join(NAME);
    let Some(bytes) = file::read(&path)? else { return Ok(None) };
    let damaged = |reason: &str| StorageError::damaged(&path, 0, reason);
    let (head, body) = bytes.split_at_checked(13).ok_or_else(|| damaged("too short"))?;
    if !head.starts_with(MAGIC) || head[8] > 1 || head[9..] != crc32fast::hash(body).to_le_bytes() {
        return Err(damaged("checksum mismatch"));
    }
    Ok(Some(Stored {
        snapshot: Snapshot::decode(body).map_err(|_| damaged("does not decode"))?,
        received: head[8] == 1,
    }))
}
