//! The temporary directory of one task.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use tempfile::TempDir;
use vp_media::package::report::{Artifact, Directory};
use vp_media::probe::index::ReadAt;

/// It is deleted when this is dropped. The sandbox lets ffmpeg create no links in it.
pub struct Scratch(TempDir);

impl Scratch {
    pub fn new() -> io::Result<Self> {
        TempDir::with_prefix(crate::DIRECTORY_PREFIX).map(Self)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn file(&self, name: &str) -> io::Result<File> {
        File::open(self.path(name))
    }

    /// Of all its files.
    pub fn bytes(&self) -> io::Result<u64> {
        let entries = std::fs::read_dir(self.0.path())?.flatten();
        Ok(entries.filter_map(|entry| Some(entry.metadata().ok()?.len())).sum())
    }

    pub fn read_artifact(&self, artifact: &Artifact) -> io::Result<Vec<u8>> {
        let mut file = self.file(&artifact.file)?;
        let mut bytes = artifact.header.clone();
        for range in &artifact.ranges {
            bytes.extend(file.read(range.clone())?);
        }
        Ok(bytes)
    }
}

impl Directory for Scratch {
    fn open(&self, name: &str) -> io::Result<Option<Box<dyn ReadAt>>> {
        match self.file(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => Ok(Some(Box::new(opened?))),
        }
    }
}
