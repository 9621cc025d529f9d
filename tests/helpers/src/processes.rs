//! Running processes, distinguishable from later ones with the same pid, and their environment.

use std::{collections::BTreeMap, fs, io::Read, path::Path};

pub use nix::sys::signal::Signal;
use nix::{sys::signal::kill, unistd::Pid};

/// State letter and start time of a process; none when it is gone or only waits to be reaped.
pub fn stat(pid: i32) -> Option<(char, u64)> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?.chars().next()?;
    let start = fields.nth(18)?.parse().ok()?;
    (!matches!(state, 'Z' | 'X')).then_some((state, start))
}

/// Every process there is.
pub fn all() -> impl Iterator<Item = i32> {
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The environment a process was started with. Empty for a moment while the process begins another
/// binary.
pub fn environment(pid: i32) -> Option<BTreeMap<String, String>> {
    let bytes = read_environment(pid)?;
    Some(pairs(&bytes).map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
}

/// A variable of the environment a process was started with.
pub fn variable(pid: i32, name: &str) -> Option<String> {
    let bytes = read_environment(pid)?;
    pairs(&bytes).find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
}

/// In one piece: read bit by bit, it ends in the middle when its process begins another binary.
fn read_environment(pid: i32) -> Option<Vec<u8>> {
    let mut bytes = vec![0; 256 * 1024];
    let read = fs::File::open(format!("/proc/{pid}/environ")).ok()?.read(&mut bytes).ok()?;
    bytes.truncate(read);
    Some(bytes)
}

fn pairs(environment: &[u8]) -> impl Iterator<Item = (&str, &str)> {
    environment
        .split(|byte| *byte == 0)
        .filter_map(|pair| std::str::from_utf8(pair).ok()?.split_once('='))
}

/// The command line a process was started with; its words end with a zero byte.
pub fn command_line(pid: i32) -> String {
    String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default())
        .into_owned()
}

/// Whether a process with this number runs.
pub fn alive(pid: i32) -> bool {
    stat(pid).is_some()
}

/// Sends a signal to a process, or to a group of them by its negative number.
///
/// # Panics
/// It is gone.
pub fn signal(pid: i32, signal: Signal) {
    kill(Pid::from_raw(pid), signal).unwrap_or_else(|error| panic!("process {pid}: {error}"));
}

/// The live processes of slots whose directory is this one or below it.
pub fn of_slots(directory: &Path) -> Vec<Process> {
    let marked = all().filter(|pid| {
        variable(*pid, "VP_SLOT_DIR").is_some_and(|mark| Path::new(&mark).starts_with(directory))
    });
    let mut found: Vec<Process> = marked.filter_map(Process::of).collect();
    found.sort();
    found
}

/// A running process, distinguishable from a later one with the same pid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    pub pid: i32,
    pub start: u64,
}

impl Process {
    /// What has this number now.
    pub fn of(pid: i32) -> Option<Self> {
        stat(pid).map(|(_, start)| Self { pid, start })
    }

    pub fn alive(&self) -> bool {
        stat(self.pid).is_some_and(|(_, start)| start == self.start)
    }

    /// Sends a signal to exactly this process.
    ///
    /// # Errors
    /// It is gone.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        anyhow::ensure!(self.alive(), "process {} is gone", self.pid);
        Ok(kill(Pid::from_raw(self.pid), signal)?)
    }
}
