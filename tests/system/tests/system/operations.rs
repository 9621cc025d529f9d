//! Commands of operators: `scale`, `move` and `drain`.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, ensure};
use vp_system_tests::{
    Region,
    fixture::{Fixture, run_alone},
    get,
    slots::Instance,
    topics::Topic,
    wait_until,
    writers::{brokers, voters},
};
use vp_testkit::processes::Process;

use crate::{JOB_LIMIT, run_scenario, seconds, start_region};

/// Enough for several members that start one after another.
const LIMIT: Duration = Duration::from_secs(180);

/// The page shows where ZooKeeper and Kafka run.
#[test]
#[ignore = "needs a region: run make e2e"]
fn a_new_role_needs_only_its_directory() -> anyhow::Result<()> {
    run_scenario(|region| {
        let slot = region.slot("status-page-1")?;
        ensure!(slot.healthy(), "{slot:?}");
        ensure!(slot.facts.get("generation") == Some(&slot.generation.to_string()), "{slot:?}");
        let node = region.instance(&slot.instance.context("the slot has no holder")?)?;
        let address = format!("{}:8090", node.address.context("the node has no address")?);
        let page =
            wait_until("the page is served", LIMIT, || get(&address, "/index.html").map(Some))?;
        ensure!(page.contains("status-page-1") && page.contains("zookeeper-3: "), "{page}");
        Ok(())
    })
}

/// Waits until ZooKeeper and Kafka themselves list as many members, and everything is healthy.
pub fn wait_members(region: &Region, zookeeper: usize, kafka: usize) -> anyhow::Result<()> {
    wait_until(&format!("{zookeeper} ZooKeeper members, {kafka} brokers"), 2 * LIMIT, || {
        let slots = region.slots()?;
        let expected =
            [("zookeeper", voters(region)?, zookeeper), ("kafka", brokers(region)?, kafka)];
        for (role, listed, count) in expected {
            let slots: Vec<_> = slots.iter().filter(|slot| slot.role == role).collect();
            let healthy = slots.iter().filter(|slot| slot.healthy());
            let healthy: BTreeSet<_> = healthy.filter_map(|slot| slot.member_id).collect();
            let complete = slots.len() == count && healthy.len() == count;
            ensure!(complete && healthy == listed, "{listed:?} are listed: {slots:?}");
        }
        Ok(Some(()))
    })?;
    region.wait_healthy(LIMIT)
}

/// Adds members to ZooKeeper and Kafka at the same time, then removes them at the same time. The
/// fourth broker gets a share of the partitions, and may stop only after it has handed them over.
#[test]
#[ignore = "needs a region: run make e2e"]
fn zookeeper_and_kafka_are_scaled() -> anyhow::Result<()> {
    run_scenario(|region| {
        region.must_succeed(&["scale", "zookeeper", "5"])?;
        region.must_succeed(&["scale", "kafka", "4"])?;
        wait_members(region, 5, 4)?;
        wait_until("the fourth broker has a share of the videos", LIMIT, || {
            Ok(brokers_with_videos(region)?.contains(&4).then_some(()))
        })?;
        let topic = Topic { region, name: "on-the-fourth" };
        topic.create(&[4, 1, 2])?;
        // 8 MB: their copy takes a while.
        topic.fill(2_000, 4_096)?;
        region.must_succeed(&["scale", "zookeeper", "3"])?;
        region.must_succeed(&["scale", "kafka", "3"])?;
        wait_members(region, 3, 3)?;
        let with_videos = brokers_with_videos(region)?;
        ensure!(with_videos == [1, 2, 3].into(), "the videos are on {with_videos:?}");
        let copies = topic.copies()?;
        let records = topic.count()?;
        ensure!(copies == [1, 2, 3].into() && records == 2_000, "{records} records on {copies:?}");
        let events = region.ctl(&["events", "--after", "0"])?;
        ensure!(events.stdout.contains("partitions_reassigned"), "{events:?}");
        wait_until("the reassignment is no longer throttled", seconds(60), || {
            let settings = topic.record("config")?["config"].to_string();
            let found = settings.contains("min.insync.replicas");
            ensure!(found && !settings.contains("throttled"), "{settings}");
            Ok(Some(()))
        })
    })
}

/// The brokers that have a replica of the topic for videos. One that still copies does not count.
fn brokers_with_videos(region: &Region) -> anyhow::Result<BTreeSet<u64>> {
    let record = Topic { region, name: "video-blocks" }.record("brokers")?;
    let copying = record["adding_replicas"].as_object();
    let partitions = record["partitions"].as_object().context("the topic has no partitions")?;
    let complete = partitions
        .iter()
        .filter(|(number, _)| copying.is_none_or(|all| !all.contains_key(*number)));
    let replicas = complete.filter_map(|(_, replicas)| replicas.as_array()).flatten();
    Ok(replicas.filter_map(serde_json::Value::as_u64).collect())
}

fn move_without_disk(region: &Region, name: &str) -> anyhow::Result<()> {
    let before = region.slot(name)?;
    region.must_succeed(&["move", name, "--empty-disk"])?;
    wait_until(&format!("{name} is healthy on another node and disk"), LIMIT, || {
        let now = region.slot(name)?;
        let moved = now.instance != before.instance && now.volume != before.volume;
        ensure!(now.healthy() && moved && now.generation > before.generation, "{now:?}");
        Ok(Some(()))
    })?;
    wait_members(region, 3, 3)
}

/// Brokers know ZooKeeper by the names of its slots, so none restarts when all members have moved.
/// The moves can put two members into one zone, so the region is not shared.
#[test]
#[ignore = "needs a region: run make test-all"]
fn long_zookeeper_members_and_a_broker_move_without_their_disks() -> anyhow::Result<()> {
    run_alone(start_region, |Fixture { region, .. }| {
        let processes = || -> anyhow::Result<Vec<Process>> {
            let mut first = Vec::new();
            for broker in ["kafka-1", "kafka-2", "kafka-3"] {
                let found = region.slot_processes(&region.holder(broker)?, broker);
                // The others were started by this one.
                first.push(*found.first().context("a broker does not run")?);
            }
            Ok(first)
        };
        let before = processes()?;
        for name in ["zookeeper-1", "zookeeper-2", "zookeeper-3"] {
            move_without_disk(region, name)?;
        }
        ensure!(processes()? == before, "a broker was restarted");
        move_without_disk(region, "kafka-1")?;
        ensure!(brokers(region)? == [1, 2, 3].into(), "the broker has another id");
        region.wait_job(&region.submit("clip-10s.mp4", "web")?, JOB_LIMIT).map(drop)
    })
}

#[test]
#[ignore = "needs a region: run make test-all"]
fn long_a_node_is_drained_and_stays_in_service() -> anyhow::Result<()> {
    run_scenario(|region| {
        let slots = region.slots()?;
        let nodes = region.members("core")?;
        let held =
            |node: &Instance| slots.iter().filter(|slot| slot.is_on(&node.id)).collect::<Vec<_>>();
        // Volumes stay in their zone, so it needs another node.
        let drainable = nodes.iter().filter(|node| {
            nodes.iter().any(|other| other.id != node.id && other.zone == node.zone)
                && held(node).iter().any(|slot| slot.volume.is_some())
        });
        let node =
            drainable.min_by_key(|node| held(node).len()).context("no node can be drained")?;

        region.must_succeed(&["repair", "pause", "10m"])?;
        region.must_succeed(&["drain", &node.id])?;
        let plan = region.json(&["plan"]);
        let status = region.status();
        region.must_succeed(&["repair", "resume"])?;
        let plan = plan?;
        ensure!(plan["gates"].to_string().contains("repairs_paused"), "{plan}");
        ensure!(status?["repair_pause"].is_object(), "the status does not show the pause");

        let drained = region.ctl(&["drain", &node.id, "--wait", "--timeout", "180"])?;
        region.must_succeed(&["drain", &node.id, "--undo"])?;
        ensure!(drained.code == 0, "{drained:?}");
        let moved = held(node).into_iter().find(|slot| slot.volume.is_some());
        let explained = region.json(&["explain", &moved.context("no slot has moved")?.name])?;
        let proof = explained["slot"]["last_proof"].as_str().unwrap_or_default();
        ensure!(proof.contains(&node.id), "{explained}");
        ensure!(region.instance(&node.id)?.alive, "the instance was terminated");
        region.wait_healthy(LIMIT)
    })
}
