//! Workers follow the work, and groups change their size and their instance type. Each scenario
//! leaves as many nodes as it has found.

use std::{collections::BTreeSet, fs, path::PathBuf, time::Duration};

use anyhow::{Context, ensure};
use serde_json::Value;
use vp_system_tests::{Region, get, jobs::Hashes, topics::delete_records, wait_until};

use crate::{CORE, JOB_LIMIT, WORKERS, operations::wait_members, pipeline::LONG, seconds};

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
        let instance = region.state().join("instances").join(region.holder("stream-1")?);
        let path = instance.join("root/slots/stream-1/log/stream-1.log");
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

    /// Spark repeats a task without telling the streaming job, so the lines of both count.
    fn ensure_each_task_ran_once(&self) -> anyhow::Result<()> {
        for line in self.text()?.lines() {
            let bad = ["Lost task", "task failed", "spark session started"];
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

/// Runs `scenario`, and restores the fixed number of workers even if it fails.
fn with_other_workers(
    region: &Region,
    scenario: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let result = scenario();
    region.scale_workers(WORKERS, WORKERS)?;
    result.and(region.wait_size("workers", WORKERS, LIMIT))
}

/// The memory that the only worker offers to Spark, in MiB.
fn offered_mib(region: &Region) -> anyhow::Result<u64> {
    let worker = region.members("workers")?.pop().and_then(|worker| worker.address);
    let page = get(&format!("{}:8081", worker.context("there is no worker")?), "/json/")?;
    serde_json::from_str::<Value>(&page)?["memory"].as_u64().context("the page names no memory")
}

/// Submits a job while no worker may start. Returns when the job says so.
fn submit_without_workers(region: &Region) -> anyhow::Result<String> {
    region.scale_workers(0, 0)?;
    region.wait_size("workers", 0, LIMIT)?;
    let job = region.submit(LONG.0, LONG.1)?;
    wait_until("the job says why it waits", seconds(90), || {
        let shown = region.json(&["jobs", "show", &job])?;
        ensure!(shown["reason"] == "Waiting for a worker to start.", "{shown}");
        Ok(Some(()))
    })?;
    Ok(job)
}

/// The last worker gets a larger type, and leaves because it is idle. A job arrives, and Kafka
/// loses its records. Two workers start for it, and one must leave while it is busy. The result has
/// the bytes of an undisturbed job.
pub fn life_of_workers(region: &Region, undisturbed: &Hashes) -> anyhow::Result<()> {
    with_other_workers(region, || {
        region.scale_workers(1, 1)?;
        region.wait_size("workers", 1, LIMIT)?;
        let before = offered_mib(region)?;
        region.resize("workers", "t3.large", LIMIT)?;
        let after = offered_mib(region)?;
        ensure!(after > before, "the worker offered {before} MiB, and now {after} MiB");

        region.scale_workers(0, 2)?;
        region.wait_size("workers", 0, LIMIT)?;
        let job = submit_without_workers(region)?;
        delete_records(region, "video-segments", 6)?;

        let log = DriverLog::follow(region)?;
        region.scale_workers(0, 2)?;
        wait_until("two new workers run tasks", JOB_LIMIT, || {
            Ok((region.busy_workers()?.len() == 2).then_some(()))
        })?;
        region.scale_workers(0, 1)?;
        wait_until("one worker has left", LIMIT, || {
            Ok((region.members("workers")?.len() <= 1).then_some(()))
        })?;
        let hashes = region.wait_job(&job, JOB_LIMIT)?;
        ensure!(hashes == *undisturbed, "{undisturbed:?} became {hashes:?}");
        log.ensure_each_task_ran_once()
    })
}

/// The alarm comes after the workers' `timeout_s`, and ends with the job.
pub fn job_without_workers(region: &Region) -> anyhow::Result<()> {
    with_other_workers(region, || {
        let job = submit_without_workers(region)?;
        wait_until("the job is an alarm", seconds(180), || {
            let status = region.status()?;
            ensure!(status["alarms"].to_string().contains(&job), "{}", status["alarms"]);
            ensure!(status["health"] == "degraded", "{}", status["health"]);
            Ok(Some(()))
        })?;
        region.scale_workers(WORKERS, WORKERS)?;
        region.wait_job(&job, JOB_LIMIT)?;
        region.wait_healthy(seconds(60))
    })
}

/// Twenty videos arrive at once. One worker becomes four, and then one again.
pub fn burst(region: &Region) -> anyhow::Result<()> {
    let submit = || region.submit("clip-10s.mp4", "web");
    let fixed = region.wait_job(&submit()?, JOB_LIMIT)?;
    with_other_workers(region, || {
        region.scale_workers(1, 4)?;
        region.wait_size("workers", 1, LIMIT)?;
        let log = DriverLog::follow(region)?;
        let jobs = (0..BURST).map(|_| submit()).collect::<anyhow::Result<BTreeSet<_>>>()?;
        ensure!(jobs.len() == BURST, "{jobs:?}");
        let (mut worked, mut most) = (BTreeSet::new(), 0);
        wait_until("four workers have run tasks, and one is left", 2 * JOB_LIMIT, || {
            worked.extend(region.busy_workers()?);
            let instances = region.members("workers")?.len();
            most = most.max(instances);
            ensure!(worked.len() >= 4 && instances == 1, "{instances} instances, {worked:?}");
            Ok(Some(()))
        })?;
        ensure!(most <= 5, "there were {most} instances");
        for job in &jobs {
            let hashes = region.wait_job(job, JOB_LIMIT)?;
            ensure!(hashes == fixed, "{fixed:?} became {hashes:?}");
        }
        region.wait_size("workers", 1, LIMIT)?;
        log.ensure_each_task_ran_once()
    })
}

/// A busy worker gets a spot notice. It finishes its tasks, and another one replaces it.
pub fn spot_notice(region: &Region, undisturbed: &Hashes) -> anyhow::Result<()> {
    let log = DriverLog::follow(region)?;
    let job = region.submit(LONG.0, LONG.1)?;
    wait_until("all workers run tasks", JOB_LIMIT, || {
        Ok((region.busy_workers()?.len() == WORKERS).then_some(()))
    })?;
    let old = region.members("workers")?;
    region.must_succeed(&["drill", "--spot"])?;
    let hashes = region.wait_job(&job, JOB_LIMIT)?;
    ensure!(hashes == *undisturbed, "{undisturbed:?} became {hashes:?}");
    region.wait_size("workers", WORKERS, LIMIT)?;
    let now = region.members("workers")?;
    let stayed = now.iter().filter(|one| old.iter().any(|before| before.id == one.id));
    ensure!(stayed.count() == WORKERS - 1, "{old:?} became {now:?}");
    log.ensure_each_task_ran_once()
}

/// The workers get another image, and `--undo` gives them the first one again.
pub fn new_image_undone(region: &Region) -> anyhow::Result<()> {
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
}

/// All coordinators are replaced, and no slot moves.
pub fn coordinators_resized(region: &Region) -> anyhow::Result<()> {
    let generations = region.generations()?;
    for kind in ["t3.nothing", "t4g.large"] {
        let refused = region.ctl(&["resize", "coordinators", "--type", kind])?;
        ensure!(refused.code == 1 && refused.stderr.contains(kind), "{refused:?}");
    }
    region.resize("coordinators", "t3.large", 3 * LIMIT)?;
    let now = region.generations()?;
    ensure!(now == generations, "slots moved: {generations:?} became {now:?}");
    Ok(())
}

/// ZooKeeper has as many voters as it prefers and `core` allows, and their number is odd.
pub fn core_scaled(region: &Region) -> anyhow::Result<()> {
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
}
