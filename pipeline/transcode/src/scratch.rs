//! The temporary directory of one task, and the sandbox that confines ffmpeg to it.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::Context;
use rustix::process::geteuid;
use tempfile::TempDir;
use vp_common::process::find_binary;
use vp_media::container::ReadAt;
use vp_media::package::collect::{Artifact, Directory};
use vp_sandbox::{Profile, ReadOnly};

/// The names of all temporary directories begin with this.
pub const DIRECTORY_PREFIX: &str = "vp-worker-";
const READABLE_BY_OTHERS: u32 = 0o004;

/// A directory that is deleted when this is dropped. Its files are safe to open, because the
/// sandbox lets ffmpeg create no links.
#[derive(Debug)]
pub struct Scratch {
    directory: TempDir,
    linked_input: OnceLock<ReadOnly>,
}

impl Scratch {
    pub fn new() -> io::Result<Self> {
        let directory = TempDir::with_prefix(DIRECTORY_PREFIX)?;
        Ok(Self { directory, linked_input: OnceLock::new() })
    }

    pub fn root(&self) -> &Path {
        self.directory.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    pub fn open_file(&self, name: &str) -> io::Result<File> {
        File::open(self.path(name))
    }

    /// Adds up the sizes of all files, including those in the directories that Python can create.
    pub fn count_bytes(&self) -> u64 {
        let mut total_bytes = 0;
        let mut directories = vec![self.root().to_owned()];
        while let Some(directory) = directories.pop() {
            // A process may delete a directory meanwhile.
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let Ok(metadata) = entry.metadata() else { continue };
                total_bytes += metadata.len();
                if metadata.is_dir() {
                    directories.push(entry.path());
                }
            }
        }
        total_bytes
    }

    pub fn read_artifact(&self, artifact: &Artifact) -> io::Result<Vec<u8>> {
        let mut file = self.open_file(&artifact.file)?;
        let mut bytes = artifact.header.clone();
        for range in &artifact.ranges {
            bytes.extend(ReadAt::read(&mut file, range.clone())?);
        }
        Ok(bytes)
    }

    /// Lets ffmpeg read, but not change, the file `original` under this name. Returns false if that
    /// is impossible, so that the caller must copy it.
    pub fn try_link_input(&self, original: &Path, name: &str) -> io::Result<bool> {
        // Root's ffmpeg runs as `nobody`.
        let is_readable =
            !geteuid().is_root() || original.metadata()?.mode() & READABLE_BY_OTHERS != 0;
        if !is_readable || !is_sandbox_on() || self.linked_input.get().is_some() {
            return Ok(false);
        }

        let input = ReadOnly::open(original)?;
        symlink(self.linked_input.get_or_init(|| input).path(), self.path(name))?;
        Ok(true)
    }

    /// Shortens a file. A linked input belongs to the user, so it is replaced by a shorter copy.
    pub fn truncate(&self, name: &str, bytes: u64) -> io::Result<()> {
        let path = self.path(name);
        if !path.is_symlink() {
            return File::options().write(true).open(path)?.set_len(bytes);
        }

        let original = File::open(&path)?;
        fs::remove_file(&path)?;
        io::copy(&mut original.take(bytes), &mut File::create_new(path)?)?;
        Ok(())
    }

    /// Builds a command that runs a binary from `PATH` in the sandbox, in this directory.
    pub fn build_command(&self, binary: &str) -> anyhow::Result<Command> {
        if !is_sandbox_on() {
            let mut command = Command::new(find_binary(binary).context("it is not installed")?);
            command.current_dir(self.root()).env_clear();
            return Ok(command);
        }
        match self.linked_input.get() {
            Some(input) => vp_sandbox::command_reading(binary, Profile::Plain, self.root(), input),
            None => vp_sandbox::command(binary, self.root()),
        }
    }
}

/// Lambda on AWS allows no sandbox, so the template sets `VP_SANDBOX=off` for `probe`.
fn is_sandbox_on() -> bool {
    std::env::var_os("VP_SANDBOX").is_none_or(|value| value != "off")
}

impl Directory for Scratch {
    fn open(&self, name: &str) -> io::Result<Option<Box<dyn ReadAt>>> {
        match self.open_file(name) {
            Ok(file) => Ok(Some(Box::new(file))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn with_landlock_a_linked_input_is_read_in_place_and_never_changed() {
        let home = tempfile::tempdir().unwrap();
        let video = home.path().join("video");
        fs::write(&video, "frames").unwrap();
        fs::set_permissions(&video, PermissionsExt::from_mode(0o666)).unwrap();

        let scratch = Scratch::new().unwrap();
        assert!(scratch.try_link_input(&video, "source").unwrap());
        let succeeds = |script| {
            let mut shell = scratch.build_command("sh").unwrap();
            shell.args(["-c", script]).output().unwrap().status.success()
        };
        assert!(succeeds("exec <source"));
        assert!(!succeeds("exec >>source"));

        scratch.truncate("source", 5).unwrap();
        assert_eq!(fs::read(scratch.path("source")).unwrap(), b"frame");
        assert_eq!(fs::read(&video).unwrap(), b"frames");
    }
}
