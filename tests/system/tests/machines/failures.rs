//! Machines are paused, cut off or terminated, or a disk is full. Other clients write to Kafka and
//! ZooKeeper all the time.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use vp_localcloud::region::Record;
use vp_system_tests::{
    Region,
    barrier::Barrier,
    fixture::{Fixture, run_alone},
    get,
    jobs::{CLIP, RECIPE},
    slots::Slot,
    wait_until,
};
use vp_testkit::processes::{Process, Signal};

use crate::{
    WrittenBefore,
    machine::{Cut, Machine, Paused},
    run_scenario, start_region, transcode_clip,
};

/// The longest wait for the next step of a recovery, which can need the lease, a new machine and
/// the slowest role's start.
const HEALED: Duration = Duration::from_secs(180);
/// From the end of a pause until a watchdog, whose timer has expired, has killed a JVM.
const KILLED_AFTER_PAUSE: Duration = Duration::from_secs(10);
const STREAM: &str = "driver-1";

/// Waits until everything is healthy without `dead`, and checks that the driver runs once.
fn healed(region: &Region, dead: &str, since: Instant) -> anyhow::Result<()> {
    region.wait_healed(dead, since, HEALED)?;
    region.wait_healthy(HEALED)?;
    println!("   healthy after {:.1} s", since.elapsed().as_secs_f32());
    let mut running = Vec::new();
    for node in region.nodes()? {
        if !Machine::of(region, &node.id)?.slot_processes(STREAM).is_empty() {
            running.push(node.id);
        }
    }
    ensure!(running == [region.holder(STREAM)?], "{STREAM} runs on {running:?}");
    Ok(())
}

/// The driver's processes on the machine that has it.
struct Stream {
    generation: u64,
    machine: Machine,
    processes: Vec<Process>,
}

impl Stream {
    fn of(region: &Region) -> anyhow::Result<Self> {
        let slot = region.slot(STREAM)?;
        let machine = Machine::of(region, &slot.instance.context("the driver has a holder")?)?;
        let processes = machine.slot_processes(STREAM);
        ensure!(!processes.is_empty(), "{STREAM} has no process on {}", machine.id);
        Ok(Self { generation: slot.generation, machine, processes })
    }

    fn has_ended(&self) -> bool {
        !self.processes.iter().any(Process::alive)
    }

    fn wait_elsewhere(&self, region: &Region) -> anyhow::Result<()> {
        wait_until("the driver runs elsewhere", HEALED, || {
            let now = region.slot(STREAM)?;
            ensure!(now.healthy() && now.generation > self.generation, "{now:?}");
            Ok(Some(()))
        })
    }
}

/// EC2 does not answer until the returned value is dropped, so nobody terminates an instance.
fn without_ec2(region: &Region) -> anyhow::Result<Paused> {
    let ec2 = Record::load(&region.state())?.services["control-api"].pid;
    let mut paused = Paused::default();
    paused.stop(Process::of(ec2).context("EC2 runs")?);
    Ok(paused)
}

/// The machine's roles have moved when it continues. Its agent continues last, so that the watchdog
/// alone ends the driver.
#[test]
#[ignore = "needs root and the image: run make test-all"]
fn long_with_machines_a_paused_machine_resumes_after_its_roles_have_moved() -> anyhow::Result<()> {
    run_scenario(|region| {
        let mut barrier = Barrier::close(region)?;
        let job = region.submit(CLIP, RECIPE)?;
        barrier.hold_midway(&job)?;

        let old = Stream::of(region)?;
        let ec2 = without_ec2(region)?;
        let since = Instant::now();
        let mut agent = Paused::default();
        agent.stop(old.machine.agent()?);
        let paused = old.machine.pause()?;
        barrier.open();

        old.wait_elsewhere(region)?;
        drop(paused);
        wait_until("the watchdog has killed the old driver", KILLED_AFTER_PAUSE, || {
            Ok(old.has_ended().then_some(()))
        })?;

        drop((agent, ec2));
        healed(region, &old.machine.id, since)?;
        region.wait_job(&job, HEALED).map(drop)
    })
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn long_with_machines_the_packets_from_a_machine_get_lost() -> anyhow::Result<()> {
    run_scenario(|region| cut_network(region, Cut::Sent))
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn long_with_machines_the_packets_for_a_machine_get_lost() -> anyhow::Result<()> {
    run_scenario(|region| cut_network(region, Cut::Received))
}

/// The holder of the driver still runs, but its packets, or those for it, get lost.
fn cut_network(region: &Region, cut: Cut) -> anyhow::Result<()> {
    let old = Stream::of(region)?;
    let ec2 = without_ec2(region)?;
    let since = Instant::now();
    old.machine.cut(cut)?;
    old.wait_elsewhere(region)?;
    ensure!(old.has_ended(), "the driver runs on both machines");
    drop(ec2);
    healed(region, &old.machine.id, since)
}

/// Coordinators and nodes lose power, then boot from their old disks.
#[test]
#[ignore = "needs root and the image: run make test-all"]
fn long_with_machines_all_machines_are_turned_off_and_on() -> anyhow::Result<()> {
    run_scenario(|region| {
        let map = WrittenBefore::create(region, "power-cycle")?;
        let instances: Vec<_> = region.instances()?.into_iter().filter(|one| one.alive).collect();
        let inits: Vec<_> = instances.iter().filter_map(|one| Process::of(one.pid?)).collect();
        inits.iter().try_for_each(|init| init.signal(Signal::SIGKILL))?;
        wait_until(
            "all are off",
            HEALED,
            || Ok((!inits.iter().any(Process::alive)).then_some(())),
        )?;
        let since = Instant::now();
        for one in &instances {
            // The region boots each running instance that does not have this record.
            std::fs::remove_file(region.state().join("instances").join(&one.id).join("init.json"))?;
        }
        healed(region, "no instance", since)?;
        for one in &instances {
            ensure!(region.instance(&one.id)?.alive, "{} was replaced", one.id);
        }
        map.ensure_there(region)?;
        transcode_clip(region)
    })
}

/// ZooKeeper and etcd lose their quorums, and the last node knows only the old addresses.
#[test]
#[ignore = "needs root and the image: run make test-all"]
fn long_with_machines_two_of_three_nodes_are_terminated_at_once() -> anyhow::Result<()> {
    run_scenario(|region| {
        let since = Instant::now();
        let dead = [region.holder("zookeeper-1")?, region.holder("zookeeper-2")?];
        for node in &dead {
            region.kill_instance(node)?;
        }
        healed(region, &dead[0], since)
    })
}

/// The leaders of etcd and of the coordinators are terminated at the same time.
#[test]
#[ignore = "needs root and the image: run make test-all"]
fn long_with_machines_both_leaders_are_terminated_at_once() -> anyhow::Result<()> {
    run_scenario(|region| {
        let leads = |slot: &Slot| {
            let address = slot.instance.as_ref().and_then(|id| region.instance(id).ok()?.address);
            address.is_some_and(|address| {
                get(&format!("{address}:2381"), "/metrics")
                    .is_ok_and(|metrics| metrics.contains("\netcd_server_is_leader 1"))
            })
        };
        let mut slots = region.slots()?.into_iter();
        let etcd =
            slots.find(|slot| slot.role == "etcd" && leads(slot)).context("etcd has a leader")?;
        let etcd = etcd.instance.context("the leader has a holder")?;
        let coordinator = region.coordinator(true)?;
        let map = WrittenBefore::create(region, "leaders-terminated")?;
        let since = Instant::now();
        region.kill_instance(
            coordinator["instance"].as_str().context("the leader has an instance")?,
        )?;
        region.kill_instance(&etcd)?;
        healed(region, &etcd, since)?;
        map.ensure_there(region)
    })
}

/// A broker's volume gets full. The other brokers serve meanwhile, and the broker returns when
/// there is space again. The region is not shared, because what the broker writes from then on
/// would be lost with its machine.
#[test]
#[ignore = "needs root and the image: run make test-all"]
fn long_with_machines_the_volume_of_a_broker_is_full_for_a_while() -> anyhow::Result<()> {
    run_alone(start_region, |Fixture { region, writers, .. }| {
        let writers = writers.as_ref().context("no client writes")?;
        let broker = region.slot("kafka-2")?;
        let (holder, volume) =
            broker.instance.zip(broker.volume).context("the broker has a holder and a volume")?;
        let machine = Machine::of(region, &holder)?;
        // Local volumes are directories on the host's disk. A layer above this one has 3 GB.
        machine.run(&format!(
            "mkdir -p /run/small
             mount -t tmpfs -o size=3g small /run/small
             mkdir /run/small/upper /run/small/work
             mount -t overlay small /var/volumes/{volume} \
                -o lowerdir=/var/volumes/{volume},upperdir=/run/small/upper,workdir=/run/small/work
             systemctl kill --signal=KILL vp-role@kafka-2"
        ))?;
        wait_until("the broker uses the small volume", HEALED, || {
            let now = region.slot("kafka-2")?;
            let written = machine.run("ls /run/small/upper/data/log | wc -l")?;
            ensure!(now.healthy() && written.trim() != "0", "{now:?}");
            Ok(Some(()))
        })?;
        region.wait_healthy(HEALED)?;

        machine.run("dd if=/dev/zero of=/run/small/filler bs=1M 2>/dev/null || true")?;
        wait_until("the status names the full disk, and the broker is down", HEALED, || {
            let reasons = region.status()?["reasons"].to_string();
            ensure!(reasons.contains(&holder) && reasons.contains("2 of 3 kafka"), "{reasons}");
            Ok(Some(()))
        })?;
        let before = writers.acknowledged();
        wait_until("Kafka acknowledges records without the broker", HEALED, || {
            Ok((writers.acknowledged() >= before + 10).then_some(()))
        })?;
        machine.run("rm /run/small/filler")?;
        region.wait_healthy(HEALED)?;
        ensure!(region.holder("kafka-2")? == holder, "the broker moved");
        Ok(())
    })
}

/// During a job one node after another is terminated, as soon as the broker of the last one is
/// back.
#[test]
#[ignore = "needs root and the image: run make test-all"]
fn long_with_machines_fifty_instances_are_terminated_in_turn() -> anyhow::Result<()> {
    run_scenario(|region| {
        let mut barrier = Barrier::close(region)?;
        let job = region.submit("clip-90s.mp4", "web")?;
        barrier.hold_midway(&job)?;

        // The job continues after the first failure, because a stalled job would become an alarm.
        let mut barrier = Some(barrier);
        for round in 0..50 {
            let broker = region.slot(&format!("kafka-{}", round % 3 + 1))?;
            let victim = broker.instance.context("the broker has a holder")?;
            region.kill_instance(&victim)?;
            region.wait_dead(&victim)?;
            drop(barrier.take());

            wait_until("all brokers are healthy", HEALED, || {
                let brokers = region.slots()?.into_iter().filter(|slot| slot.role == "kafka");
                let unhealthy: Vec<_> = brokers.filter(|slot| !slot.healthy()).collect();
                let moved = region.slot(&broker.name)?.generation > broker.generation;
                ensure!(moved && unhealthy.is_empty(), "{unhealthy:?}");
                Ok(Some(()))
            })?;
        }
        region.wait_healthy(HEALED)?;
        region.wait_job(&job, HEALED).map(drop)
    })
}
