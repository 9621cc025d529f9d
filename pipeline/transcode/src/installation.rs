//! Finds what lies beside `bin/` in a built clone or in the package.

use std::env;
use std::path::PathBuf;

/// Returns `None` if there is no such file, as for a copied binary or one that Cargo installed.
pub fn find(relative_path: &str) -> Option<PathBuf> {
    let executable = env::current_exe().ok()?;
    // Beside any other directory, such as one in /tmp, a stranger could have put a Python.
    let directory = executable.parent().filter(|directory| directory.ends_with("bin"))?;
    let path = directory.parent()?.join(relative_path);
    path.exists().then_some(path)
}
