//! A small disk that can be filled.

use std::fs;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// A file system in memory in place of a directory; unmounted when dropped.
pub struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    /// Mounts one of `mib` MiB at `at`.
    ///
    /// # Errors
    /// This process must not mount.
    pub fn mount(at: &Path, mib: u32) -> anyhow::Result<Self> {
        fs::create_dir_all(at)?;
        let options = format!("size={mib}m,mode=0700");
        mount(Some("tmpfs"), at, Some("tmpfs"), MsFlags::empty(), Some(options.as_str()))?;
        Ok(Self { at: at.to_owned() })
    }

    fn filler(&self) -> PathBuf {
        self.at.join("filler")
    }

    /// Leaves no room.
    ///
    /// # Errors
    /// Something else than the disk being full.
    pub fn fill(&self) -> anyhow::Result<()> {
        let file = fs::File::create(self.filler())?;
        let mut length = 0;
        let mut bytes = 64 << 20;
        // Ever smaller pieces, until not a page is left.
        while bytes >= 4096 {
            match fallocate(&file, FallocateFlags::empty(), length, bytes) {
                Ok(()) => length += bytes,
                Err(Errno::ENOSPC) => bytes /= 2,
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(())
    }

    /// Gives the room back.
    ///
    /// # Errors
    /// The file system's.
    pub fn empty(&self) -> anyhow::Result<()> {
        Ok(fs::remove_file(self.filler())?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = umount2(&self.at, MntFlags::MNT_DETACH);
    }
}
