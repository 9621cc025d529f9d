//! Finds what lies beside `bin/` in a built clone or in the package.

use std::env;
use std::path::PathBuf;

/// Returns `None` if there is no such file, as for a copied binary or one that Cargo installed.
pub fn find(relative_path: &str) -> Option<PathBuf> {
    let executable = env::current_exe().ok()?;
    let path = executable.parent()?.parent()?.join(relative_path);
    path.exists().then_some(path)
}
