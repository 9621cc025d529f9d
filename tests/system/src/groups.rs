//! Node groups: their sizes as `vpctl` shows them, and their instances as the region has them.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, ensure};
use serde::Deserialize;

use crate::{Region, slots::Instance, wait_until};

#[derive(Debug, Clone, Deserialize)]
pub struct Group {
    pub name: String,
    pub size: usize,
    pub ready: usize,
    pub booting: usize,
    pub leaving: usize,
}

impl Region {
    pub fn group(&self, name: &str) -> anyhow::Result<Group> {
        let groups: Vec<Group> = serde_json::from_value(self.status()?["groups"].take())?;
        let found = groups.into_iter().find(|group| group.name == name);
        found.with_context(|| format!("there is no group {name}"))
    }

    /// The live instances of `core`, `workers` or `coordinators`.
    pub fn members(&self, group: &str) -> anyhow::Result<Vec<Instance>> {
        // Auto Scaling groups are named REGION-core-ZONE, REGION-workers and REGION-coordinator-N.
        let part = format!("-{}", if group == "coordinators" { "coordinator" } else { group });
        let mut instances = self.instances()?;
        instances.retain(|one| one.alive && one.group.as_ref().is_some_and(|g| g.contains(&part)));
        Ok(instances)
    }

    /// Waits until a node group has `count` ready nodes and no other instance, and all their slots
    /// are healthy.
    pub fn wait_size(&self, name: &str, count: usize, deadline: Duration) -> anyhow::Result<()> {
        wait_until(&format!("{name} has {count} nodes"), deadline, || {
            let group = self.group(name)?;
            let numbers = (group.size, group.ready, group.booting, group.leaving);
            ensure!(numbers == (count, count, 0, 0), "{group:?}");
            let members = self.members(name)?;
            let slots = self.slots()?;
            ensure!(members.len() == count, "{members:?}");
            for member in &members {
                let held: Vec<_> = slots.iter().filter(|slot| slot.is_on(&member.id)).collect();
                ensure!(held.iter().all(|slot| slot.healthy()), "{held:?}");
                ensure!(name != "workers" || !held.is_empty(), "{} has no slot", member.id);
            }
            Ok(Some(()))
        })
    }

    /// Sets the bounds of the number of workers.
    pub fn scale_workers(&self, min: usize, max: usize) -> anyhow::Result<()> {
        let min = min.to_string();
        let max = max.to_string();
        self.must_succeed(&["scale", "workers", "--min", &min, "--max", &max])
    }

    /// The addresses of the workers on which the driver has running tasks.
    pub fn busy_workers(&self) -> anyhow::Result<BTreeSet<String>> {
        let busy = self.slot("driver-1")?.facts.remove("busy").unwrap_or_default();
        let addresses = busy.split(',').filter_map(|entry| entry.split_once('='));
        Ok(addresses.map(|(address, _)| address.to_owned()).collect())
    }

    /// Resizes a group, and waits until it has only new instances of this type.
    pub fn resize(&self, group: &str, kind: &str, deadline: Duration) -> anyhow::Result<()> {
        let old = self.members(group)?;
        ensure!(!old.is_empty(), "{group} has no instance");
        self.must_succeed(&["resize", group, "--type", kind, "--no-wait"])?;
        wait_until(&format!("every instance of {group} is a {kind}"), deadline, || {
            let now = self.members(group)?;
            let status = self.status()?;
            let is_new = |one: &Instance| {
                one.instance_type == kind && old.iter().all(|before| before.id != one.id)
            };
            ensure!(now.len() == old.len() && now.iter().all(is_new), "{now:?}");
            let mut groups = status["groups"].as_array().context("no list of groups")?.iter();
            let shown = groups.find(|one| one["name"] == group).context("it is not shown")?;
            ensure!(shown["resize"]["phase"] == "done", "{shown}");
            ensure!(status["health"] == "healthy", "{}", status["reasons"]);
            Ok(Some(()))
        })
    }
}
