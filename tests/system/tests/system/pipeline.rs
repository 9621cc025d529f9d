//! Jobs from the upload to the result.

use std::{fs, path::Path, process::Command, time::Instant};

use anyhow::{Context, ensure};
use serde_json::Value;
use vp_jobs::{JobId, Plan};
use vp_system_tests::{
    barrier::Barrier, features, jobs::RECIPE, region::sample, speed::check_limit, topics::Topic,
    wait_until,
};

use crate::{JOB_LIMIT, run_scenario, scaling::DriverLog, seconds};

/// The video and the audio of a file. Every frame is decoded.
fn streams(file: &Path) -> anyhow::Result<[Value; 2]> {
    let mut ffprobe = Command::new("ffprobe");
    ffprobe.args(["-v", "error", "-count_frames", "-show_streams", "-of", "json"]).arg(file);
    let output = ffprobe.output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(errors.is_empty(), "{}: {errors}", file.display());
    let mut found: Value = serde_json::from_slice(&output.stdout)?;
    Ok(serde_json::from_value(found["streams"].take())?)
}

/// `vpctl` stops waiting, and the job continues. Its tasks transcode the bytes that came through
/// Kafka. The result has the frames and the length of the source.
#[test]
#[ignore = "needs a region: run make e2e"]
fn a_job_continues_when_vpctl_stops_waiting() -> anyhow::Result<()> {
    run_scenario(|region| {
        let source = sample("clip-90s.mp4");
        let log = DriverLog::follow(region)?;

        // The timeout includes the upload, and the barrier keeps the job from ending within it.
        let barrier = Barrier::close(region)?;
        let submit = ["submit", "--wait", "--timeout", "10", "--recipe", RECIPE];
        let answer = region.ctl(&[&submit[..], &[&*source.to_string_lossy()]].concat())?;
        ensure!(answer.code == 1 && answer.stderr.contains("the job continues"), "{answer:?}");
        barrier.open();

        let (_, job) = answer.stderr.rsplit_once("jobs show ").context("no job is named")?;
        let job = job.trim_end().trim_end_matches('`');
        let hashes = region.wait_job(job, JOB_LIMIT)?;
        ensure!(hashes.keys().eq(["360p.mp4"]), "{hashes:?}");

        let store = region.store();
        let bucket = region.bucket("results");
        let object = |key: String| region.block_on(store.get(&bucket, &key));
        let plan: Plan = serde_json::from_slice(&object(format!("jobs/{job}/plan.json"))?.0)?;
        ensure!(
            plan.upload()?.block_sha256.len() as u64 == plan.upload()?.block_count(),
            "the video has bypassed Kafka"
        );
        let mut tasks = log.tasks_done()?;
        tasks.retain(|task| task["job"] == job);
        ensure!(
            tasks.len() >= 12 && tasks.iter().all(|task| task["upload_bytes"] == 0),
            "{tasks:?}"
        );
        let copies = Topic { region, name: "video-blocks" }.copies()?;
        ensure!(copies.len() == 3, "segments are only on brokers {copies:?}");

        let result = region.scratch().join("360p.mp4");
        fs::write(&result, object(format!("results/{job}/360p.mp4"))?.0)?;
        let counted = format!("-{job}-{}", fs::metadata(&result)?.len());
        let markers = region.block_on(store.list(&bucket, "output-sizes/"))?;
        ensure!(
            markers.iter().any(|one| one.key.ends_with(&counted)),
            "no quota counts the result"
        );
        let before = streams(&source)?;
        let after = streams(&result)?;
        let length =
            |stream: &Value| stream["duration"].as_str().unwrap_or_default().parse::<f64>();
        for (source, result) in before.iter().zip(&after) {
            // At most one frame of the source.
            ensure!((length(source)? - length(result)?).abs() <= 0.04, "{source} became {result}");
        }
        let [source, _] = before;
        let [video, _] = after;
        ensure!(video["nb_read_frames"] == source["nb_read_frames"], "{source} became {video}");
        let size = (video["width"].as_u64(), video["height"].as_u64());
        ensure!(video["codec_name"] == "h264" && size == (Some(640), Some(360)), "{video}");
        Ok(())
    })
}

#[test]
#[ignore = "needs a region: run make e2e"]
fn vpctl_refuses_an_unknown_recipe_and_reports_a_failed_job() -> anyhow::Result<()> {
    run_scenario(|region| {
        let clip = sample("clip-10s.mp4");
        let clip = clip.to_string_lossy();
        let answer = region.ctl(&["submit", "--wait", "--recipe", "no-such-recipe", &clip])?;
        let refusal = format!("{answer:?}");
        ensure!(answer.code == 64, "{refusal}");
        ensure!(
            refusal.contains("no-such-recipe") && refusal.contains("contact-sheet"),
            "{refusal}"
        );

        // Other clients of S3 learn it from the job.
        let bucket = region.bucket("uploads");
        let key = "other-client/clip.mp4";
        let metadata = [("vp-recipe".to_owned(), "no-such-recipe".to_owned())].into();
        let etag = region.block_on(region.store().upload_file(
            &bucket,
            key,
            Path::new(&*clip),
            "video/mp4",
            &metadata,
            &mut |_| (),
        ))?;
        let job = JobId::from_upload(&bucket, key, &etag, "no-such-recipe");
        let failure = region.wait_job(job.as_str(), JOB_LIMIT).err().context("it is done")?;
        ensure!(failure.to_string().contains("contact-sheet"), "{failure}");

        let no_video = region.scratch().join("no-video.mp4");
        fs::write(&no_video, "This is text.")?;
        let answer = region.ctl(&["submit", "--wait", &no_video.to_string_lossy()])?;
        let job = &answer.json()?[0];
        let reason = job["reason"].as_str().unwrap_or_default();
        ensure!(answer.code == 1 && job["state"] == "failed", "{answer:?}");
        ensure!(reason.contains("not a video"), "{reason}");
        Ok(())
    })
}

/// Two minutes of work on two processors.
const BACKLOG: usize = 100;

/// One owner uploads 100 videos. All are listed soon, and the video of another owner does not wait
/// for them. Then the 100 jobs are cancelled, and the job of the other owner is repeated.
#[test]
#[ignore = "needs a region: run make test-all"]
fn long_an_upload_does_not_wait_for_those_of_another_owner() -> anyhow::Result<()> {
    run_scenario(|region| {
        let clip = sample("carphone_distorted.mp4");
        let store = region.store();
        let bucket = region.bucket("uploads");
        let barrier = Barrier::close(region)?;
        for number in 0..BACKLOG {
            let key = format!("many/{number}/clip.mp4");
            let video = fs::read(&clip)?;
            region.block_on(store.put(&bucket, &key, video.into(), "video/mp4"))?;
        }
        let backlog = || -> anyhow::Result<Vec<Value>> {
            let mut jobs: Vec<Value> =
                serde_json::from_value(region.json(&["jobs", "list", "-n", "1000"])?)?;
            jobs.retain(|job| job["owner"] == "many");
            Ok(jobs)
        };
        let uploaded = Instant::now();
        wait_until("every upload is listed", JOB_LIMIT, || {
            Ok((backlog()?.len() == BACKLOG).then_some(()))
        })?;
        check_limit("100 uploads are listed", uploaded.elapsed(), seconds(30))?;

        let submitted = region.json(&["submit", &clip.to_string_lossy(), "--owner", "one"])?;
        let job = submitted[0]["job"].as_str().context("no job")?;
        let begun = Instant::now();
        wait_until("the job of the other owner is done", JOB_LIMIT, || {
            barrier.admit_one();
            Ok((region.json(&["jobs", "show", job])?["state"] == "done").then_some(()))
        })?;
        check_limit("a job overtakes 100 others", begun.elapsed(), seconds(60))?;
        let hashes = region.wait_job(job, JOB_LIMIT)?;

        for job in backlog()? {
            let cancelled =
                region.ctl(&["jobs", "cancel", job["job"].as_str().unwrap_or_default()])?;
            ensure!(cancelled.code == 0, "{cancelled:?}");
        }
        barrier.open();

        wait_until("the backlog has ended", JOB_LIMIT, || {
            let ended = |job: &Value| job["state"] == "done" || job["state"] == "cancelled";
            Ok(backlog()?.iter().all(ended).then_some(()))
        })?;
        let cancelled = backlog()?.iter().any(|job| job["state"] == "cancelled");
        ensure!(cancelled, "every job was done before it was cancelled");
        let repeated = region.json(&["jobs", "retry", job])?;
        let repeated = region.wait_job(repeated["job"].as_str().context("no job")?, JOB_LIMIT)?;
        ensure!(repeated == hashes, "{hashes:?} became {repeated:?}");
        Ok(())
    })
}

#[test]
#[ignore = "needs a region: run make e2e"]
fn captions_are_turned_on_made_and_turned_off() -> anyhow::Result<()> {
    // The model cannot be downloaded from within the region's network.
    vp_testkit::prepare_captions();
    run_scenario(features::check_captions)
}

#[test]
#[ignore = "needs a region: run make e2e"]
fn vpctl_edits_a_video() -> anyhow::Result<()> {
    run_scenario(features::check_edits)
}
