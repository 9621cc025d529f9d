//! Finds what lies beside `bin/` in a built clone or in the package.

use std::env;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

const WRITABLE_BY_OTHERS: u32 = 0o002;

/// Returns `None` if there is no such file, as for a copied binary or one that Cargo installed.
pub fn find(relative_path: &str) -> Option<PathBuf> {
    let executable = env::current_exe().ok()?;
    let root = executable.parent()?.parent()?;
    // In a directory such as /tmp, any user could have put a Python for us to run.
    let is_shared = root.metadata().ok()?.mode() & WRITABLE_BY_OTHERS != 0;

    let path = root.join(relative_path);
    (!is_shared && path.exists()).then_some(path)
}
