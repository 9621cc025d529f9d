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
    /// The time in which they neither waited for a busy CPU nor loaded their code from disk.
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

/// The fields of `/proc/PID/stat` and `schedstat` that matter here.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Stat {
    is_runnable: bool,
    parent: u32,
    major_faults: u64,
    cpu_ticks: u64,
    /// For how long its threads have waited for a CPU, if the kernel says so.
    waited: Option<Duration>,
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
            waited: None,
        })
    }

    /// Returns `None` once the child has been reaped. It is runnable if any of its threads is.
    fn read_child(pid: u32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let process = Self::parse(&String::from_utf8_lossy(&stat))?;
        if process.parent != std::process::id() {
            return None;
        }

        let mut is_runnable = false;
        let mut waited = None;
        for thread in fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten() {
            let read = |name| fs::read_to_string(thread.path().join(name)).unwrap_or_default();
            is_runnable |= Self::parse(&read("stat")).is_some_and(|thread| thread.is_runnable);
            if let Some(Ok(waited_ns)) = read("schedstat").split(' ').nth(1).map(str::parse) {
                *waited.get_or_insert_default() += Duration::from_nanos(waited_ns);
            }
        }
        Some(Self { is_runnable, waited, ..process })
    }

    /// Returns for how long the process has waited for a CPU since the previous sample.
    fn measure_wait(self, before: Self) -> Duration {
        // The kernel adds a wait only when it ends.
        let is_still_waiting = self.is_runnable && self.cpu_ticks == before.cpu_ticks;
        match self.waited.filter(|_| !is_still_waiting) {
            Some(waited) => waited.saturating_sub(before.waited.unwrap_or_default()),
            None if self.is_runnable => SAMPLE_INTERVAL,
            None => Duration::ZERO,
        }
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

/// Returns for how long the CPUs have been idle since the boot, in sum.
fn read_idle_time() -> Option<Duration> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    // The first line begins with "cpu", and the times in user mode, niced and in the kernel.
    let idle_ticks: u64 = stat.split_whitespace().nth(4)?.parse().ok()?;
    Some(Duration::from_millis(idle_ticks * TICK_MS))
}

/// Counts the CPUs of the host that this container may not use, however idle they are.
fn count_foreign_cpus() -> u32 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let all = stat.lines().skip(1).take_while(|line| line.starts_with("cpu")).count();
    let own = available_parallelism().map_or(1, usize::from);
    u32::try_from(all.saturating_sub(own)).unwrap_or(0)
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
        let idle_before = read_idle_time().unwrap_or(Duration::MAX);
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let all_idle = read_idle_time().unwrap_or_default().saturating_sub(idle_before);
        let host_idle = all_idle.saturating_sub(SAMPLE_INTERVAL * count_foreign_cpus());

        let current = pids.into_iter().filter_map(|pid| Some((pid, Stat::read_child(pid)?)));
        self.record(current.collect(), host_idle)
    }

    fn record(&mut self, current: BTreeMap<u32, Stat>, host_idle: Duration) -> Activity {
        let mut cpu_ticks = 0;
        let mut hindered = if current.is_empty() { SAMPLE_INTERVAL } else { Duration::ZERO };
        for (pid, stat) in &current {
            // A function's process also has the CPU time of its earlier tasks.
            let earlier_ticks = stat.cpu_ticks.saturating_sub(TICKS_PER_SAMPLE);
            let unseen = Stat { cpu_ticks: earlier_ticks, ..Stat::default() };
            let before = self.previous.get(pid).copied().unwrap_or(unseen);
            cpu_ticks += stat.cpu_ticks.saturating_sub(before.cpu_ticks);
            // A new instance fetches each block of its image when it is first read, which is slow.
            if stat.major_faults > before.major_faults {
                hindered += SAMPLE_INTERVAL;
            }
            // Other work does not explain a wait beside an idle CPU.
            hindered += stat.measure_wait(before).saturating_sub(host_idle);
        }
        self.previous = current;

        let unhindered = SAMPLE_INTERVAL.saturating_sub(hindered);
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
        let host_idle = if is_host_busy { Duration::ZERO } else { SAMPLE_INTERVAL };
        (0..200).any(|sample| {
            meter.record(BTreeMap::from([(7, stat_at(sample))]), host_idle);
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
    fn only_a_wait_for_a_busy_cpu_excuses_a_process_that_gets_a_tenth_of_one() {
        for (waited_ms, host_idle_ms, unhindered_ms) in [(450, 0, 50), (450, 900, 500), (0, 0, 500)]
        {
            let waited = Some(Duration::from_millis(waited_ms));
            let stat = Stat { is_runnable: true, cpu_ticks: 5, waited, ..Stat::default() };
            let host_idle = Duration::from_millis(host_idle_ms);
            let activity = Meter::default().record(BTreeMap::from([(7, stat)]), host_idle);
            assert_eq!(activity.unhindered, Duration::from_millis(unhindered_ms));
        }
    }

    #[test]
    fn a_name_cannot_forge_the_other_fields() {
        let stat = Stat::parse("7 (a) S 1 ) R 42 7 7 0 -1 4194304 90 0 3 0 20 5 0 0 20 0 1");
        let expected =
            Stat { is_runnable: true, parent: 42, major_faults: 3, cpu_ticks: 25, waited: None };
        assert_eq!(stat, Some(expected));
    }
}
