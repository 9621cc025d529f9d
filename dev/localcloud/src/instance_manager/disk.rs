//! `instances/ID/`: an instance's disk, its console, the links to its volumes, and `init.json`,
//! which records that it was booted.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::process::RecordedProcess;

#[derive(Debug, Clone)]
pub struct Disk {
    pub directory: PathBuf,
}

impl Disk {
    /// The disk of `instance` in the region whose state is in `state`.
    pub fn of(state: &Path, instance: &str) -> Self {
        Self { directory: state.join("instances").join(instance) }
    }

    /// Disks of all instances that ever existed in the region.
    pub fn all(state: &Path) -> Vec<Self> {
        let entries = std::fs::read_dir(state.join("instances")).into_iter().flatten().flatten();
        entries.map(|entry| Self { directory: entry.path() }).collect()
    }

    /// Where the instance keeps its data and logs.
    pub fn root(&self) -> PathBuf {
        self.directory.join("root")
    }

    /// Where its attached volumes are linked.
    pub fn volumes(&self) -> PathBuf {
        self.directory.join("volumes")
    }

    /// Describes its block devices (`devices`).
    pub fn block_devices(&self) -> PathBuf {
        self.directory.join("block")
    }

    /// Output of the boot script and its children.
    pub fn console(&self) -> PathBuf {
        self.directory.join("console.log")
    }

    fn mark(&self) -> PathBuf {
        self.directory.join("init.json")
    }

    /// Makes the directories.
    pub fn prepare(&self) -> anyhow::Result<()> {
        make(&self.root())?;
        make(&self.volumes())
    }

    /// The recorded PID 1 of the instance, alive or not; pid 0 if it must never be booted.
    pub fn init(&self) -> anyhow::Result<Option<RecordedProcess>> {
        let path = self.mark();
        let exists = path.try_exists().with_context(|| path.display().to_string())?;
        exists.then(|| crate::read_json(&path)).transpose()
    }

    /// Records PID 1 durably, before it may run anything. False: the instance was booted before, so
    /// nothing may be started.
    pub fn mark_booted(&self, process: RecordedProcess) -> anyhow::Result<bool> {
        let path = self.mark();
        let fresh = self.directory.join(format!("init.json.{}", std::process::id()));
        let write = || -> std::io::Result<bool> {
            let mut file = std::fs::File::create(&fresh)?;
            serde_json::to_writer(&mut file, &process)?;
            file.sync_data()?;
            // Fails if the link exists, so only one of two concurrent attempts boots.
            let first = match std::fs::hard_link(&fresh, &path) {
                Ok(()) => true,
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => false,
                Err(error) => return Err(error),
            };
            std::fs::remove_file(&fresh)?;
            std::fs::File::open(&self.directory)?.sync_data()?;
            Ok(first)
        };
        write().with_context(|| format!("{}: marking an instance as booted", path.display()))
    }

    /// Records that the instance must never be booted.
    pub fn mark_never_boot(&self) -> anyhow::Result<()> {
        self.mark_booted(RecordedProcess { pid: 0, start_time: 0, boot_id: 0 }).map(|_| ())
    }

    /// Frees what the slots of a terminated instance have stored outside volumes, which is mostly
    /// container images. Logs and configuration stay, because they explain failures.
    pub fn discard_slot_data(&self) {
        let slots = std::fs::read_dir(self.root().join("slots")).into_iter().flatten().flatten();
        for slot in slots {
            // Not every slot has this directory, and `dev down` removes whatever is left.
            let _ = std::fs::remove_dir_all(slot.path().join("data"));
        }
    }

    /// Updates the links to match the attached volumes; a volume's directory is created on first
    /// use.
    pub fn link_volumes(&self, state: &Path, attached: &[String]) -> anyhow::Result<()> {
        let links = self.volumes();
        let doing = || format!("{}: updating the links to volumes", links.display());
        let mut missing: BTreeSet<&str> = attached.iter().map(String::as_str).collect();
        for entry in std::fs::read_dir(&links).with_context(doing)?.flatten() {
            if !missing.remove(&*entry.file_name().to_string_lossy()) {
                std::fs::remove_file(entry.path()).with_context(doing)?;
            }
        }
        for volume in missing {
            make(&state.join("volumes").join(volume))?;
            // A relative link is also valid on machines, where absolute paths differ.
            let target = Path::new("../../../volumes").join(volume);
            symlink(target, links.join(volume)).with_context(doing)?;
        }
        Ok(())
    }
}

fn make(directory: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(directory)
        .with_context(|| format!("making the directory {}", directory.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_that_mark_an_instance_as_booted_only_the_first_may_boot() {
        let state = tempfile::tempdir().unwrap();
        let disk = Disk::of(state.path(), "i-1");
        disk.prepare().unwrap();
        let first = RecordedProcess { pid: 10, start_time: 1, boot_id: 0 };
        assert!(disk.mark_booted(first).unwrap());
        assert!(!disk.mark_booted(RecordedProcess { pid: 11, start_time: 2, boot_id: 0 }).unwrap());
        disk.mark_never_boot().unwrap();
        assert_eq!(disk.init().unwrap(), Some(first));
    }

    #[test]
    fn volume_links_follow_what_is_attached_and_data_stays() {
        let state = tempfile::tempdir().unwrap();
        let disk = Disk::of(state.path(), "i-1");
        disk.prepare().unwrap();
        disk.link_volumes(state.path(), &["vol-1".to_owned()]).unwrap();
        std::fs::write(disk.volumes().join("vol-1/data"), "kept").unwrap();
        disk.link_volumes(state.path(), &["vol-2".to_owned()]).unwrap();
        assert!(!disk.volumes().join("vol-1").exists() && disk.volumes().join("vol-2").exists());
        let other = Disk::of(state.path(), "i-2");
        other.prepare().unwrap();
        other.link_volumes(state.path(), &["vol-1".to_owned()]).unwrap();
        assert_eq!(std::fs::read_to_string(other.volumes().join("vol-1/data")).unwrap(), "kept");
    }
}
