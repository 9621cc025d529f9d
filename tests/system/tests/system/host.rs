//! A region shares the CPU, the network and the disk of its host.

use std::process::Command;

use anyhow::{Context, ensure};
use vp_system_tests::{
    Region, busy_host,
    fixture::run_shared,
    jobs::{CLIP, RECIPE},
};

use crate::{run_scenario, start_region};

#[test]
#[ignore = "needs a region: run make e2e"]
fn the_region_stays_healthy_on_a_busy_host() -> anyhow::Result<()> {
    run_scenario(busy_host::ensure_region_stays_healthy)
}

/// The other tests check this only where they can. This one fails if packets are not counted.
#[test]
#[ignore = "needs root and a region: run make e2e"]
fn as_root_no_packet_leaves_the_machine() -> anyhow::Result<()> {
    run_shared(start_region, |fixture| {
        let network = fixture.network.as_ref().context("counting packets needs CAP_SYS_ADMIN")?;
        fixture.region.transcode_once(CLIP, RECIPE)?;
        network.ensure_nothing_sent()
    })
}

/// The same check runs before a region is removed, when the logs of all its tests are there.
#[test]
#[ignore = "needs a region: run make e2e"]
fn secrets_are_only_in_the_trust_directory() -> anyhow::Result<()> {
    run_scenario(|region| {
        region.transcode_once(CLIP, RECIPE)?;
        ensure_no_secret_leaked(region)
    })
}

/// Writes the sealing key $2, and a line of each operator's key, to the file $1. Lists the files of
/// the region that contain one of them.
const FIND_SECRETS: &str = r#"
    { echo "$2"; find trust -name key.pem -exec sed -n 2p {} ';'; } | grep . >"$1"
    grep -rlF --exclude-dir=volumes -f "$1" ."#;

pub fn ensure_no_secret_leaked(region: &Region) -> anyhow::Result<()> {
    let key = region.read_sealing_key()?;
    let mut find = Command::new("sh");
    find.args(["-c", FIND_SECRETS, "secrets"]).arg(region.scratch().join("secrets")).arg(key);
    let found = String::from_utf8(find.current_dir(region.state()).output()?.stdout)?;
    let own = found.lines().filter(|file| file.starts_with("./trust/")).count();
    ensure!(own == 3 && found.lines().count() == 3, "secrets are in these files:\n{found}");
    Ok(())
}
