//! Starting and protecting processes.

use std::path::PathBuf;

use nix::libc;
use nix::sys::resource::{RLIM_INFINITY, Resource, setrlimit};

/// The user and group id of `nobody`.
pub const NOBODY: u32 = 65534;

/// The first file with this name in a directory of `PATH`, with all links resolved.
pub fn find_binary(name: &str) -> Option<PathBuf> {
    let directories = std::env::var_os("PATH")?;
    let found = std::env::split_paths(&directories).map(|directory| directory.join(name));
    found.filter_map(|path| path.canonicalize().ok()).find(|path| path.is_file())
}

/// Keeps this process's pages in memory, and makes the OOM killer prefer other processes: the
/// daemons are more important than the roles. Without the necessary privileges this has no effect.
pub fn protect() {
    let _ = std::fs::write("/proc/self/oom_score_adj", "-900");
    // With a finite limit, a later allocation would fail. MCL_ONFAULT locks pages on first use.
    // Without it the whole binary would be in memory.
    if setrlimit(Resource::RLIMIT_MEMLOCK, RLIM_INFINITY, RLIM_INFINITY).is_ok() {
        // SAFETY: the call gets no pointers, and only keeps this process's pages in memory.
        let _ = unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) };
    }
}
