//! The Python packages and files with which a function or speech-to-text runs.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{io, process};

use vp_sandbox::{Profile, ReadOnly};

use crate::python::find_python;

/// Unpacked packages and files, which stay in the cache at least until this is dropped.
#[derive(Debug)]
pub struct Environment {
    pub(crate) cache: ReadOnly,
    pub(crate) packages: Entry,
    pub(crate) files: Entry,
}

/// A directory of the cache, with a shared lock that keeps it from being evicted.
#[derive(Debug)]
pub(crate) struct Entry {
    sha256: String,
    pub(crate) _lock: File,
}

impl Environment {
    /// Builds a command that runs the text `script` in the sandbox, working in `directory`.
    ///
    /// # Errors
    /// Python is missing, or the kernel cannot confine it.
    pub fn build_command(
        &self,
        directory: &Path,
        script: &str,
    ) -> anyhow::Result<process::Command> {
        let mut python =
            vp_sandbox::command_reading(find_python()?, Profile::Python, directory, &self.cache)?;
        python.env("PYTHONPATH", self.cache.path().join(&self.packages.sha256));
        python.env("OMP_NUM_THREADS", "1");
        // `-S` hides the system's packages, and `-B` keeps Python from writing compiled files.
        python.args(["-S", "-B", "-c", script]);
        Ok(python)
    }

    /// Where the sandboxed Python finds the function's directory, or the speech model.
    pub fn files_path(&self) -> PathBuf {
        self.cache.path().join(&self.files.sha256)
    }
}

impl Entry {
    /// Also marks the entry as recently used.
    pub(crate) fn open(cache: &Path, sha256: &str) -> io::Result<Self> {
        let directory = File::open(cache.join(sha256))?;
        directory.lock_shared()?;
        // It may have been evicted while this waited for the lock.
        cache.join(sha256).metadata()?;
        directory.set_modified(SystemTime::now())?;
        Ok(Self { sha256: sha256.to_owned(), _lock: directory })
    }
}
