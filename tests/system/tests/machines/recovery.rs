//! Kubernetes keeps its objects and runs its pods elsewhere when nodes are terminated.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use vp_aws::ec2::VolumeState;
use vp_system_tests::{
    Region,
    barrier::Barrier,
    damage::{DEADLINE, Damage},
    fixture::{Fixture, run_alone},
    slots::Slot,
    speed::check_limit,
    wait_until,
    writers::voters,
};

use crate::{
    OPTIONS, WrittenBefore, kubernetes::pods, machine::Machine, run_scenario, seconds,
    transcode_clip, visitor::Visitor, wait_pods_ready,
};

/// This is enough for pods to start elsewhere on a busy host. `dev/bench/run` measures the time.
const MOVED: Duration = Duration::from_secs(60);

/// During a job, an instance with a pod of the web app, an API server and a member of etcd dies.
#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_the_pods_of_a_terminated_instance_run_elsewhere() -> anyhow::Result<()> {
    run_scenario(|region| {
        let map = WrittenBefore::create(region, "instance-terminated")?;
        let mut barrier = Barrier::close(region)?;
        let job = region.submit("clip-10s.mp4", "360p")?;
        barrier.hold(&job)?;

        let servers = [region.holder("kube-apiserver-1")?, region.holder("kube-apiserver-2")?];
        let page = pods(region)?
            .into_iter()
            .find(|pod| pod.name.starts_with("web") && servers.contains(&pod.node));
        let victim = page.context("a node has both")?.node;
        let address = region.instance(&victim)?.address.context("it has an address")?;
        let other =
            servers.iter().find(|node| **node != victim).context("there are two servers")?;
        let other = Machine::of(region, other)?;
        let visitor = Visitor::begin(region)?;
        ensure!(has_slot_data(region, &victim)?, "{victim} has no container images");
        region.kill_instance(&victim)?;
        region.wait_dead(&victim)?;
        barrier.open();

        wait_until("the cluster has proof that it is terminated", MOVED, || {
            let nodes = region.json(&["nodes"])?;
            let alive =
                nodes.as_array().context("nodes are a list")?.iter().any(|node| {
                    node["instance"] == victim.as_str() && node["lifecycle"] != "fenced"
                });
            Ok((!alive).then_some(()))
        })?;
        let proved = Instant::now();
        wait_until("clients do not try the dead API server", MOVED, || {
            let found = other.run("getent ahostsv4 kube-apiserver")?;
            Ok(found.split_whitespace().all(|word| word != address).then_some(()))
        })?;
        check_limit("clients avoid a dead API server", proved.elapsed(), seconds(5))?;

        wait_until("no pod is on the dead instance", MOVED, || {
            let pods = pods(region)?;
            Ok(pods.iter().all(|pod| pod.node != victim).then_some(()))
        })?;
        wait_pods_ready(region, MOVED)?;
        println!("   pods run elsewhere {:.1} s after the proof", proved.elapsed().as_secs_f32());
        let visit = visitor.end()?;
        ensure!(visit.failed == 0, "requests failed: {visit:?}");
        region.wait_healthy(seconds(120))?;
        map.ensure_there(region)?;
        wait_until("the region has freed the instance's disk", MOVED, || {
            Ok((!has_slot_data(region, &victim)?).then_some(()))
        })?;
        region.wait_job(&job, seconds(180)).map(drop)
    })
}

fn has_slot_data(region: &Region, instance: &str) -> anyhow::Result<bool> {
    let slots = region.instance_root(instance).join("slots");
    Ok(slots.read_dir()?.flatten().any(|slot| slot.path().join("data").exists()))
}

#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_members_with_corrupted_data_are_rebuilt() -> anyhow::Result<()> {
    run_scenario(|region| {
        let map = WrittenBefore::create(region, "data-corrupted")?;
        let mut damages = Vec::new();
        for slot in ["etcd-3", "zookeeper-3", "kafka-3"] {
            let processes = Machine::of(region, &region.holder(slot)?)?.slot_processes(slot);
            damages.push(Damage::inflict(region, slot, &processes)?);
        }

        for damage in damages {
            damage.wait_rebuilt(region)?;
            damage.delete_volume(region)?;
        }
        wait_until("the new members vote", DEADLINE, || {
            let server = region.slot("zookeeper-3")?.member_id.context("it has no id")?;
            let etcd_log = region.ctl(&["logs", "etcd-3", "-n", "1000"])?.stdout;
            ensure!(voters(region)?.contains(&server), "ZooKeeper does not list {server}");
            Ok(etcd_log.contains("promote member").then_some(()))
        })?;
        map.ensure_there(region)
    })
}

/// docs/operating/kubernetes.md, rules 1 and 2: the old member is removed, and the new one votes
/// when it has the data.
#[test]
#[ignore = "needs root and the image: run make test-all"]
fn long_with_machines_an_etcd_member_without_its_disk_is_replaced() -> anyhow::Result<()> {
    run_scenario(|region| {
        let map = WrittenBefore::create(region, "disk-lost")?;
        let before = region.slot("etcd-2")?;
        let volume = before.volume.clone().context("etcd has a volume")?;
        region.kill_instance(&before.instance.context("etcd-2 has a holder")?)?;
        wait_until("its volume is deleted", seconds(30), || {
            let found =
                region.block_on(region.ec2().describe_volumes(std::slice::from_ref(&volume)))?;
            if found.iter().any(|found| found.state == VolumeState::Available) {
                region.block_on(region.ec2().delete_volume(&volume))?;
                return Ok(Some(()));
            }
            Ok(None)
        })?;
        wait_until("etcd-2 is healthy on another volume", seconds(120), || {
            let now = region.slot("etcd-2")?;
            ensure!(now.healthy() && now.volume != before.volume, "{now:?}");
            Ok(Some(()))
        })?;
        wait_until("the new member votes", seconds(30), || {
            let log = region.ctl(&["logs", "etcd-2", "-n", "1000"])?.stdout;
            Ok(log.contains("promote member").then_some(()))
        })?;
        region.wait_healthy(seconds(60))?;
        map.ensure_there(region)
    })
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn long_with_machines_all_nodes_are_terminated_at_once() -> anyhow::Result<()> {
    run_scenario(|region| {
        let map = WrittenBefore::create(region, "all-terminated")?;
        let dead: Vec<String> = region.nodes()?.into_iter().map(|node| node.id).collect();
        for node in &dead {
            region.kill_instance(node)?;
        }
        wait_until("no slot is on a dead instance", seconds(120), || {
            let slots = region.slots()?;
            let moved =
                |slot: &Slot| slot.instance.as_ref().is_none_or(|held| !dead.contains(held));
            Ok(slots.iter().all(moved).then_some(()))
        })?;
        region.wait_healthy(seconds(300))?;
        wait_pods_ready(region, seconds(120))?;
        map.ensure_there(region)?;
        transcode_clip(region)
    })
}

/// With one slot of each role of the control plane, the API is away until they have moved.
#[test]
#[ignore = "needs root and the image: run make test-all"]
fn long_with_machines_a_control_plane_of_one_member_recovers() -> anyhow::Result<()> {
    run_alone(start_with_one_member, |Fixture { region, .. }| {
        let map = WrittenBefore::create(region, "one-member")?;
        let dead = region.holder("etcd-1")?;
        region.kill_instance(&dead)?;
        region.wait_healed(&dead, Instant::now(), seconds(180))?;
        region.wait_healthy(seconds(120))?;
        map.ensure_there(region)
    })
}

fn start_with_one_member() -> anyhow::Result<Fixture> {
    let spec = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/one-control-plane-member.yaml");
    Region::up("single", &[&OPTIONS[..], &["--spec", spec]].concat()).map(Fixture::new)
}
