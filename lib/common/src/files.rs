//! Durable file writes, missing files, and owners of files.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, lchown};
use std::path::Path;

use fail::fail_point;

/// Replaces the content of `path` atomically. When this returns, the new content survives a power
/// failure. Only the owner can read the file.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = path.with_added_extension("tmp");
    fail_point!("durable::write", |_| Err(io::Error::other("fail point")));
    // An interrupted write may have left this file. Or somebody else created it, and may still have
    // it open.
    let _ = fs::remove_file(&new);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fail_point!("durable::rename", |_| Err(io::Error::other("fail point")));
    fs::rename(&new, path)?;
    fail_point!("durable::renamed");
    // A path without a directory is relative to the current one.
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

/// Turns the error for a file that does not exist into `None`.
pub fn allow_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Gives a file, or a directory with its content, to a user and a group. Follows no links. A
/// directory comes after its content, so its owner shows whether an earlier call was interrupted.
pub fn change_owner(path: &Path, uid: u32, gid: u32) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| change_owner(&entry?.path(), uid, gid))?;
    }
    lchown(path, Some(uid), Some(gid))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_file_is_replaced_after_an_interrupted_write() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.json");
        fs::write(&path, "old").unwrap();
        fs::write(directory.path().join("a.json.tmp"), "half of someth").unwrap();
        replace(&path, b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
