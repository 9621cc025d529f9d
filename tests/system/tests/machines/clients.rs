//! Operators and users reach the cluster with vpctl, kubectl, ffmpeg and a browser.

use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use vp_system_tests::{
    region::{binaries, sample},
    wait_until,
};

use crate::{
    kubernetes::{pods, ready_nodes},
    run_scenario, seconds,
    visitor::Visitor,
};

#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_commands_for_another_cluster_do_not_use_this_region() -> anyhow::Result<()> {
    run_scenario(|region| {
        for (command, expected) in [("kubeconfig", "127.0.0.1:1"), ("jobs list", "not those of")] {
            let mut vpctl = Command::new(binaries().join("vpctl"));
            vpctl.args(["--coordinators", "127.0.0.1:1"]).args(command.split(' '));
            let error = region.run_client(&mut vpctl).err().context("the command succeeded")?;
            ensure!(error.to_string().contains(expected), "{error}");
        }
        Ok(())
    })
}

#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_kubectl_and_redis_cli_reach_the_cluster() -> anyhow::Result<()> {
    run_scenario(|region| {
        let nodes: Vec<String> = region.members("core")?.into_iter().map(|node| node.id).collect();
        wait_until("the core nodes are the nodes of Kubernetes", seconds(60), || {
            let ready = ready_nodes(region)?;
            let is_same =
                ready.len() == nodes.len() && nodes.iter().all(|node| ready.contains(node));
            ensure!(is_same, "{ready:?} of {nodes:?}");
            Ok(Some(()))
        })?;

        let url = region.env("REDIS_URL")?;
        let (_, address) = url.split_once('@').context("the URL has a password")?;
        for (arguments, expected) in
            [(["-u", &url], "PONG"), (["-u", &format!("redis://{address}")], "NOAUTH")]
        {
            let answer =
                region.run_client(Command::new("redis-cli").args(arguments).arg("ping"))?;
            ensure!(answer.starts_with(expected), "Redis answers {answer}");
        }
        Ok(())
    })
}

#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_vpctl_shows_pods_like_slots() -> anyhow::Result<()> {
    run_scenario(|region| {
        let status = region.status()?;
        let services = status["services"].as_array().context("services are a list")?;
        for name in ["web", "redis", "coredns"] {
            ensure!(
                services.iter().any(|one| one["role"] == name && one["healthy"] == 2),
                "{status}"
            );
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
    })
}

/// It does not watch the stream in a browser, because the test `system` does.
#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_the_documented_live_stream_works_as_written() -> anyhow::Result<()> {
    run_scenario(|region| {
        let lines = include_str!("../../../../docs/using/live.md").lines().map(str::trim);
        let lines: Vec<&str> = lines.skip_while(|line| !line.starts_with("url=")).take(2).collect();
        std::fs::copy(sample("clip-10s.mp4"), region.scratch().join("video.mp4"))?;
        let played = "until curl -sf -H \"Authorization: Bearer $token\" \
            \"${VP_WEB_URL%/}/api/jobs\" | grep -q '\"is_playable\":true'; do sleep 1; done";
        let script = format!(
            "token=$(vpctl user token \"$VP_WEB_USER\")\n{}\n{played}\n\
             vpctl streams delete talk --yes\nwait",
            lines.join("\n")
        );
        let path = format!("{}:{}", binaries().display(), std::env::var("PATH")?);
        let mut shell = Command::new("timeout");
        shell.args(["120", "bash", "-ec", &script]).current_dir(region.scratch()).env("PATH", path);
        region.run_client(shell.stdin(Stdio::null()))?;
        let jobs = region.json(&["jobs", "list"])?;
        let hashes = region.wait_job(jobs[0]["job"].as_str().context("no job")?, seconds(180))?;
        ensure!(
            hashes.contains_key("recording.mp4") && hashes.contains_key("hls.m3u8"),
            "{hashes:?}"
        );
        Ok(())
    })
}

#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_a_rolling_update_fails_no_request_or_upload() -> anyhow::Result<()> {
    run_scenario(|region| {
        let visitor = Visitor::begin(region)?;
        region.run_browser_test("tests/rolling-update.test.ts", &[])?;
        let visit = visitor.end()?;
        ensure!(visit.failed == 0, "requests failed during the update: {visit:?}");
        Ok(())
    })
}
