//! Spark has a master, whichever instance or ZooKeeper server fails.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use vp_system_tests::{Region, get, slots::Slot, speed::check_limit, wait_until};
use vp_testkit::processes::Signal;

use crate::{run_scenario, seconds};

/// From the loss of an instance until a master serves.
const MASTER_WITHIN: Duration = Duration::from_secs(20);

/// The slot of a role whose probe reports this mode.
pub fn in_mode<'a>(slots: &'a [Slot], role: &str, mode: &str) -> anyhow::Result<&'a Slot> {
    let has_mode = |slot: &&Slot| slot.facts.get("mode").is_some_and(|found| found == mode);
    let found = slots.iter().filter(has_mode).find(|slot| slot.role == role);
    found.with_context(|| format!("no {role} is {mode}: {slots:?}"))
}

/// Both masters before a failure.
pub struct Masters {
    serving: Slot,
    standby: Slot,
}

impl Masters {
    pub fn of(region: &Region) -> anyhow::Result<Self> {
        wait_until("one master serves and one stands by", seconds(30), || {
            let slots = region.slots()?;
            let master = |mode| in_mode(&slots, "spark-master", mode).cloned();
            Ok(Some(Self { serving: master("ALIVE")?, standby: master("STANDBY")? }))
        })
    }

    pub fn has_standby_on(&self, instance: &str) -> bool {
        self.standby.is_on(instance)
    }

    /// Runs `meanwhile`, and checks that a master serves after the loss of `dead`.
    pub fn survive<T>(
        &self,
        region: &Region,
        (dead, killed): (&str, Instant),
        meanwhile: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        if !self.serving.is_on(dead) {
            let result = meanwhile()?;
            return self.ensure_unchanged(region).map(|()| result);
        }
        let page = page_address(region, &self.standby)?;
        let takeover = || {
            wait_until("the standby serves", seconds(90), || {
                Ok(serves(&page)?.then(|| killed.elapsed()))
            })
        };
        thread::scope(|scope| {
            let takeover = scope.spawn(takeover);
            let result = meanwhile()?;
            let after = takeover.join().ok().context("the thread panicked")??;
            println!("   the standby master serves after {after:.1?}");
            check_limit("the standby Spark master serves", after, MASTER_WITHIN)?;
            Ok(result)
        })
    }

    /// The same process still serves.
    fn ensure_unchanged(&self, region: &Region) -> anyhow::Result<()> {
        let old = &self.serving;
        let now = region.slot(&self.serving.name)?;
        let is_same = (now.generation, now.pid) == (old.generation, old.pid);
        ensure!(is_same && serves(&page_address(region, old)?)?, "{old:?} became {now:?}");
        Ok(())
    }
}

fn page_address(region: &Region, master: &Slot) -> anyhow::Result<String> {
    let instance = region.instance(master.instance.as_deref().context("no holder")?)?;
    Ok(format!("{}:8080", instance.address.context("no address")?))
}

fn serves(page: &str) -> anyhow::Result<bool> {
    Ok(serde_json::from_str::<Value>(&get(page, "/json/")?)?["status"] == "ALIVE")
}

/// Without their leader, all servers close the connections of their clients. So the master loses
/// its connection, whichever server it uses.
#[test]
#[ignore = "needs a region: run make e2e"]
fn spark_keeps_its_master_when_zookeepers_leader_crashes() -> anyhow::Result<()> {
    run_scenario(|region| {
        let masters = Masters::of(region)?;
        let slots = region.slots()?;
        let leader = in_mode(&slots, "zookeeper", "leader")?;
        let processes = region.slot_processes(&region.holder(&leader.name)?, &leader.name);
        processes.first().context("the leader has no process")?.signal(Signal::SIGKILL)?;
        let log = region.wait_exit(&leader.name, &json!({"signal": "SIGKILL"}))?;
        ensure!(log.iter().any(|line| line.contains("org.apache.zookeeper")), "{log:?}");
        region.wait_healthy(seconds(60))?;
        masters.ensure_unchanged(region)
    })
}
