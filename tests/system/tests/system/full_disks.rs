//! Nodes whose agents cannot write a byte are replaced.

use std::process::Command;

use anyhow::{Context, ensure};
use vp_system_tests::{Region, wait_until};

use crate::{CORE, WORKERS, run_scenario, seconds};

/// All instances share the host's disk, so this one gets a small file system for its agent's state.
fn fill_disk(region: &Region, instance: &str) -> anyhow::Result<()> {
    let script = r#"cd "$1"
        mkdir small
        mount -t tmpfs -o size=1m small small
        cp -a agent/. small
        cat /dev/zero >small/filler 2>/dev/null || true
        mount --bind small agent"#;
    let pid = region.instance(instance)?.pid.context("the instance does not run")?;
    let root = region.instance_root(instance);

    let mut shell = Command::new("nsenter");
    shell.args(["--mount", "--pid", "--target", &pid.to_string(), "sh", "-ec", script, "fill"]);
    let output = shell.arg(root).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

#[test]
#[ignore = "needs root and a region: run make e2e"]
fn as_root_a_core_node_and_a_worker_with_full_disks_are_replaced() -> anyhow::Result<()> {
    run_scenario(|region| {
        let broker = region.slot("kafka-2")?;
        let worker = region.members("workers")?.pop().context("there is no worker")?;
        let full_nodes = [region.holder("kafka-2")?, worker.id];
        for node in &full_nodes {
            fill_disk(region, node)?;
        }

        wait_until("the status names the full disks", seconds(60), || {
            let reasons = region.status()?["reasons"].to_string();
            ensure!(reasons.contains("out of space on the root disk"), "{reasons}");
            Ok(Some(()))
        })?;
        for node in &full_nodes {
            region.wait_dead(node)?;
            let events = region.ctl(&["events"])?.stdout;
            let explains = |event: &str| event.contains(node) && event.contains("disk_full");
            ensure!(events.lines().any(explains), "{events}");
        }

        region.wait_size("core", CORE, seconds(180))?;
        region.wait_size("workers", WORKERS, seconds(180))?;
        let moved = region.slot("kafka-2")?;
        ensure!(moved.volume == broker.volume, "{broker:?} became {moved:?}");
        Ok(())
    })
}
