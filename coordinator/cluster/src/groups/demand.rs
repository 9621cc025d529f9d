//! How many workers the waiting work needs. The driver reports the work in the facts of its probe
//! (`roles/driver/role.yaml`).

use std::collections::BTreeMap;

use super::{Decision, Managed, managed};
use crate::{
    health::is_healthy,
    model::{ClusterState, Command, GateReason, Group, Observations, ScalingHistory},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand {
    /// Estimated CPU seconds of all unfinished tasks.
    pub work_s: u64,
    pub tasks: u32,
    /// Cores that finish this work in `target_s`. A task uses one.
    pub cores: u32,
    /// Of the type in the launch template.
    pub vcpus: u32,
    /// Nodes for these cores.
    pub nodes: u32,
    /// The same, from `min` to `max`.
    pub wanted: u32,
    /// A job that finishes no task. It counts as one task.
    pub stuck: Option<String>,
}

/// The facts of the driver, if they are current.
fn signal<'a>(state: &ClusterState, obs: &'a Observations) -> Option<&'a BTreeMap<String, String>> {
    let reports = obs.slots.iter().filter(|(_, seen)| seen.facts.contains_key("work_s"));
    let mut current = reports.filter(|(id, _)| {
        let Some(slot) = state.slots.get(id) else { return false };
        let node = slot.holder.as_ref().and_then(|holder| obs.nodes.get(holder));
        let heartbeat_ms = node.and_then(|node| node.last_heartbeat_ms);
        // A worker decodes untrusted files, so it must not decide what the cluster costs.
        state.role(id).is_some_and(|role| role.group == Group::Core)
            && is_healthy(obs, id, slot)
            && heartbeat_ms.is_some_and(|at_ms| obs.now_ms.saturating_sub(at_ms) <= obs.lease_ms)
    });
    current.next().map(|(_, seen)| &seen.facts)
}

/// The number of running tasks, by the address of the worker.
pub(super) fn running_tasks<'a>(
    state: &ClusterState,
    obs: &'a Observations,
) -> BTreeMap<&'a str, u32> {
    let busy = signal(state, obs).and_then(|facts| facts.get("busy"));
    let pairs = busy.into_iter().flat_map(|busy| busy.split(',')).filter_map(|pair| {
        let (address, tasks) = pair.split_once('=')?;
        Some((address, tasks.parse().ok()?))
    });
    pairs.collect()
}

/// None: the driver's report or the instance type is unknown.
pub fn demand(state: &ClusterState, obs: &Observations) -> Option<Demand> {
    let workers = managed(state, obs).find(|managed| managed.group == Group::Workers)?;
    let vcpus = workers.auto_scaling().find_map(|(_, seen)| seen.vcpus)?.max(1);
    let facts = signal(state, obs)?;
    let work_s: u64 = facts.get("work_s")?.parse().ok()?;
    let tasks: u32 = facts.get("tasks")?.parse().ok()?;
    let cores = work_s.div_ceil(u64::from(workers.spec.target_s)).max(1);
    let cores = u32::try_from(cores).unwrap_or(u32::MAX).min(tasks);
    let nodes = cores.div_ceil(vcpus);
    let wanted = nodes.clamp(workers.spec.min, workers.spec.max);
    let stuck = facts.get("stuck").filter(|job| !job.is_empty()).cloned();
    Some(Demand { work_s, tasks, cores, vcpus, nodes, wanted, stuck })
}

pub(super) fn record(state: &ClusterState, obs: &Observations, history: &mut ScalingHistory) {
    let Some(demand) = demand(state, obs) else {
        history.signal_since_ms = None;
        return;
    };
    history.signal_ms = Some(obs.now_ms);
    history.signal_since_ms.get_or_insert(obs.now_ms);
    history.wanted_ms.insert(demand.wanted, obs.now_ms);
}

impl Managed<'_> {
    pub(super) fn follow_demand(self, decision: &mut Decision) {
        let is_pinned = self.spec.min == self.spec.max;
        let Some(Demand { work_s, tasks, nodes, wanted, .. }) = demand(self.state, self.obs) else {
            if !is_pinned {
                self.block(decision, GateReason::DemandUnknown);
            }
            return;
        };
        if nodes > self.spec.max && !is_pinned {
            self.block(decision, GateReason::AtMaximum { nodes, max: self.spec.max });
        }
        let size = if wanted < self.now.size && self.quiet_for_ms(self.now.size) < self.idle_ms() {
            self.now.size
        } else {
            // The most that was wanted within the quiet period.
            let is_recent = |nodes: &u32| self.quiet_for_ms(*nodes) < self.idle_ms();
            (wanted + 1..self.now.size).rev().find(is_recent).unwrap_or(wanted)
        };
        if size != self.now.size {
            decision.commands.push(Command::SetGroupSize {
                group: self.group,
                size,
                work_s,
                tasks,
            });
        }
    }

    pub(super) fn idle_ms(self) -> u64 {
        u64::from(self.spec.idle_s) * 1000
    }

    /// For how long fewer than `nodes` workers have been wanted. Time in which the demand was
    /// unknown, the leader was paused or the brake was on does not count.
    pub(super) fn quiet_for_ms(self, nodes: u32) -> u64 {
        let obs = self.obs;
        let history = &self.obs.scaling;
        let Some(known_since_ms) = history.signal_since_ms else { return 0 };
        let wanted_ms = history.wanted_ms.range(nodes..).map(|(_, at_ms)| *at_ms);
        let braked_ms = obs.brake_history.get(&self.group).into_iter().flat_map(|brake| {
            brake.zones_exceeded_ms.values().copied().chain(brake.cluster_exceeded_ms)
        });
        let since_ms = wanted_ms.chain(braked_ms).chain([obs.running_since_ms]);
        obs.now_ms.saturating_sub(since_ms.fold(known_since_ms, u64::max))
    }
}
