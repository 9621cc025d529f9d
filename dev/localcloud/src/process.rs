//! Identifies processes by pid and start time, and signals them through a pidfd. So a new process
//! with the same pid never gets the signal.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A process, distinguishable from another one with the same pid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedProcess {
    /// Its pid on the host.
    pub pid: i32,
    /// Field 22 of its `/proc/PID/stat`, in clock ticks since the machine started.
    pub start_time: u64,
    /// The start of the kernel's boot id, because pids and start times repeat after a reboot.
    pub boot_id: u32,
}

/// This is 0 on a kernel that has no boot id.
static BOOT_ID: LazyLock<u32> = LazyLock::new(|| {
    let uuid = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    uuid.get(..8).and_then(|digits| u32::from_str_radix(digits, 16).ok()).unwrap_or(0)
});

/// Fields of `/proc/PID/stat`.
struct Stat {
    state: char,
    parent: i32,
    /// In clock ticks since the machine started.
    start_time: u64,
}

/// `None` if there is no such process.
fn stat(pid: i32) -> Option<Stat> {
    let bytes = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    // The name is in parentheses and may contain spaces and parentheses.
    let mut fields = text.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?.chars().next()?;
    let parent = fields.next()?.parse().ok()?;
    let start_time = fields.nth(17)?.parse().ok()?;
    Some(Stat { state, parent, start_time })
}

fn list_pids() -> impl Iterator<Item = i32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The pids of a process's children, including zombies.
pub fn children(parent: i32) -> impl Iterator<Item = i32> {
    list_pids().filter(move |pid| stat(*pid).is_some_and(|stat| stat.parent == parent))
}

/// The process with this pid; `None` if there is none (pids start at 1).
pub fn record(pid: i32) -> Option<RecordedProcess> {
    stat(pid).map(|stat| RecordedProcess { pid, start_time: stat.start_time, boot_id: *BOOT_ID })
}

/// Whether it is alive: same boot, same pid, same start time, and not a zombie.
pub fn alive(process: &RecordedProcess) -> bool {
    process.boot_id == *BOOT_ID
        && stat(process.pid).is_some_and(|stat| {
            stat.start_time == process.start_time && !matches!(stat.state, 'Z' | 'X')
        })
}

/// A living process held by its pidfd.
#[derive(Debug)]
pub struct Held {
    pidfd: OwnedFd,
}

impl Held {
    /// Opens exactly the recorded process; `None` if it has ended.
    pub fn adopt(process: &RecordedProcess) -> io::Result<Option<Self>> {
        let Some(pid) = Pid::from_raw(process.pid.max(0)) else { return Ok(None) };
        match pidfd_open(pid, PidfdFlags::NONBLOCK) {
            // Checked after opening the pidfd: another process may have got the pid before.
            Ok(pidfd) => Ok(alive(process).then_some(Self { pidfd })),
            // If a thread has got the pid, the error differs between kernels.
            Err(_) if !alive(process) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends SIGKILL. An ended process is not an error.
    pub fn kill(&self) -> io::Result<()> {
        self.signal(Signal::KILL)
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(&self.pidfd, signal) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until the process has ended. PID 1 of a namespace ends after all its other processes.
    pub async fn ended(&self) -> io::Result<()> {
        // SAFETY: the pidfd stays open longer than the registration.
        let waiting =
            unsafe { AsyncFd::register_with_interest(self.pidfd.as_raw_fd(), Interest::READABLE) }
                .map_err(io::Error::from)?;
        waiting.readable().await.map(|_| ())
    }
}

/// Kills a recorded process and waits for its end; true if it was running.
pub async fn kill(process: &RecordedProcess) -> io::Result<bool> {
    let Some(held) = Held::adopt(process)? else { return Ok(false) };
    held.kill()?;
    held.ended().await?;
    Ok(true)
}

/// Asks a recorded process to stop, and kills it after `grace`; true if it was running.
pub async fn end(process: &RecordedProcess, grace: Duration) -> io::Result<bool> {
    let Some(held) = Held::adopt(process)? else { return Ok(false) };
    held.signal(Signal::TERM)?;
    if tokio::time::timeout(grace, held.ended()).await.is_err() {
        held.kill()?;
        held.ended().await?;
    }
    Ok(true)
}

/// Running processes whose command line or environment satisfies `wanted` (both as in /proc,
/// NUL-separated), except this one.
pub fn find(wanted: impl Fn(&[&OsStr], &[u8]) -> bool) -> Vec<RecordedProcess> {
    let own = i32::try_from(std::process::id()).unwrap_or(0);
    list_pids()
        .filter(|pid| *pid != own)
        .filter_map(|pid| {
            let process = record(pid)?;
            let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
            let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            let arguments: Vec<&OsStr> =
                arguments.split(|byte| *byte == 0).map(OsStr::from_bytes).collect();
            (wanted(&arguments, &environment) && alive(&process)).then_some(process)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_child_is_held_killed_and_seen_to_end() {
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let recorded = record(child.id() as i32).unwrap();
        assert!(alive(&recorded));
        assert!(kill(&recorded).await.unwrap());
        assert!(!alive(&recorded), "a zombie is not alive");
        child.wait().unwrap();
        assert!(!kill(&recorded).await.unwrap());
    }

    #[tokio::test]
    async fn another_process_under_the_same_pid_is_left_alone() {
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let current = record(child.id() as i32).unwrap();
        let earlier = RecordedProcess { start_time: current.start_time - 1, ..current };
        let before_reboot = RecordedProcess { boot_id: !current.boot_id, ..current };
        assert!(!kill(&earlier).await.unwrap());
        assert!(!kill(&before_reboot).await.unwrap());
        assert!(child.try_wait().unwrap().is_none(), "it must still run");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn a_process_whose_pid_a_thread_has_got_has_ended() {
        let thread = std::thread::spawn(|| {
            Held::adopt(&RecordedProcess {
                pid: nix::unistd::gettid().as_raw(),
                start_time: 1,
                boot_id: 0,
            })
        });
        assert!(thread.join().unwrap().unwrap().is_none());
    }
}
