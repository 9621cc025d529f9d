//! Finds log files and follows them, as `tail -F` does.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::libc::{O_NOFOLLOW, O_NONBLOCK};

use crate::batch::{Line, parse_rfc3339};
use crate::outbox::LINE_BYTES;

/// Roles can create files, and must not use up the daemon's file descriptors that way.
const MAX_FILES: usize = 256;
/// One poll reads at most this much of a file, so that the others get their turn.
const POLL_BYTES: u64 = 16 * 1024 * 1024;

/// How far each file has been read, by [`identify`].
pub type Offsets = BTreeMap<String, u64>;

pub struct LogFile {
    path: PathBuf,
    source: String,
    /// Whether its lines are `TIME STREAM TAG TEXT`, as a container runtime writes them.
    is_cri: bool,
}

/// Finds the logs of the daemons and the slots on an instance's disk.
pub fn find_on_disk(root: &Path) -> Vec<LogFile> {
    let mut logs = Vec::new();
    for daemon in ["vp-agent", "vp-coordinator"] {
        let path = root.join(format!("log/{daemon}.log"));
        logs.push(LogFile { path, source: daemon.to_owned(), is_cri: false });
    }

    for slot in list_directory(&root.join("slots")) {
        let source = slot.file_name().unwrap_or_default().to_string_lossy();
        let mut paths = vec![slot.join(format!("log/{source}.log"))];
        // A Spark worker redirects the output of its executors, and so that of all tasks.
        for application in list_directory(&slot.join("run/work")) {
            paths.extend(list_directory(&application).map(|executor| executor.join("stderr")));
        }
        for path in paths {
            logs.push(LogFile { path, source: source.to_string(), is_cri: false });
        }
    }
    logs
}

/// Finds the kubelet's files, which are named `NAMESPACE_POD_UID/CONTAINER/RESTARTS.log`.
pub fn find_of_pods(directory: &Path) -> Vec<LogFile> {
    let mut logs = Vec::new();
    for pod in list_directory(directory) {
        let name = pod.file_name().unwrap_or_default().to_string_lossy();
        let Some(source) = name.split('_').nth(1) else { continue };
        for path in list_directory(&pod).flat_map(|container| list_directory(&container)) {
            if path.extension().is_some_and(|extension| extension == "log") {
                logs.push(LogFile { path, source: source.to_owned(), is_cri: true });
            }
        }
    }
    logs
}

/// A missing or unreadable directory counts as empty.
fn list_directory(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.take(MAX_FILES).map(|entry| entry.path())
}

/// Names a regular file in a way that tells it from its successor after a rotation.
fn identify(path: &Path) -> Option<String> {
    let metadata = path.symlink_metadata().ok().filter(fs::Metadata::is_file)?;
    Some(format!("{}:{}", path.display(), metadata.ino()))
}

#[derive(Default)]
pub struct Follower {
    /// The files stay open, so that their last lines can be read after a rotation or a deletion.
    tails: BTreeMap<String, Tail>,
}

impl Follower {
    /// Passes on the lines after `offsets`, and advances these. With `is_final`, it does not wait
    /// for the end of an incomplete line.
    pub fn poll(
        &mut self,
        logs: Vec<LogFile>,
        offsets: &mut Offsets,
        is_final: bool,
        mut emit: impl FnMut(Line),
    ) {
        let mut existing = BTreeSet::new();
        for log in logs {
            let Some(id) = identify(&log.path) else { continue };
            if !self.tails.contains_key(&id)
                && self.tails.len() < MAX_FILES
                && let Ok(tail) = Tail::open(log)
            {
                self.tails.insert(id.clone(), tail);
            }
            existing.insert(id);
        }

        for (id, tail) in &self.tails {
            let offset = offsets.entry(id.clone()).or_default();
            if let Err(error) = tail.read(offset, is_final || !existing.contains(id), &mut emit) {
                tracing::debug!(file = id, %error, "log not read");
            }
        }
        self.tails.retain(|id, _| existing.contains(id));
        offsets.retain(|id, _| existing.contains(id));
    }
}

struct Tail {
    log: LogFile,
    file: File,
}

impl Tail {
    fn open(log: LogFile) -> io::Result<Self> {
        // A role may have just replaced its file with a pipe, or with a link to the agent's key.
        let flags = O_NONBLOCK | O_NOFOLLOW;
        let file = OpenOptions::new().read(true).custom_flags(flags).open(&log.path)?;
        Ok(Self { log, file })
    }

    fn read(&self, offset: &mut u64, is_final: bool, mut emit: impl FnMut(Line)) -> io::Result<()> {
        let length = self.file.metadata()?.len();
        if length == *offset {
            return Ok(());
        }
        // The agent rotates a slot's log by truncating it.
        if length < *offset {
            *offset = 0;
        }

        let mut reader = BufReader::new(&self.file);
        reader.seek(SeekFrom::Start(*offset))?;
        let end = length.min(*offset + POLL_BYTES);
        while *offset < end {
            let mut bytes = Vec::new();
            reader.by_ref().take(LINE_BYTES as u64).read_until(b'\n', &mut bytes)?;
            let is_complete = is_final || bytes.ends_with(b"\n") || bytes.len() == LINE_BYTES;
            if bytes.is_empty() || !is_complete {
                break;
            }
            *offset += bytes.len() as u64;
            emit(self.parse_line(String::from_utf8_lossy(&bytes).trim_end_matches('\n')));
        }
        Ok(())
    }

    fn parse_line(&self, text: &str) -> Line {
        let source = self.log.source.clone();
        if self.log.is_cri
            && let [time, _stream, _tag, text] = text.splitn(4, ' ').collect::<Vec<_>>()[..]
            && let Some(unix_ms) = parse_rfc3339(time)
        {
            return Line { unix_ms, source, text: text.to_owned() };
        }
        Line { unix_ms: vp_common::clock::unix_ms(), source, text: text.to_owned() }
    }
}

#[cfg(test)]
pub mod tests {
    use std::io::Write;

    use super::*;

    pub fn append(path: &Path, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
        file.write_all(text.as_bytes()).unwrap();
    }

    /// Returns a function that polls once, and returns the new lines with their sources.
    fn follow(find: impl Fn() -> Vec<LogFile>) -> impl FnMut() -> Vec<String> {
        let mut follower = Follower::default();
        let mut offsets = Offsets::new();
        move || {
            let mut lines = Vec::new();
            let emit = |line: Line| lines.push(format!("{} {}", line.source, line.text));
            follower.poll(find(), &mut offsets, false, emit);
            lines.sort();
            lines
        }
    }

    #[test]
    fn whole_lines_are_read_once_and_also_after_a_truncation() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("slots/kafka-1/log/kafka-1.log");
        let mut poll = follow(|| find_on_disk(root.path()));

        append(&path, "first\nsec");
        assert_eq!(poll(), ["kafka-1 first"]);
        append(&path, "ond\n");
        assert_eq!(poll(), ["kafka-1 second"]);
        fs::write(&path, "third\n").unwrap();
        assert_eq!(poll(), ["kafka-1 third"]);
    }

    #[test]
    fn a_pod_loses_no_line_to_a_rotation_or_to_its_deletion() {
        let pods = tempfile::tempdir().unwrap();
        let path = pods.path().join("default_web-7d_uid/web/0.log");
        let log =
            |text| append(&path, &format!("2026-11-23T20:15:04.123456789Z stdout F {text}\n"));
        let mut poll = follow(|| find_of_pods(pods.path()));

        log("line 1");
        assert_eq!(poll(), ["web-7d line 1"]);

        log("line 2");
        fs::rename(&path, path.with_added_extension("20261123-201504")).unwrap();
        log("line 3");
        assert_eq!(poll(), ["web-7d line 2", "web-7d line 3"]);

        log("line 4");
        fs::remove_file(&path).unwrap();
        assert_eq!(poll(), ["web-7d line 4"]);
    }

    #[test]
    fn an_executors_output_is_read_unless_it_is_a_link() {
        let root = tempfile::tempdir().unwrap();
        let application = root.path().join("slots/spark-worker-1/run/work/app-1");
        append(&application.join("0/stderr"), "task\n");
        append(&application.join("1/key.pem"), "secret\n");
        std::os::unix::fs::symlink("key.pem", application.join("1/stderr")).unwrap();

        assert_eq!(follow(|| find_on_disk(root.path()))(), ["spark-worker-1 task"]);
    }
}
