//! The number of the newest segment, stored next to the segments: without it, a missing last
//! segment would go unnoticed and acknowledged entries would be lost silently.

use std::path::Path;

use super::{StorageError, file};

const NAME: &str = "in-use";

/// Reads the number of the newest segment that may contain acknowledged entries. It is 0 if the log
/// is older than this file, and `None` if nothing was ever written.
pub(super) fn read(log: &Path) -> Result<Option<u64>, StorageError> {
    let path = log.join(NAME);
    let Some(bytes) = file::read(&path)? else { return Ok(None) };
    let text = str::from_utf8(&bytes).ok().map(str::trim_end);
    let number = text.and_then(|text| if text.is_empty() { Some(0) } else { text.parse().ok() });
    number.map(Some).ok_or_else(|| StorageError::damaged(path, 0, "not a segment's number"))
}

/// Durably writes the number before anything is acknowledged from segment `number`.
pub(super) fn write(log: &Path, number: u64) -> Result<(), StorageError> {
    file::replace(log, NAME, format!("{number}\n").as_bytes())
}
