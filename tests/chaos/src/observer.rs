//! Checks every 50 ms which processes run a slot that must not run twice. It reads the machine's
//! processes and does not rely on the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use vp_testkit::processes::{Process, all, environment};

const PERIOD: Duration = Duration::from_millis(50);
/// A process younger than this may not have executed its binary yet: its environment is read
/// again.
const YOUNG: Duration = Duration::from_secs(3);

/// The slot's directory on an instance, and the generation.
pub type Holder = (PathBuf, u64);

#[derive(Default)]
struct Seen {
    checks: u64,
    holders: BTreeSet<Holder>,
    violations: Vec<String>,
}

/// Observes slots until it is dropped.
pub struct Observer(Arc<Mutex<Seen>>);

impl Observer {
    /// Observes `slot` below the instances' directory of a region.
    pub fn watch(instances: PathBuf, slot: &str) -> Self {
        Self::watch_all(instances, &[slot])
    }

    /// Like [`Observer::watch`], for several slots.
    pub fn watch_all(instances: PathBuf, slots: &[&str]) -> Self {
        let observer = Self(Arc::default());
        let seen = Arc::downgrade(&observer.0);
        let slots = slots.iter().map(|slot| (*slot).to_owned()).collect();
        let mut scanner = Scanner { instances, slots, processes: BTreeMap::new() };
        thread::spawn(move || {
            while let Some(seen) = seen.upgrade() {
                let begun = Instant::now();
                scanner.check(&seen);
                thread::sleep(PERIOD.saturating_sub(begun.elapsed()));
            }
        });
        observer
    }

    /// How often it has checked.
    pub fn checks(&self) -> u64 {
        lock(&self.0).checks
    }

    /// Every holder so far.
    pub fn holders(&self) -> BTreeSet<Holder> {
        lock(&self.0).holders.clone()
    }

    /// Moments at which a slot had two holders.
    pub fn violations(&self) -> Vec<String> {
        lock(&self.0).violations.clone()
    }
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Scanner {
    instances: PathBuf,
    slots: BTreeSet<String>,
    /// The slot that each process belongs to, and when the process was first seen.
    processes: BTreeMap<Process, (Instant, Option<Holder>)>,
}

impl Scanner {
    fn check(&mut self, seen: &Mutex<Seen>) {
        let live: BTreeSet<Process> = all().filter_map(Process::of).collect();
        self.processes.retain(|process, _| live.contains(process));
        for process in live {
            let (first, holder) =
                self.processes.get(&process).cloned().unwrap_or((Instant::now(), None));
            if holder.is_none() && first.elapsed() < YOUNG {
                let holder = self.holder(process.pid);
                self.processes.insert(process, (first, holder));
            }
        }
        let mut slots: BTreeMap<&OsStr, BTreeMap<&Holder, Vec<Process>>> = BTreeMap::new();
        for (process, (_, holder)) in &self.processes {
            if let Some(holder) = holder
                && let Some(slot) = holder.0.file_name()
            {
                slots.entry(slot).or_default().entry(holder).or_default().push(*process);
            }
        }
        let mut seen = lock(seen);
        seen.checks += 1;
        for (slot, mut holders) in slots {
            // While the processes were read, one may have ended before another began. Only holders
            // that are alive now ran at the same time.
            holders.retain(|_, processes| processes.iter().any(Process::alive));
            if holders.len() > 1 {
                let slot = slot.to_string_lossy();
                seen.violations.push(format!("{slot} has two holders at once: {holders:?}"));
            }
            seen.holders.extend(holders.into_keys().cloned());
        }
    }

    /// Reads the environment once: a process that begins another binary has none for a moment.
    fn holder(&self, pid: i32) -> Option<Holder> {
        let environment = environment(pid)?;
        let directory = PathBuf::from(environment.get("VP_SLOT_DIR")?);
        let slot = directory.file_name()?.to_str()?;
        let is_observed = directory.starts_with(&self.instances) && self.slots.contains(slot);
        let generation = environment.get("VP_GENERATION")?.parse().ok()?;
        is_observed.then_some((directory, generation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait_until;
    use std::process::{Child, Command};

    fn holder(directory: &std::path::Path, instance: &str, generation: u64) -> Child {
        Command::new("sleep")
            .arg("600")
            .env("VP_SLOT_DIR", directory.join(instance).join("root/slots/driver-1"))
            .env("VP_GENERATION", generation.to_string())
            .spawn()
            .unwrap()
    }

    fn end(mut process: Child) {
        process.kill().unwrap();
        process.wait().unwrap();
    }

    #[test]
    fn two_holders_at_once_are_a_violation_and_one_after_another_are_not() {
        let directory = tempfile::tempdir().unwrap();
        let observer = Observer::watch(directory.path().to_owned(), "driver-1");
        let wait = |what, condition: &dyn Fn() -> bool| {
            wait_until(what, Duration::from_secs(10), || Ok(condition().then_some(())))
        };
        let first = holder(directory.path(), "i-1", 3);
        wait("the first holder is seen", &|| observer.holders().len() == 1).unwrap();
        end(first);
        let second = holder(directory.path(), "i-2", 4);
        wait("the second holder is seen", &|| observer.holders().len() == 2).unwrap();
        assert_eq!(observer.violations(), Vec::<String>::new());
        let third = holder(directory.path(), "i-2", 5);
        let noticed = wait("two holders are noticed", &|| !observer.violations().is_empty());
        end(second);
        end(third);
        noticed.unwrap();
    }
}
