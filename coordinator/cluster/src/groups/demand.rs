//! How many workers the waiting work needs.

use super::managed::{Decision, ManagedGroup, list_managed};
use crate::driver_facts::read_driver_facts;
use crate::model::{ClusterState, Command, GateReason, Group, Observations, ScalingHistory};

/// The waiting work, and each step from it to a number of workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand {
    /// The estimated CPU time of all unfinished tasks, in seconds.
    pub work_s: u64,
    pub tasks: u32,
    /// The number of cores that finish this work in `target_s`. A task uses only one core.
    pub cores: u32,
    /// The number of vCPUs of the instance type in the launch template.
    pub vcpus: u32,
    /// The number of nodes that provide `cores`.
    pub nodes: u32,
    /// The number of workers that an operator has drained, and that others must make up for.
    pub drained: u32,
    /// `nodes` or else the group's `min`, plus `drained`, and at most the group's `max`.
    pub wanted: u32,
    /// The id of a job that finishes no task, and therefore counts as only one task.
    pub stuck: Option<String>,
}

/// Derives the number of workers from the driver's report. Returns `None` while that report or the
/// workers' instance type is unknown.
pub fn estimate_demand(state: &ClusterState, obs: &Observations) -> Option<Demand> {
    let workers = list_managed(state, obs).find(|managed| managed.group == Group::Workers)?;
    let vcpus = workers.auto_scaling_groups().find_map(|(_, observed)| observed.vcpus)?.max(1);

    let facts = read_driver_facts(state, obs)?;
    let work_s: u64 = facts.get("work_s")?.parse().ok()?;
    let tasks: u32 = facts.get("tasks")?.parse().ok()?;

    let cores = work_s.div_ceil(u64::from(workers.spec.target_s)).max(1);
    let cores = u32::try_from(cores).unwrap_or(u32::MAX).min(tasks);
    let nodes = cores.div_ceil(vcpus);

    // A group that needs no worker does not keep instances for the drained ones either.
    let working = nodes.max(workers.spec.min);
    let drained = if working == 0 { 0 } else { workers.count_drained() };
    let wanted = working.saturating_add(drained).min(workers.spec.max);

    let stuck = facts.get("stuck").filter(|job| !job.is_empty()).cloned();
    Some(Demand { work_s, tasks, cores, vcpus, nodes, drained, wanted, stuck })
}

/// Remembers the current demand, so that the group shrinks only after a quiet period.
pub(super) fn record(state: &ClusterState, obs: &Observations, history: &mut ScalingHistory) {
    let Some(demand) = estimate_demand(state, obs) else {
        history.signal_since_ms = None;
        return;
    };
    history.signal_ms = Some(obs.now_ms);
    history.signal_since_ms.get_or_insert(obs.now_ms);
    history.wanted_ms.insert(demand.wanted, obs.now_ms);
}

impl ManagedGroup<'_> {
    pub(super) fn follow_demand(self, decision: &mut Decision) {
        let is_pinned = self.spec.min == self.spec.max;
        let Some(Demand { work_s, tasks, nodes, drained, wanted, .. }) =
            estimate_demand(self.state, self.obs)
        else {
            if !is_pinned {
                self.block(decision, GateReason::DemandUnknown);
            }
            return;
        };

        let max = self.spec.max;
        if drained > 0 && nodes.max(self.spec.min).saturating_add(drained) > max {
            self.block(decision, GateReason::DrainedAtMaximum { drained, max });
        } else if nodes > max && !is_pinned {
            self.block(decision, GateReason::AtMaximum { nodes, max });
        }

        // The group shrinks only to the largest size that it has wanted within the idle time.
        let was_wanted_recently = |size: &u32| self.quiet_for_ms(*size) < self.idle_ms();
        let larger_sizes = wanted + 1..=self.status.size;
        let size = larger_sizes.rev().find(was_wanted_recently).unwrap_or(wanted);
        if size != self.status.size {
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

    /// Returns for how long fewer than `nodes` workers have been wanted. Time in which the demand
    /// was unknown, the leader was paused or the brake was on does not count.
    pub(super) fn quiet_for_ms(self, nodes: u32) -> u64 {
        let obs = self.obs;
        let history = &self.obs.scaling;
        let Some(known_since_ms) = history.signal_since_ms else { return 0 };

        let wanted_ms = history.wanted_ms.range(nodes..).map(|(_, at_ms)| *at_ms);
        let braked_ms = obs.brake_history.get(&self.group).into_iter().flat_map(|brake| {
            brake.zones_exceeded_ms.values().copied().chain(brake.cluster_exceeded_ms)
        });

        let observed_since_ms = known_since_ms.max(obs.running_since_ms);
        let quiet_since_ms = wanted_ms.chain(braked_ms).fold(observed_since_ms, u64::max);
        obs.elapsed_ms(quiet_since_ms)
    }
}
