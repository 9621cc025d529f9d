//! The generations that this agent has accepted and released, stored before it acts on them. So the
//! agent refuses older generations, released ones and outdated desired sets even after a restart.

use std::collections::BTreeMap;
use std::path::PathBuf;

use fail::fail_point;
use serde::{Deserialize, Serialize};

use crate::durable::{FileError, make_directory, read_if_exists, replace};
use crate::slot::Slot;

/// The file cannot be read, and the agent must not act without it.
#[derive(Debug, thiserror::Error)]
pub enum GenerationsError {
    #[error(transparent)]
    File(#[from] FileError),
    /// The file has invalid content. The agent does not repair it, because fencing depends on it.
    #[error("{path} is damaged; terminate the instance, then its slots move to other nodes")]
    Damaged { path: PathBuf, source: serde_json::Error },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Known {
    #[serde(default)]
    pub accepted: u64,
    /// The highest released generation.
    #[serde(default)]
    pub released: u64,
}

/// The content of the file, which decides what is accepted and refused.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredGenerations {
    term: u64,
    revision: u64,
    slots: BTreeMap<Slot, Known>,
}

impl StoredGenerations {
    pub fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes)
    }

    pub fn encode(&self) -> Result<Vec<u8>, serde_json::Error> {
        serde_json::to_vec_pretty(self)
    }

    pub fn known(&self, slot: &Slot) -> Known {
        self.slots.get(slot).copied().unwrap_or_default()
    }

    /// Returns the memory after accepting a desired set of this term and revision with these
    /// generations, or `None` if the set is older than the last accepted one.
    #[must_use]
    pub fn taking(&self, term: u64, revision: u64, generations: &[(Slot, u64)]) -> Option<Self> {
        if (term, revision) < (self.term, self.revision) {
            return None;
        }
        let mut next = Self { term, revision, slots: self.slots.clone() };
        for (slot, generation) in generations {
            let known = next.slots.entry(slot.clone()).or_default();
            known.accepted = known.accepted.max(*generation);
        }
        Some(next)
    }

    /// Returns the memory after releasing a slot up to `generation`.
    #[must_use]
    pub fn releasing(&self, slot: &Slot, generation: u64) -> Self {
        let mut next = self.clone();
        let known = next.slots.entry(slot.clone()).or_default();
        known.released = known.released.max(generation);
        next
    }
}

pub struct Generations {
    path: PathBuf,
    memory: StoredGenerations,
}

impl Generations {
    /// Reads the file in `directory`, or starts a new one.
    pub fn open(directory: PathBuf) -> Result<Self, GenerationsError> {
        make_directory(&directory)?;
        fail_point!("generations::open");
        let path = directory.join("generations.json");
        let memory = match read_if_exists(&path)? {
            Some(bytes) => StoredGenerations::decode(&bytes)
                .map_err(|source| GenerationsError::Damaged { path: path.clone(), source })?,
            None => StoredGenerations::default(),
        };
        Ok(Self { path, memory })
    }

    pub fn known(&self, slot: &Slot) -> Known {
        self.memory.known(slot)
    }

    /// Durably accepts a desired set's (term, revision) and its generations. Returns false if the
    /// set is older than the last accepted one.
    ///
    /// # Errors
    /// The write failed; then nothing was accepted.
    pub fn take(
        &mut self,
        term: u64,
        revision: u64,
        generations: &[(Slot, u64)],
    ) -> Result<bool, FileError> {
        let Some(next) = self.memory.taking(term, revision, generations) else { return Ok(false) };
        self.store(next)?;
        Ok(true)
    }

    /// Durably records that no process of the slot up to `generation` is left or will be started.
    ///
    /// # Errors
    /// The write failed; then the agent must not report the release.
    pub fn release(&mut self, slot: &Slot, generation: u64) -> Result<(), FileError> {
        self.store(self.memory.releasing(slot, generation))
    }

    fn store(&mut self, next: StoredGenerations) -> Result<(), FileError> {
        if next != self.memory {
            let bytes =
                next.encode().map_err(|error| FileError::of("write", &self.path)(error.into()))?;
            fail_point!("generations::keep");
            replace(&self.path, &bytes)?;
            fail_point!("generations::kept");
            self.memory = next;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot() -> Slot {
        Slot::new("kafka", 1).unwrap()
    }

    fn open(dir: &tempfile::TempDir) -> Generations {
        Generations::open(dir.path().to_owned()).unwrap()
    }

    #[test]
    fn what_was_accepted_and_released_is_known_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut generations = open(&dir);
        assert!(generations.take(3, 40, &[(slot(), 39)]).unwrap());
        generations.release(&slot(), 39).unwrap();
        assert_eq!(open(&dir).known(&slot()), Known { accepted: 39, released: 39 });
    }

    #[test]
    fn an_accepted_generation_never_goes_back() {
        let dir = tempfile::tempdir().unwrap();
        let mut generations = open(&dir);
        generations.take(1, 1, &[(slot(), 9)]).unwrap();
        generations.take(1, 2, &[(slot(), 8)]).unwrap();
        assert_eq!(generations.known(&slot()).accepted, 9);
    }

    #[test]
    fn an_older_desired_set_is_dropped_also_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        assert!(open(&dir).take(3, 40, &[]).unwrap());
        let mut again = open(&dir);
        assert!(!again.take(3, 39, &[]).unwrap());
        assert!(!again.take(2, 50, &[]).unwrap());
        assert!(again.take(3, 40, &[]).unwrap());
        assert!(again.take(4, 10, &[]).unwrap());
    }

    #[test]
    fn a_damaged_memory_is_refused_not_guessed() {
        let dir = tempfile::tempdir().unwrap();
        open(&dir).take(1, 1, &[(slot(), 9)]).unwrap();
        std::fs::write(dir.path().join("generations.json"), b"{\"term\":").unwrap();
        assert!(matches!(
            Generations::open(dir.path().to_owned()),
            Err(GenerationsError::Damaged { .. })
        ));
    }
}
