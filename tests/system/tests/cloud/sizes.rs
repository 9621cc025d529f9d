//! Which instance types a cluster may have, and whether the default ones are large enough.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use vp_aws::autoscaling::Groups;
use vp_deploy::{Config, GROUPS};
use vp_localcloud::instance_manager::cgroup::Cgroup;
use vp_system_tests::jobs::{CLIP, RECIPE};
use vp_system_tests::{Region, barrier::Barrier, wait_until};

use crate::{CHANGE_LIMIT, Operator};

/// On EC2, Linux gets about 92.5% of a type's memory (Karpenter's estimate), and needs some itself.
const USABLE_PERCENT: u64 = 90;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

#[test]
#[ignore = "needs a region: run make test-all"]
fn the_plan_asks_ec2_about_the_types_and_guesses_no_price() {
    let operator = Operator::new(false);
    operator.release("first");
    for (groups, reason) in [
        ("core: {type: t9.huge}", "line 7: groups.core.type: the type t9.huge is unknown"),
        ("core: {type: t3.small}", "t3.small is too small"),
        ("workers: {type: t3.micro}", "t3.micro is too small"),
        ("coordinators: {type: t2.micro}", "needs UEFI"),
        ("workers: {type: [c6i.large, c6i.xlarge]}", "same number of vCPUs"),
        ("workers: {type: []}", "name one type"),
        ("workers: {type: c6i.8xlarge}", "may run 32 vCPUs in this region; the cluster needs 44"),
    ] {
        operator.configure(groups);
        operator.refused("diff", "", reason);
    }

    operator.configure("workers: {type: c6i.8xlarge, spot: true}");
    assert!(operator.run("diff")["largest"]["dollars_per_month"].as_f64().unwrap() > 2000.0);

    operator.configure("workers: {type: c5d.xlarge}");
    let plan = operator.run("diff");
    assert_eq!(plan["largest"], json!({"instances": 8, "vcpus": 20, "dollars_per_month": null}));
    operator.refused("up", "no\n", "does not know the price of c5d.xlarge");

    let config = operator.directory.join("config.yaml");
    for (region, expected) in [("eu-west-1", "c7a.large"), ("sa-east-1", "c6i.large")] {
        operator.configure("");
        let text = std::fs::read_to_string(&config).unwrap();
        std::fs::write(&config, text.replace("eu-west-1", region)).unwrap();
        let changes = operator.run("diff")["changes"].to_string();
        assert!(changes.contains(expected), "{changes}");
    }
}

/// The emulator launches the last of several types, as if the others had no capacity.
#[test]
#[ignore = "needs a region: run make test-all"]
fn a_spot_worker_may_have_any_of_several_types() {
    let operator = Operator::new(false);
    let region = &operator.region;
    let deploy = |types| {
        operator.configure(&format!("workers: {{type: [{types}], spot: true, min: 1, max: 1}}"));
        operator.run("up --yes");
        assert_eq!(operator.run("diff")["changes"], json!([]));
    };
    let find_worker = || {
        region.wait_size("workers", 1, CHANGE_LIMIT).unwrap();
        region.members("workers").unwrap().remove(0)
    };

    // The agent does not know the size of this type, and `up` transcodes a video on it.
    operator.release("first");
    deploy("c6i.large, c5d.large");
    operator.share_certificate();
    let first = find_worker();
    assert_eq!(first.instance_type, "c5d.large");

    deploy("c5.large, c5d.large, c6i.large, m5.large");
    assert_eq!(find_worker().id, first.id);

    operator.refused("shell vpctl resize core --type t3.small", "", "t3.small is too small");
    for (option, launched) in [("--type c6a.large", "c6a.large"), ("--undo", "m5.large")] {
        operator.run(&format!("shell vpctl -o json resize workers {option}"));
        assert_eq!(find_worker().instance_type, launched);
    }
    assert_eq!(operator.run("diff")["changes"], json!([]));
}

/// Reads the number after `key` in a file such as `/proc/vmstat`.
fn read_counter(path: &str, key: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    text.split_whitespace().skip_while(|word| *word != key).nth(1)?.parse().ok()
}

/// Adds up the resident memory of a machine's processes. The cgroup's own count would be too low,
/// because all machines share the image's files, and only the first reader is charged for them.
fn measure_resident_mib(cgroup: &Cgroup) -> u64 {
    let read_kib = |pid| read_counter(&format!("/proc/{pid}/status"), "VmRSS:");
    cgroup.processes().into_iter().filter_map(read_kib).sum::<u64>() / 1024
}

/// Returns the peak memory in MiB of each instance type, once the sender of `stop` is dropped.
fn watch_memory(region: &Region, stop: &Receiver<()>) -> BTreeMap<String, u64> {
    let name = region.record().name;
    let mut peaks = BTreeMap::new();
    while stop.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        for instance in region.instances().unwrap_or_default() {
            let peak_mib = peaks.entry(instance.instance_type).or_default();
            *peak_mib = measure_resident_mib(&Cgroup::of(&name, &instance.id)).max(*peak_mib);
        }
    }
    peaks
}

fn read_nominal_mib(region: &Region, instance_type: &str) -> Result<u64> {
    let description = region.block_on(region.ec2().instance_type(instance_type))?;
    Ok(description.context("the type is unknown")?.memory_mib.into())
}

/// Checks the kernel's limit for a machine of each group, in cgroup v1 or v2.
fn ensure_exact_limits(region: &Region) -> Result<()> {
    for group in GROUPS {
        let instance = region.members(group)?.remove(0);
        let cgroup = format!("vp-{}/{}", region.record().name, instance.id);
        let read = |file: String| fs::read_to_string(Path::new("/sys/fs/cgroup").join(file));
        let limit = read(format!("memory/{cgroup}/memory.limit_in_bytes"))
            .or_else(|_| read(format!("{cgroup}/memory.max")))?;

        let nominal_mib = read_nominal_mib(region, &instance.instance_type)?;
        ensure!(limit.trim().parse() == Ok(nominal_mib << 20), "{group}: {limit}");
    }
    Ok(())
}

/// Waits until the two pods each of the web app, Redis and DNS run on other nodes than `lost`.
fn wait_pods_moved(region: &Region, lost: &str) -> Result<()> {
    let mut kubectl = Command::new(vp_testkit::components().join("kubernetes/bin/kubectl"));
    kubectl.env("KUBECONFIG", region.env("KUBECONFIG")?);
    kubectl.args(["get", "pods", "--all-namespaces", "--output=json", "--request-timeout=10s"]);
    kubectl.arg(format!("--field-selector=status.phase=Running,spec.nodeName!={lost}"));
    wait_until("all pods run on the survivors", CHANGE_LIMIT, || {
        let pods: Value = serde_json::from_slice(&kubectl.output()?.stdout)?;
        Ok((pods["items"].as_array().map(Vec::len) == Some(6)).then_some(()))
    })
}

/// Terminates one instance of each group while a job is half done.
fn lose_instances_during_job(region: &Region) -> Result<()> {
    ensure!(region.members("workers")?.is_empty(), "a worker runs although nothing waits");
    let job = region.submit(CLIP, RECIPE)?;
    let worker = wait_until("a worker has joined", CHANGE_LIMIT, || {
        Ok(region.holder("spark-worker-1").ok())
    })?;
    let mut barrier = Barrier::close(region)?;
    barrier.hold_midway(&job)?;
    ensure_exact_limits(region)?;

    // The driver is the largest role that moves. Without a replacement for its node, the other two
    // have to hold everything.
    let core = region.instance(&region.holder("driver-1")?)?;
    let groups = Groups::new(region.session().shared());
    region.block_on(groups.suspend(&core.group.context("it has no group")?, "Launch"))?;
    region.kill_instance(&core.id)?;
    wait_until("every slot without a volume has moved", CHANGE_LIMIT, || {
        let mut slots = region.slots()?;
        slots.retain(|slot| !["kafka", "zookeeper", "etcd"].contains(&slot.role.as_str()));
        slots.retain(|slot| !slot.healthy() || slot.is_on(&core.id));
        ensure!(slots.is_empty(), "{slots:?}");
        Ok(Some(()))
    })?;
    wait_pods_moved(region, &core.id)?;

    let leader = region.coordinator(true)?;
    region.kill_instance(leader["instance"].as_str().context("the leader has no id")?)?;
    region.kill_instance(&worker)?;
    barrier.open();

    let hashes = region.wait_job(&job, CHANGE_LIMIT)?;
    ensure!(hashes == region.transcode_once(CLIP, RECIPE)?, "the outputs differ");
    Ok(())
}

#[test]
#[ignore = "needs root and the image: run make test-all"]
fn with_machines_the_default_size_survives_the_loss_of_an_instance_within_its_memory() {
    // A unit's own counter would vanish with its cgroup, so this is the one of the host.
    let count_oom_kills = || read_counter("/proc/vmstat", "oom_kill").unwrap();
    let earlier_kills = count_oom_kills();

    let config = Config::default();
    let spec = tempfile::NamedTempFile::new().unwrap();
    serde_json::to_writer(&spec, &config.spec()).unwrap();
    let [coordinators_type, ..] = config.instance_types();
    let options = [
        "--instances=machines",
        &format!("--spec={}", spec.path().display()),
        &format!("--instance-type={coordinators_type}"),
        &format!("--lease-ms={}", config.lease_ms),
    ];
    let region = &Region::up("sizes", &options).unwrap();

    let peaks = thread::scope(|scope| {
        let (keep_watching, stop) = mpsc::channel();
        let watcher = scope.spawn(move || watch_memory(region, &stop));
        lose_instances_during_job(region).unwrap();
        drop(keep_watching);
        watcher.join().unwrap()
    });

    println!("-- peak memory in MiB: {peaks:?}");
    assert_eq!(count_oom_kills(), earlier_kills, "`dmesg` shows what was killed");
    for name in config.instance_types() {
        let usable_mib = read_nominal_mib(region, &name).unwrap() * USABLE_PERCENT / 100;
        assert!((1..=usable_mib).contains(&peaks[&name]), "{name} has {usable_mib} MiB");
    }
}
