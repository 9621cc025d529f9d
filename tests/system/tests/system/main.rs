//! One region, from the upload of a video to the loss of a coordinator. Meanwhile other clients
//! write to ZooKeeper and Kafka, and an observer checks that the streaming job never runs twice.
//!
//! `make test` runs the scenarios of `Scenarios::run`, `make test-all` also those of
//! `Scenarios::run_full`. `VP_SCENARIO=drained,upload` runs those whose names contain one of these
//! words.

mod clients;
mod failures;
mod live;
mod operations;
mod pipeline;
mod recipes;
mod scaling;
mod spark;

use std::{env, sync::Arc, time::Duration};

use anyhow::ensure;
use vp_system_tests::{
    Region, counted::count_packets, example::programs_with_role, features, jobs::Hashes,
    observer::Observer, scenarios::Scenarios, writers::Writers,
};

/// The default roles with a fourth broker allowed, and the role of `docs/adding-a-role.md`. The
/// number of workers is fixed, except in `scaling`. There a little work is enough to add workers.
const SPEC: &str = "volume_wait_ms: 60000
groups:
  core: {min: 5, max: 5}
  workers: {min: 2, max: 2, target_s: 2, idle_s: 5, timeout_s: 120}
roles:
  zookeeper: {min: 3, pref: 3, max: 5}
  kafka: {min: 3, pref: 3, max: 4}
  spark-master: {pref: 2}
  spark-worker: {}
  stream: {pref: 1}
  web: {pref: 2}
  redis: {pref: 2}
  status-page: {pref: 1}
";

/// The sizes of the groups in the spec.
const CORE: usize = 5;
const WORKERS: usize = 2;

/// Enough for any job on busy processors.
const JOB_LIMIT: Duration = Duration::from_secs(300);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

#[test]
#[ignore = "needs a region: run make test"]
fn a_cluster_processes_videos_while_instances_fail() {
    // Before the network is cut off, because it may download components.
    vp_testkit::build();
    vp_testkit::prepare_captions();
    // Only root can count the packets that would leave the machine.
    if nix::unistd::geteuid().is_root() {
        let ((), packets) = count_packets(scenarios).unwrap();
        assert_eq!(packets, 0, "packets were sent to other machines");
    } else {
        scenarios();
    }
}

fn scenarios() {
    let folder = tempfile::tempdir().expect("a folder");
    let spec = folder.path().join("spec.yaml");
    let entrance = if live::has_mediamtx() { "  live: {pref: 1}\n" } else { "" };
    std::fs::write(&spec, [SPEC, entrance].concat()).expect("the spec is written");
    let programs = programs_with_role(folder.path()).expect("the role is added");
    // SAFETY: this program has one test, and no other thread of it reads the environment yet.
    unsafe { env::set_var("VP_BIN", programs) };
    // Smaller instances do not have enough memory for the slots of a drained node.
    let options = ["--instances", "processes", "--instance-type", "t3.medium", "--spec"];
    let region = Region::up("system", &[&options[..], &[&*spec.to_string_lossy()]].concat());
    let region = Arc::new(region.expect("a region starts"));
    let observer = Observer::watch(region.state().join("instances"), "stream-1");
    let mut writers = Writers::start(&region).expect("clients connect");
    let mut scenarios = Scenarios::on(&region);

    let mut undisturbed = Hashes::new();
    scenarios.run("a job continues when vpctl stops waiting", |region| {
        undisturbed = pipeline::job_continues_without_vpctl(region)?;
        Ok(())
    });
    scenarios.run("a new role needs only its folder", operations::new_role_serves);
    scenarios.run("a person uploads a video on the web page and plays it", clients::web_page);
    scenarios.run("any S3 client makes a job, and only one", clients::s3);
    scenarios.run("another application runs on the cluster's Spark", clients::spark);
    scenarios.run("vpctl reports a failed job", pipeline::failed_job);
    let mut of_recipes = Vec::new();
    scenarios.run("every shipped recipe shows the video", |region| {
        recipes::all(region, &mut of_recipes)
    });
    scenarios.run("captions are turned on, made and turned off", features::captions);
    scenarios.run("vpctl edits a video", features::edits);
    scenarios.run("workers are resized, leave, and start for a job without records", |region| {
        scaling::life_of_workers(region, &undisturbed)
    });
    scenarios.run_full("a job without workers is an alarm", scaling::job_without_workers);
    scenarios.run_full("workers get a new image, and it is undone", scaling::new_image_undone);
    scenarios.run_full("a burst of videos gets more workers for a while", scaling::burst);
    scenarios.run_full("a worker gets a spot notice during a job", |region| {
        scaling::spot_notice(region, &undisturbed)
    });
    scenarios.run_full(
        "an upload does not wait for the uploads of another owner",
        pipeline::uploads_of_two_owners,
    );

    if live::has_mediamtx() {
        scenarios.run("a live stream plays while a worker is terminated", live::worker_terminated);
        scenarios.run("a live stream outlasts a broker, driver and entrance", live::cluster_fails);
        scenarios.run_full("a live stream ends without a good sender", live::senders_end);
    }

    scenarios.run(
        "ZooKeeper's leader crashes: it is an event, and Spark keeps its master",
        spark::zookeeper_leader_crashed,
    );
    scenarios.run("instances are killed during jobs", |region| {
        failures::instances_killed(region, &undisturbed, &of_recipes)
    });
    scenarios.run("the leader's program crashes", failures::leader_crashed);
    scenarios.run("the leader is terminated during a job", |region| {
        failures::coordinator_killed(region, true)
    });
    scenarios.run_full("a coordinator dies, but EC2 shows it as running", |region| {
        failures::coordinator_killed(region, false)
    });
    scenarios.run_full("processes that do not respond are restarted", |region| {
        failures::processes_stopped(region, &undisturbed)
    });

    scenarios.run_full("a node is drained and stays in service", operations::node_drained);
    scenarios.run("ZooKeeper and Kafka are scaled", operations::scaled);
    // Before the moves, which can put two of the three members into one zone (docs/roadmap.md).
    scenarios.run_full("ZooKeeper follows the size of core", scaling::core_scaled);
    scenarios.run_full(
        "ZooKeeper members and a broker move without their disks",
        operations::moved_without_disks,
    );
    scenarios.run_full("the coordinators are resized", scaling::coordinators_resized);

    scenarios.run("the streaming job never ran on two instances at once", |_| {
        let (checks, holders) = (observer.checks(), observer.holders().len());
        println!("   {checks} checks, {holders} holders");
        ensure!(checks > 100 && holders > 0, "the observer saw nothing");
        ensure!(observer.violations().is_empty(), "{}", observer.violations().join("\n"));
        Ok(())
    });
    scenarios.run("no write of other clients is lost", |region| writers.verify(region));
    scenarios.run("secrets are only in the folder trust", pipeline::secrets);
    // While the region exists, so that a failure saves its logs.
    scenarios.finish();
}
