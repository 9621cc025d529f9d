//! File operations with the path in their errors.

use std::path::{Path, PathBuf};
use std::{fs, io};

use vp_common::files::allow_missing;

/// A file that could not be read or written.
#[derive(Debug, thiserror::Error)]
#[error("cannot {what} {path}")]
pub struct FileError {
    /// The verb for the action that has failed.
    pub what: &'static str,
    pub path: PathBuf,
    #[source]
    pub source: io::Error,
}

impl FileError {
    /// Returns a closure for `map_err` that adds the action and the path.
    pub fn of(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self { what, path, source }
    }
}

/// Works like [`vp_common::files::replace`].
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    vp_common::files::replace(path, bytes).map_err(FileError::of("write", path))
}

/// Replaces the content of `path` atomically for readers, without a sync. This suits files that are
/// written again after a boot.
pub fn replace_volatile(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let new = path.with_added_extension("new");
    fs::write(&new, bytes)
        .and_then(|()| fs::rename(&new, path))
        .map_err(FileError::of("write", path))
}

/// Works like [`replace_volatile`], unless the file has this content already.
pub fn update_volatile(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    if fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    replace_volatile(path, bytes)
}

pub fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>, FileError> {
    allow_missing(fs::read(path)).map_err(FileError::of("read", path))
}

/// Removes a file, if there is one.
pub fn remove_file(path: &Path) -> Result<(), FileError> {
    allow_missing(fs::remove_file(path)).map(drop).map_err(FileError::of("remove", path))
}

/// Removes a directory with everything in it, if there is one.
pub fn remove_directory(path: &Path) -> Result<(), FileError> {
    allow_missing(fs::remove_dir_all(path)).map(drop).map_err(FileError::of("remove", path))
}

pub fn make_directory(path: &Path) -> Result<(), FileError> {
    fs::create_dir_all(path).map_err(FileError::of("make", path))
}
