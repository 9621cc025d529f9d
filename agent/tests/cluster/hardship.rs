//! Faults of the machine: a full disk, and too little memory. They need root.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};
use vp_testkit::disk::SmallDisk;

const MOUNT: &str = "the right to mount (root)";

/// A small disk in place of a directory. It is in a mount namespace of this thread, so a killed
/// test leaves no mount.
pub fn small_disk(at: &Path) -> SmallDisk {
    unshare(CloneFlags::CLONE_NEWNS).expect(MOUNT);
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect(MOUNT);
    SmallDisk::mount(at, 1).expect(MOUNT)
}

/// A cgroup with a limit of its memory. The kernel kills processes in it.
pub struct Memory {
    directory: PathBuf,
}

impl Memory {
    pub fn of(bytes: u64) -> Self {
        // Version 1 has a tree for memory, version 2 one for all.
        let first = Path::new("/sys/fs/cgroup/memory");
        let root = if first.is_dir() { first } else { Path::new("/sys/fs/cgroup") };
        // Version 1 has no such file.
        let _ = fs::write(root.join("cgroup.subtree_control"), "+memory");
        let memory = Self { directory: root.join(format!("vp-agent-test-{}", std::process::id())) };
        fs::create_dir(&memory.directory).expect("the right to create a cgroup (root)");
        let limit = if first.is_dir() { "memory.limit_in_bytes" } else { "memory.max" };
        fs::write(memory.directory.join(limit), bytes.to_string()).expect("a cgroup for memory");
        for swap in ["memory.swappiness", "memory.swap.max"] {
            if memory.directory.join(swap).exists() {
                fs::write(memory.directory.join(swap), "0").unwrap();
            }
        }
        memory
    }

    /// Moves the process and its future children into the group.
    pub fn take(&self, pid: i32) {
        fs::write(self.directory.join("cgroup.procs"), pid.to_string()).unwrap();
    }
}

impl Drop for Memory {
    /// Its processes may take a moment to end.
    fn drop(&mut self) {
        for _ in 0..200 {
            if fs::remove_dir(&self.directory).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
