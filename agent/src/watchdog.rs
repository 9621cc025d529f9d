//! The watchdog of one exclusive slot: the parent of the role's process, in a session of its own.
//! It kills the whole session when the lease expires, whether the agent runs, hangs, restarts or is
//! gone. Leases are renewed by datagrams from the agent; the watchdog itself contacts nobody. It
//! has one thread, no async runtime and few dependencies, because it must work when everything else
//! fails.
//!
//! ```text
//!  agent ──datagram "GENERATION DEADLINE"──> watchdog.sock ─┐
//!  timerfd(CLOCK_BOOTTIME, deadline) ───────────────────────┼─ poll ─> kill the session
//!  signals (forwarded to the role) ─────────────────────────┤
//!  pidfds of the role and of the reaper ────────────────────┘
//! ```
//!
//! Under systemd the watchdog is a unit beside the role's unit: [`run_beside`].

pub mod reaper;

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::unistd::{Pid, getpid, getppid};
use sd_notify::NotifyState;

use crate::clock::Instant;
use crate::process_tree::{End, ProcessTree, SLOT_ENV, of_unit, pidfd, stat};

/// The running binary, even if its file was replaced by an upgrade: the watchdog has the same
/// version as the agent that started it, and the reaper the same as the watchdog.
pub const SELF_EXE: &str = "/proc/self/exe";

/// The socket's name in the slot's run directory.
pub const SOCKET: &str = "watchdog.sock";

/// The exit code of a watchdog that runs beside its role.
pub const EXIT_LEASE_EXPIRED: i32 = 124;
/// A watchdog that is its role's parent passes on every exit code. So it reports the end of the
/// lease by ending with this signal.
pub const SIGNAL_LEASE_EXPIRED: Signal = Signal::SIGALRM;

/// Longer renewals are ignored, because a damaged message must not disable the watchdog.
const MAX_RENEWAL: Duration = Duration::from_secs(120);

/// The arguments of a watchdog. Its working directory is the slot's run directory.
#[derive(Debug, Clone, clap::Args)]
pub struct Options {
    /// The slot, shown in the process list
    #[arg(long)]
    pub slot: String,
    /// Generation whose renewals are accepted
    #[arg(long)]
    pub generation: u64,
    /// First deadline, nanoseconds on CLOCK_BOOTTIME
    #[arg(long, value_parser = |text: &str| text.parse().map(Instant))]
    pub deadline: Instant,
    /// Niceness of the role; the watchdog keeps its own
    #[arg(long, default_value_t = 10)]
    pub nice: i32,
    /// Program and arguments
    #[arg(last = true, required = true)]
    pub command: Vec<String>,
}

/// Why the watchdog failed. The role is dead or was never started.
#[derive(Debug, thiserror::Error)]
pub enum WatchdogError {
    #[error("watchdog: cannot {0}")]
    System(&'static str, #[source] io::Error),
    #[error("watchdog: no command")]
    NoCommand,
    /// The reaper ended, so nobody would kill the role if the watchdog died now.
    #[error("watchdog: the reaper has ended, so the role was killed")]
    ReaperEnded,
}

fn system<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> WatchdogError {
    move |error| WatchdogError::System(what, error.into())
}

/// Runs the role until it ends or its lease expires.
pub fn run(options: &Options) -> Result<End, WatchdogError> {
    vp_common::process::protect();
    let signals = block_endings()?;
    let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
        .map_err(system("watch signals"))?;
    let mut lease = LeaseTimer::start(options.generation, options.deadline)?;
    if Instant::now() >= options.deadline {
        return Ok(End::LeaseExpired);
    }
    let own_pid = getpid();
    let tree = ProcessTree {
        session: own_pid.as_raw(),
        leader_start: stat(own_pid.as_raw()).map_or(0, |stat| stat.start),
        mark: std::env::var(SLOT_ENV).unwrap_or_default(),
    };
    let mut reaper = start_reaper(&options.slot, &tree)?;
    let mut child = None;
    let outcome = spawn(options, own_pid)
        .and_then(|role| watch(child.insert(role), &reaper, &signals, &mut lease));
    // No process of the session outlives the watchdog. The reaper is killed last, because it takes
    // over if the watchdog is killed here.
    tree.kill_until_empty(Some(reaper.id() as i32));
    let _ = reaper.kill();
    let _ = reaper.wait();
    let _ = child.map(|mut child: Child| child.wait());
    let _ = fs::remove_file(SOCKET);
    outcome
}

/// Ends this process as its role has ended, so that the agent learns the exit code or signal.
pub fn exit_as(end: &End) -> ! {
    let signal = match end {
        End::Exited(code) => std::process::exit(*code),
        End::Killed(signal) => *signal,
        End::LeaseExpired => SIGNAL_LEASE_EXPIRED,
        End::Hung | End::NotStarted(_) | End::Unknown => std::process::exit(1),
    };
    // A core dump of the watchdog would replace that of the role.
    let _ = prctl::set_dumpable(false);
    // SAFETY: the default action runs no code of this process.
    unsafe { libc::signal(signal as i32, libc::SIG_DFL) };
    let _ = SigSet::from(signal).thread_unblock();
    let _ = kill(getpid(), signal);
    std::process::exit(128 + signal as i32)
}

/// Waits until the lease expires, then kills all processes of the systemd unit `role`. The working
/// directory must be the slot's run directory. If this process dies first, systemd kills them.
pub fn run_beside(role: &str, generation: u64, deadline: Instant) -> Result<i32, WatchdogError> {
    vp_common::process::protect();
    let mut lease = LeaseTimer::start(generation, deadline)?;
    sd_notify::notify(&[NotifyState::Ready]).map_err(system("notify systemd"))?;
    while !lease.has_expired()? {
        let fds = [lease.socket.as_fd(), lease.timer.as_fd()];
        wait(&mut fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)))?;
    }
    // A role that starts from now on finds no socket and exits. The loop finds an earlier one.
    drop(lease);
    // The agent stops this unit when the role has ended, but it needs the exit code.
    block_endings()?;
    while let pids @ [_, ..] = &of_unit(role)[..] {
        for pid in pids {
            let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(EXIT_LEASE_EXPIRED)
}

/// A lease's deadline, and the socket that receives its renewals.
struct LeaseTimer {
    generation: u64,
    deadline: Instant,
    socket: UnixDatagram,
    timer: TimerFd,
}

impl LeaseTimer {
    fn start(generation: u64, deadline: Instant) -> Result<Self, WatchdogError> {
        let _ = fs::remove_file(SOCKET);
        let socket = UnixDatagram::bind(SOCKET).map_err(system("bind its socket"))?;
        socket.set_nonblocking(true).map_err(system("bind its socket"))?;
        let timer = TimerFd::new(
            ClockId::CLOCK_BOOTTIME,
            TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK,
        )
        .map_err(system("create a timer"))?;
        arm(&timer, deadline)?;
        Ok(Self { generation, deadline, socket, timer })
    }

    /// Reads renewals before it checks the deadline, because one that arrived in time counts, even
    /// if this process was scheduled late.
    fn has_expired(&mut self) -> Result<bool, WatchdogError> {
        let mut buffer = [0; 64];
        while let Ok(length) = self.socket.recv(&mut buffer) {
            let Some((generation, renewed)) = parse_renewal(&buffer[..length]) else { continue };
            if generation == self.generation && extends(self.deadline, renewed, Instant::now()) {
                self.deadline = renewed;
                arm(&self.timer, renewed)?;
            }
        }
        Ok(is_over(self.deadline, Instant::now()))
    }
}

fn wait(fds: &mut [PollFd]) -> Result<(), WatchdogError> {
    loop {
        match poll(fds, PollTimeout::NONE) {
            Err(nix::Error::EINTR) => {}
            result => return result.map(drop).map_err(system("wait")),
        }
    }
}

/// Blocks the signals that ask a process to end, so that a signalfd can receive them.
fn block_endings() -> Result<SigSet, WatchdogError> {
    use Signal::{SIGHUP, SIGINT, SIGPWR, SIGQUIT, SIGTERM};
    let signals = SigSet::from_iter([SIGTERM, SIGINT, SIGQUIT, SIGHUP, SIGPWR]);
    signals.thread_block().map_err(system("block signals"))?;
    Ok(signals)
}

fn spawn(options: &Options, own_pid: Pid) -> Result<Child, WatchdogError> {
    let (program, arguments) = options.command.split_first().ok_or(WatchdogError::NoCommand)?;
    let mut command = Command::new(program);
    command.args(arguments);
    let nice = options.nice;
    // SAFETY: between fork and exec only system calls are made, no allocation, no lock.
    unsafe {
        command.pre_exec(move || {
            SigSet::empty().thread_set_mask()?;
            libc::setpriority(libc::PRIO_PROCESS, 0, nice);
            // The kernel kills the role if the watchdog dies. The check below covers a watchdog
            // that died before this call.
            prctl::set_pdeathsig(Signal::SIGKILL)?;
            if getppid() != own_pid {
                return Err(io::Error::from_raw_os_error(libc::ESRCH));
            }
            Ok(())
        });
    }
    let child = command.spawn().map_err(system("run the role"))?;
    let _ = fs::write(format!("/proc/{}/oom_score_adj", child.id()), "200");
    Ok(child)
}

fn watch(
    child: &mut Child,
    reaper: &Child,
    signals: &SignalFd,
    lease: &mut LeaseTimer,
) -> Result<End, WatchdogError> {
    let pid = Pid::from_raw(child.id() as i32);
    let role = pidfd(pid.as_raw()).map_err(system("watch the role"))?;
    let reaper_fd = pidfd(reaper.id() as i32).map_err(system("watch its reaper"))?;
    loop {
        let mut fds = [
            signals.as_fd(),
            lease.socket.as_fd(),
            lease.timer.as_fd(),
            role.as_fd(),
            reaper_fd.as_fd(),
        ]
        .map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        wait(&mut fds)?;
        // This does not reap the reaper process, so its pid cannot be reused yet.
        let has_reaper_ended = fds[4].any() == Some(true);
        if lease.has_expired()? {
            return Ok(End::LeaseExpired);
        }
        while let Ok(Some(signal)) = signals.read_signal() {
            if let Ok(signal) = Signal::try_from(signal.ssi_signo as i32) {
                let _ = kill(pid, signal);
            }
        }
        if let Some(status) = child.try_wait().map_err(system("wait for the role"))? {
            let number = status.signal().unwrap_or(0);
            return Ok(match Signal::try_from(number) {
                Ok(signal) if signal != SIGNAL_LEASE_EXPIRED => End::Killed(signal),
                // A shell would report this code for the signal.
                _ => End::Exited(status.code().unwrap_or(128 + number)),
            });
        }
        if has_reaper_ended {
            return Err(WatchdogError::ReaperEnded);
        }
    }
}

pub fn is_over(deadline: Instant, now: Instant) -> bool {
    now >= deadline
}

/// Whether a renewal moves the deadline forward, to at most [`MAX_RENEWAL`] after `now`.
pub fn extends(deadline: Instant, renewed: Instant, now: Instant) -> bool {
    renewed > deadline && renewed <= now.after(MAX_RENEWAL)
}

/// Parses the generation and the deadline in a datagram.
pub fn parse_renewal(datagram: &[u8]) -> Option<(u64, Instant)> {
    let (generation, deadline) = std::str::from_utf8(datagram).ok()?.split_once(' ')?;
    Some((generation.parse().ok()?, Instant(deadline.parse().ok()?)))
}

fn arm(timer: &TimerFd, deadline: Instant) -> Result<(), WatchdogError> {
    let at = TimeSpec::from_duration(Duration::from_nanos(deadline.0));
    timer
        .set(Expiration::OneShot(at), TimerSetTimeFlags::TFD_TIMER_ABSTIME)
        .map_err(system("set its timer"))
}

/// Renews the watchdog in `run_dir`. Never blocks.
pub fn renew(run_dir: &Path, generation: u64, deadline: Instant) -> io::Result<()> {
    // A socket's path is limited to 107 bytes; through an open directory any path works.
    let directory = fs::File::open(run_dir)?;
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    let path = format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd());
    socket.send_to(format!("{generation} {}", deadline.0).as_bytes(), path).map(drop)
}

/// This must be called before the role starts. The reaper's standard input is a pidfd of the
/// watchdog, so it notices the watchdog's end however early that is. In its own process group it
/// gets no signals that the role sends to its group.
fn start_reaper(slot: &str, watchdog: &ProcessTree) -> Result<Child, WatchdogError> {
    let ended: OwnedFd = pidfd(watchdog.session).map_err(system("open a pidfd of itself"))?;
    let mut command = Command::new(SELF_EXE);
    let pid = watchdog.session.to_string();
    let since = watchdog.leader_start.to_string();
    command.args(["reaper", "--slot", slot, "--watchdog", &pid, "--since", &since]);
    command.stdin(ended).process_group(0).spawn().map_err(system("start its reaper"))
}
