//! A local region shares its host with other work, such as a compiler or a browser.

use std::{
    collections::BTreeMap,
    os::unix::process::CommandExt,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::ensure;
use nix::{sys::prctl::set_pdeathsig, unistd::setsid};
use serde_json::Value;
use vp_testkit::{processes::Signal, program::Program};

use crate::{Region, slots::Slot, wait_until};

const BUSY_PROCESSES: usize = 4;
/// This is longer than the lease and than the liveness deadlines of Spark's roles.
const BUSY_FOR: Duration = Duration::from_secs(45);
const CHECK_EVERY: Duration = Duration::from_millis(500);
const BAD_EVENTS: [&str; 5] =
    ["node_lost", "node_fenced", "slot_exited", "slot_failed", "slot_unassigned"];

/// Checks that no slot is unhealthy, restarts or moves, and that no node is lost, while other
/// processes use all the CPU that they can get.
pub fn ensure_region_stays_healthy(region: &Region) -> anyhow::Result<()> {
    let before = wait_until("every slot is healthy", Duration::from_secs(180), || {
        identify_healthy_slots(region).map(Some)
    })?;
    let revision = region.status()?["revision"].to_string();

    let mut busy = Vec::new();
    for _ in 0..BUSY_PROCESSES {
        busy.push(start_busy_process(region)?);
    }

    let begun = Instant::now();
    while begun.elapsed() < BUSY_FOR {
        thread::sleep(CHECK_EVERY);
        let now = identify_healthy_slots(region)?;
        ensure!(now == before, "a slot has restarted or moved: {before:?} became {now:?}");
    }
    ensure!(busy.iter_mut().all(Program::runs), "a busy process has ended early");
    drop(busy);

    // The events also show what happened between two checks.
    let events = region.ctl(&["events", "--after", &revision])?;
    ensure!(events.code == 0, "{events:?}");
    for line in events.stdout.lines() {
        let event: Value = serde_json::from_str(line)?;
        ensure!(BAD_EVENTS.iter().all(|kind| event["kind"] != *kind), "{event}");
    }
    Ok(())
}

/// Returns the generation and the pid of each slot. Fails if anything is not healthy.
fn identify_healthy_slots(region: &Region) -> anyhow::Result<BTreeMap<String, (u64, Option<i32>)>> {
    let mut status = region.status()?;
    ensure!(status["health"] == "healthy", "{}: {}", status["health"], status["reasons"]);

    let slots: Vec<Slot> = serde_json::from_value(status["slots"].take())?;
    let mut identities = BTreeMap::new();
    for slot in slots {
        ensure!(slot.healthy(), "{slot:?}");
        identities.insert(slot.name, (slot.generation, slot.pid));
    }
    Ok(identities)
}

fn start_busy_process(region: &Region) -> anyhow::Result<Program> {
    let mut shell = Command::new("sh");
    shell.args(["-c", "while :; do :; done"]);

    let detach = || {
        // Linux may divide the CPU between sessions, and then each process gets a full share.
        setsid()?;
        // Ctrl-C does not reach another session.
        set_pdeathsig(Signal::SIGKILL)?;
        Ok(())
    };
    // SAFETY: the closure only makes two system calls.
    unsafe { shell.pre_exec(detach) };

    Program::start(shell, &region.scratch().join("busy.log"))
}
