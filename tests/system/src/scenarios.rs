//! Several scenarios on one region. All of them run, and the failed ones are listed at the end.

use std::{
    env,
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, Instant},
};

use anyhow::bail;

use crate::Region;

pub struct Scenarios<'a> {
    region: &'a Region,
    failed: Vec<String>,
    ran: usize,
}

impl<'a> Scenarios<'a> {
    pub fn on(region: &'a Region) -> Self {
        Self { region, failed: Vec::new(), ran: 0 }
    }

    /// As [`Scenarios::run`], but only in `make test-all` or if `VP_SCENARIO` names it.
    pub fn run_full(&mut self, name: &str, scenario: impl FnOnce(&Region) -> anyhow::Result<()>) {
        if vp_testkit::is_full() || env::var_os("VP_SCENARIO").is_some() {
            self.run(name, scenario);
        }
    }

    /// Runs a scenario as soon as the cluster is healthy. If `VP_SCENARIO` is set, the name must
    /// contain it, or one of its parts between commas.
    pub fn run(&mut self, name: &str, scenario: impl FnOnce(&Region) -> anyhow::Result<()>) {
        let differs = |wanted: String| !wanted.split(',').any(|part| name.contains(part));
        if env::var("VP_SCENARIO").is_ok_and(differs) {
            return;
        }
        self.ran += 1;
        println!("-- {name}");
        let begun = Instant::now();
        let healthy = self.region.wait_healthy(Duration::from_secs(120));
        let result = healthy.and_then(|()| {
            catch_unwind(AssertUnwindSafe(|| scenario(self.region)))
                .unwrap_or_else(|_| bail!("an assertion failed, see above"))
        });
        println!("   {:.1} s", begun.elapsed().as_secs_f32());
        if let Err(error) = result {
            println!("FAILED: {error:#}");
            self.failed.push(format!("{name}: {error:#}"));
        }
    }

    /// Panics if a scenario failed, or if none ran.
    pub fn finish(self) {
        assert!(self.ran > 0, "VP_SCENARIO names no scenario");
        assert!(self.failed.is_empty(), "failed scenarios:\n{}", self.failed.join("\n"));
    }
}
