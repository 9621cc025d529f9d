//! Workers follow the work, and groups change their size and their instance type. Each scenario
//! leaves as many nodes as it has found.

use std::{collections::BTreeSet, fs, path::PathBuf, thread, time::Duration};

use anyhow::{Context, ensure};
use serde_json::Value;
use vp_system_tests::{
    Region,
    barrier::Barrier,
    fixture::{Fixture, run_alone},
    get,
    jobs::{CLIP, RECIPE},
    topics::delete_records,
    wait_until,
};

use crate::{
    CORE, INSTANCE_TYPE, JOB_LIMIT, WORKERS, operations::wait_members, run_scenario, seconds,
    start_region,
};

/// Enough for nodes to start or to leave on busy processors.
const LIMIT: Duration = Duration::from_secs(120);
const BURST: usize = 20;

/// What the driver logs from now on.
pub struct DriverLog {
    path: PathBuf,
    from: usize,
}

impl DriverLog {
    pub fn follow(region: &Region) -> anyhow::Result<Self> {
        let root = region.instance_root(&region.holder("driver-1")?);
        let path = root.join("slots/driver-1/log/driver-1.log");
        Ok(Self { from: fs::read(&path)?.len(), path })
    }

    fn text(&self) -> anyhow::Result<String> {
        let log = fs::read(&self.path)?;
        Ok(String::from_utf8_lossy(log.get(self.from..).context("the log was rotated")?)
            .into_owned())
    }

    /// The lines about finished tasks.
    pub fn tasks_done(&self) -> anyhow::Result<Vec<Value>> {
        let text = self.text()?;
        let records = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        Ok(records.filter(|record| record["message"] == "task done").collect())
    }

    /// Spark repeats a task without telling the driver, so the lines of both count.
    fn ensure_each_task_ran_once(&self) -> anyhow::Result<()> {
        for line in self.text()?.lines() {
            let bad = ["Lost task", "task failed", "spark context started"];
            // The slower copy of a duplicated task is killed.
            ensure!(
                line.contains("TaskKilled") || !bad.iter().any(|words| line.contains(words)),
                "{line}"
            );
        }
        let mut done = BTreeSet::new();
        for record in self.tasks_done()? {
            ensure!(
                done.insert((record["job"].to_string(), record["task"].to_string())),
                "done twice: {record}"
            );
        }
        ensure!(!done.is_empty(), "the driver has logged no task");
        Ok(())
    }
}

fn set_worker_count(region: &Region, count: usize) -> anyhow::Result<()> {
    region.scale_workers(count, count)?;
    region.wait_size("workers", count, LIMIT)
}

fn wait_busy_workers(region: &Region, count: usize) -> anyhow::Result<()> {
    wait_until(&format!("{count} workers run tasks"), JOB_LIMIT, || {
        let busy = region.busy_workers()?;
        ensure!(busy.len() == count, "{busy:?}");
        Ok(Some(()))
    })
}

fn wait_worker_stopping(region: &Region) -> anyhow::Result<()> {
    wait_until("a worker has been asked to stop", LIMIT, || {
        let mut slots = region.slots()?.into_iter();
        Ok(slots.any(|slot| slot.role == "spark-worker" && slot.phase == "stopping").then_some(()))
    })
}

/// The memory that the only worker offers to Spark, in MiB.
fn offered_mib(region: &Region) -> anyhow::Result<u64> {
    let worker = region.members("workers")?.pop().and_then(|worker| worker.address);
    let page = get(&format!("{}:8081", worker.context("there is no worker")?), "/json/")?;
    serde_json::from_str::<Value>(&page)?["memory"].as_u64().context("the page names no memory")
}

/// Submits a job while no worker may start. Returns when the job says so.
fn submit_without_workers(region: &Region) -> anyhow::Result<String> {
    set_worker_count(region, 0)?;
    let job = region.submit(CLIP, RECIPE)?;
    wait_until("the job says why it waits", seconds(90), || {
        let shown = region.json(&["jobs", "show", &job])?;
        ensure!(shown["reason_code"] == "no_worker", "{shown}");
        ensure!(shown["reason"] == "Waiting for a worker to start.", "{shown}");
        Ok(Some(()))
    })?;
    Ok(job)
}

/// The last worker gets a larger type, and leaves because it is idle. A job arrives, and Kafka
/// loses its records. Two workers start for it, and one must leave while it is busy. The result has
/// the bytes of an undisturbed job.
#[test]
#[ignore = "needs a region: run make e2e"]
fn workers_are_resized_leave_and_start_for_a_job_without_records() -> anyhow::Result<()> {
    run_scenario(|region| {
        let undisturbed = region.transcode_once(CLIP, RECIPE)?;

        set_worker_count(region, 1)?;
        let before = offered_mib(region)?;
        region.resize("workers", "t3.large", LIMIT)?;
        let after = offered_mib(region)?;
        ensure!(after > before, "the worker offered {before} MiB, and now {after} MiB");

        let leaver = region.members("workers")?.pop().context("there is no worker")?;
        region.scale_workers(0, 2)?;
        region.wait_size("workers", 0, LIMIT)?;
        region.ensure_all_is_archived(&leaver.id)?;

        let job = submit_without_workers(region)?;
        delete_records(region, "video-blocks", 6)?;

        let log = DriverLog::follow(region)?;
        let mut barrier = Barrier::close(region)?;
        region.scale_workers(0, 2)?;
        barrier.hold(&job)?;
        wait_busy_workers(region, 2)?;

        region.scale_workers(0, 1)?;
        wait_worker_stopping(region)?;
        barrier.open();

        wait_until("one worker has left", LIMIT, || {
            Ok((region.members("workers")?.len() <= 1).then_some(()))
        })?;
        let hashes = region.wait_job(&job, JOB_LIMIT)?;
        ensure!(hashes == undisturbed, "{undisturbed:?} became {hashes:?}");
        log.ensure_each_task_ran_once()?;

        set_worker_count(region, 1)?;
        region.resize("workers", INSTANCE_TYPE, LIMIT)?;
        set_worker_count(region, WORKERS)
    })
}

/// The alarm comes after the workers' `timeout_s`, and ends with the job.
#[test]
#[ignore = "needs a region: run make test-all"]
fn long_a_job_without_workers_is_an_alarm() -> anyhow::Result<()> {
    run_scenario(|region| {
        let job = submit_without_workers(region)?;
        wait_until("the job is an alarm", seconds(180), || {
            let status = region.status()?;
            ensure!(status["alarms"].to_string().contains(&job), "{}", status["alarms"]);
            ensure!(status["health"] == "degraded", "{}", status["health"]);
            Ok(Some(()))
        })?;
        region.scale_workers(WORKERS, WORKERS)?;
        region.wait_job(&job, JOB_LIMIT)?;
        region.wait_healthy(seconds(60))?;

        set_worker_count(region, WORKERS)
    })
}

/// Twenty videos arrive at once. One worker becomes four, and then one again.
#[test]
#[ignore = "needs a region: run make test-all"]
fn long_a_burst_of_videos_gets_more_workers_for_a_while() -> anyhow::Result<()> {
    run_scenario(|region| {
        let submit = || region.submit("clip-10s.mp4", "web");
        let fixed = region.transcode_once("clip-10s.mp4", "web")?;

        region.scale_workers(1, 4)?;
        region.wait_size("workers", 1, LIMIT)?;
        let log = DriverLog::follow(region)?;

        let barrier = Barrier::close(region)?;
        let jobs = (0..BURST).map(|_| submit()).collect::<anyhow::Result<BTreeSet<_>>>()?;
        ensure!(jobs.len() == BURST, "{jobs:?}");

        let mut most = 0;
        let mut count_instances = || {
            let count = region.members("workers")?.len();
            most = most.max(count);
            anyhow::Ok(count)
        };
        wait_until("four workers run tasks", JOB_LIMIT, || {
            Ok((count_instances()? >= 4 && region.busy_workers()?.len() >= 4).then_some(()))
        })?;
        barrier.open();

        wait_until("one worker is left", 2 * JOB_LIMIT, || {
            Ok((count_instances()? == 1).then_some(()))
        })?;
        ensure!(most <= 5, "there were {most} instances");
        for job in &jobs {
            let hashes = region.wait_job(job, JOB_LIMIT)?;
            ensure!(hashes == fixed, "{fixed:?} became {hashes:?}");
        }
        region.wait_size("workers", 1, LIMIT)?;
        log.ensure_each_task_ran_once()?;

        set_worker_count(region, WORKERS)
    })
}

/// A busy worker gets a spot notice. It finishes its tasks, and another one replaces it.
#[test]
#[ignore = "needs a region: run make test-all"]
fn long_a_worker_gets_a_spot_notice_during_a_job() -> anyhow::Result<()> {
    run_scenario(|region| {
        let undisturbed = region.transcode_once(CLIP, RECIPE)?;

        let log = DriverLog::follow(region)?;
        let mut barrier = Barrier::close(region)?;
        let job = region.submit(CLIP, RECIPE)?;
        barrier.hold(&job)?;
        wait_busy_workers(region, WORKERS)?;

        let old = region.members("workers")?;
        // The drill returns only when the worker has left, for which its tasks must end.
        thread::scope(|scope| {
            let drill = scope.spawn(|| region.must_succeed(&["drill", "--spot"]));
            wait_worker_stopping(region)?;
            barrier.open();
            drill.join().ok().context("the thread panicked")?
        })?;

        let hashes = region.wait_job(&job, JOB_LIMIT)?;
        ensure!(hashes == undisturbed, "{undisturbed:?} became {hashes:?}");
        region.wait_size("workers", WORKERS, LIMIT)?;
        let now = region.members("workers")?;
        let stayed = now.iter().filter(|one| old.iter().any(|before| before.id == one.id));
        ensure!(stayed.count() == WORKERS - 1, "{old:?} became {now:?}");
        log.ensure_each_task_ran_once()
    })
}

/// The workers get another image, and `--undo` gives them the first one again.
#[test]
#[ignore = "needs a region: run make test-all"]
fn long_workers_get_a_new_image_and_it_is_undone() -> anyhow::Result<()> {
    run_scenario(|region| {
        let ec2 = region.ec2();
        let images = || {
            let ids: Vec<_> = region.members("workers")?.into_iter().map(|one| one.id).collect();
            let instances = region.block_on(ec2.describe_instances(&ids))?;
            anyhow::Ok(instances.into_iter().map(|one| one.image).collect::<Vec<_>>())
        };
        let first = images()?;
        let refused = region.ctl(&["resize", "workers", "--image", "ami-00000000"])?;
        ensure!(refused.code == 1 && refused.stderr.contains("ami-00000000"), "{refused:?}");

        let second = region.block_on(ec2.ensure_image("second", None))?;
        region.must_succeed(&["resize", "workers", "--image", &second])?;
        region.wait_size("workers", WORKERS, LIMIT)?;
        ensure!(images()? == [second.as_str(); WORKERS], "{:?} is not {second}", images()?);

        region.must_succeed(&["resize", "workers", "--undo"])?;
        region.wait_size("workers", WORKERS, LIMIT)?;
        ensure!(images()? == first, "{:?} is not {first:?}", images()?);
        Ok(())
    })
}

/// All coordinators are replaced, and no slot moves.
#[test]
#[ignore = "needs a region: run make test-all"]
fn long_the_coordinators_are_resized() -> anyhow::Result<()> {
    run_alone(start_region, |Fixture { region, .. }| {
        let generations = region.generations()?;
        for kind in ["t3.nothing", "t4g.large"] {
            let refused = region.ctl(&["resize", "coordinators", "--type", kind])?;
            ensure!(refused.code == 1 && refused.stderr.contains(kind), "{refused:?}");
        }
        region.resize("coordinators", "t3.large", 3 * LIMIT)?;
        let now = region.generations()?;
        ensure!(now == generations, "slots moved: {generations:?} became {now:?}");
        Ok(())
    })
}

/// ZooKeeper has as many voters as it prefers and `core` allows, and their number is odd.
#[test]
#[ignore = "needs a region: run make test-all"]
fn long_zookeeper_follows_the_size_of_core() -> anyhow::Result<()> {
    run_scenario(|region| {
        region.must_succeed(&["scale", "zookeeper", "5"])?;
        wait_members(region, 5, 3)?;
        let refused = region.ctl(&["scale", "core", "2"])?;
        ensure!(refused.code == 1, "core may be smaller than ZooKeeper's minimum: {refused:?}");
        for (nodes, voters) in [(4, 3), (3, 3), (CORE, 5)] {
            region.must_succeed(&["scale", "core", &nodes.to_string()])?;
            region.wait_size("core", nodes, 3 * LIMIT)?;
            wait_members(region, voters, 3)?;
        }
        region.must_succeed(&["scale", "zookeeper", "3"])?;
        wait_members(region, 3, 3)
    })
}
