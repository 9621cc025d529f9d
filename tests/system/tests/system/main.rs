//! Scenarios on a region of processes, from the upload of a video to the loss of a coordinator.
//!
//! Every test also checks that the driver never ran twice, that ZooKeeper and Kafka have lost no
//! write of other clients and, with `CAP_SYS_ADMIN`, that no packet has left the machine.

mod clients;
mod failures;
mod full_disks;
mod host;
mod incidents;
mod live;
mod live_rows;
mod operations;
mod pipeline;
mod rebuilds;
mod recipes;
mod restart;
mod scaling;
mod spark;

use std::{fs, time::Duration};

use vp_system_tests::{
    Region,
    counted::CountedNetwork,
    example::binaries_with_role,
    fixture::{Fixture, run_shared},
    jobs::JOB_LIMIT,
    observer::Observer,
    writers::Writers,
};

/// The default roles with a fourth broker allowed, and the role of
/// `docs/operating/adding-a-role.md`. The number of workers is fixed, except in `scaling`. There a
/// little work is enough to add workers.
const SPEC: &str = "volume_wait_ms: 60000
groups:
  core: {min: 5, max: 5}
  workers: {min: 2, max: 2, target_s: 2, idle_s: 5, timeout_s: 120}
roles:
  zookeeper: {min: 3, pref: 3, max: 5}
  kafka: {min: 3, pref: 3, max: 4}
  spark-master: {pref: 2}
  spark-worker: {}
  driver: {pref: 1}
  web: {pref: 2}
  redis: {pref: 2}
  live: {pref: 1}
  status-page: {pref: 1}
";

/// The sizes of the groups in the spec.
const CORE: usize = 5;
const WORKERS: usize = 2;
/// Smaller instances do not have enough memory for the slots of a drained node.
const INSTANCE_TYPE: &str = "t3.medium";

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Runs a scenario on the region that the tests share.
fn run_scenario(scenario: impl FnOnce(&Region) -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
    run_shared(start_region, |fixture| scenario(&fixture.region))
}

fn start_region() -> anyhow::Result<Fixture> {
    // The build may download components, so it comes before the network is cut off.
    vp_testkit::build();
    let network = CountedNetwork::create()?;

    let spec = tempfile::NamedTempFile::new()?;
    fs::write(&spec, SPEC)?;

    let path = spec.path().to_string_lossy();
    let options = ["--instances", "processes", "--instance-type", INSTANCE_TYPE, "--spec", &path];
    let mut fixture =
        Fixture::new(Region::up_with_binaries("system", &options, binaries_with_role)?);

    fixture.network = network;
    fixture.observer = Some(Observer::watch(fixture.region.state().join("instances"), "driver-1"));
    fixture.writers = Some(Writers::start(&fixture.region)?);
    fixture.final_check = host::ensure_no_secret_leaked;
    Ok(fixture)
}
