//! A function runs on a live stream while parts of the cluster fail (docs/internals/live.md).

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Child;

use anyhow::{Context, ensure};
use serde::Deserialize;
use vp_common::clock::unix_ms;
use vp_jobs::{JobId, keys};
use vp_system_tests::broadcasts::{Stream, find_job, make_clip, read_recording};
use vp_system_tests::{Region, wait_until};

use crate::failures::wait_for_busy_worker;
use crate::live::{WITH_AUDIO, kill};
use crate::{JOB_LIMIT, WORKERS, run_scenario, seconds};

/// No two attempts of a task yield the same rows, so a follower would show which one it has read.
const FUNCTION: &str = "
import random

def rows(frame):
    yield {'number': random.random()}
";
const RECIPE: &str = "
summary: Random numbers
outputs:
  - {name: numbers.jsonl, kind: rows, function: dice}
";
const FRAME_RATE: f64 = 25.0;
/// The follower must get this many new rows after each failure. They are three segments' worth.
const PROGRESS_ROWS: usize = 150;
/// The number that a frame shows starts again after so many frames.
const COUNTER_PERIOD: usize = 101;
/// x264 sends a frame before up to three B-frames that precede it, so a cut can leave those out.
const MAX_REORDERED_FRAMES: usize = 3;

/// The row of a gap has other fields, so it cannot be read as this.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    time_s: f64,
    unix_ms: u64,
    number: f64,
}

/// `vpctl jobs rows --follow`, which appends to a file. Dropping it sends SIGKILL.
struct Follower {
    child: Child,
    path: PathBuf,
}

impl Follower {
    /// Continues after the bytes that the file has.
    fn start(region: &Region, job: &JobId, path: &Path) -> anyhow::Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        let cursor = file.metadata()?.len().to_string();
        let arguments = ["jobs", "rows", job.as_str(), "--follow", "--after", &cursor];
        let child = region.command(&arguments).stdout(file).spawn()?;
        Ok(Self { child, path: path.to_owned() })
    }

    fn count_rows(&self) -> anyhow::Result<usize> {
        Ok(fs::read_to_string(&self.path)?.matches('\n').count())
    }

    fn wait_for_new_rows(&self) -> anyhow::Result<()> {
        let wanted = self.count_rows()? + PROGRESS_ROWS;
        wait_until("the follower gets new rows", seconds(150), || {
            let count = self.count_rows()?;
            ensure!(count >= wanted, "it has {count} of {wanted}");
            Ok(Some(()))
        })
    }

    /// Waits until it has ended by itself, and returns the content of its file.
    fn finish(mut self) -> anyhow::Result<Vec<u8>> {
        let status =
            wait_until("the follower has ended", JOB_LIMIT, || Ok(self.child.try_wait()?))?;
        ensure!(status.success(), "the follower has ended with {status}");
        Ok(fs::read(&self.path)?)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn add_recipe(region: &Region) -> anyhow::Result<()> {
    let directory = region.scratch().join("dice");
    fs::create_dir_all(&directory)?;
    fs::write(directory.join("function.py"), FUNCTION)?;
    region.must_succeed(&["functions", "add", &directory.to_string_lossy()])?;

    let recipe = region.scratch().join("dice.yaml");
    fs::write(&recipe, RECIPE)?;
    region.must_succeed(&["recipes", "add", &recipe.to_string_lossy()])
}

/// Expects one row for each frame that was sent, with a wall-clock time since `started_unix_ms`.
/// `frames` has the numbers that they show.
fn check_rows(lines: &[u8], frames: &[i32], started_unix_ms: u64) -> anyhow::Result<()> {
    let lines: Vec<&str> = str::from_utf8(lines)?.lines().collect();
    let period_unix_ms = started_unix_ms..unix_ms();

    ensure!(lines.len() == frames.len(), "{} frames have {} rows", frames.len(), lines.len());

    let mut previous_number = None;
    for (index, line) in lines.iter().enumerate() {
        let row: Row = serde_json::from_str(line).with_context(|| format!("in {line}"))?;
        let position = (row.time_s * FRAME_RATE).round() as usize;
        let is_at_cut = index + MAX_REORDERED_FRAMES >= lines.len();
        ensure!(position == index || is_at_cut, "row {index} of {} is {row:?}", lines.len());
        ensure!((position % COUNTER_PERIOD) as i32 == frames[index], "{row:?} has another frame");
        ensure!(period_unix_ms.contains(&row.unix_ms), "{row:?} is not in {period_unix_ms:?}");
        ensure!(previous_number != Some(row.number), "{row:?} is not random");
        previous_number = Some(row.number);
    }
    Ok(())
}

#[test]
#[ignore = "needs a region: run make e2e"]
fn followed_rows_equal_the_file_after_a_killed_worker_driver_and_follower() -> anyhow::Result<()> {
    // NumPy cannot be downloaded from within the region's network.
    vp_testkit::prepare_numpy();
    run_scenario(|region| {
        add_recipe(region)?;
        let stream = Stream::create_with(region, "Dice", &["--recipe", "dice"])?;
        let clip = make_clip(region, "counter.mp4", WITH_AUDIO)?;
        let path = region.scratch().join("followed.jsonl");

        let started_unix_ms = unix_ms();
        let mut publisher = stream.send(&clip, "rtmp")?;
        let job = find_job(region, stream.name)?;
        let follower = Follower::start(region, &job, &path)?;
        follower.wait_for_new_rows()?;

        let worker = wait_for_busy_worker(region)?;
        region.kill_instance(&worker)?;
        region.wait_dead(&worker)?;
        follower.wait_for_new_rows()?;

        // A follower can die in the middle of a write, which leaves a part of a row.
        drop(follower);
        let file = File::options().write(true).open(&path)?;
        file.set_len(file.metadata()?.len() - 10)?;
        let follower = Follower::start(region, &job, &path)?;
        follower.wait_for_new_rows()?;

        kill(region, "driver-1")?;
        follower.wait_for_new_rows()?;
        ensure!(publisher.runs(), "the rows have arrived only after the broadcast");

        // This ends the broadcast without the wait for a publisher that might reconnect.
        region.must_succeed(&["streams", "delete", stream.name])?;
        let followed = follower.finish()?;

        let frames = read_recording(region, &job)?.concat();
        let key = keys::output(&job, "numbers.jsonl");
        let (published, _) =
            region.block_on(region.store().get(&region.bucket("results"), &key))?;
        ensure!(
            published == followed,
            "the {} followed bytes differ from the {} of the file",
            followed.len(),
            published.len()
        );
        check_rows(&followed, &frames, started_unix_ms)?;

        region.must_succeed(&["recipes", "remove", "dice"])?;
        region.must_succeed(&["functions", "remove", "dice"])?;
        region.wait_size("workers", WORKERS, seconds(150))
    })
}
