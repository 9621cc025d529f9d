//! Tells a child process that hangs or crawls from one that only waits its turn on a busy host.
//!
//! Time is counted in samples and not read from a clock, so a pause of the whole machine does not
//! count against a process.

use std::collections::BTreeMap;
use std::fs;
use std::thread::available_parallelism;
use std::time::Duration;

use crate::failure::Failure;

pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The processes of a task use only local files and pipes, so they have no reason to rest longer.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);
/// Linux reports CPU time in units of `USER_HZ`, which is 100.
const TICK_MS: u64 = 10;
const TICKS_PER_SAMPLE: u64 = SAMPLE_INTERVAL.as_millis() as u64 / TICK_MS;

/// What some processes have done during one or more samples.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Activity {
    pub cpu: Duration,
    /// The time in which they neither competed for a CPU nor loaded their code from disk.
    pub unhindered: Duration,
}

impl Activity {
    pub fn add(&mut self, later: Self) {
        self.cpu += later.cpu;
        self.unhindered += later.unhindered;
    }

    /// A lower bound of the time that would have passed on an idle host.
    pub fn own_time(self) -> Duration {
        self.cpu.max(self.unhindered)
    }
}

/// The fields of `/proc/PID/stat` that matter here.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Stat {
    is_runnable: bool,
    parent: u32,
    major_faults: u64,
    cpu_ticks: u64,
}

impl Stat {
    fn parse(text: &str) -> Option<Self> {
        // The second field is the command's name, which may contain spaces and parentheses.
        let (_, rest) = text.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split(' ').collect();
        // The numbers are those of proc_pid_stat(5).
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();

        Some(Self {
            is_runnable: rest.starts_with('R'),
            parent: field(4)?.try_into().ok()?,
            major_faults: field(12)?,
            cpu_ticks: field(14)? + field(15)?,
        })
    }

    /// Returns `None` once the child has been reaped. It is runnable if any of its threads is.
    fn read_child(pid: u32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let process = Self::parse(&String::from_utf8_lossy(&stat))?;
        if process.parent != std::process::id() {
            return None;
        }

        let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
        let is_runnable = threads
            .filter_map(|thread| Self::parse(&fs::read_to_string(thread.path().join("stat")).ok()?))
            .any(|thread| thread.is_runnable);
        Some(Self { is_runnable, ..process })
    }
}

/// Returns the CPU time of the children that are not reaped yet, which `getrusage` leaves out.
pub fn measure_living_children() -> Duration {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let lists = threads.flat_map(|thread| fs::read_to_string(thread.path().join("children")));

    let mut cpu_ticks = 0;
    for list in lists {
        let children = list.split(' ').filter_map(|pid| Stat::read_child(pid.parse().ok()?));
        cpu_ticks += children.map(|stat| stat.cpu_ticks).sum::<u64>();
    }
    Duration::from_millis(cpu_ticks * TICK_MS)
}

/// Whether more threads want to run than there are CPUs.
fn is_host_busy() -> Option<bool> {
    let load = fs::read_to_string("/proc/loadavg").ok()?;
    let (runnable, _total) = load.split(' ').nth(3)?.split_once('/')?;
    // This thread is among them, unless the kernel is gVisor, which always reports 0.
    let others = runnable.parse::<usize>().ok()?.checked_sub(1)?;
    Some(others >= available_parallelism().ok()?.get())
}

/// Follows a group of child processes that work together.
#[derive(Default)]
pub struct Meter {
    previous: BTreeMap<u32, Stat>,
    idle: Duration,
}

impl Meter {
    /// Waits for [`SAMPLE_INTERVAL`], and returns what the children have done meanwhile.
    pub async fn sample(&mut self, pids: Vec<u32>) -> Activity {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let current = pids.into_iter().filter_map(|pid| Some((pid, Stat::read_child(pid)?)));
        self.record(current.collect(), is_host_busy().unwrap_or(true))
    }

    fn record(&mut self, current: BTreeMap<u32, Stat>, is_host_busy: bool) -> Activity {
        let mut cpu_ticks = 0;
        let mut is_hindered = current.is_empty();
        for (pid, stat) in &current {
            // A function's process also has the CPU time of its earlier tasks.
            let earlier_ticks = stat.cpu_ticks.saturating_sub(TICKS_PER_SAMPLE);
            let unseen = Stat { cpu_ticks: earlier_ticks, ..Stat::default() };
            let before = self.previous.get(pid).copied().unwrap_or(unseen);
            cpu_ticks += stat.cpu_ticks.saturating_sub(before.cpu_ticks);
            // A new instance fetches each block of its image when it is first read, which is slow.
            let is_loading = stat.major_faults > before.major_faults;
            is_hindered |= is_loading || (stat.is_runnable && is_host_busy);
        }
        self.previous = current;

        let unhindered = if is_hindered { Duration::ZERO } else { SAMPLE_INTERVAL };
        self.idle = if cpu_ticks > 0 { Duration::ZERO } else { self.idle + unhindered };
        Activity { cpu: Duration::from_millis(cpu_ticks * TICK_MS), unhindered }
    }

    /// Notes that the children are known not to hang, although they may have used no CPU time.
    pub fn note_progress(&mut self) {
        self.idle = Duration::ZERO;
    }

    /// Fails if the children hang. `name` begins the sentence for the user.
    pub fn check(&self, name: &str) -> Result<(), Failure> {
        if self.idle >= HANG_TIMEOUT {
            return Err(Failure::no_progress(name, HANG_TIMEOUT));
        }
        Ok(())
    }
}

/// Returns only if the children that `list_pids` names hang.
pub async fn wait_for_hang(name: &str, list_pids: impl Fn() -> Vec<u32>) -> Failure {
    let mut meter = Meter::default();
    loop {
        meter.sample(list_pids()).await;
        if let Err(failure) = meter.check(name) {
            return failure;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a process hangs after 100 s, in which `stat_at` describes it for each sample.
    fn hangs(is_host_busy: bool, stat_at: impl Fn(u64) -> Stat) -> bool {
        let mut meter = Meter::default();
        (0..200).any(|sample| {
            meter.record(BTreeMap::from([(7, stat_at(sample))]), is_host_busy);
            meter.check("ffmpeg").is_err()
        })
    }

    #[test]
    fn only_a_process_that_could_work_and_does_not_hangs() {
        let asleep = Stat::default();
        let runnable = Stat { is_runnable: true, ..asleep };

        assert!(hangs(false, |_| asleep));
        assert!(hangs(true, |_| asleep));
        assert!(hangs(false, |_| runnable), "it gets no CPU although one is idle");
        assert!(!hangs(true, |_| runnable), "it waits its turn");
        assert!(!hangs(false, |sample| Stat { cpu_ticks: sample / 50, ..asleep }), "it is slow");
        assert!(!hangs(false, |sample| Stat { major_faults: sample, ..asleep }), "it is loading");
    }

    #[test]
    fn a_name_cannot_forge_the_other_fields() {
        let stat = Stat::parse("7 (a) S 1 ) R 42 7 7 0 -1 4194304 90 0 3 0 20 5 0 0 20 0 1");
        let expected = Stat { is_runnable: true, parent: 42, major_faults: 3, cpu_ticks: 25 };
        assert_eq!(stat, Some(expected));
    }
}
