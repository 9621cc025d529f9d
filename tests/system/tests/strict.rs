//! A cluster of machines in the strict region. `VP_SCENARIO` chooses scenarios as in `system`.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use vp_system_tests::{Region, features, get, scenarios::Scenarios, strict::Holders, wait_until};

const HEALED: Duration = Duration::from_secs(400);

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_a_cluster_works_and_heals_with_the_rights_and_delays_of_aws() {
    let options = ["--strict", "--instances", "machines", "--workers", "1"];
    let region = Region::up("strict", &options).expect("a region starts");
    let mut scenarios = Scenarios::on(&region);
    scenarios.run("a browser uploads to S3 by its name, and plays the result", |region| {
        region.run_browser_test("tests/upload.test.ts", &[])
    });
    scenarios.run("captions are turned on, made and turned off", features::captions);
    scenarios.run("vpctl edits a video", features::edits);
    scenarios.run("volumes are mounted devices", volumes_are_mounted);
    scenarios.run("security groups close what the template does not open", ports_are_closed);
    scenarios.run("a node is terminated: its slots move with their volumes", node_terminated);
    scenarios.run("no role has lacked a right", Region::ensure_rights_sufficed);
    scenarios.finish();
}

fn volumes_are_mounted(region: &Region) -> anyhow::Result<()> {
    let volumes = region.volumes()?;
    ensure!(volumes.len() == 9, "{volumes:?}");
    for (slot, volume) in volumes {
        let init = region.instance(&region.holder(&slot)?)?.pid.context("its holder runs")?;
        let mounts = std::fs::read_to_string(format!("/proc/{init}/mounts"))?;
        ensure!(mounts.contains(&format!("/var/lib/vp/volumes/{volume} ext4")), "{slot}: {mounts}");
    }
    Ok(())
}

fn ports_are_closed(region: &Region) -> anyhow::Result<()> {
    let node = region.instance(&region.holder("zookeeper-1")?)?;
    let address = node.address.context("it has an address")?;
    let is_open = |port: u16| {
        let place = format!("{address}:{port}").parse()?;
        anyhow::Ok(std::net::TcpStream::connect_timeout(&place, Duration::from_secs(3)).is_ok())
    };
    ensure!(is_open(9092)?, "functions cannot reach Kafka");
    ensure!(!is_open(2181)?, "ZooKeeper is open to the operator");
    ensure!(get(&format!("{address}:7403"), "/metrics").is_err(), "the metrics are open");
    Ok(())
}

/// The first victim runs on while EC2 says `shutting-down`. The second dies without notice, so the
/// leader must terminate it. Its successor gets the address of the first.
fn node_terminated(region: &Region) -> anyhow::Result<()> {
    let (holders, volumes) = (Holders::watch(region), region.volumes()?);
    let job = region.submit("clip-10s.mp4", "360p")?;
    let first = region.instance(&region.holder("stream-1")?)?;
    let core_of_zone = || {
        let mut core = region.members("core")?.into_iter();
        core.find(|one| one.zone == first.zone).context("the zone has no core node")
    };
    for kill in [Region::kill_instance, Region::kill_silently] {
        let victim = core_of_zone()?.id;
        kill(region, &victim)?;
        wait_until("it has ended", HEALED, || Ok(region.instance(&victim).err().map(drop)))?;
        region.wait_healed(&victim, Instant::now(), HEALED)?;
    }
    // Through its group alone, a termination would wait for the lifecycle hook.
    let calls = region.control("GET", "calls")?["calls"]["CoordinatorRole"].take();
    ensure!(calls["ec2:TerminateInstances"].is_number(), "{calls}");
    ensure!(core_of_zone()?.address == first.address, "no address was reused");
    region.wait_job(&job, HEALED)?;
    ensure!(region.volumes()? == volumes, "a slot has another volume than in {volumes:?}");
    holders.end()
}
