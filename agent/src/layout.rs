//! The paths on an instance (docs/reference/role.md).

use std::path::PathBuf;

use crate::slot::Slot;

#[derive(Debug, Clone)]
pub struct Layout {
    /// The instance's disk.
    pub root: PathBuf,
    /// The directory in which attached volumes appear.
    pub volumes: PathBuf,
    /// The image that this instance has booted, which contains `roles/`.
    pub image: PathBuf,
    /// The directory of Kafka, Spark and the others.
    pub components: PathBuf,
}

impl Layout {
    pub fn agent(&self) -> PathBuf {
        self.root.join("agent")
    }

    /// Holds the last accepted desired set.
    pub fn desired_set(&self) -> PathBuf {
        self.agent().join("desired.pb")
    }

    pub fn process_record(&self, slot: &Slot) -> PathBuf {
        self.agent().join("processes").join(format!("{slot}.json"))
    }

    /// Holds the names of all placed slots, for the JVMs' resolver.
    pub fn hosts_file(&self) -> PathBuf {
        self.agent().join("hosts")
    }

    /// Holds everything of one slot that is deleted with the instance.
    pub fn slot(&self, slot: &Slot) -> PathBuf {
        self.root.join("slots").join(slot.to_string())
    }

    /// Holds the slot's rendered files.
    pub fn config_dir(&self, slot: &Slot) -> PathBuf {
        self.slot(slot).join("config")
    }

    /// Holds the slot's sockets and progress files.
    pub fn run_dir(&self, slot: &Slot) -> PathBuf {
        self.slot(slot).join("run")
    }

    /// This is the `TMPDIR` of the slot's processes, and is emptied before each start.
    pub fn temp_dir(&self, slot: &Slot) -> PathBuf {
        self.slot(slot).join("tmp")
    }

    pub fn log_dir(&self, slot: &Slot) -> PathBuf {
        self.slot(slot).join("log")
    }

    /// Holds the output of the role's process.
    pub fn log_file(&self, slot: &Slot) -> PathBuf {
        self.log_dir(slot).join(format!("{slot}.log"))
    }

    /// Holds the slot's data, and is on its volume if it has one.
    pub fn data_dir(&self, slot: &Slot, volume: Option<&str>) -> PathBuf {
        match volume {
            Some(volume) => self.volume(volume).join("data"),
            None => self.slot(slot).join("data"),
        }
    }

    pub fn volume(&self, volume: &str) -> PathBuf {
        self.volumes.join(volume)
    }
}
