//! Reads parts of the slots' logs: for operators, exits and hangs. A log is in the journal on
//! machines, and in a file on other instances.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use serde::Deserialize;
use vp_proto::v1::{LogPart, ReadLog};

use crate::settings::Settings;
use crate::slot::Slot;
use crate::unit_names::{role_unit, volume_unit, watchdog_unit};

/// The size limit of a part, so that messages stay small.
const PART_BYTES: u64 = 64 * 1024;
/// The coordinators keep this many characters of a reported line (`ExternalText::MAX_CHARS`).
pub const LINE_CHARACTERS: usize = 200;
/// This line separates the runs of a slot in its log.
const START_LINE: &str = "vp-agent: starting the role\n";
/// systemd's `SD_MESSAGE_UNIT_OUT_OF_MEMORY`: the kernel has killed a process of the unit.
const OUT_OF_MEMORY_ID: &str = "fe6faa94e7774663a0da52717891d8ef";

/// Reads what an operator asked for. An error is part of the answer.
pub fn read(settings: &Settings, request: &ReadLog) -> LogPart {
    let slot = request.slot.as_ref().and_then(|slot| Slot::try_from(slot).ok());
    let part = match slot {
        Some(slot) => read_part(settings, &slot, request.after.as_deref(), |_| true)
            .map_err(|error| format!("the log of {slot} cannot be read: {error}")),
        None => Err("this is not a slot".to_owned()),
    };
    let number = request.number;
    match part {
        Ok((data, cursor)) => LogPart { number, data, cursor, ..LogPart::default() },
        Err(error) => LogPart { number, error, ..LogPart::default() },
    }
}

/// Reads about [`PART_BYTES`] after a cursor (see [`ReadLog::after`]), and returns the cursor of
/// their end. `is_wanted` selects the entries of the journal.
fn read_part(
    settings: &Settings,
    slot: &Slot,
    after: Option<&str>,
    is_wanted: fn(&Entry) -> bool,
) -> io::Result<(Vec<u8>, String)> {
    if settings.has_role_units {
        return read_journal(slot, after, PART_BYTES as usize, is_wanted);
    }
    let offset = after.map(|cursor| cursor.parse().unwrap_or(0));
    let (data, next) = read_file(&settings.layout.log_file(slot), offset, PART_BYTES)?;
    Ok((data, next.to_string()))
}

/// Marks the start of a run in a slot's log, so that it is not blamed for earlier errors.
pub fn mark_start(mut log: impl Write) {
    // A log that cannot be written must not keep the role from starting.
    let _ = log.write_all(START_LINE.as_bytes());
}

/// Reads the end of what a slot has logged since its last start, without systemd's bookkeeping.
/// The text is empty if the log cannot be read.
pub fn read_last_run(settings: &Settings, slot: &Slot) -> String {
    let (bytes, _) =
        read_part(settings, slot, None, |entry| !entry.is_bookkeeping()).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    text.rsplit(START_LINE).next().unwrap_or_default().to_owned()
}

/// Returns the last `count` lines of a log, shortened.
pub fn last_lines(text: &str, count: usize) -> String {
    let lines = text.lines().rev().map(str::trim).filter(|line| !line.is_empty()).take(count);
    let mut lines: Vec<String> =
        lines.map(|line| line.chars().take(LINE_CHARACTERS).collect()).collect();
    lines.reverse();
    lines.join("\n")
}

/// One line of `journalctl --output=json`.
#[derive(Deserialize)]
struct Entry {
    #[serde(rename = "__CURSOR")]
    cursor: String,
    #[serde(rename = "MESSAGE")]
    message: Message,
    #[serde(rename = "MESSAGE_ID")]
    message_id: Option<String>,
    #[serde(rename = "_PID")]
    pid: Option<String>,
}

impl Entry {
    /// Whether it is one of systemd's notes about starting and stopping a unit. A failure to
    /// execute the binary is not among them, because systemd's child process logs it.
    fn is_bookkeeping(&self) -> bool {
        self.pid.as_deref() == Some("1") && self.message_id.as_deref() != Some(OUT_OF_MEMORY_ID)
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Message {
    Text(String),
    /// It has control characters or invalid UTF-8.
    Bytes(Vec<u8>),
}

fn read_journal(
    slot: &Slot,
    after: Option<&str>,
    bytes: usize,
    is_wanted: fn(&Entry) -> bool,
) -> io::Result<(Vec<u8>, String)> {
    // The control loop reads the log of a role that failed, and the cause may be a slow disk.
    let mut journalctl = Command::new("timeout")
        .args(["3", "journalctl", "--output=json", "--all"])
        .arg("--output-fields=MESSAGE,MESSAGE_ID,_PID")
        .args(["--unit", &role_unit(slot), "--unit", &watchdog_unit(slot)])
        .args(["--unit", &volume_unit(slot)])
        .args(match after {
            None => Some("--reverse".to_owned()),
            Some("") => None,
            Some(cursor) => Some(format!("--after-cursor={cursor}")),
        })
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = Vec::new();
    let mut length = 0;
    let output = journalctl.stdout.take().into_iter().flat_map(|pipe| BufReader::new(pipe).lines());
    for json in output.map_while(Result::ok) {
        let entry = serde_json::from_str(&json).ok().filter(is_wanted);
        let Some(Entry { cursor, message, .. }) = entry else { continue };
        let mut line = match message {
            Message::Text(text) => text.into_bytes(),
            Message::Bytes(bytes) => bytes,
        };
        line.truncate(bytes);
        line.push(b'\n');
        length += line.len();
        lines.push((line, cursor));
        if length >= bytes {
            break;
        }
    }
    // The pipe is closed, so journalctl ends even if it has more lines.
    let status = journalctl.wait()?;
    if lines.is_empty() && !status.success() {
        return Err(io::Error::other(format!("journalctl: {status}")));
    }
    if after.is_none() {
        lines.reverse();
    }
    let cursor = lines.last().map_or(after.unwrap_or_default(), |(_, cursor)| cursor).to_owned();
    Ok((lines.into_iter().flat_map(|(line, _)| line).collect(), cursor))
}

fn read_file(path: &Path, from: Option<u64>, bytes: u64) -> io::Result<(Vec<u8>, u64)> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    let from = match from {
        Some(from) if from <= length => from,
        Some(_) => 0,
        None => length.saturating_sub(bytes),
    };
    file.seek(SeekFrom::Start(from))?;
    let mut data = Vec::new();
    file.take(bytes).read_to_end(&mut data)?;
    let next = from + data.len() as u64;
    Ok((data, next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemds_messages_are_bookkeeping_unless_they_name_a_cause() {
        for (pid, id, message, expected) in [
            ("1", None, "Killing process 412 (java) with signal SIGKILL.", true),
            ("1", Some("d9b373ed55a64feb8242e02dbe79a49c"), "Failed with result 'signal'.", true),
            ("1", Some(OUT_OF_MEMORY_ID), "A process has been killed by the OOM killer.", false),
            ("412", None, "KeyError: 'offsets'", false),
        ] {
            let json = serde_json::json!({
                "__CURSOR": "c", "_PID": pid, "MESSAGE_ID": id, "MESSAGE": message,
            });
            let entry: Entry = serde_json::from_value(json).unwrap();
            assert_eq!(entry.is_bookkeeping(), expected, "{message}");
        }
    }

    #[test]
    fn a_log_is_read_in_parts_and_from_its_start_after_it_was_rotated() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.log");
        std::fs::write(&path, "x".repeat(PART_BYTES as usize) + "the end").unwrap();
        let part = |from| read_file(&path, from, PART_BYTES).unwrap();
        let (data, next) = part(None);
        assert!(data.ends_with(b"the end") && data.len() as u64 == PART_BYTES);
        assert_eq!(part(Some(next)), (Vec::new(), next));
        assert_eq!(part(Some(next - 3)), (b"end".to_vec(), next));
        std::fs::write(&path, "new").unwrap();
        assert_eq!(part(Some(next)), (b"new".to_vec(), 3));
    }
}
