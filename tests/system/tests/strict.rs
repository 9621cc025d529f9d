//! Scenarios on a cluster of machines with the rights and the delays of AWS.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use vp_system_tests::{
    Region,
    barrier::Barrier,
    batches,
    broadcasts::{self, Stream},
    features,
    fixture::{Fixture, run_shared},
    functions, get, reach,
    strict::Holders,
    wait_until,
};

const HEALED: Duration = Duration::from_secs(400);

/// Runs a scenario on the region that the tests share.
fn run_scenario(scenario: impl FnOnce(&Region) -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
    run_shared(start_region, |fixture| scenario(&fixture.region))
}

fn start_region() -> anyhow::Result<Fixture> {
    let options = ["--strict", "--instances", "machines", "--workers", "1"];
    let mut fixture = Fixture::new(Region::up("strict", &options)?);
    fixture.final_check = check_rights;
    Ok(fixture)
}

fn check_rights(region: &Region) -> anyhow::Result<()> {
    // Some roles use their keys only for a job.
    region.transcode_once("clip-10s.mp4", "360p")?;
    region.ensure_rights_sufficed()
}

/// The same check runs before the region is removed, and then covers the calls of all tests.
#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_no_role_lacks_a_right() -> anyhow::Result<()> {
    run_scenario(check_rights)
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_a_browser_uploads_to_s3_by_its_name_and_plays_the_result() -> anyhow::Result<()> {
    run_scenario(|region| region.run_browser_test("tests/upload.test.ts", &[]))
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_captions_are_turned_on_made_and_turned_off() -> anyhow::Result<()> {
    run_scenario(features::check_captions)
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_a_function_runs_and_its_exception_is_reported() -> anyhow::Result<()> {
    run_scenario(|region| functions::check_function(region, || Ok(())))
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_vpctl_edits_a_video() -> anyhow::Result<()> {
    run_scenario(features::check_edits)
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_a_batch_is_delivered_to_another_bucket() -> anyhow::Result<()> {
    run_scenario(|region| batches::check_batch(region, || Ok(())))
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_an_administrator_imports_an_object() -> anyhow::Result<()> {
    run_scenario(batches::check_import)
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_streams_pass_the_firewall_and_are_exported() -> anyhow::Result<()> {
    run_scenario(|region| {
        let clip = broadcasts::make_clip(region, "counter.mp4", "-t 120 -s 160x90 -g 50")?;
        for protocol in ["srt", "rtmp"] {
            let stream = Stream::create(region, protocol)?;
            let begun = Instant::now();
            let _publisher = stream.send(&clip, protocol)?;
            let job = broadcasts::find_job(region, stream.name)?;
            broadcasts::wait_segments(region, &job, 2)?;

            region.must_succeed(&["streams", "delete", stream.name])?;
            let runs = broadcasts::read_recording(region, &job)?;
            ensure!(runs[0].len() >= 100, "{protocol}: frames are missing: {runs:?}");
            let exported = broadcasts::read_recording(region, &stream.export(begun)?)?;
            ensure!(exported == runs, "{protocol}: {runs:?} were exported as {exported:?}");
        }
        Ok(())
    })
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_volumes_are_mounted_devices() -> anyhow::Result<()> {
    run_scenario(|region| {
        let volumes = region.volumes()?;
        ensure!(volumes.len() == 9, "{volumes:?}");
        for (slot, volume) in volumes {
            let init = region.instance(&region.holder(&slot)?)?.pid.context("its holder runs")?;
            let mounts = std::fs::read_to_string(format!("/proc/{init}/mounts"))?;
            ensure!(
                mounts.contains(&format!("/var/lib/vp/volumes/{volume} ext4")),
                "{slot}: {mounts}"
            );
        }
        Ok(())
    })
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_security_groups_close_what_the_template_does_not_open() -> anyhow::Result<()> {
    run_scenario(|region| {
        let node = region.instance(&region.holder("zookeeper-1")?)?;
        let address = node.address.context("it has an address")?;
        let is_open = |port: u16| {
            let place = format!("{address}:{port}").parse()?;
            anyhow::Ok(std::net::TcpStream::connect_timeout(&place, Duration::from_secs(3)).is_ok())
        };
        ensure!(is_open(9092)?, "Lambdas cannot reach Kafka");
        ensure!(!is_open(2181)?, "ZooKeeper is open to the operator");
        ensure!(get(&format!("{address}:7403"), "/metrics").is_err(), "the metrics are open");
        Ok(())
    })
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_a_hostile_process_reaches_exactly_what_security_md_says() -> anyhow::Result<()> {
    run_scenario(|region| {
        // The job shows that the open ports suffice, and afterwards an executor is listening.
        region.transcode_once("clip-10s.mp4", "360p")?;
        reach::check_table(region)
    })
}

/// The first victim runs on while EC2 says `shutting-down`. The second dies without notice, so the
/// leader must terminate it. Its successor gets the address of the first.
#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_the_slots_of_a_terminated_node_move_with_their_volumes() -> anyhow::Result<()> {
    run_scenario(|region| {
        let holders = Holders::watch(region);
        let volumes = region.volumes()?;
        let mut barrier = Barrier::close(region)?;
        let job = region.submit("clip-10s.mp4", "360p")?;
        barrier.hold(&job)?;

        let first = region.instance(&region.holder("driver-1")?)?;
        let core_of_zone = || {
            let mut core = region.members("core")?.into_iter();
            core.find(|one| one.zone == first.zone).context("the zone has no core node")
        };

        // The job continues as soon as its driver is dead.
        let mut barrier = Some(barrier);
        for kill in [Region::kill_instance, Region::kill_silently] {
            let victim = core_of_zone()?.id;
            kill(region, &victim)?;
            wait_until("it has ended", HEALED, || Ok(region.instance(&victim).err().map(drop)))?;
            drop(barrier.take());
            region.wait_healed(&victim, Instant::now(), HEALED)?;
        }
        // Through its group alone, a termination would wait for the lifecycle hook.
        let calls = region.control("GET", "calls")?["calls"]["CoordinatorRole"].take();
        ensure!(calls["ec2:TerminateInstances"].is_number(), "{calls}");
        ensure!(core_of_zone()?.address == first.address, "no address was reused");
        region.wait_job(&job, HEALED)?;
        ensure!(region.volumes()? == volumes, "a slot has another volume than in {volumes:?}");
        holders.end()
    })
}
