//! Finds the processes that belong to a slot: those in its session, and those with its environment
//! variable. A process can leave its group and session, as Spark's Python daemons leave their
//! group, but it keeps the inherited environment.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fmt, fs};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::process;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    Exited(i32),
    Killed(Signal),
    /// This does not count as a crash.
    LeaseExpired,
    /// The agent killed it, because it did not respond.
    Hung,
    NotStarted(String),
    Unknown,
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(code) => write!(f, "exited with code {code}"),
            Self::Killed(signal) => write!(f, "killed by {signal}"),
            Self::LeaseExpired => f.write_str("killed because its lease expired"),
            Self::Hung => f.write_str("killed because it did not respond"),
            Self::NotStarted(error) => write!(f, "not started: {error}"),
            Self::Unknown => f.write_str("ended; its exit code is not known"),
        }
    }
}

/// Every process of a slot has this variable. Its value is the slot's unique directory.
pub const SLOT_ENV: &str = "VP_SLOT_DIR";

/// Fields of `/proc/PID/stat`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stat {
    /// The letter `Z` stands for a zombie.
    pub state: char,
    pub parent: i32,
    pub session: i32,
    /// The start time in ticks since boot, which identifies a process together with the pid.
    pub start: u64,
    /// It is executing another binary (execve), so its environment looks empty for a moment.
    pub changing: bool,
    pub resident_pages: u64,
}

/// Reads the fields for one process, or `None` if it does not exist.
pub fn stat(pid: i32) -> Option<Stat> {
    // The kernel truncates a name to 15 bytes, also in the middle of a character.
    let bytes = fs::read(format!("/proc/{pid}/stat")).ok()?;
    parse(&String::from_utf8_lossy(&bytes))
}

/// Reads the fields of all processes, by pid.
pub fn stat_all() -> BTreeMap<i32, Stat> {
    list_pids().filter_map(|pid| Some((pid, stat(pid)?))).collect()
}

fn parse(text: &str) -> Option<Stat> {
    // The name is in parentheses and may contain anything, parentheses too.
    let rest = text.rsplit_once(')')?.1;
    // proc_pid_stat(5) counts from 1 and from the pid; the first one here is its third.
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3).copied();
    let number = |at| field(at)?.parse::<u64>().ok();
    let state = field(3)?.chars().next()?;
    // Field 51, the end of the environment, is zero during an execve. It is always zero for kernel
    // threads, and for processes whose environment this one may not read anyway.
    let changing = number(51) == Some(0) && number(9)? & KERNEL_THREAD == 0;
    Some(Stat {
        state,
        parent: field(4)?.parse().ok()?,
        session: field(6)?.parse().ok()?,
        start: number(22)?,
        changing,
        resident_pages: number(24)?,
    })
}

/// PF_KTHREAD of the kernel's include/linux/sched.h.
const KERNEL_THREAD: u64 = 0x0020_0000;

/// Whether exactly this process is alive (a zombie is not).
pub fn is_alive(pid: i32, start: u64) -> bool {
    stat(pid).is_some_and(|stat| stat.start == start && stat.state != 'Z')
}

/// Opens a descriptor that becomes readable when the process ends.
///
/// # Errors
/// It has already ended, or the kernel has no pidfd.
pub fn pidfd(pid: i32) -> io::Result<OwnedFd> {
    let pid = process::Pid::from_raw(pid.max(0)).ok_or(io::ErrorKind::InvalidInput)?;
    Ok(process::pidfd_open(pid, process::PidfdFlags::empty())?)
}

/// Lists the directory and the state of each thread of a process.
fn list_threads(pid: i32) -> impl Iterator<Item = (PathBuf, char)> {
    let directories = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    directories.filter_map(|directory| {
        let stat = parse(&fs::read_to_string(directory.path().join("stat")).ok()?)?;
        Some((directory.path(), stat.state))
    })
}

/// Whether a thread of these processes runs or waits for a processor.
pub fn wants_processor(pids: Vec<i32>) -> bool {
    pids.into_iter().flat_map(list_threads).any(|(_, state)| state == 'R')
}

/// Lists the living processes in the control group of a systemd unit. It needs no privilege, and no
/// answer from systemd.
pub fn of_unit(unit: &str) -> Vec<i32> {
    let belongs = |pid: &i32| {
        // The first thread can be a zombie while another one still writes to a disk.
        let living = list_threads(*pid).filter(|(_, state)| *state != 'Z');
        let mut groups =
            living.filter_map(|(directory, _)| fs::read_to_string(directory.join("cgroup")).ok());
        groups.next().is_some_and(|groups| groups.split(['/', '\n']).any(|name| name == unit))
    };
    list_pids().filter(belongs).collect()
}

/// One slot's processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessTree {
    /// The session's id, or zero if only the environment variable counts.
    pub session: i32,
    /// The start time of the session's leader.
    pub leader_start: u64,
    /// The value of [`SLOT_ENV`].
    pub mark: String,
}

impl ProcessTree {
    /// Lists every living process of the tree except the caller.
    pub fn members(&self) -> Vec<i32> {
        self.find(true, None).0
    }

    /// Sends SIGKILL to every process, including ones started meanwhile. Returns true when
    /// certainly none is left.
    pub fn kill(&self) -> bool {
        self.kill_but(None)
    }

    /// Kills until no process except `spared` is left.
    pub fn kill_until_empty(&self, spared: Option<i32>) {
        while !self.kill_but(spared) {
            // A process that does not die at once is waiting for a disk, which takes a while.
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn kill_but(&self, spared: Option<i32>) -> bool {
        let kill_all = |pids: Vec<i32>| {
            for pid in pids {
                // An error means that it has already ended.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        };
        for _ in 0..50 {
            // The session's processes go first, because finding them needs no environment.
            kill_all(self.find(false, spared).0);
            let (members, certain) = self.find(true, spared);
            if members.is_empty() && certain {
                return true;
            }
            kill_all(members);
            // A killed process takes a moment to end.
            std::thread::yield_now();
        }
        false
    }

    /// Finds the processes except `spared`, by their session and, if `environments`, by their
    /// environment. Also returns whether the list is certainly complete.
    fn find(&self, environments: bool, spared: Option<i32>) -> (Vec<i32>, bool) {
        // The kernel does not reuse the id of a session that still has members. So if a newer
        // process has this id, the session is empty.
        let reused = stat(self.session).is_some_and(|leader| leader.start != self.leader_start);
        let session = if reused { 0 } else { self.session };
        let own_pid = std::process::id() as i32;
        let wanted = environments.then(|| format!("{SLOT_ENV}={}", self.mark));
        let until = Instant::now() + EXEC_TIMEOUT;
        let mut members = Vec::new();
        let mut certain = true;
        for pid in list_pids().filter(|pid| *pid != own_pid && Some(*pid) != spared) {
            match belongs(pid, session, wanted.as_deref(), until) {
                Some(true) => members.push(pid),
                Some(false) => {}
                None => certain = false,
            }
        }
        (members, certain)
    }
}

/// How long one search waits in total for processes that are executing another binary. An execve
/// takes a millisecond, or longer on an overloaded machine.
const EXEC_TIMEOUT: Duration = Duration::from_millis(20);

/// Returns `None` if it is still executing another binary after the time limit.
fn belongs(pid: i32, session: i32, mark: Option<&str>, until: Instant) -> Option<bool> {
    let Some(first) = stat(pid) else { return Some(false) };
    if matches!(first.state, 'Z' | 'X') {
        return Some(false);
    }
    if session != 0 && first.session == session {
        return Some(true);
    }
    let Some(mark) = mark else { return Some(false) };
    // During an execve the environment looks empty, and the execve may end before the check below.
    // So it counts as empty only after three reads in a row without an execve.
    let mut empty = 0;
    loop {
        let Ok(environ) = read_environment(pid) else { return Some(false) };
        if !environ.is_empty() {
            return Some(environ.split(|b| *b == 0).any(|v| v == mark.as_bytes()));
        }
        let changing = stat(pid)
            .is_some_and(|current| current.changing && !matches!(current.state, 'Z' | 'X'));
        empty = if changing { 0 } else { empty + 1 };
        if empty == 3 {
            return Some(false);
        }
        if changing && Instant::now() >= until {
            return None;
        }
        std::thread::yield_now();
    }
}

/// Reads the environment with a single call. If it were read in parts, an execve in between would
/// cut it short.
fn read_environment(pid: i32) -> std::io::Result<Vec<u8>> {
    let mut file = fs::File::open(format!("/proc/{pid}/environ"))?;
    let mut bytes = vec![0; 256 * 1024];
    let read = file.read(&mut bytes)?;
    let is_complete = read < bytes.len();
    bytes.truncate(read);
    if !is_complete {
        file.read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

fn list_pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait_until(condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !condition() {
            assert!(Instant::now() < deadline);
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn a_process_with_parentheses_in_its_name_is_read() {
        let text = "42 (a) (b)) S 1 40 39 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 98765 1 2";
        assert_eq!(
            parse(text),
            Some(Stat {
                state: 'S',
                parent: 1,
                session: 39,
                start: 98765,
                changing: false,
                resident_pages: 2
            })
        );
        let memory = " 3".repeat(28);
        let whole = |flags: u32, end| {
            format!("42 (a) S 1 40 39 0 -1 {flags} 1 2 3 4 5 6 7 8 20 0 1 0 98765{memory} {end} 0")
        };
        let changing = |flags, end| parse(&whole(flags, end)).is_some_and(|stat| stat.changing);
        assert_eq!(
            [changing(4_194_560, 0), changing(4_194_560, 77), changing(0x20_8040, 0)],
            [true, false, false]
        );
    }

    #[test]
    fn a_process_whose_name_is_not_utf8_is_read() {
        fs::write("/proc/thread-self/comm", b"\xe4\xbc").unwrap();
        assert!(stat(nix::unistd::gettid().as_raw()).is_some());
    }

    #[test]
    fn a_child_that_left_its_session_is_killed_by_its_mark() {
        let mark = format!("/nowhere/{}", std::process::id());
        let mut child = std::process::Command::new("setsid")
            .args(["sleep", "1000"])
            .env(SLOT_ENV, &mark)
            .spawn()
            .unwrap();
        let tree = ProcessTree { session: 0, leader_start: 0, mark };
        wait_until(|| !tree.members().is_empty());
        wait_until(|| tree.kill());
        assert!(!child.wait().unwrap().success());
    }

    #[test]
    fn a_process_wants_a_processor_while_it_computes_and_not_while_it_stands_still() {
        let mark = format!("/nowhere/busy/{}", std::process::id());
        let mut child = std::process::Command::new("sh")
            .args(["-c", "while :; do :; done"])
            .env(SLOT_ENV, &mark)
            .spawn()
            .unwrap();
        let tree = ProcessTree { session: 0, leader_start: 0, mark };
        wait_until(|| wants_processor(tree.members()));
        kill(Pid::from_raw(child.id() as i32), Signal::SIGSTOP).unwrap();
        wait_until(|| !wants_processor(tree.members()));
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Regression test: during execve a process shows no environment for a moment, and was not
    /// counted as the slot's.
    #[test]
    fn a_child_that_is_changing_binaries_all_the_time_is_not_overlooked() {
        let mark = format!("/nowhere/changing/{}", std::process::id());
        let again = "i=0; while [ $i -lt 300 ]; do i=$((i+1)); done; exec sh -c \"$again\"";
        let mut child = std::process::Command::new("setsid")
            .args(["sh", "-c", again])
            .env("again", again)
            .env(SLOT_ENV, &mark)
            .spawn()
            .unwrap();
        let tree = ProcessTree { session: 0, leader_start: 0, mark };
        wait_until(|| !tree.members().is_empty());
        let overlooked = (0..200).filter(|_| tree.find(true, None) == (Vec::new(), true)).count();
        wait_until(|| tree.kill());
        assert_eq!((overlooked, child.wait().unwrap().success()), (0, false));
    }

    #[test]
    fn a_session_number_used_again_by_another_is_not_ours() {
        // `setsid` executes its argument in the same process: the child leads its session.
        let mut child =
            std::process::Command::new("setsid").args(["sleep", "1000"]).spawn().unwrap();
        let session = child.id() as i32;
        wait_until(|| stat(session).unwrap().session == session);
        let start = stat(session).unwrap().start;
        let tree =
            |leader_start| ProcessTree { session, leader_start, mark: "/nowhere/else".into() };
        let ours = tree(start).members();
        let another = tree(start + 1).members();
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!((ours, another), (vec![session], Vec::new()));
    }
}
