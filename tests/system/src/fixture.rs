//! The region that the tests of one binary share, because it takes a minute or two to start.
//!
//! The first test starts it, and the tests take turns on it. Each must leave it as it found it,
//! apart from jobs. After a failure the region is removed, so the next test starts a fresh one.

use std::{
    sync::{Arc, Mutex, MutexGuard, Once, PoisonError},
    thread,
    time::Duration,
};

use anyhow::{bail, ensure};
use nix::libc;

use crate::{Region, counted::CountedNetwork, observer::Observer, wait_until, writers::Writers};

const DEADLINE: Duration = Duration::from_secs(180);
/// The test harness exits with this code if a test has failed.
const EXIT_FAILED: i32 = 101;

static SHARED: Mutex<Option<Fixture>> = Mutex::new(None);

/// A region with whatever watches it. What they have seen is checked after every scenario.
pub struct Fixture {
    pub writers: Option<Writers>,
    pub observer: Option<Observer>,
    pub network: Option<CountedNetwork>,
    /// This runs only before the region is removed, for checks that are too slow to repeat.
    pub final_check: fn(&Region) -> anyhow::Result<()>,
    pub region: Arc<Region>,
}

/// Runs a scenario on the shared region. All tests of a binary must pass the same `start`.
pub fn run_shared(
    start: fn() -> anyhow::Result<Fixture>,
    scenario: impl FnOnce(&Fixture) -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    static REGISTERED: Once = Once::new();
    // SAFETY: the handler is a function of this binary, and it does not call `exit`.
    REGISTERED.call_once(|| assert_eq!(unsafe { libc::atexit(remove_at_exit) }, 0));

    let mut shared = lock_shared();
    let fixture = match shared.take() {
        Some(fixture) => fixture,
        None => run_in_thread(start)?,
    };

    fixture.run(scenario)?;
    *shared = Some(fixture);
    Ok(())
}

/// Runs a scenario on a region of its own, which it may change for good.
pub fn run_alone(
    start: fn() -> anyhow::Result<Fixture>,
    scenario: impl FnOnce(&Fixture) -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    // A small host has no room for two regions.
    let mut shared = lock_shared();
    shared.take().map_or(Ok(()), Fixture::remove)?;

    let fixture = run_in_thread(start)?;
    fixture.run(scenario)?;
    fixture.remove()
}

impl Fixture {
    /// Makes a fixture in which nothing watches the region.
    pub fn new(region: Region) -> Self {
        Self {
            writers: None,
            observer: None,
            network: None,
            final_check: |_| Ok(()),
            region: Arc::new(region),
        }
    }

    fn run(&self, scenario: impl FnOnce(&Self) -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
        let result = run_in_thread(|| {
            self.network.as_ref().map_or(Ok(()), CountedNetwork::enter)?;
            self.region.wait_healthy(DEADLINE)?;

            scenario(self)?;

            self.region.wait_healthy(DEADLINE)?;
            self.check_guarantees()
        });

        result.inspect_err(|error| {
            // It is printed now, because the removal of the region may panic and hide it.
            println!("{error:#}");
            self.region.save_logs();
        })
    }

    fn check_guarantees(&self) -> anyhow::Result<()> {
        if let Some(writers) = &self.writers {
            writers.verify(&self.region)?;
        }

        if let Some(observer) = &self.observer {
            wait_until("the observer has watched the driver", DEADLINE, || {
                Ok((observer.checks() > 100 && !observer.holders().is_empty()).then_some(()))
            })?;
            let violations = observer.violations();
            ensure!(violations.is_empty(), "{}", violations.join("\n"));
        }

        self.network.as_ref().map_or(Ok(()), CountedNetwork::ensure_nothing_sent)
    }

    fn remove(mut self) -> anyhow::Result<()> {
        self.run(|fixture| (fixture.final_check)(&fixture.region))?;

        run_in_thread(|| {
            let network = self.network.take();
            network.as_ref().map_or(Ok(()), CountedNetwork::enter)?;

            // This panics if anything is left of the region.
            drop(self);
            network.as_ref().map_or(Ok(()), CountedNetwork::ensure_nothing_sent)
        })
    }
}

fn lock_shared() -> MutexGuard<'static, Option<Fixture>> {
    // A test that panics has taken the region out, so what it leaves behind is valid.
    SHARED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The thread turns a panic into an error, and keeps the caller out of the region's network.
fn run_in_thread<T: Send>(work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
    let joined = thread::scope(|scope| scope.spawn(work).join());
    joined.unwrap_or_else(|_| bail!("an assertion failed, see above"))
}

/// The test harness has no hook after the last test, and Rust does not drop statics.
extern "C" fn remove_at_exit() {
    // This needs a new thread, because the thread-local values of the main thread are gone.
    let removal = thread::spawn(|| {
        if let Some(fixture) = lock_shared().take() {
            fixture.remove().expect("the shared region passes its final checks");
        }
    });

    if removal.join().is_err() {
        // SAFETY: unlike `exit`, this may be called while the process exits.
        unsafe { libc::_exit(EXIT_FAILED) }
    }
}
