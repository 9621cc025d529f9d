//! Reads which member a disk belongs to, for `bootstrap`. Does not open the log.

use std::{fs, path::Path};

use super::{Identity, StorageError, frame};

/// Returns the member whose log is in `directory`, or `None` if there is no log.
pub fn read(directory: &Path) -> Result<Option<Identity>, StorageError> {
    let log = directory.join("log");
    let names =
        fs::read_dir(&log).into_iter().flatten().filter_map(Result::ok).map(|item| item.path());
    let Some(path) = names.filter(|path| path.extension().is_some_and(|end| end == "seg")).min()
    else {
        return Ok(None);
    };
    let bytes = fs::read(&path).map_err(|source| StorageError::io("read", &path, source))?;
    let damaged = |reason: &str| StorageError::damaged(&path, 0, reason);
    let frame::Content::Frame { payload, .. } = frame::read(&bytes, 0, frame::u64_at(&bytes, 8))
    else {
        return Err(damaged("its first frame is damaged"));
    };
    let records = frame::records(payload).map_err(|reason| damaged(&reason))?;
    match records.first() {
        Some((frame::Kind::Identity, bytes)) if bytes.len() >= 16 => {
            Ok(Some(frame::identity(bytes)))
        }
        _ => Err(damaged("a segment without identity")),
    }
}
