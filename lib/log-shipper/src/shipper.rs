//! Collects and stores logs on a thread of its own, so that a slow disk never delays the daemon.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tracing::{debug, info, warn};
use vp_common::clock::unix_ms;

use crate::batch::{Batch, Line};
use crate::files::{self, Follower, Offsets};
use crate::outbox::Outbox;
use crate::{audit, journal};

/// A killed instance loses less than a minute, and S3 charges at most $0.26 a month for it.
const SHIP_INTERVAL: Duration = Duration::from_secs(50);
/// A first failure is retried this soon, which is still within that minute.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// An operator's call may end the very coordinator that has recorded it, so its entry is urgent.
const AUDIT_DELAY: Duration = Duration::from_secs(2);
/// Most files do not say when a line was written, so this is the precision of its time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Logs must not hold up a drain or a shutdown for longer than this.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
const POD_LOGS: &str = "/var/log/pods";
const POSITIONS_FILE: &str = "log-positions.json";

/// Where an instance has its logs.
#[derive(Debug, Clone)]
pub struct Sources {
    /// The instance's disk.
    pub root: PathBuf,
    /// Whether the instance has a journal and pods of its own, rather than those of its host.
    pub is_machine: bool,
}

/// A handle of the shipping thread, which ends when all handles are dropped.
#[derive(Clone)]
pub struct Shipper {
    requests: mpsc::Sender<Request>,
}

enum Request {
    Add(Line),
    AddAudit(Line),
    Flush(oneshot::Sender<()>),
}

impl Shipper {
    /// Starts the thread. `store` runs on the caller's Tokio runtime. It must be idempotent,
    /// because after an error it gets the same batch again.
    pub fn start<F>(
        sources: Sources,
        store: impl Fn(Batch) -> F + Send + 'static,
    ) -> io::Result<Self>
    where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        let runtime = tokio::runtime::Handle::current();
        let store = move |batch| {
            runtime.block_on(runtime.spawn(store(batch))).map_err(|error| error.to_string())?
        };

        let (requests, receiver) = mpsc::channel();
        let run = move || Collector::resume(sources).run(&receiver, store);
        std::thread::Builder::new().name("logs".into()).spawn(run)?;
        Ok(Self { requests })
    }

    /// Adds a line that is in no log of the instance.
    pub fn add(&self, line: Line) {
        // Sending fails only after a panic of the thread, and the daemon can work without it.
        let _ = self.requests.send(Request::Add(line));
    }

    /// Adds an entry to the audit log.
    pub fn add_audit(&self, line: Line) {
        let _ = self.requests.send(Request::AddAudit(line));
    }

    /// Tries to store all that has been logged so far, and waits a few seconds at most.
    pub async fn flush(&self) {
        let (sender, finished) = oneshot::channel();
        let _ = self.requests.send(Request::Flush(sender));
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, finished).await;
    }
}

/// How far the logs have been read. It is saved only when all of that has been stored, so a daemon
/// that crashes may repeat lines but skips none.
#[derive(Default, Serialize, Deserialize)]
struct Positions {
    journal: Option<String>,
    files: Offsets,
}

struct Outboxes {
    audit: Outbox,
    ordinary: Outbox,
}

impl Outboxes {
    fn push(&mut self, line: Line, now_unix_ms: u64) {
        match audit::find_in_output(&line).map(str::to_owned) {
            Some(text) => self.audit.push(Line { text, ..line }, now_unix_ms),
            None => self.ordinary.push(line, now_unix_ms),
        }
    }

    fn has_batches(&self) -> bool {
        !self.audit.queue.is_empty() || !self.ordinary.queue.is_empty()
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut Outbox> {
        [&mut self.audit, &mut self.ordinary].into_iter()
    }
}

struct Collector {
    sources: Sources,
    positions: Positions,
    follower: Follower,
    outboxes: Outboxes,
}

impl Collector {
    fn resume(sources: Sources) -> Self {
        let saved = fs::read(sources.root.join(POSITIONS_FILE)).unwrap_or_default();
        let positions = serde_json::from_slice(&saved).unwrap_or_default();
        let outboxes = Outboxes { audit: Outbox::for_audit(), ordinary: Outbox::default() };
        Self { sources, positions, follower: Follower::default(), outboxes }
    }

    fn run(
        mut self,
        requests: &mpsc::Receiver<Request>,
        store: impl Fn(Batch) -> Result<(), String>,
    ) {
        // The first batch is due at once, because it may say why the previous daemon has ended.
        let mut due = Instant::now();
        loop {
            self.poll_files(false);
            if Instant::now() >= due {
                due = Instant::now() + SHIP_INTERVAL;
                let was_failing = self.outboxes.has_batches();
                self.ship(&store);
                if !was_failing && self.outboxes.has_batches() {
                    due = Instant::now() + RETRY_DELAY;
                }
            }

            match requests.recv_timeout(POLL_INTERVAL) {
                Ok(Request::Add(line)) => self.outboxes.push(line, unix_ms()),
                Ok(Request::AddAudit(line)) => {
                    self.outboxes.audit.push(line, unix_ms());
                    due = due.min(Instant::now() + AUDIT_DELAY);
                }
                Ok(Request::Flush(finished)) if !finished.is_closed() => {
                    self.poll_files(true);
                    self.ship(&store);
                    let _ = finished.send(());
                }
                // Flushes that have timed out are skipped, so that they cannot pile up.
                Ok(Request::Flush(_)) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn poll_files(&mut self, is_final: bool) {
        let mut logs = files::find_on_disk(&self.sources.root);
        if self.sources.is_machine {
            logs.extend(files::find_of_pods(Path::new(POD_LOGS)));
        }
        let emit = |line| self.outboxes.push(line, unix_ms());
        self.follower.poll(logs, &mut self.positions.files, is_final, emit);
    }

    fn ship(&mut self, mut store: impl FnMut(Batch) -> Result<(), String>) {
        let emit = |line| self.outboxes.push(line, unix_ms());
        if self.sources.is_machine
            && let Err(error) = journal::read(&mut self.positions.journal, emit)
        {
            warn!(%error, "journal not read");
        }
        for outbox in self.outboxes.iter_mut() {
            outbox.close_batch(unix_ms());
            outbox.expire_quotas(unix_ms());
        }
        if !self.outboxes.has_batches() {
            return;
        }

        for outbox in self.outboxes.iter_mut() {
            while let Some(batch) = outbox.queue.front() {
                if let Err(error) = store(batch.clone()) {
                    info!(error, batches = outbox.queue.len(), "logs not archived yet");
                    break;
                }
                outbox.queue.pop_front();
            }
        }
        if !self.outboxes.has_batches()
            && let Err(error) = self.save_positions()
        {
            debug!(%error, "positions in the logs not saved");
        }
    }

    /// It does not sync, because losing the file only repeats lines.
    fn save_positions(&self) -> io::Result<()> {
        let path = self.sources.root.join(POSITIONS_FILE);
        let temporary = path.with_added_extension("new");
        fs::write(&temporary, serde_json::to_vec(&self.positions)?)?;
        fs::rename(temporary, path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{batch::decode, files::tests::append};

    /// Logs `text` and ships once. Returns the text of each batch that the store was offered.
    fn ship(collector: &mut Collector, text: &str, is_store_up: bool) -> Vec<String> {
        append(&collector.sources.root.join("log/vp-agent.log"), text);
        collector.poll_files(true);

        let mut offered = Vec::new();
        collector.ship(|batch| {
            offered.push(decode(&batch.gzip).unwrap().into_iter().map(|line| line.text).collect());
            if is_store_up { Ok(()) } else { Err("S3 is down".into()) }
        });
        offered
    }

    #[test]
    fn only_the_web_apps_audit_entries_count_and_they_survive_a_flood_of_its_log() {
        let root = tempfile::tempdir().unwrap();
        let web_log = root.path().join("slots/web-1/log/web-1.log");
        append(&web_log, &"flood\n".repeat(70_000));
        append(&web_log, "{\"audit\":1}\n");
        append(&root.path().join("slots/live-1/log/live-1.log"), "{\"audit\":2}\n");

        let mut collector =
            Collector::resume(Sources { root: root.path().into(), is_machine: false });
        collector.poll_files(true);
        let mut entries = Vec::new();
        collector.ship(|batch| {
            if !batch.is_audit {
                return Err("too many logs".into());
            }
            entries.extend(decode(&batch.gzip).unwrap().into_iter().map(|line| line.text));
            Ok(())
        });
        assert_eq!(entries, ["1"]);
    }

    #[test]
    fn no_line_is_lost_or_repeated_after_an_outage_or_a_restart() {
        let root = tempfile::tempdir().unwrap();
        let sources = Sources { root: root.path().into(), is_machine: false };

        let mut collector = Collector::resume(sources.clone());
        assert_eq!(ship(&mut collector, "a\n", false), ["a"]);
        assert_eq!(ship(&mut collector, "b\n", true), ["a", "b"]);
        assert!(ship(&mut collector, "", true).is_empty());
        assert_eq!(ship(&mut collector, "c\n", false), ["c"]);

        let mut restarted = Collector::resume(sources);
        assert_eq!(ship(&mut restarted, "d", true), ["cd"]);
    }
}
