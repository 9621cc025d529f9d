//! A scenario for functions. The strict region runs it too, because its workers have the image's
//! Python, systemd's sandbox and IAM.

use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::Value;
use vp_jobs::{hash, keys};

use crate::jobs::{Hashes, JOB_LIMIT};
use crate::{Region, barrier::Barrier};

const FRAMES: usize = 1000;
const WORKING: &str = "
FRAMES_AFTER = 1

def rows(frame):
    yield {'means': [other.pixels.mean() for other in [frame, *frame.after]]}

def transform(frame):
    return 255 - frame.pixels
";
const FAILING: &str = "
def rows(frame):
    return None

def check_time(frame):
    if frame.time_s == 17:
        raise ValueError('no such face')

def transform(frame):
    check_time(frame)
    return frame.pixels
";
const RECIPE: &str = "
summary: Inverted
transform: invert
outputs:
  - {name: video.mp4, kind: transcode}
  - {name: poster.jpg, kind: poster}
  - {name: means.jsonl, kind: rows, function: invert}
";

/// Runs a job twice, and expects the same outputs. While the second is half done, `disturb` is
/// called, and the function is replaced by one that fails.
pub fn check_function(
    region: &Region,
    disturb: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let video = generate_video(region)?;
    set_function(region, WORKING)?;
    let recipe = region.scratch().join("inverted.yaml");
    fs::write(&recipe, RECIPE)?;
    region.must_succeed(&["recipes", "add", &recipe.to_string_lossy()])?;
    let undisturbed = region.wait_job(&submit(region, &video)?, JOB_LIMIT)?;
    check_batch(region, &video, &undisturbed)?;

    let mut barrier = Barrier::close(region)?;
    let job = submit(region, &video)?;
    barrier.hold_midway(&job)?;
    set_function(region, FAILING)?;
    disturb()?;
    barrier.open();

    let hashes = region.wait_job(&job, JOB_LIMIT)?;
    ensure!(hashes.len() == 3 && hashes == undisturbed, "{undisturbed:?} became {hashes:?}");
    ensure_one_row_per_frame(region, &job)?;
    check_exception(region, &submit(region, &video)?)?;

    region.must_succeed(&["recipes", "remove", "inverted"])?;
    region.must_succeed(&["functions", "remove", "invert"])
}

fn generate_video(region: &Region) -> anyhow::Result<String> {
    let path = region.scratch().join("pattern.mp4").display().to_string();
    let mut ffmpeg = Command::new("ffmpeg");
    ffmpeg.args(["-y", "-f", "lavfi", "-i", "testsrc2=s=160x90", "-g", "50"]);
    let output = ffmpeg.args(["-frames:v", &FRAMES.to_string(), &path]).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(path)
}

fn set_function(region: &Region, code: &str) -> anyhow::Result<()> {
    let directory = region.scratch().join("invert");
    fs::create_dir_all(&directory)?;
    fs::write(directory.join("function.py"), code)?;
    region.must_succeed(&["functions", "add", &directory.to_string_lossy(), "--replace"])
}

fn submit(region: &Region, video: &str) -> anyhow::Result<String> {
    let submitted = region.json(&["submit", video, "--recipe", "inverted"])?;
    Ok(submitted[0]["job"].as_str().context("nothing was submitted")?.to_owned())
}

/// Gets an estimate, and expects a batch to deliver what an upload of the same video has produced.
fn check_batch(region: &Region, video: &str, expected: &Hashes) -> anyhow::Result<()> {
    let store = region.store();
    region.block_on(store.put("archive", "pattern/a.mp4", fs::read(video)?.into(), "video/mp4"))?;
    let start = ["batch", "start", "s3://archive/pattern/", "--to", "s3://site/pattern/"];
    let run =
        |options: &[&str]| region.json(&[&start[..], &["--recipe", "inverted"], options].concat());

    let estimate = run(&["--dry-run"])?;
    ensure!(
        estimate["failures"][0].is_null() && estimate["cpu_s"].as_f64() > Some(0.0),
        "{estimate}"
    );
    let status = run(&["--yes", "--wait"])?;
    ensure!(status["done"] == 1, "{status}");
    println!("CPU time: {} s estimated, {} s used", estimate["cpu_s"], status["cpu_s"]);

    for (name, sha256) in expected {
        let (content, _) = region.block_on(store.get("site", &format!("pattern/a.mp4/{name}")))?;
        ensure!(hash::digest(&content) == *sha256, "the batch has delivered another {name}");
    }
    Ok(())
}

fn ensure_one_row_per_frame(region: &Region, job: &str) -> anyhow::Result<()> {
    let key = keys::output(&job.parse()?, "means.jsonl");
    let (lines, _) = region.block_on(region.store().get(&region.bucket("results"), &key))?;
    let rows: Vec<Value> =
        serde_json::Deserializer::from_slice(&lines).into_iter().collect::<Result<_, _>>()?;

    ensure!(rows.len() == FRAMES, "there are {} rows", rows.len());
    for pair in rows.windows(2) {
        ensure!(pair[0]["means"][1] == pair[1]["means"][0], "these are no neighbours: {pair:?}");
    }
    Ok(())
}

fn check_exception(region: &Region, job: &str) -> anyhow::Result<()> {
    ensure!(region.wait_job(job, JOB_LIMIT).is_err(), "the job is done");
    let shown = region.ctl(&["jobs", "show", job])?.json()?;
    let reason = shown["reason"].as_str().unwrap_or_default();
    ensure!(reason.contains("ValueError: no such face") && reason.contains("17.000 s"), "{shown}");

    let prefix = keys::output(&job.parse()?, "");
    let published = region.block_on(region.store().list(&region.bucket("results"), &prefix))?;
    ensure!(published.is_empty(), "{published:?}");
    region.wait_archived(&["--job", job], "in check_time")
}
