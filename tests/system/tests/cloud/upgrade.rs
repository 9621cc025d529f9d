//! Follows `docs/operating/upgrades.md` from the previous release, which `tests/upgrade/build`
//! makes, to this clone. It leaves out what the changelog says that this upgrade cannot do.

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
use vp_system_tests::broadcasts::{Stream, find_job, make_clip, read_recording, wait_segments};
use vp_system_tests::jobs::{CLIP, JOB_LIMIT, RECIPE};
use vp_system_tests::{
    Region,
    region::{Answer, sample},
    wait_until,
};
use vp_testkit::{processes::variable, repository};

use crate::{CHANGE_LIMIT, Operator, pack_release};

/// An upgrade step with these words excuses the release from a rollback.
const NO_ROLLBACK: &str = "cannot be rolled back";
/// One with these excuses it from continuing a broadcast.
const NO_BROADCASTS: &str = "End all broadcasts";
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
    apply_version: u32,
}

impl<'a> Build<'a> {
    /// Packs a release. It is uploaded here, because a local instance boots the directory that is
    /// named after the id of its image.
    fn prepare(operator: &'a Operator, name: &'a str, sources: &Path) -> Result<Self> {
        let region = &operator.region;
        let directory = operator.directory.join(name);
        fs::create_dir(&directory)?;
        let binaries = sources.join("bin");
        pack_release(&directory, name, sources, &binaries);
        let release = Release::open(&directory)?;

        let deployment = Deployment::new(region.record().names(), region.session());
        region.block_on(deployment.prepare(&mut |_| ()))?;
        let image = region.block_on(deployment.upload(&release, &mut |_| ()))?;

        let image_directory = region.state().join("images").join(&image);
        fs::create_dir(&image_directory)?;
        for part in ["ami/boot", "bin", "build/components", "roles", "pipeline/driver"] {
            let target = sources.join(part);
            symlink(&target, image_directory.join(target.file_name().unwrap()))?;
        }

        Ok(Self { operator, name, binaries, image, apply_version: release.apply_version })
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

    /// Whether the driver runs this build, and has written the job's latest result.
    fn has_claimed(&self, job: &JobId) -> Result<bool> {
        let region = &self.operator.region;
        let driver = region.slot("driver-1")?;
        let Some(instance) = &driver.instance else { return Ok(false) };

        let processes = region.slot_processes(instance, &driver.name);
        let image = processes.first().and_then(|process| variable(process.pid, "VP_IMAGE"));
        let is_this_build = image.is_some_and(|image| image.ends_with(&self.image));
        let claim = read_record(region, &keys::result(job))?;
        Ok(is_this_build && claim["generation"] == driver.generation)
    }

    /// Rolls this build out while a job is half done, which its driver must then take over.
    fn roll_out_during_job(&self) -> Result<JobId> {
        let region = &self.operator.region;
        let started = Instant::now();
        let mut barrier = Barrier::close(region)?;
        let job = self.submit()?;
        barrier.hold_midway(job.as_str())?;

        ensure!(!self.has_claimed(&job)?, "the driver of {} runs already", self.name);

        thread::scope(|scope| {
            let rollout = scope.spawn(|| self.run("up --yes"));
            wait_until("the other driver has claimed the job", CHANGE_LIMIT, || {
                Ok((rollout.is_finished() || self.has_claimed(&job)?).then_some(()))
            })?;
            let finalized = self.answer("finalize --yes");
            barrier.open();

            rollout.join().unwrap()?;
            ensure_refused(&finalized, "not rolled out completely")
        })?;

        ensure!(self.operator.of_instances("image") == [self.image.as_str()]);
        let hashes = region.wait_job(job.as_str(), JOB_LIMIT)?;
        // Each release has encoded a part of the video, and their settings may differ.
        let own_hashes = region.transcode_once(CLIP, RECIPE)?;
        ensure!(hashes.keys().eq(own_hashes.keys()), "the outputs differ");
        self.ensure_readable(&job)?;
        println!("-- rolled to {} in {:.0?}", self.name, started.elapsed());
        Ok(job)
    }

    /// Checks that this build's `vpctl` and the running web app show a job as done.
    fn ensure_readable(&self, job: &JobId) -> Result<()> {
        let region = &self.operator.region;
        let listed = self.run(&format!("shell vpctl -o json jobs show {job}"))?;
        ensure!(listed["state"] == "done", "{listed}");

        let token = region.json(&["user", "token", "admin"])?;
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--oauth2-bearer", token["token"].as_str().context("no token")?]);
        curl.arg(format!("{}/api/jobs/{job}", region.env("VP_WEB_URL")?.trim_end_matches('/')));
        let shown: Value = serde_json::from_str(&region.run_client(&mut curl)?)?;
        ensure!(shown["state"] == "done", "{shown}");
        Ok(())
    }
}

/// Whether the changelog has these words in its section on what is not released yet.
fn has_upgrade_step(words: &str) -> Result<bool> {
    let changelog = fs::read_to_string(repository().join("CHANGELOG.md"))?;
    let unreleased = changelog.split("\n## ").find(|section| section.starts_with("Unreleased"));
    let unwrapped = Vec::from_iter(unreleased.unwrap_or_default().split_whitespace()).join(" ");
    Ok(unwrapped.contains(words))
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
        wait_segments(region, &job, 1)?;

        steps()?;

        let shown = wait_segments(region, &job, 0)?;
        wait_segments(region, &job, shown + 1)?;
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

/// Rolls the new build out, and if it allows that, back and out again.
fn upgrade(old: &Build, new: &Build) -> Result<()> {
    let job = new.roll_out_during_job()?;
    if has_upgrade_step(NO_ROLLBACK)? {
        return Ok(());
    }

    let newer_job = old.roll_out_during_job()?;
    old.ensure_readable(&job)?;
    new.roll_out_during_job()?;
    new.ensure_readable(&newer_job)
}

/// After this, a release with a lower apply version is refused.
fn finalize(old: &Build, new: &Build) -> Result<()> {
    let region = &new.operator.region;
    let is_version_new = new.apply_version > old.apply_version;
    if is_version_new {
        ensure_refused(&new.answer("finalize"), "nothing has changed")?;
    }

    let finalized = new.run("finalize --yes")?;
    ensure!(finalized["apply_version"] == new.apply_version, "{finalized}");
    ensure!(new.run("finalize")? == finalized, "it cannot be repeated");

    if is_version_new {
        ensure_refused(&old.answer("up --yes"), "cannot read")?;
        for group in vp_deploy::GROUPS {
            ensure_refused(&region.ctl(&["resize", group, "--undo"])?, "cannot read")?;
        }
    }
    Ok(())
}

fn follow_runbook(operator: &Operator) -> Result<()> {
    let region = &operator.region;
    symlink(sample(CLIP), operator.directory.join(CLIP))?;
    let old = Build::prepare(operator, "old", &vp_testkit::build().join("previous-release"))?;
    let new = Build::prepare(operator, "new", repository())?;
    old.run("up --yes")?;
    operator.share_certificate();
    region.transcode_once(CLIP, RECIPE)?;
    let volumes = region.volumes()?;

    if has_upgrade_step(NO_BROADCASTS)? {
        upgrade(&old, &new)?;
    } else {
        run_during_broadcast(region, || upgrade(&old, &new))?;
    }

    let instances = operator.of_instances("id");
    finalize(&old, &new)?;
    region.wait_healthy(CHANGE_LIMIT)?;
    ensure!(new.run("diff")?["changes"] == json!([]));
    ensure!(operator.of_instances("id") == instances && region.volumes()? == volumes);
    ensure!(!has_event(region, "diverged")?, "the builds have computed different states");

    // The buckets outlive the cluster, and so does the refusal of a release that is too old.
    operator.down();
    let deployment = Deployment::new(region.record().names(), region.session());
    ensure!(region.block_on(deployment.read_apply_version())? == Some(new.apply_version));
    region.block_on(deployment.record_apply_version(new.apply_version + 1))?;
    ensure_refused(&new.answer("up --yes"), "cannot read")?;
    ensure!(operator.paid_for() == [0; 4]);
    Ok(())
}

#[test]
#[ignore = "needs a region and the previous release: run make test-all SUITES=upgrade"]
fn an_upgrade_loses_nothing_and_can_be_rolled_back_until_it_is_finalized() {
    let operator = Operator::new(false);
    // The worker stays, because the test compares the instances before and after a refusal.
    operator.configure("workers: {min: 1, max: 1}");
    let config = operator.directory.join("config.yaml");
    fs::write(&config, fs::read_to_string(&config).unwrap() + "live: true\n").unwrap();

    // A panic makes the region save its logs.
    follow_runbook(&operator).unwrap();
}
