//! Hands a file or directory to a confined process.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::libc::O_PATH;

/// A file or directory outside its own that a confined process may read.
#[derive(Clone, Debug)]
pub struct ReadOnly(Arc<File>);

impl ReadOnly {
    /// # Errors
    /// The caller cannot read `path`.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(Arc::new(File::open(path)?)))
    }

    /// Works like [`Self::open`], but the descriptor only leads to the path. Landlock does not
    /// check what is already open, so with an ordinary one, the process could list a directory.
    pub(crate) fn locate(path: &Path) -> io::Result<Self> {
        Ok(Self(Arc::new(File::options().read(true).custom_flags(O_PATH).open(path)?)))
    }

    /// Where both the caller and the confined process find it. The path leads through an inherited
    /// descriptor, because `nobody` may be unable to search the directories above it.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

impl AsFd for ReadOnly {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
