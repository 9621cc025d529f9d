//! The canary is a small transcode that needs no input, so only the machine can make it fail.

use std::cell::Cell;
use std::time::{Duration, Instant};

use vp_jobs::keys;
use vp_jobs::tasks::Outcome;
use vp_media::model::limits::Limits;

use crate::activity::{Activity, Meter};
use crate::failure::Failure;
use crate::tools::{Position, Tools};
use crate::transcoder::Transcoder;

const OPTIONS: [[&str; 2]; 7] = [
    ["-f", "lavfi"],
    ["-i", "testsrc2=size=320x180:rate=25:duration=2"],
    ["-f", "lavfi"],
    ["-i", "sine=duration=2"],
    ["-threads", "1"],
    ["-c:v", "libx264"],
    ["-c:a", "aac"],
];
const OUTPUT: &str = "canary.mp4";
const FRAMES: u64 = 50;
/// The canary crawls if it runs for less than a fifth of the time in which nothing hinders it. That
/// share does not depend on the processor's speed.
const MAX_SLOWDOWN: u32 = 5;
/// Less time says too little about the share.
const MIN_OBSERVED: Duration = Duration::from_millis(1500);
/// This only ends an ffmpeg that spins, because the canary takes 0.5 s on a Xeon at 2.0 GHz.
const MAX_CPU: Duration = Duration::from_secs(30);

/// Single requests fail on any machine, so the store is tried for this long.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);
const STORE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A task is suspiciously slow if it uses less than [`MIN_CPU_PER_WINDOW`] in this time.
const WINDOW: Duration = Duration::from_secs(16);
const MIN_CPU_PER_WINDOW: Duration = Duration::from_secs(4);

impl Transcoder {
    /// Checks that this machine can transcode at a usable speed, and reach the store.
    pub async fn run_canary(&self) -> Outcome {
        let started_at = Instant::now();
        let result = tokio::try_join!(transcode(), self.reach_store());

        let outcome = result.map_or_else(Failure::into_outcome, |_| Outcome::default());
        Outcome { spent_s: started_at.elapsed().as_secs_f64(), ..outcome }
    }

    async fn reach_store(&self) -> Result<(), Failure> {
        // Workers may list the markers of open jobs, and none has this name.
        let prefix = format!("{}canary", keys::OPEN);
        let retry = async {
            while self.store.list(&prefix).await.is_err() {
                tokio::time::sleep(STORE_RETRY_INTERVAL).await;
            }
        };
        tokio::time::timeout(STORE_TIMEOUT, retry)
            .await
            .map_err(|_| Failure::Interrupted("the worker cannot reach S3".to_owned()))
    }
}

async fn transcode() -> Result<(), Failure> {
    let tools = Tools::new(Limits::default())?;
    let arguments = OPTIONS.into_iter().flatten().chain([OUTPUT]).map(str::to_owned).collect();
    let position = Cell::<Position>::default();

    tokio::select! {
        exit = tools.run_ffmpeg_unchecked(arguments, &position) => exit?.check()?,
        () = wait_until_starved(&tools) => {
            return Err(Failure::Hung("ffmpeg hangs or crawls on this worker.".to_owned()));
        }
    }

    let frames = position.get().frames;
    if frames != FRAMES {
        return Err(Failure::Broken(format!("ffmpeg has written {frames} of {FRAMES} frames")));
    }
    Ok(())
}

/// Returns only if the canary does not get its CPU, or does not end.
async fn wait_until_starved(tools: &Tools) {
    let mut meter = Meter::default();
    let mut total = Activity::default();
    while !is_starved(total) && total.cpu < MAX_CPU {
        total.add(meter.sample(tools.list_pids()).await);
    }
}

fn is_starved(total: Activity) -> bool {
    total.unhindered >= MIN_OBSERVED && total.cpu * MAX_SLOWDOWN < total.unhindered
}

/// Returns only if a task's processes crawl, and two canaries beside them do too.
///
/// The driver cannot find that out, because its canary needs a core that such tasks never free.
pub async fn wait_for_crawl(task: &Tools) -> Failure {
    let mut meter = Meter::default();
    loop {
        if measure(task, &mut meter, WINDOW).await.cpu < MIN_CPU_PER_WINDOW
            && let Err(Failure::Hung(_)) = Box::pin(transcode()).await
            && let Err(failure @ Failure::Hung(_)) = Box::pin(transcode()).await
        {
            return failure;
        }
    }
}

/// Follows the processes until they have had this much time of their own.
async fn measure(tools: &Tools, meter: &mut Meter, own_time: Duration) -> Activity {
    let mut total = Activity::default();
    while total.own_time() < own_time {
        total.add(meter.sample(tools.list_pids()).await);
    }
    total
}
