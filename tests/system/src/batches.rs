//! A scenario for batches. The strict region runs it too, because it uses other buckets.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use vp_jobs::{JobId, keys};

use crate::{Region, api, barrier::Barrier, jobs::JOB_LIMIT, wait_until};

/// This is the first item, and is long enough to be split into chunks.
const LONG: &str = "a long one.mkv";
const ODD: &str = "b/-ü+%41 #?&'.mkv";
const NO_VIDEO: &str = "notes.mkv";
const SIDECAR: &str = "notes.txt";
const REPLACED: &str = "replaced.mkv";
const ITEMS: u64 = 4;
const START: [&str; 5] = ["batch", "start", "s3://archive/library/", "--to", "s3://site/library/"];

/// Submits one object through the HTTP API, with a destination and without one.
pub fn check_import(region: &Region) -> anyhow::Result<()> {
    let video = generate_video(1)?.into();
    region.block_on(region.store().put("archive", "single/a b.mkv", video, "video/x-matroska"))?;

    for destination in [Some("s3://site/single/"), None] {
        let mut body = json!({"source": "s3://archive/single/a b.mkv", "metadata": {"id": "7"}});
        if let Some(destination) = destination {
            body["destination"] = destination.into();
        }
        let submitted = api::post(region, "jobs", &body)?;
        let id = submitted["job"].as_str().context("there is no job")?;
        region.wait_job(id, JOB_LIMIT)?;

        let job = region.json(&["jobs", "show", id])?;
        ensure!(job["state"] == "done" && job["metadata"] == body["metadata"], "{job}");
        ensure!((job["outputs"] == json!([])) == destination.is_some(), "{job}");
        region.must_succeed(&["jobs", "delete", id])?;
    }

    region.block_on(region.store().head("site", "single/video.mp4"))?;
    region.block_on(region.store().head("archive", "single/a b.mkv"))?;
    Ok(())
}

/// Runs a batch whose source changes, and then a second one that catches up. `disturb` is called
/// while a task of the first is held.
pub fn check_batch(
    region: &Region,
    disturb: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    put_source(region, LONG, generate_video(20)?)?;
    put_source(region, ODD, generate_video(1)?)?;
    put_source(region, NO_VIDEO, b"This is no video.".into())?;
    put_source(region, SIDECAR, b"This is a sidecar.".into())?;
    put_source(region, REPLACED, generate_video(1)?)?;
    check_estimate(region)?;

    let mut barrier = Barrier::close(region)?;
    let batch = start_batch(region)?;
    wait_until("the video that will be replaced has a plan", JOB_LIMIT, || {
        let key = keys::plan(&JobId::from_batch(&batch, ITEMS - 1));
        Ok(region.block_on(region.store().find(&region.bucket("results"), &key))?)
    })?;
    put_source(region, REPLACED, generate_video(2)?)?;
    let list_sources = || region.block_on(region.store().list("archive", "library/"));
    let sources = list_sources()?;

    barrier.hold(JobId::from_batch(&batch, 0).as_str())?;
    disturb()?;
    barrier.open();

    let status = wait_until_done(region, &batch)?;
    let failures = &status["failures"];
    ensure!(status["done"] == 2 && status["failed"] == 2, "{status}");
    ensure!(status["ignored"] == 1 && status["warned"] == 0, "{status}");
    ensure!(failures[0]["name"] == NO_VIDEO && failures[1]["name"] == REPLACED, "{status}");
    ensure!(failures[1]["reason"].to_string().contains("or replaced"), "{status}");
    ensure!(status["cpu_s"].as_f64() > Some(0.0), "{status}");
    ensure_delivered(region, &[LONG, ODD])?;
    wait_until_no_copy_is_left(region, &batch)?;

    let status = wait_until_done(region, &start_batch(region)?)?;
    ensure!(status["skipped"] == 2 && status["done"] == 1 && status["failed"] == 1, "{status}");
    ensure_delivered(region, &[LONG, ODD, REPLACED])?;
    ensure!(list_sources()? == sources, "a source has changed");
    Ok(())
}

/// Gets an estimate and does not agree to it, so nothing may be delivered.
fn check_estimate(region: &Region) -> anyhow::Result<()> {
    let messages = region.ctl(&[&START[..], &["--recipe", "hls"]].concat())?.stderr;
    for expected in ["less than $0.01", NO_VIDEO, "the answer was not yes"] {
        ensure!(messages.contains(expected), "{messages}");
    }
    ensure!(!messages.contains(LONG), "the excerpt has failed: {messages}");
    ensure_delivered(region, &[])
}

fn generate_video(duration_s: u32) -> anyhow::Result<Vec<u8>> {
    let graph = format!("testsrc2=s=160x90:d={duration_s}[out0];sine=d={duration_s}[out1]");
    let arguments = ["-f", "lavfi", "-i", &graph, "-g", "50", "-f", "matroska", "-"];
    let output = Command::new("ffmpeg").args(arguments).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

fn put_source(region: &Region, name: &str, content: Vec<u8>) -> anyhow::Result<()> {
    let key = format!("library/{name}");
    region.block_on(region.store().put("archive", &key, content.into(), "text/plain"))?;
    Ok(())
}

fn start_batch(region: &Region) -> anyhow::Result<String> {
    let status = region.json(&[&START[..], &["--recipe", "hls", "--yes"]].concat())?;
    Ok(status["batch"].as_str().context("the batch has no id")?.to_owned())
}

fn wait_until_done(region: &Region, batch: &str) -> anyhow::Result<Value> {
    wait_until("the batch is done", JOB_LIMIT, || {
        let status = region.ctl(&["batch", "show", batch])?.json()?;
        ensure!(status["state"] == "done", "{status}");
        Ok(Some(status))
    })
}

/// Checks that exactly these sources have results, and that each result is complete.
fn ensure_delivered(region: &Region, sources: &[&str]) -> anyhow::Result<()> {
    let names = [
        "contact-sheet.jpg",
        "hls-90p.m3u8",
        "hls-90p.m4s",
        "hls-audio-1.m3u8",
        "hls-audio-1.m4s",
        "hls.m3u8",
        "hls.mpd",
        "poster.jpg",
    ];
    let list_keys = |source| names.map(|name| format!("library/{source}/{name}"));
    let expected: BTreeSet<_> = sources.iter().flat_map(list_keys).collect();

    let files = region.block_on(region.store().list("site", "library/"))?;
    let delivered: BTreeSet<_> = files.into_iter().map(|file| remove_hash(&file.key)).collect();
    ensure!(delivered == expected, "{delivered:#?}");
    Ok(())
}

fn remove_hash(key: &str) -> String {
    let is_hash = |part: &str| part.len() == 16 && u64::from_str_radix(part, 16).is_ok();
    key.split('.').filter(|part| !is_hash(part)).collect::<Vec<_>>().join(".")
}

fn wait_until_no_copy_is_left(region: &Region, batch: &str) -> anyhow::Result<()> {
    let bucket = region.bucket("results");
    wait_until("the results bucket has no copy of an output", JOB_LIMIT, || {
        for job in (0..ITEMS).map(|number| JobId::from_batch(batch, number)) {
            for prefix in [keys::staged(&job, ""), keys::output(&job, "hls")] {
                let files = region.block_on(region.store().list(&bucket, &prefix))?;
                ensure!(files.is_empty(), "{files:?}");
            }
        }
        Ok(Some(()))
    })
}
