//! Instances, coordinators and processes fail during jobs. The results have the same bytes as
//! without failures.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use vp_system_tests::{Region, jobs::Hashes, slots::Slot, wait_until};
use vp_testkit::processes::{Process, Signal, all, command_line, variable};

use crate::{
    CORE, JOB_LIMIT, WORKERS, pipeline::LONG, recipes::Undisturbed, seconds, spark::Masters,
};

/// The roles of the group `core`.
const ROLES: [&str; 4] = ["zookeeper", "kafka", "stream", "spark-master"];
const LEASE: Duration = Duration::from_millis(4000);
/// From the failure until the slots are on other instances. It contains the lease.
const PLACED: Duration = Duration::from_secs(10);
/// From the failure until everything is healthy, on busy processors.
const HEALED: Duration = Duration::from_secs(150);
/// As in the spec. Then a slot may start in another zone with an empty disk.
const VOLUME_WAIT: Duration = Duration::from_secs(60);

/// The roles that fail with an instance. A standby Spark master does not count.
fn roles_on<'a>(slots: &'a [Slot], instance: &str) -> BTreeSet<&'a str> {
    let counts = |slot: &&Slot| {
        let mode = slot.facts.get("mode").map(String::as_str);
        slot.is_on(instance) && (slot.role != "spark-master" || mode == Some("ALIVE"))
    };
    slots.iter().filter(counts).map(|slot| &*slot.role).collect()
}

/// ZooKeeper members and brokers keep their volume and their id.
fn ensure_kept(region: &Region, old: &Slot, healed: Duration) -> anyhow::Result<()> {
    let now = region.slot(&old.name)?;
    let kept = (&now.volume, now.member_id) == (&old.volume, old.member_id);
    let had = old.volume.is_some() && old.member_id > Some(0);
    ensure!(had && (kept || healed > VOLUME_WAIT), "{old:?} became {now:?}");
    ensure!(now.generation > old.generation, "{old:?} became {now:?}");
    Ok(())
}

/// Kills two core nodes or more during jobs, until each role has lost one. EC2 does not know that
/// the first one is dead. A worker dies with the second one. Another video is uploaded before the
/// cluster is healthy again. Each failure also hits a job of every recipe.
pub fn instances_killed(
    region: &Region,
    undisturbed: &Hashes,
    recipes: &Undisturbed,
) -> anyhow::Result<()> {
    ensure!(!undisturbed.is_empty(), "there is no undisturbed job to compare with");
    let mut left: BTreeSet<&str> = ROLES.into();
    let mut rounds = 0;
    while rounds < 2 || !left.is_empty() {
        let job = region.submit(LONG.0, LONG.1)?;
        let progress = region.wait_progress(&job, 20, JOB_LIMIT)?;
        ensure!(progress <= 60, "the job is at {progress} %");
        let slots = region.slots()?;
        let covered = |instance: &str| roles_on(&slots, instance).intersection(&left).count();
        let masters = Masters::of(region)?;
        // Among equal instances, the one with the standby master: then no other master is left.
        let rank = |instance: &str| (covered(instance), masters.has_standby_on(instance));
        let victim = region.members("core")?.into_iter().max_by_key(|node| rank(&node.id));
        let victim = victim.context("there are no nodes")?.id;
        let mut others = Vec::new();
        for (clip, recipe, hashes) in recipes {
            others.push((region.submit(&clip.to_string_lossy(), recipe)?, hashes));
        }
        if rounds == 1 {
            let worker = region.members("workers")?.pop().context("there are no workers")?;
            region.kill_instance(&worker.id)?;
        }

        let killed = Instant::now();
        if rounds == 0 {
            region.kill_silently(&victim)?;
        } else {
            region.kill_instance(&victim)?;
        }
        let (uploaded, placed) = masters.survive(region, (&victim, killed), || {
            if rounds == 0 {
                let terminated = region.wait_terminated(&victim, killed, seconds(20))?;
                // The last heartbeat was sent at most a quarter of a lease before the failure.
                ensure!(terminated >= LEASE * 3 / 4, "terminated after {terminated:?}");
            }
            let uploaded = region.submit("clip-10s.mp4", "360p")?;
            Ok((uploaded, region.wait_healed(&victim, killed, HEALED)?))
        })?;
        let healed = killed.elapsed();
        let lost = roles_on(&slots, &victim);
        println!(
            "   {lost:?} at {progress} %: placed after {placed:.1?}, healthy after {healed:.1?}"
        );
        ensure!(placed <= PLACED, "placed after {placed:?}");
        for slot in slots.iter().filter(|slot| slot.is_on(&victim)) {
            if ["zookeeper", "kafka"].contains(&&*slot.role) {
                ensure_kept(region, slot, healed)?;
            }
        }
        for (job, wanted) in others.into_iter().chain([(job, undisturbed)]) {
            let hashes = region.wait_job(&job, JOB_LIMIT)?;
            ensure!(hashes == *wanted, "{wanted:?} became {hashes:?}");
        }
        region.wait_job(&uploaded, JOB_LIMIT)?;
        region.wait_size("core", CORE, seconds(60))?;
        region.wait_size("workers", WORKERS, seconds(60))?;
        left.retain(|role| !lost.contains(role));
        rounds += 1;
    }
    Ok(())
}

fn ensure_unmoved(region: &Region, generations: &BTreeMap<String, u64>) -> anyhow::Result<()> {
    let now = region.generations()?;
    ensure!(now == *generations, "slots moved: {generations:?} became {now:?}");
    Ok(())
}

/// The leader's program crashes, and its instance continues. `ami/boot` starts the program again,
/// another term begins, and no slot moves.
pub fn leader_crashed(region: &Region) -> anyhow::Result<()> {
    let (generations, term) = (region.generations()?, region.status()?["term"].as_u64());
    let leader = region.coordinator(true)?;
    let instance = leader["instance"].as_str().context("no instance")?;
    let root = region.state().join("instances").join(instance).join("root");
    let is_coordinator = |pid: &i32| {
        command_line(*pid).ends_with("/vp-coordinator\0")
            && variable(*pid, "VP_INSTANCE_ROOT").is_some_and(|value| Path::new(&value) == root)
    };
    let process = || all().filter(is_coordinator).find_map(Process::of);
    let crashed = process().context("the leader has no process")?;
    crashed.signal(Signal::SIGKILL)?;
    wait_until("the program runs again, in another term", seconds(60), || {
        let status = region.status()?;
        let restarted = process().is_some_and(|new| new != crashed);
        ensure!(restarted && status["term"].as_u64() > term, "after term {term:?}: {status}");
        Ok((status["health"] == "healthy").then_some(()))
    })?;
    ensure_unmoved(region, &generations)
}

/// The leader is terminated, or a follower dies without EC2 knowing. Its successor votes, the job
/// ends, and no slot moves.
pub fn coordinator_killed(region: &Region, leads: bool) -> anyhow::Result<()> {
    let generations = region.generations()?;
    let old = region.coordinator(leads)?;
    let job = region.submit("clip-10s.mp4", "web")?;
    let (instance, killed) = (old["instance"].as_str().context("no instance")?, Instant::now());
    if leads {
        region.kill_instance(instance)?;
    } else {
        region.kill_silently(instance)?;
        let terminated = region.wait_terminated(instance, killed, seconds(90))?;
        ensure!(terminated >= seconds(25), "terminated after {terminated:?}");
    }
    wait_until("a new coordinator replaces the failed one", seconds(120), || {
        let status = region.status()?;
        let coordinators = status["coordinators"].as_array().context("no list of coordinators")?;
        let new = coordinators.iter().find(|one| one["id"] == old["id"]).context("no successor")?;
        let replaced = new["member"].as_u64() > old["member"].as_u64();
        ensure!(replaced && new["instance"] != old["instance"], "{old} became {new}");
        Ok((status["health"] == "healthy").then_some(()))
    })?;
    region.wait_job(&job, JOB_LIMIT)?;
    ensure_unmoved(region, &generations)
}

/// The JVMs of the streaming job and of a broker are stopped during a job. Both are killed and
/// restarted on the same nodes.
pub fn processes_stopped(region: &Region, undisturbed: &Hashes) -> anyhow::Result<()> {
    let generations = region.generations()?;
    let job = region.submit(LONG.0, LONG.1)?;
    region.wait_progress(&job, 10, JOB_LIMIT)?;
    let mut stopped = Vec::new();
    for slot in ["stream-1", "kafka-2"] {
        let mut processes = region.slot_processes(&region.holder(slot)?, slot).into_iter();
        let jvm = processes.find(|process| {
            let name = fs::read_to_string(format!("/proc/{}/comm", process.pid));
            name.is_ok_and(|name| name == "java\n")
        });
        let jvm = jvm.with_context(|| format!("{slot} has no JVM"))?;
        jvm.signal(Signal::SIGSTOP)?;
        stopped.push(jvm);
    }
    wait_until("the agents kill both stopped JVMs", seconds(60), || {
        Ok(stopped.iter().all(|jvm| !jvm.alive()).then_some(()))
    })?;
    let hashes = region.wait_job(&job, JOB_LIMIT)?;
    ensure!(hashes == *undisturbed, "{undisturbed:?} became {hashes:?}");
    region.wait_healthy(seconds(120))?;
    ensure_unmoved(region, &generations)
}
