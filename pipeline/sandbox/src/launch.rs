//! Lets a confined process start from wherever its binary is installed.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

use nix::libc::S_IXOTH;
use nix::unistd::geteuid;

use crate::libraries::{Libraries, SEARCH_PATH_VARIABLE};
use crate::read_only::ReadOnly;
use crate::system_calls::Profile;

/// A command that is not confined yet, with what it needs to start.
pub struct Launch {
    /// It has none of the caller's variables.
    pub command: Command,
    /// What it must read beyond the system's files.
    pub readable: Vec<PathBuf>,
    /// The descriptors that the command refers to. By themselves they allow no access.
    pub inherited: Vec<ReadOnly>,
}

impl Launch {
    /// Prepares a binary that needs only the system's libraries.
    pub fn new(binary: &Path) -> Self {
        let mut command = Command::new(binary);
        command.env_clear();
        Self { command, readable: vec![binary.to_owned()], inherited: Vec::new() }
    }

    /// Prepares any binary. Its path must be absolute and free of links.
    pub fn with_libraries(binary: &Path, profile: Profile) -> io::Result<Self> {
        let mut launch = if is_hidden(binary) { Self::open(binary)? } else { Self::new(binary) };

        let Libraries { files, directories, search_path } = Libraries::find(binary);
        launch.readable.extend(files);
        let hidden_directories = directories.iter().filter(|directory| is_hidden(directory));
        let mut entries = Vec::new();
        for directory in search_path.iter().chain(hidden_directories) {
            entries.push(launch.inherit(directory)?);
        }
        if !entries.is_empty() {
            let value = env::join_paths(entries).map_err(io::Error::other)?;
            launch.command.env(SEARCH_PATH_VARIABLE, value);
        }

        // PREFIX/lib has the standard library, and the shared libraries of its modules.
        if profile == Profile::Python
            && let Some(prefix) = binary.ancestors().nth(2)
        {
            launch.readable.push(prefix.join("lib"));
            if is_hidden(binary) {
                let home = launch.inherit(prefix)?;
                launch.command.env("PYTHONHOME", home);
            }
        }
        Ok(launch)
    }

    /// Works like [`Self::new`], but starts the binary through a descriptor.
    fn open(binary: &Path) -> io::Result<Self> {
        let file = ReadOnly::open(binary)?;
        let mut launch = Self::new(&file.path());
        launch.command.arg0(binary);
        launch.inherited.push(file);
        Ok(launch)
    }

    /// Returns the path under which the process finds a directory.
    fn inherit(&mut self, directory: &Path) -> io::Result<PathBuf> {
        let directory = ReadOnly::locate(directory)?;
        let path = directory.path();
        self.inherited.push(directory);
        Ok(path)
    }
}

/// Whether the process runs as `nobody`, who cannot enter a directory above `path`, such as /root.
fn is_hidden(path: &Path) -> bool {
    let is_private = |directory: &Path| {
        directory.metadata().is_ok_and(|metadata| metadata.mode() & S_IXOTH == 0)
    };
    geteuid().is_root() && path.ancestors().skip(1).any(is_private)
}
