//! The directory that receives the outputs. No file in it is ever replaced.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use tempfile::{TempDir, TempPath};

use crate::error::Error;

pub struct Destination {
    pub path: PathBuf,
    /// The directories that this run has created, the deepest first.
    created: Vec<PathBuf>,
}

impl Destination {
    /// Creates the directory. One that has files is refused now, before any work is done, because
    /// the names of all outputs are known only in the end.
    pub fn create(path: PathBuf) -> Result<Self, Error> {
        let missing = path.ancestors().take_while(|directory| !directory.exists());
        let destination = Self { created: missing.map(Path::to_owned).collect(), path };

        let path = &destination.path;
        let entries = fs::create_dir_all(path).and_then(|()| fs::read_dir(path));
        if let Some(Ok(entry)) = entries.map_err(|error| Error::unwritable(path, &error))?.next() {
            return Err(Error::Usage(format!(
                "{} is not empty: it has {}. Give --output a new or empty directory.",
                path.display(),
                entry.file_name().display()
            )));
        }
        Ok(destination)
    }

    /// Moves a file from the same file system into this directory.
    pub fn move_in(&self, file: PathBuf, name: &str) -> Result<(), Error> {
        let target = self.path.join(name);
        let rename =
            || -> io::Result<()> { Ok(TempPath::try_from_path(file)?.persist_noclobber(&target)?) };
        rename().map_err(|error| Error::unwritable(&target, &error))
    }
}

impl Drop for Destination {
    /// A run without outputs leaves nothing behind. Only an empty directory can be removed.
    fn drop(&mut self) {
        for directory in &self.created {
            let _ = fs::remove_dir(directory);
        }
    }
}

/// Creates a hidden directory for intermediate files, which is deleted when it is dropped.
pub fn create_work_directory(parent: &Path) -> Result<TempDir, Error> {
    TempDir::with_prefix_in(".vp-transcode-", parent)
        .map_err(|error| Error::unwritable(parent, &error))
}

/// Returns the first free path of `talk-hls`, `talk-hls-2` and so on.
pub fn choose_default_path(video: &Path, recipe_name: &str) -> PathBuf {
    let name = format!("{}-{recipe_name}", video.file_stem().unwrap_or_default().display());
    let mut path = PathBuf::from(&name);
    let mut number = 1;
    while path.exists() || path.is_symlink() {
        number += 1;
        path = format!("{name}-{number}").into();
    }
    path
}
