//! Which objects each function has processed: a log with one line per change. If the service ends,
//! it loses the events without a result. The sweep creates them again.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::Path,
    sync::{Mutex, PoisonError},
};

use serde::{Deserialize, Serialize};
use vp_config::files::replace;

use super::event::Object;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeliveryState {
    /// An event for it is in progress.
    Accepted,
    Done,
    /// All attempts failed.
    Failed,
}

/// Delivery state of an object, with the number of times that all attempts failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    pub state: DeliveryState,
    /// How often all attempts for an event failed.
    pub times_failed: u32,
    /// Unix milliseconds of the last change.
    pub at_unix_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    function: String,
    object: Object,
    entry: Entry,
}

struct ProcessedObjects {
    file: File,
    entries: BTreeMap<(String, Object), Entry>,
}

pub struct Journal {
    processed: Mutex<ProcessedObjects>,
}

impl Journal {
    /// Opens or creates the journal in `folder` and compacts the log.
    ///
    /// # Errors
    /// A file cannot be read or written. An incomplete last line (power failure) is dropped.
    pub fn open(folder: &Path) -> io::Result<Self> {
        let path = folder.join("processed.jsonl");
        let mut entries = BTreeMap::new();
        let text = if path.try_exists()? { fs::read_to_string(&path)? } else { String::new() };
        for line in text.lines() {
            match serde_json::from_str::<Line>(line) {
                Ok(line) => drop(entries.insert((line.function, line.object), line.entry)),
                Err(error) => tracing::warn!(%error, "incomplete line of the log dropped"),
            }
        }
        // The last process lost their events when it ended.
        entries.retain(|_, entry: &mut Entry| entry.state != DeliveryState::Accepted);
        let mut lines = Vec::new();
        for ((function, object), entry) in &entries {
            let line = Line { function: function.clone(), object: object.clone(), entry: *entry };
            serde_json::to_writer(&mut lines, &line)?;
            lines.push(b'\n');
        }
        replace(&path, &lines)?;
        let file = OpenOptions::new().append(true).open(path)?;
        Ok(Self { processed: Mutex::new(ProcessedObjects { file, entries }) })
    }

    /// Records an object's delivery state for a function.
    pub fn note(&self, function: &str, object: &Object, state: DeliveryState, now_unix_ms: u64) {
        let mut processed = self.processed.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (function.to_owned(), object.clone());
        let times_failed = processed.entries.get(&key).map_or(0, |entry| entry.times_failed)
            + u32::from(state == DeliveryState::Failed);
        let entry = Entry { state, times_failed, at_unix_ms: now_unix_ms };
        processed.entries.insert(key, entry);
        let line = Line { function: function.to_owned(), object: object.clone(), entry };
        if let Err(error) = append(&mut processed.file, &line) {
            tracing::error!(
                function, key = object.key, %error,
                "delivery not recorded, the event will be delivered again after a restart"
            );
        }
    }

    /// An object's delivery state for a function, if there is one.
    pub fn state(&self, function: &str, object: &Object) -> Option<Entry> {
        let processed = self.processed.lock().unwrap_or_else(PoisonError::into_inner);
        processed.entries.get(&(function.to_owned(), object.clone())).copied()
    }
}

fn append(file: &mut File, line: &Line) -> io::Result<()> {
    let mut line = serde_json::to_vec(line)?;
    line.push(b'\n');
    file.write_all(&line)?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_journal_survives_a_restart_and_an_incomplete_last_line() {
        let folder = tempfile::tempdir().unwrap();
        let object = Object { bucket: "b".into(), key: "k".into(), etag: "e".into() };
        let journal = Journal::open(folder.path()).unwrap();
        journal.note("f", &object, DeliveryState::Failed, 1);
        journal.note("f", &object, DeliveryState::Done, 2);
        journal.note("g", &object, DeliveryState::Accepted, 3);
        drop(journal);
        let path = folder.path().join("processed.jsonl");
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(b"{\"function\":\"f\",\"obj").unwrap();
        let journal = Journal::open(folder.path()).unwrap();
        assert_eq!(
            journal.state("f", &object),
            Some(Entry { state: DeliveryState::Done, times_failed: 1, at_unix_ms: 2 })
        );
        assert_eq!(journal.state("g", &object), None);
        assert_eq!(fs::read_to_string(path).unwrap().lines().count(), 1);
    }
}
