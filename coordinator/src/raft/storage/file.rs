//! Small files next to the log, replaced atomically: after a crash either the old or the new
//! version exists.

use std::{
    fs::{self, File},
    io::ErrorKind,
    path::Path,
};

use super::StorageError;

/// Syncs a directory, which makes renames in it durable.
pub(super) fn sync_directory(path: &Path) -> Result<(), StorageError> {
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(|source| StorageError::io("sync", path, source))
}

/// Replaces `name` in `directory` durably.
pub(super) fn replace(directory: &Path, name: &str, bytes: &[u8]) -> Result<(), StorageError> {
    let path = directory.join(name);
    vp_common::files::replace(&path, bytes)
        .map_err(|source| StorageError::io("write", path, source))
}

/// Returns the content of `path`, or `None` if there is no such file.
pub(super) fn read(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(source) => Err(StorageError::io("read", path, source)),
    }
}
