//! One region whose instances are machines: they boot the image with systemd, and Kubernetes runs
//! the web page on them. `VP_SCENARIO` chooses scenarios as in the test `system`.

mod failures;
mod kubernetes;
mod machine;
mod privileges;
mod resize;
mod units;
mod visitor;

use std::{
    process::{Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use kubernetes::{kubectl, pods, ready_nodes};
use machine::{Cut, Machine};
use visitor::Visitor;
use vp_cloud::ec2::VolumeState;
use vp_system_tests::region::{programs, sample};
use vp_system_tests::{Region, scenarios::Scenarios, slots::Slot, wait_until, writers::Writers};

/// Enough for pods to start elsewhere on busy processors. `tests/bench/run` measures the time.
const MOVED: Duration = Duration::from_secs(60);

/// More workers would only compete for the same processors.
const OPTIONS: [&str; 4] = ["--instances", "machines", "--workers", "1"];

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

#[test]
#[ignore = "needs root and the image: run make test"]
fn with_machines_kubernetes_runs_and_what_a_dead_one_ran_comes_up_elsewhere() {
    three_members();
    if vp_testkit::is_full() {
        one_member().expect("a control plane of one member recovers");
    }
}

/// With one slot of each role of the control plane, the API is away until they have moved.
fn one_member() -> anyhow::Result<()> {
    let spec = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/one-control-plane-member.yaml");
    let region = Region::up("single", &[&OPTIONS[..], &["--spec", spec]].concat())?;
    let map = WrittenBefore::create(&region, "one-member")?;
    let dead = region.holder("etcd-1")?;
    region.kill_instance(&dead)?;
    region.wait_healed(&dead, Instant::now(), seconds(180))?;
    region.wait_healthy(seconds(120))?;
    map.ensure_there(&region)
}

fn three_members() {
    let region = Region::up("machines", &OPTIONS).expect("a region starts");
    let region = Arc::new(region);
    let mut writers = Writers::start(&region).expect("clients connect");
    let mut scenarios = Scenarios::on(&region);
    scenarios.run("kubectl and redis-cli reach the cluster", clients_reach_kubernetes);
    scenarios.run("commands for another cluster do not use this region", other_cluster);
    scenarios.run("vpctl shows pods like slots", pods_are_shown);
    scenarios.run("the log of a slot is followed in the journal", units::log_is_followed);
    scenarios.run("polkit allows the agent only its own units", units::agent_is_restricted);
    scenarios.run("roles have limits from the instance type", units::roles_are_limited);
    scenarios
        .run("each role has a user, and cannot read other keys", privileges::users_are_separate);
    scenarios.run("pods are not root and have limits", privileges::pods_are_restricted);
    scenarios.run("a hostile ffmpeg reaches nothing", privileges::hostile_ffmpeg);
    scenarios.run("a hostile pod reaches only the API", privileges::hostile_pod);
    scenarios.run("the README's live stream works as written", live_stream_of_the_readme);
    scenarios.run("a restart of the agent stops no role", units::agent_restarted);
    scenarios.run("an exclusive role ends with its lease or its watchdog", units::watchdog_kills);
    scenarios.run("a rolling update of the web page fails no request or upload", rolling_update);
    scenarios.run(
        "an instance is terminated: its pods run elsewhere, the page answers",
        instance_terminated,
    );
    scenarios.run_full("an etcd member without its disk is replaced", etcd_member_without_its_disk);
    scenarios.run_full("all machines are off at once and back", failures::power_cycle);
    scenarios.run_full("all nodes are terminated at once", all_nodes_terminated);
    scenarios.run_full(
        "a machine is paused, and continues after its roles have moved",
        failures::paused_and_resumed,
    );
    scenarios.run_full("the packets that a machine sends get lost", |region| {
        failures::network_cut(region, Cut::Sent)
    });
    scenarios.run_full("the packets that a machine should receive get lost", |region| {
        failures::network_cut(region, Cut::Received)
    });
    scenarios.run_full("two of three nodes are terminated at once", failures::two_nodes_terminated);
    scenarios.run_full(
        "the leaders of etcd and of the coordinators are terminated at once",
        failures::both_leaders_terminated,
    );
    scenarios.run_full(
        "fifty instances are terminated one after another",
        failures::fifty_instances_terminated,
    );
    scenarios.run_full("every core node is resized under load", resize::core_under_load);
    scenarios.run_full("the volume of a broker is full for a while", |region| {
        failures::volume_full(region, &writers)
    });
    scenarios.run("everything that other clients wrote is there", |region| writers.verify(region));
    scenarios.finish();
}

fn other_cluster(region: &Region) -> anyhow::Result<()> {
    for (command, expected) in [("kubeconfig", "127.0.0.1:1"), ("jobs list", "not those of")] {
        let mut vpctl = Command::new(programs().join("vpctl"));
        vpctl.args(["--coordinators", "127.0.0.1:1"]).args(command.split(' '));
        let error = region.run_client(&mut vpctl).err().context("the command succeeded")?;
        ensure!(error.to_string().contains(expected), "{error}");
    }
    Ok(())
}

fn clients_reach_kubernetes(region: &Region) -> anyhow::Result<()> {
    let nodes: Vec<String> = region.members("core")?.into_iter().map(|node| node.id).collect();
    wait_until("the core nodes are the nodes of Kubernetes", seconds(60), || {
        let ready = ready_nodes(region)?;
        let is_same = ready.len() == nodes.len() && nodes.iter().all(|node| ready.contains(node));
        ensure!(is_same, "{ready:?} of {nodes:?}");
        Ok(Some(()))
    })?;
    pods_are_ready(region, seconds(60))?;
    let url = region.env("REDIS_URL")?;
    let (_, address) = url.split_once('@').context("the URL has a password")?;
    for (arguments, expected) in
        [(["-u", &url], "PONG"), (["-u", &format!("redis://{address}")], "NOAUTH")]
    {
        let answer = region.run_client(Command::new("redis-cli").args(arguments).arg("ping"))?;
        ensure!(answer.starts_with(expected), "Redis answers {answer}");
    }
    Ok(())
}

fn pods_are_shown(region: &Region) -> anyhow::Result<()> {
    let status = region.status()?;
    let services = status["services"].as_array().context("services are a list")?;
    for name in ["web", "redis", "coredns"] {
        ensure!(services.iter().any(|one| one["role"] == name && one["healthy"] == 2), "{status}");
    }
    let primary = pods(region)?.into_iter().find(|pod| pod.name.starts_with("redis-1"));
    let node = primary.context("Redis has a primary")?.node;
    let advice = region.ctl(&["logs", "redis-1"])?.stderr;
    ensure!(advice.contains("kubectl --namespace default logs deployment/redis-1"), "{advice}");
    let explained = region.json(&["explain", "redis-1"])?;
    ensure!(explained["pods"][0]["instance"] == *node, "{explained}");
    let mut nodes = status["nodes"].as_array().context("nodes are a list")?.iter();
    let shown = nodes.find(|one| one["instance"] == *node).context("its node is shown")?;
    ensure!(shown["pods"].to_string().contains("redis-1"), "{shown}");
    Ok(())
}

/// Waits until the web page, Redis and DNS have two ready pods each, and none is on another node
/// than Kubernetes knows.
fn pods_are_ready(region: &Region, deadline: Duration) -> anyhow::Result<()> {
    wait_until("all pods are ready", deadline, || {
        let (pods, nodes) = (pods(region)?, ready_nodes(region)?);
        for service in ["web", "redis", "coredns"] {
            let ready = pods.iter().filter(|pod| {
                pod.ready && pod.name.starts_with(service) && nodes.contains(&pod.node)
            });
            ensure!(ready.count() == 2, "{service}: {pods:?}");
        }
        Ok(Some(()))
    })
}

fn a_video_is_converted(region: &Region) -> anyhow::Result<()> {
    region.wait_job(&region.submit("clip-10s.mp4", "web")?, seconds(180)).map(drop)
}

/// Its last line opens a browser. The test `system` has one.
fn live_stream_of_the_readme(region: &Region) -> anyhow::Result<()> {
    let lines = include_str!("../../../../README.md").lines().map(str::trim);
    let lines: Vec<&str> = lines.skip_while(|line| !line.starts_with("url=")).take(2).collect();
    std::fs::copy(sample("clip-10s.mp4"), region.scratch().join("video.mp4"))?;
    let played = "until curl -sf -H \"Authorization: Bearer $token\" \
        \"${VP_WEB_URL%/}/api/jobs\" | grep -q '\"is_playable\":true'; do sleep 1; done";
    let script = format!(
        "token=$(vpctl user token \"$VP_WEB_USER\")\n{}\n{played}\nvpctl streams delete talk\nwait",
        lines.join("\n")
    );
    let path = format!("{}:{}", programs().display(), std::env::var("PATH")?);
    let mut shell = Command::new("timeout");
    shell.args(["120", "bash", "-ec", &script]).current_dir(region.scratch()).env("PATH", path);
    region.run_client(shell.stdin(Stdio::null()))?;
    let jobs = region.json(&["jobs", "list"])?;
    let hashes = region.wait_job(jobs[0]["job"].as_str().context("no job")?, seconds(180))?;
    ensure!(hashes.contains_key("recording.mp4") && hashes.contains_key("hls.m3u8"), "{hashes:?}");
    Ok(())
}

fn rolling_update(region: &Region) -> anyhow::Result<()> {
    let visitor = Visitor::begin(region)?;
    region.run_browser_test("tests/rolling-update.test.ts", &[])?;
    let visit = visitor.end()?;
    ensure!(visit.failed == 0, "requests failed during the update: {visit:?}");
    Ok(())
}

/// During a job, an instance with a pod of the page, an API server and a member of etcd dies.
fn instance_terminated(region: &Region) -> anyhow::Result<()> {
    region.wait_healthy(seconds(120))?;
    let map = WrittenBefore::create(region, "instance-terminated")?;
    let job = region.submit("clip-10s.mp4", "360p")?;
    let servers = [region.holder("kube-apiserver-1")?, region.holder("kube-apiserver-2")?];
    let page = pods(region)?
        .into_iter()
        .find(|pod| pod.name.starts_with("web") && servers.contains(&pod.node));
    let victim = page.context("a node has both")?.node;
    let address = region.instance(&victim)?.address.context("it has an address")?;
    let other = servers.iter().find(|node| **node != victim).context("there are two servers")?;
    let other = Machine::of(region, other)?;
    let visitor = Visitor::begin(region)?;
    region.kill_instance(&victim)?;
    wait_until("the cluster has proof that it is terminated", seconds(30), || {
        let nodes = region.json(&["nodes"])?;
        let alive = nodes
            .as_array()
            .context("nodes are a list")?
            .iter()
            .any(|node| node["instance"] == victim.as_str() && node["lifecycle"] != "fenced");
        Ok((!alive).then_some(()))
    })?;
    let proved = Instant::now();
    wait_until("clients do not try the dead API server", seconds(5), || {
        let found = other.run("getent ahostsv4 kube-apiserver")?;
        Ok(found.split_whitespace().all(|word| word != address).then_some(()))
    })?;
    wait_until("no pod is on the dead instance", MOVED, || {
        let pods = pods(region)?;
        Ok(pods.iter().all(|pod| pod.node != victim).then_some(()))
    })?;
    pods_are_ready(region, MOVED)?;
    println!("   pods run elsewhere {:.1} s after the proof", proved.elapsed().as_secs_f32());
    let visit = visitor.end()?;
    ensure!(visit.failed == 0, "requests failed: {visit:?}");
    region.wait_healthy(seconds(120))?;
    map.ensure_there(region)?;
    region.wait_job(&job, seconds(180)).map(drop)
}

/// An object of Kubernetes that a failure must not lose.
struct WrittenBefore(&'static str);

impl WrittenBefore {
    fn create(region: &Region, name: &'static str) -> anyhow::Result<Self> {
        kubectl(region, &["create", "configmap", name, "--from-literal=a=b"])?;
        Ok(Self(name))
    }

    fn ensure_there(&self, region: &Region) -> anyhow::Result<()> {
        kubectl(region, &["get", "configmap", self.0]).map(drop)
    }
}

/// docs/roles/etcd.md, rules 1 and 2: the old member is removed, and the new one votes when it has
/// the data.
fn etcd_member_without_its_disk(region: &Region) -> anyhow::Result<()> {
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
}

fn all_nodes_terminated(region: &Region) -> anyhow::Result<()> {
    let map = WrittenBefore::create(region, "all-terminated")?;
    let dead: Vec<String> = region.nodes()?.into_iter().map(|node| node.id).collect();
    for node in &dead {
        region.kill_instance(node)?;
    }
    wait_until("no slot is on a dead instance", seconds(120), || {
        let slots = region.slots()?;
        let moved = |slot: &Slot| slot.instance.as_ref().is_none_or(|held| !dead.contains(held));
        Ok(slots.iter().all(moved).then_some(()))
    })?;
    region.wait_healthy(seconds(300))?;
    pods_are_ready(region, seconds(120))?;
    map.ensure_there(region)?;
    a_video_is_converted(region)
}
