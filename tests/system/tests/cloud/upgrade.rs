//! Follows `docs/operating/upgrades.md` between two real builds: this clone, and the one that
//! `tests/upgrade/build` makes, which has a new Raft command and a new field in the job records.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use vp_deploy::{Deployment, Release};
use vp_jobs::{JobId, keys};
use vp_system_tests::barrier::Barrier;
use vp_system_tests::broadcasts::{Stream, count, find_job, make_clip, read_recording, wait_live};
use vp_system_tests::jobs::{CLIP, JOB_LIMIT, RECIPE};
use vp_system_tests::{
    Region,
    region::{Answer, sample},
    wait_until,
};
use vp_testkit::repository;

use crate::{CHANGE_LIMIT, Operator, pack_release};

/// The next release writes this field into `submitted.json` and `result.json`.
const NEW_FIELD: &str = "written_by";
/// The next release's Raft command records an event of this kind.
const NEW_EVENT: &str = "greeted";
/// Without B-frames, a connection can end after any frame.
const BROADCAST_CLIP: &str = "-f lavfi -i sine=r=8000 -t 900 -s 160x90 -g 100 -bf 0";
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// One version of vp, which the operator deploys with that version's `vpctl`.
struct Build<'a> {
    operator: &'a Operator,
    /// The release's directory, within that of the operator.
    name: &'a str,
    binaries: PathBuf,
    image: String,
    has_new_field: bool,
}

impl<'a> Build<'a> {
    /// Packs a release. It is uploaded here, because a local instance boots the directory that is
    /// named after the id of its image.
    fn prepare(operator: &'a Operator, name: &'a str, sources: &Path) -> Result<Self> {
        let region = &operator.region;
        let directory = operator.directory.join(name);
        fs::create_dir(&directory)?;
        let binaries = sources.join("bin");
        pack_release(&directory, name, &binaries);

        let deployment = Deployment::new(region.record().names(), region.session());
        region.block_on(deployment.prepare(&mut |_| ()))?;
        let image = region.block_on(deployment.upload(&Release::open(&directory)?, &mut |_| ()))?;

        let image_directory = region.state().join("images").join(&image);
        fs::create_dir(&image_directory)?;
        for part in ["ami/boot", "bin", "roles", "pipeline/driver"] {
            let target = sources.join(part);
            symlink(&target, image_directory.join(target.file_name().unwrap()))?;
        }

        Ok(Self { operator, name, binaries, image, has_new_field: sources != repository() })
    }

    fn answer(&self, arguments: &str) -> Answer {
        let mut vpctl = Command::new(self.binaries.join("vpctl"));
        vpctl.env("PATH", format!("{}:/usr/bin", self.binaries.display()));
        self.operator.answer_with(vpctl, &["--release", self.name], arguments, "")
    }

    fn run(&self, arguments: &str) -> Result<Value> {
        let answer = self.answer(arguments);
        ensure!(answer.code == 0, "{arguments}: {answer:?}");
        answer.json()
    }

    /// Submits a video with this build's `vpctl`, whichever build the cluster runs.
    fn submit(&self) -> Result<JobId> {
        let command = format!("shell vpctl -o json submit {CLIP} --recipe {RECIPE} --owner admin");
        Ok(serde_json::from_value(self.run(&command)?[0]["job"].take())?)
    }

    /// Rolls this build out while a job is half done, which its driver must then take over.
    fn roll_out_during_job(&self) -> Result<JobId> {
        let region = &self.operator.region;
        let started = Instant::now();
        let mut barrier = Barrier::close(region)?;
        let job = self.submit()?;
        barrier.hold_midway(job.as_str())?;

        let is_taken_over = || -> Result<bool> {
            let claim = read_record(region, &keys::result(&job))?;
            Ok(claim.get(NEW_FIELD).is_some() == self.has_new_field)
        };
        ensure!(!is_taken_over()?, "the driver of {} runs already", self.name);

        thread::scope(|scope| {
            let rollout = scope.spawn(|| self.run("up --yes"));
            wait_until("the other driver has claimed the job", CHANGE_LIMIT, || {
                Ok((rollout.is_finished() || is_taken_over()?).then_some(()))
            })?;
            let finalized = self.answer("finalize --yes");
            barrier.open();

            rollout.join().unwrap()?;
            ensure_refused(&finalized, "not rolled out completely")
        })?;

        ensure!(self.operator.of_instances("image") == [self.image.as_str()]);
        let hashes = region.wait_job(job.as_str(), JOB_LIMIT)?;
        ensure!(hashes == region.transcode_once(CLIP, RECIPE)?, "the outputs differ");
        let closed = read_record(region, &keys::closed(&job))?;
        ensure!(closed.get(NEW_FIELD).is_some() == self.has_new_field, "{closed}");
        println!("-- rolled to {} in {:.0?}", self.name, started.elapsed());
        Ok(job)
    }
}

fn read_record(region: &Region, key: &str) -> Result<Value> {
    let record = region.block_on(region.store().read(&region.bucket("results"), key))?;
    record.with_context(|| format!("there is no {key}"))
}

fn ensure_refused(answer: &Answer, reason: &str) -> Result<()> {
    ensure!(answer.code != 0 && answer.stderr.contains(reason), "{answer:?}");
    Ok(())
}

fn has_event(region: &Region, kind: &str) -> Result<bool> {
    let events = region.ctl(&["events"])?;
    ensure!(events.code == 0, "{events:?}");
    Ok(events.stdout.contains(kind))
}

/// Publishes until the sender of `stop` is dropped, and reconnects as OBS does. Each connection
/// begins with frame 0.
fn publish(stream: &Stream, clip: &Path, stop: &Receiver<()>) -> Result<()> {
    let mut publisher = stream.send(clip, "rtmp")?;
    while stop.recv_timeout(RECONNECT_DELAY) == Err(RecvTimeoutError::Timeout) {
        if !publisher.runs() {
            publisher = stream.send(clip, "rtmp")?;
        }
    }
    Ok(())
}

/// Runs `steps` during one broadcast, and checks its recording.
fn run_during_broadcast(region: &Region, steps: impl FnOnce() -> Result<()>) -> Result<()> {
    region.must_succeed(&["user", "add", &region.record().first_user])?;
    let stream = &Stream::create(region, "Lecture")?;
    let clip = make_clip(region, "counter.mp4", BROADCAST_CLIP)?;
    let job = thread::scope(|scope| {
        let (_keep_publishing, stop) = mpsc::channel();
        scope.spawn(move || publish(stream, &clip, &stop).unwrap());
        let job = find_job(region, stream.name)?;
        wait_live(region, &job, |live| count(live) > 0)?;

        steps()?;

        let shown = count(&wait_live(region, &job, |_| true)?);
        wait_live(region, &job, |live| count(live) > shown)?;
        ensure!(find_job(region, stream.name)? == job, "the broadcast did not continue");
        Ok(job)
    })?;
    stream.wait_notice("The publisher has disconnected", JOB_LIMIT)?;
    region.must_succeed(&["streams", "delete", stream.name])?;

    let runs = read_recording(region, &job)?;
    println!("-- frames of each connection: {:?}", Vec::from_iter(runs.iter().map(Vec::len)));
    ensure!(runs.len() > 1 && runs.iter().all(|run| run[0] == 0), "frames are missing");
    // This reason is stored with a connection's last frames, so live ingest has not dropped them.
    let closed = read_record(region, &keys::closed(&job))?;
    ensure!(closed["reason"].to_string().contains("for maintenance"), "{}", closed["reason"]);
    Ok(())
}

/// Checks that `vpctl` and the web app of this clone show a job as done.
fn ensure_readable(region: &Region, job: &JobId) -> Result<()> {
    region.wait_job(job.as_str(), JOB_LIMIT)?;

    let token = region.json(&["user", "token", "admin"])?;
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--oauth2-bearer", token["token"].as_str().context("no token")?]);
    curl.arg(format!("{}/api/jobs/{job}", region.env("VP_WEB_URL")?.trim_end_matches('/')));
    let shown: Value = serde_json::from_str(&region.run_client(&mut curl)?)?;
    ensure!(shown["state"] == "done", "{shown}");
    Ok(())
}

fn follow_runbook(operator: &Operator) -> Result<()> {
    let region = &operator.region;
    symlink(sample(CLIP), operator.directory.join(CLIP))?;
    let old = Build::prepare(operator, "old", repository())?;
    let new = Build::prepare(operator, "new", &vp_testkit::build().join("next-release"))?;
    old.run("up --yes")?;
    operator.share_certificate();
    region.transcode_once(CLIP, RECIPE)?;
    let volumes = region.volumes()?;

    run_during_broadcast(region, || {
        let newer_job = new.roll_out_during_job()?;
        old.roll_out_during_job()?;
        ensure!(read_record(region, &keys::submitted(&newer_job))?.get(NEW_FIELD).is_some());
        ensure_readable(region, &newer_job)?;
        new.roll_out_during_job()?;

        ensure_refused(&new.answer("finalize"), "nothing has changed")?;
        ensure!(!has_event(region, NEW_EVENT)?, "the new command was applied too early");
        ensure!(new.run("finalize --yes")? == new.run("finalize")?, "it cannot be repeated");
        wait_until("the new command is applied", CHANGE_LIMIT, || {
            Ok(has_event(region, NEW_EVENT)?.then_some(()))
        })
    })?;

    let instances = operator.of_instances("id");
    ensure_refused(&old.answer("up --yes"), "cannot read")?;
    for group in vp_deploy::GROUPS {
        ensure_refused(&region.ctl(&["resize", group, "--undo"])?, "cannot read")?;
    }
    region.wait_healthy(CHANGE_LIMIT)?;
    ensure!(new.run("diff")?["changes"] == json!([]));
    ensure!(operator.of_instances("id") == instances && region.volumes()? == volumes);
    ensure!(!has_event(region, "diverged")?, "the builds have computed different states");

    operator.down();
    ensure_refused(&old.answer("up --yes"), "cannot read")?;
    ensure!(operator.paid_for() == [0; 4]);
    Ok(())
}

#[test]
#[ignore = "needs a region and a second build: run make test-all SUITES=upgrade"]
fn an_upgrade_loses_nothing_and_can_be_rolled_back_until_it_is_finalized() {
    let operator = Operator::new(false);
    // The worker stays, because the test compares the instances before and after a refusal.
    operator.configure("workers: {min: 1, max: 1}");
    let config = operator.directory.join("config.yaml");
    fs::write(&config, fs::read_to_string(&config).unwrap() + "live: true\n").unwrap();

    // A panic makes the region save its logs.
    follow_runbook(&operator).unwrap();
}
