//! Instances, coordinators and processes fail during jobs. The results have the same bytes as
//! without failures.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use vp_system_tests::{
    Region,
    barrier::Barrier,
    batches, functions,
    jobs::{CLIP, RECIPE},
    slots::Slot,
    speed::check_limit,
    wait_until,
};
use vp_testkit::processes::{Process, Signal, all, command_line, variable};

use crate::{
    CORE, JOB_LIMIT, WORKERS,
    recipes::{Reference, transcode_with_every_recipe},
    run_scenario, seconds,
    spark::Masters,
};

/// The roles of the group `core`.
const ROLES: [&str; 4] = ["zookeeper", "kafka", "driver", "spark-master"];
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

/// Returns the id of a worker on which a task runs.
pub fn wait_for_busy_worker(region: &Region) -> anyhow::Result<String> {
    wait_until("a worker runs a task", JOB_LIMIT, || {
        let busy = region.busy_workers()?;
        let mut workers = region.members("workers")?;
        workers.retain(|worker| worker.address.as_ref().is_some_and(|own| busy.contains(own)));
        Ok(workers.pop().map(|worker| worker.id))
    })
}

/// Overwrites the Kafka offsets from which the next driver would continue.
fn damage_checkpoint(region: &Region) -> anyhow::Result<()> {
    let store = region.store();
    let bucket = region.bucket("results");
    let key = "driver/checkpoints/offsets.json";
    region.block_on(store.head(&bucket, key)).context("the driver has saved no offsets")?;

    region.block_on(store.put(&bucket, key, "damaged".into(), "text/plain"))?;
    Ok(())
}

fn wait_for_event(region: &Region, text: &str) -> anyhow::Result<()> {
    wait_until(&format!("an event says: {text}"), HEALED, || {
        let events = region.ctl(&["events", "--after", "0"])?;
        Ok(events.stdout.contains(text).then_some(()))
    })
}

#[test]
#[ignore = "needs a region: run make e2e"]
fn instances_are_killed_during_jobs() -> anyhow::Result<()> {
    run_scenario(|region| kill_instances(region, &[]))
}

#[test]
#[ignore = "needs a region: run make e2e"]
fn a_function_gives_the_same_rows_and_bytes_after_a_killed_worker() -> anyhow::Result<()> {
    // NumPy cannot be downloaded from within the region's network.
    vp_testkit::prepare_numpy();
    run_scenario(|region| {
        functions::check_function(region, || {
            let worker = wait_for_busy_worker(region)?;
            region.kill_instance(&worker)?;
            region.wait_dead(&worker)
        })?;
        region.wait_size("workers", WORKERS, HEALED)?;
        region.wait_healthy(HEALED)
    })
}

#[test]
#[ignore = "needs a region: run make e2e"]
fn a_batch_survives_a_killed_worker_and_a_killed_driver() -> anyhow::Result<()> {
    run_scenario(|region| {
        batches::check_batch(region, || {
            let worker = wait_for_busy_worker(region)?;
            region.kill_instance(&worker)?;
            let driver = region.slot_processes(&region.holder("driver-1")?, "driver-1");
            ensure!(!driver.is_empty(), "the driver has no process");
            for process in driver {
                // It may have ended with its parent.
                let _ = process.signal(Signal::SIGKILL);
            }
            region.wait_dead(&worker)
        })?;
        region.wait_size("workers", WORKERS, HEALED)?;
        region.wait_healthy(HEALED)
    })
}

#[test]
#[ignore = "needs a region: run make test-all"]
fn long_instances_are_killed_during_jobs_of_every_recipe() -> anyhow::Result<()> {
    run_scenario(|region| kill_instances(region, &transcode_with_every_recipe(region)?))
}

/// Kills two core nodes or more during jobs, until each role has lost one. EC2 does not know that
/// the first one is dead. A worker dies with the second one. Another video is uploaded before the
/// cluster is healthy again. Each failure also hits a job for each of the `references`.
/// The driver leaves a damaged checkpoint.
fn kill_instances(region: &Region, references: &[Reference]) -> anyhow::Result<()> {
    let undisturbed = region.transcode_once(CLIP, RECIPE)?;

    let mut left: BTreeSet<&str> = ROLES.into();
    let mut rounds = 0;
    while rounds < 2 || !left.is_empty() {
        let mut barrier = Barrier::close(region)?;
        let job = region.submit(CLIP, RECIPE)?;
        barrier.hold_midway(&job)?;

        let slots = region.slots()?;
        let covered = |instance: &str| roles_on(&slots, instance).intersection(&left).count();
        let masters = Masters::of(region)?;
        // Among equal instances, the one with the standby master: then no other master is left.
        let rank = |instance: &str| (covered(instance), masters.has_standby_on(instance));
        let victim = region.members("core")?.into_iter().max_by_key(|node| rank(&node.id));
        let victim = victim.context("there are no nodes")?.id;

        let mut others = Vec::new();
        for reference in references {
            let other = region.submit(&reference.clip, &reference.recipe)?;
            others.push((other, &reference.hashes));
        }
        if rounds == 1 {
            let worker = wait_for_busy_worker(region)?;
            region.kill_instance(&worker)?;
            region.wait_dead(&worker)?;
        }

        let driver = region.slot("driver-1")?;
        let killed = Instant::now();
        if rounds == 0 {
            region.kill_silently(&victim)?;
        } else {
            region.kill_instance(&victim)?;
        }
        region.wait_dead(&victim)?;
        if driver.is_on(&victim) {
            damage_checkpoint(region)?;
        }
        barrier.open();

        let (uploaded, placed) = masters.survive(region, (&victim, killed), || {
            if rounds == 0 {
                let terminated = region.wait_terminated(&victim, killed, HEALED)?;
                check_limit("a dead node is terminated", terminated, seconds(20))?;
                // The last heartbeat was sent at most a quarter of a lease before the failure.
                ensure!(terminated >= LEASE * 3 / 4, "terminated after {terminated:?}");
            }
            let uploaded = region.submit("clip-10s.mp4", "360p")?;
            Ok((uploaded, region.wait_healed(&victim, killed, HEALED)?))
        })?;
        let healed = killed.elapsed();
        let lost = roles_on(&slots, &victim);
        println!("   {lost:?}: placed after {placed:.1?}, healthy after {healed:.1?}");
        check_limit("the slots of a dead node are placed", placed, PLACED)?;

        for slot in slots.iter().filter(|slot| slot.is_on(&victim)) {
            if ["zookeeper", "kafka"].contains(&&*slot.role) {
                ensure_kept(region, slot, healed)?;
            }
        }
        for (job, wanted) in others.into_iter().chain([(job, &undisturbed)]) {
            let hashes = region.wait_job(&job, JOB_LIMIT)?;
            ensure!(hashes == *wanted, "{wanted:?} became {hashes:?}");
        }
        region.wait_job(&uploaded, JOB_LIMIT)?;
        region.wait_size("core", CORE, HEALED)?;
        region.wait_size("workers", WORKERS, HEALED)?;
        left.retain(|role| !lost.contains(role));
        rounds += 1;
    }
    wait_for_event(region, "record discarded")?;
    Ok(())
}

fn ensure_unmoved(region: &Region, generations: &BTreeMap<String, u64>) -> anyhow::Result<()> {
    let now = region.generations()?;
    ensure!(now == *generations, "slots moved: {generations:?} became {now:?}");
    Ok(())
}

/// The leader's binary crashes, and its instance continues. `ami/boot` starts the binary again,
/// another term begins, and no slot moves.
#[test]
#[ignore = "needs a region: run make e2e"]
fn no_slot_moves_when_the_leader_crashes() -> anyhow::Result<()> {
    run_scenario(|region| {
        let generations = region.generations()?;
        let term = region.status()?["term"].as_u64();
        let leader = region.coordinator(true)?;
        let instance = leader["instance"].as_str().context("no instance")?;
        let root = region.instance_root(instance);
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
    })
}

#[test]
#[ignore = "needs a region: run make e2e"]
fn the_leader_is_terminated_during_a_job() -> anyhow::Result<()> {
    run_scenario(|region| kill_coordinator(region, true))
}

#[test]
#[ignore = "needs a region: run make test-all"]
fn long_a_coordinator_dies_but_ec2_shows_it_as_running() -> anyhow::Result<()> {
    run_scenario(|region| kill_coordinator(region, false))
}

/// The leader is terminated, or a follower dies without EC2 knowing. Its successor votes, the job
/// ends, and no slot moves.
fn kill_coordinator(region: &Region, leads: bool) -> anyhow::Result<()> {
    let generations = region.generations()?;
    let old = region.coordinator(leads)?;
    let instance = old["instance"].as_str().context("no instance")?;

    let mut barrier = Barrier::close(region)?;
    let job = region.submit("clip-10s.mp4", "web")?;
    barrier.hold(&job)?;

    let killed = Instant::now();
    if leads {
        region.kill_instance(instance)?;
    } else {
        region.kill_silently(instance)?;
    }
    region.wait_dead(instance)?;
    barrier.open();

    if !leads {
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

/// The JVMs of the driver and of a broker are stopped during a job. Both are killed and
/// restarted on the same nodes.
#[test]
#[ignore = "needs a region: run make test-all"]
fn long_processes_that_do_not_respond_are_restarted() -> anyhow::Result<()> {
    run_scenario(|region| {
        let generations = region.generations()?;
        let undisturbed = region.transcode_once(CLIP, RECIPE)?;

        let mut barrier = Barrier::close(region)?;
        let job = region.submit(CLIP, RECIPE)?;
        barrier.hold_midway(&job)?;

        let mut stopped = Vec::new();
        for slot in ["driver-1", "kafka-2"] {
            let mut processes = region.slot_processes(&region.holder(slot)?, slot).into_iter();
            let jvm = processes.find(|process| {
                let name = fs::read_to_string(format!("/proc/{}/comm", process.pid));
                name.is_ok_and(|name| name == "java\n")
            });
            let jvm = jvm.with_context(|| format!("{slot} has no JVM"))?;
            jvm.signal(Signal::SIGSTOP)?;
            stopped.push(jvm);
        }
        barrier.open();

        wait_until("the agents kill both stopped JVMs", seconds(60), || {
            Ok(stopped.iter().all(|jvm| !jvm.alive()).then_some(()))
        })?;
        let hashes = region.wait_job(&job, JOB_LIMIT)?;
        ensure!(hashes == undisturbed, "{undisturbed:?} became {hashes:?}");
        region.wait_healthy(seconds(120))?;
        ensure_unmoved(region, &generations)
    })
}
