//! The agent, the roles and the watchdog as systemd units.

use std::{fs, process::Command};

use anyhow::{Context, ensure};
use serde_json::json;
use vp_system_tests::{Region, region::binaries, wait_until};
use vp_testkit::{processes::Process, program::Program};

use crate::{
    machine::{Machine, Paused},
    run_scenario, seconds,
};

fn machine_of(region: &Region, slot: &str) -> anyhow::Result<Machine> {
    Machine::of(region, &region.holder(slot)?)
}

#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_the_journals_and_the_logs_of_pods_are_archived() -> anyhow::Result<()> {
    run_scenario(|region| {
        for (name, text) in [
            ("coordinator", "coordinator serving"),
            ("agent", "agent started"),
            ("kafka-1", "Kafka"),
            ("redis", "Ready to accept connections"),
        ] {
            region.wait_archived(&[name, "--since", "1d"], text)?;
        }
        Ok(())
    })
}

/// Also shows that the agent restarts a role that was killed, and that its end is an event.
#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_the_log_of_a_slot_is_followed_in_the_journal() -> anyhow::Result<()> {
    run_scenario(|region| {
        // Another scenario may have moved the slot, and `dev logs` also finds its former holders.
        let current_log = format!("{}/kafka-1", region.holder("kafka-1")?);
        for command in [&["logs", "kafka-1"][..], &["dev", "logs", &current_log]] {
            let logs = region.ctl(&[command, &["-n", "5"]].concat())?;
            ensure!(logs.code == 0 && logs.stdout.lines().count() == 5, "{logs:?}");
        }

        // The slots of this role come and go with the nodes, so their numbers vary.
        let proxy = region.slots()?.into_iter().find(|slot| slot.role == "kube-proxy");
        let proxy = proxy.context("there is no kube-proxy")?.name;

        let mut follow = Command::new(binaries().join("vpctl"));
        follow.arg("--state-dir").arg(region.state()).args(["logs", &proxy, "--follow", "-n", "1"]);
        let output = region.scratch().join("followed");
        let _follow = Program::start(follow, &output)?;
        let wait_for = |text: &str| {
            wait_until(&format!("the log has {text:?} once"), seconds(30), || {
                let log = fs::read_to_string(&output)?;
                ensure!(
                    log.contains('\n') && (text.is_empty() || log.matches(text).count() == 1),
                    "{log}"
                );
                Ok(Some(()))
            })
        };
        wait_for("")?;
        machine_of(region, &proxy)?.run("pkill -KILL --exact kube-proxy")?;
        wait_for(&format!("Started vp-root-role@{proxy}"))?;
        wait_for("status=9/KILL")?;
        let log = region.wait_exit(&proxy, &json!({"signal": "SIGKILL"}))?;
        ensure!(log.len() > 3, "{log:?}");
        // For systemd this end is no failure, like exit code 0.
        wait_until("the new process gets SIGHUP", seconds(30), || {
            machine_of(region, &proxy)?.run("pkill -HUP --exact kube-proxy").map(Some)
        })?;
        region.wait_exit(&proxy, &json!({"signal": "SIGHUP"})).map(drop)
    })
}

#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_polkit_allows_the_agent_only_its_own_units() -> anyhow::Result<()> {
    run_scenario(|region| {
        let machine = machine_of(region, "kafka-1")?;
        let user =
            machine.run("ps -o user= $(systemctl show --value --property=MainPID vp-agent)")?;
        ensure!(user.trim() == "vp", "the agent runs as {user}");
        let as_agent = |command| machine.run(&format!("setpriv --reuid=vp {command}"));
        as_agent("systemctl stop vp-role@new-1")?;
        for command in [
            "systemctl restart systemd-journald",
            "systemctl daemon-reload",
            "systemd-run --unit=vp-role@new-1 true",
        ] {
            let answer = format!("{:?}", as_agent(command));
            ensure!(answer.contains("Access denied"), "{command}: {answer}");
        }
        Ok(())
    })
}

/// Core nodes are t3.large with 8 GiB, and workers t3.medium with 4 GiB. Both have 2 processors.
#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_roles_have_limits_from_the_instance_type() -> anyhow::Result<()> {
    run_scenario(|region| {
        ensure_limits(region, "kafka-1", 4096)?;
        let worker = region.slots()?.into_iter().find(|slot| slot.role == "spark-worker");
        // A worker's share is 90%.
        ensure_limits(region, &worker.context("there is no worker")?.name, 3686)
    })
}

/// The slot may use this memory and two processors.
pub fn ensure_limits(region: &Region, slot: &str, mib: u64) -> anyhow::Result<()> {
    // The kernel's own values, in cgroup v1 or v2.
    let limits = machine_of(region, slot)?.run(&format!(
        "find /sys/fs/cgroup -path '*/vp.slice/vp-role@{slot}.service/*' \
         | grep -E '(memory.max|memory.limit_in_bytes|cpu.max|cfs_quota_us)$' | xargs cat"
    ))?;
    for expected in [mib << 20, 200_000] {
        ensure!(limits.contains(&expected.to_string()), "{slot}: {limits}");
    }
    Ok(())
}

/// The binary's file is replaced, as in an upgrade.
#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_a_restart_of_the_agent_stops_no_role() -> anyhow::Result<()> {
    run_scenario(|region| {
        let machine = machine_of(region, "driver-1")?;
        let pids = || machine.run("systemctl show --property=MainPID 'vp-*@*' | sort");
        let before = pids()?;
        let generations = region.generations()?;
        ensure!(before.matches("MainPID").count() > 5, "{before}");
        machine.run(
            "cd /usr/lib/vp/bin; cp vp-agent new; mv new vp-agent; systemctl restart vp-agent",
        )?;
        // By then the lease that the old agent renewed has expired.
        let age = "ps -o etimes= $(systemctl show --value --property=MainPID vp-agent)";
        wait_until("the new agent has run for longer than a lease", seconds(30), || {
            Ok((machine.run(age)?.trim().parse::<u32>()? > 4).then_some(()))
        })?;
        region.wait_healthy(seconds(30))?;
        ensure!(pids()? == before && region.generations()? == generations, "a role was restarted");
        Ok(())
    })
}

/// The agent's own lease stays valid, so the agent kills nothing here.
#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_an_exclusive_role_ends_with_its_lease_or_its_watchdog() -> anyhow::Result<()> {
    run_scenario(|region| {
        let machine = machine_of(region, "driver-1")?;
        let first_pid = region.slot("driver-1")?.pid;
        let kills = |failure: &str| {
            let old = wait_until("the role runs", seconds(30), || {
                Ok(Some(machine.slot_processes("driver-1")).filter(|found| !found.is_empty()))
            })?;
            machine.run(failure)?;
            wait_until(&format!("the role ends after `{failure}`"), seconds(8), || {
                Ok((!old.iter().any(Process::alive)).then_some(()))
            })
        };
        // No renewal arrives any more, and systemd does not help.
        let init = region.instance(&machine.id)?.pid.and_then(Process::of);
        let mut systemd = Paused::default();
        systemd.stop(init.context("the machine runs")?);
        kills("rm /var/lib/vp/slots/driver-1/run/watchdog.sock")?;
        let alone = machine.run(
            "set -a; . /usr/lib/vp/environment; . /etc/vp/environment; \
             timeout 5 vp-agent role driver-1",
        );
        ensure!(format!("{alone:?}").contains("does not start without its watchdog"), "{alone:?}");
        drop(systemd);
        kills("systemctl kill --signal=KILL vp-watchdog@driver-1")?;

        // The status lags behind, and the next test must not find a driver that is still starting.
        wait_until("a new driver is healthy", seconds(180), || {
            let slot = region.slot("driver-1")?;
            ensure!(slot.healthy() && slot.pid != first_pid, "{slot:?}");
            Ok(Some(()))
        })
    })
}
