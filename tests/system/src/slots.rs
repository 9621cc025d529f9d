//! Slots, nodes and coordinators, as `vpctl` shows them, and ways to kill an instance.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde_json::Value;
use vp_testkit::processes::{Process, Signal, of_slots};

use crate::{Region, progress::wait_while_progressing, wait_until};

#[derive(Debug, Clone, Deserialize)]
pub struct Slot {
    #[serde(rename = "slot")]
    pub name: String,
    pub role: String,
    pub generation: u64,
    pub member_id: Option<u32>,
    pub instance: Option<String>,
    pub volume: Option<String>,
    pub phase: String,
    pub message: String,
    pub pid: Option<i32>,
    #[serde(default)]
    pub facts: BTreeMap<String, String>,
}

impl Slot {
    pub fn healthy(&self) -> bool {
        self.phase == "healthy" && self.instance.is_some()
    }

    pub fn is_on(&self, instance: &str) -> bool {
        self.instance.as_deref() == Some(instance)
    }
}

/// An instance of the region.
#[derive(Debug, Clone, Deserialize)]
pub struct Instance {
    pub id: String,
    pub alive: bool,
    /// Its PID 1, as the host numbers it.
    pub pid: Option<i32>,
    pub zone: String,
    pub address: Option<String>,
    /// Its Auto Scaling group.
    pub group: Option<String>,
    pub instance_type: String,
}

impl Region {
    pub fn slots(&self) -> anyhow::Result<Vec<Slot>> {
        Ok(serde_json::from_value(self.json(&["roles"])?["slots"].take())?)
    }

    pub fn slot(&self, name: &str) -> anyhow::Result<Slot> {
        let mut slots = self.slots()?.into_iter();
        slots.find(|slot| slot.name == name).with_context(|| format!("there is no slot {name}"))
    }

    /// The instance that has a slot.
    pub fn holder(&self, name: &str) -> anyhow::Result<String> {
        self.slot(name)?.instance.with_context(|| format!("{name} has no holder"))
    }

    /// Waits for an event `slot_exited` of a slot with this field `end`. Returns the log lines that
    /// `vpctl explain` shows for the last exit.
    pub fn wait_exit(&self, slot: &str, end: &Value) -> anyhow::Result<Vec<String>> {
        wait_until(&format!("{slot} has an exit with {end}"), Duration::from_secs(30), || {
            let mut explained = self.json(&["explain", slot])?;
            let mut history = explained["history"].as_array().context("no history")?.iter();
            let last = history.rfind(|event| event["kind"] == "slot_exited");
            ensure!(last.is_some_and(|event| event["fields"]["end"] == *end), "{explained}");
            Ok(Some(serde_json::from_value(explained["last_exit"]["log"].take())?))
        })
    }

    /// The generation of each slot. It changes when the slot moves.
    pub fn generations(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        Ok(self.slots()?.into_iter().map(|slot| (slot.name, slot.generation)).collect())
    }

    /// The processes of a slot on an instance, the first one first.
    pub fn slot_processes(&self, instance: &str, slot: &str) -> Vec<Process> {
        let mut found = of_slots(&self.instance_root(instance).join("slots").join(slot));
        found.sort_by_key(|process| process.start);
        found
    }

    pub fn instances(&self) -> anyhow::Result<Vec<Instance>> {
        Ok(serde_json::from_value(self.json(&["dev", "status"])?["instances"].take())?)
    }

    pub fn instance(&self, id: &str) -> anyhow::Result<Instance> {
        let mut instances = self.instances()?.into_iter();
        instances.find(|one| one.id == id).with_context(|| format!("there is no instance {id}"))
    }

    /// The live instances on which agents run.
    pub fn nodes(&self) -> anyhow::Result<Vec<Instance>> {
        Ok([self.members("core")?, self.members("workers")?].concat())
    }

    /// The coordinator that leads, or one that follows.
    pub fn coordinator(&self, leads: bool) -> anyhow::Result<Value> {
        let all: Vec<Value> = serde_json::from_value(self.status()?["coordinators"].take())?;
        all.into_iter().find(|one| one["leader"] == leads).context("there is no such coordinator")
    }

    /// Terminates an instance through EC2.
    pub fn kill_instance(&self, id: &str) -> anyhow::Result<()> {
        self.block_on(self.ec2().terminate(id)).with_context(|| format!("terminate {id}"))
    }

    /// Kills all processes of an instance. EC2 still shows it as running.
    pub fn kill_silently(&self, id: &str) -> anyhow::Result<()> {
        let init = self.instance(id)?.pid.and_then(Process::of);
        init.with_context(|| format!("{id} does not run"))?.signal(Signal::SIGKILL)
    }

    /// Waits until an instance no longer runs. EC2 confirms a termination before that.
    pub fn wait_dead(&self, id: &str) -> anyhow::Result<()> {
        wait_until(&format!("{id} is dead"), Duration::from_secs(400), || {
            let instances = self.instances()?;
            ensure!(!instances.is_empty(), "EC2 does not answer");
            Ok(instances.iter().all(|one| one.id != id || !one.alive).then_some(()))
        })
    }

    /// Waits until the cluster has terminated an instance that was killed silently. Returns the
    /// time since `killed`.
    pub fn wait_terminated(
        &self,
        id: &str,
        killed: Instant,
        deadline: Duration,
    ) -> anyhow::Result<Duration> {
        wait_until("the cluster has terminated the dead instance", deadline, || {
            let state = self.block_on(self.ec2().describe_instance(id))?.state;
            Ok((state.as_str() != "running").then(|| killed.elapsed()))
        })
    }

    /// Waits until every slot is healthy and none is on the instance `dead`. Returns how long after
    /// `killed` all slots were assigned again. A slot does not count if its volume is in a zone
    /// without free memory: it waits for a new instance there. The deadline begins again as slots
    /// recover.
    pub fn wait_healed(
        &self,
        dead: &str,
        killed: Instant,
        deadline: Duration,
    ) -> anyhow::Result<Duration> {
        let mut placed = None;
        let what = format!("every slot is healthy without {dead}");
        wait_while_progressing(&what, deadline, |milestones| {
            let slots = self.slots()?;
            let left: Vec<&Slot> =
                slots.iter().filter(|slot| slot.instance.is_none() || slot.is_on(dead)).collect();
            if placed.is_none() {
                let plan = self.json(&["plan"])?;
                let gates = plan["gates"].as_array().context("no list of gates")?;
                let waits = |slot: &&Slot| {
                    let mut gates = gates.iter().filter(|gate| gate["subject"] == *slot.name);
                    gates.any(|gate| gate["reason"] == "volume_zone_full")
                };
                placed = left.iter().all(waits).then(|| killed.elapsed());
            }
            let unhealthy: Vec<&Slot> = slots.iter().filter(|slot| !slot.healthy()).collect();
            milestones.insert(unhealthy.len());
            ensure!(left.is_empty() && unhealthy.is_empty(), "{left:?} {unhealthy:?}");
            Ok(placed)
        })
    }
}
