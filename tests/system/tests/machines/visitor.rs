//! A client that requests the web app all the time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow, ensure};
use vp_system_tests::{Region, get};

const PAUSE: Duration = Duration::from_millis(50);

/// What happened to the requests.
#[derive(Debug, Default)]
pub struct Visit {
    pub requests: u64,
    pub failed: u64,
    pub first_failure: Option<String>,
    /// The longest time without an answer.
    pub longest_gap: Duration,
}

pub struct Visitor {
    stop: Arc<AtomicBool>,
    requests: JoinHandle<Visit>,
}

impl Visitor {
    pub fn begin(region: &Region) -> anyhow::Result<Self> {
        let url = region.env("VP_WEB_URL")?;
        let address = url.split('/').nth(2).context("the web app has an address")?.to_owned();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let requests = thread::spawn(move || {
            let mut visit = Visit::default();
            let mut answered = Instant::now();
            while !stopped.load(Ordering::Relaxed) {
                visit.requests += 1;
                let answer = get(&address, "/");
                visit.longest_gap = visit.longest_gap.max(answered.elapsed());
                if let Err(error) = answer {
                    visit.failed += 1;
                    visit.first_failure.get_or_insert_with(|| format!("{error:#}"));
                } else {
                    answered = Instant::now();
                }
                thread::sleep(PAUSE);
            }
            visit
        });
        Ok(Self { stop, requests })
    }

    pub fn end(self) -> anyhow::Result<Visit> {
        self.stop.store(true, Ordering::Relaxed);
        let visit = self.requests.join().map_err(|_| anyhow!("the visitor panicked"))?;
        println!("   {visit:?}");
        ensure!(visit.requests > 0, "nobody visited the web app");
        Ok(visit)
    }
}
