//! A region is kept when its processes end.

use std::{fs, process::Command, thread, time::Instant};

use anyhow::{Context, ensure};
use serde_json::Value;
use vp_localcloud::process;
use vp_system_tests::{
    Region,
    barrier::Barrier,
    fixture::{Fixture, run_alone},
    jobs::{CLIP, JOB_LIMIT, RECIPE},
    region::sample,
    wait_until,
};

const FUNCTION: &str = "def rows(frame):\n    yield {'mean': frame.pixels.mean()}\n";
const OWN_RECIPE: &str =
    "{summary: Means, outputs: [{name: means.jsonl, kind: rows, function: means}]}";
const SHORT_CLIP: &str = "clip-10s.mp4";

#[test]
#[ignore = "needs a region: run make e2e"]
fn a_region_that_was_killed_during_a_job_finishes_it_with_the_same_bytes() -> anyhow::Result<()> {
    run_alone(start_region, |Fixture { region, .. }| {
        add_possessions(region)?;
        let token = region.json(&["user", "token", &region.record().first_user])?;
        let token = token["token"].as_str().context("there is no token")?;
        let possessions = list_possessions(region)?;
        let finished = region.submit_once(CLIP, RECIPE)?;
        let undisturbed = region.transcode_once(CLIP, RECIPE)?;

        let mut barrier = Barrier::close(region)?;
        let interrupted = region.submit(CLIP, RECIPE)?;
        barrier.hold_midway(&interrupted)?;
        upload_without_event(region)?;
        region.kill_all_processes()?;
        barrier.open();

        region.must_succeed(&["dev", "up"])?;
        let hashes = region.wait_job(&interrupted, JOB_LIMIT)?;
        ensure!(hashes == undisturbed, "{undisturbed:?} became {hashes:?}");
        wait_until("the upload without an event is transcoded too", JOB_LIMIT, || {
            let jobs: Vec<Value> = serde_json::from_value(region.json(&["jobs", "list"])?)?;
            ensure!(jobs.len() == 3 && jobs.iter().all(|job| job["state"] == "done"), "{jobs:?}");
            Ok(Some(()))
        })?;

        let url = format!("{}api/jobs/{finished}/files/360p.mp4", region.env("VP_WEB_URL")?);
        region.must_succeed(&["dev", "stop"])?;
        ensure!(region.env("VP_WEB_URL").is_err(), "a stopped region still prints its addresses");
        let video = download_while_starting(region, token, &url)?;
        ensure!(vp_jobs::hash::digest(&video) == undisturbed["360p.mp4"], "the video has changed");

        let kept = list_possessions(region)?;
        ensure!(kept == possessions, "{possessions:?} became {kept:?}");
        let workers = &region.json(&["explain", "workers"])?["group"];
        ensure!(workers["max"] == 1, "--workers is forgotten: {workers}");
        region.wait_job(&region.submit(SHORT_CLIP, "means")?, JOB_LIMIT).map(drop)
    })
}

fn start_region() -> anyhow::Result<Fixture> {
    Region::up("restart", &["--instances", "processes", "--workers", "1"]).map(Fixture::new)
}

/// Adds an account, a function and a recipe that uses it.
fn add_possessions(region: &Region) -> anyhow::Result<()> {
    region.must_succeed(&["user", "add", "ada"])?;

    let function = region.scratch().join("means");
    fs::create_dir(&function)?;
    fs::write(function.join("function.py"), FUNCTION)?;
    region.must_succeed(&["functions", "add", &function.to_string_lossy()])?;

    let recipe = region.scratch().join("means.yaml");
    fs::write(&recipe, OWN_RECIPE)?;
    region.must_succeed(&["recipes", "add", &recipe.to_string_lossy()])
}

fn list_possessions(region: &Region) -> anyhow::Result<Vec<Value>> {
    ["user", "recipes", "functions"].iter().map(|kind| region.json(&[kind, "list"])).collect()
}

/// The Lambda service turns S3's writes into events, so without it nobody learns of the upload.
fn upload_without_event(region: &Region) -> anyhow::Result<()> {
    region.block_on(process::kill(&region.record().services["lambda"]))?;

    let video = fs::read(sample(SHORT_CLIP))?.into();
    let bucket = region.bucket("uploads");
    region.block_on(region.store().put(&bucket, "late.mp4", video, "video/mp4"))?;
    Ok(())
}

/// Measures the time until a kept video plays, which it does long before Spark runs.
fn download_while_starting(region: &Region, token: &str, url: &str) -> anyhow::Result<Vec<u8>> {
    let started = Instant::now();
    thread::scope(|scope| {
        let up = scope.spawn(|| region.must_succeed(&["dev", "up"]));
        let video = download(token, url);
        println!("a kept video is served after {:.1} s", started.elapsed().as_secs_f32());

        up.join().ok().context("starting the region has panicked")??;
        println!("the region is healthy after {:.1} s", started.elapsed().as_secs_f32());
        video
    })
}

/// Gets a job's video through the web app, as its player does.
fn download(token: &str, url: &str) -> anyhow::Result<Vec<u8>> {
    let arguments = ["--fail", "--location", "--noproxy", "*", "--oauth2-bearer", token, url];
    wait_until("the web app serves the video", JOB_LIMIT, || {
        let output = Command::new("curl").args(arguments).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(Some(output.stdout))
    })
}
