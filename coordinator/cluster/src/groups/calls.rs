//! What to request from the Auto Scaling groups. Each call can be repeated.
//!
//! All instances are protected from scale-in, so AWS never chooses which one goes. A node is
//! removed in two steps: the capacity is lowered, then its instance is terminated without
//! decrement. With a decrement, a repeated call would remove a second instance.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;

use super::managed::{ManagedGroup, count, list_managed};
use crate::model::{
    ClusterState, Group, InstanceLifecycle, Leave, Node, NodeId, Observations,
    ObservedAutoScalingGroup, Zone, joined,
};

/// A request to the Auto Scaling group `name`. It derives `Error` only to get `Display`.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Call {
    #[error("protect {} from scale-in", joined(.instances))]
    Protect { name: String, instances: Vec<NodeId> },
    #[error("set the capacity of {name} to {desired}, at most {max_size}")]
    SetCapacity { name: String, desired: u32, max_size: u32 },
    /// Terminates an instance without decrementing the desired capacity.
    #[error("terminate {instance}")]
    Terminate { name: String, instance: NodeId },
    /// Hands an instance to the lifecycle hook. It keeps running, but AWS replaces it already.
    #[error("begin the termination of {instance}")]
    BeginTermination { name: String, instance: NodeId },
    /// Completes the lifecycle hook, so that the termination continues.
    #[error("let the termination of {instance} continue")]
    CompleteTermination { name: String, instance: NodeId },
}

impl Call {
    /// Returns the name of the Auto Scaling group that the call concerns.
    pub fn name(&self) -> &str {
        match self {
            Self::Protect { name, .. }
            | Self::SetCapacity { name, .. }
            | Self::Terminate { name, .. }
            | Self::BeginTermination { name, .. }
            | Self::CompleteTermination { name, .. } => name,
        }
    }
}

/// Lists the calls that are due, in order. If one fails, the caller must skip the later ones for
/// the same Auto Scaling group.
pub fn plan_calls(state: &ClusterState, obs: &Observations) -> Vec<Call> {
    let mut calls = Vec::new();
    for managed in list_managed(state, obs) {
        for capacity in managed.plan_capacities() {
            calls.extend(managed.plan_calls_for(&capacity));
        }
    }
    calls
}

/// The capacity that an Auto Scaling group should have.
pub(super) struct Capacity<'a> {
    pub name: &'a String,
    pub observed: &'a ObservedAutoScalingGroup,
    pub desired: u32,
    max_size: u32,
    /// The number of leaving nodes for whose replacements the surge has no room.
    unreplaced: u32,
}

/// The live nodes of an Auto Scaling group that still need their instances.
#[derive(Default)]
struct NodeCounts {
    staying: u32,
    /// This includes silent workers, which are likely to leave.
    leaving: u32,
}

impl<'a> ManagedGroup<'a> {
    /// Gives each Auto Scaling group its share of the size, plus a surge for replacements.
    ///
    /// A leaving node adds to the surge only while its replacement is missing, so AWS launches that
    /// replacement, but launches nothing more when the node ends. All zones draw on one surge
    /// budget, which keeps the whole group within `max` + 1 instances.
    ///
    /// For example, a group with size 3 and `max` 3 spans the zones a, b and c. Each zone has a
    /// share of 1, and the surge budget is 3 + 1 - 3 = 1.
    ///
    /// | event                              | capacity of a | capacity of b                 |
    /// |------------------------------------|---------------|-------------------------------|
    /// | the node in a begins to leave      | 1 + 1         | 1                             |
    /// | the node in b begins to leave too  | 1 + 1         | 1, because a uses the budget  |
    /// | the replacement in a is in service | 1             | 1, because a still runs two   |
    /// | the old instance in a has ended    | 1             | 1 + 1                         |
    pub(super) fn plan_capacities(self) -> Vec<Capacity<'a>> {
        let holders = self.state.holders();
        let surge_budget = self.spec.max.saturating_add(1).saturating_sub(self.status.size);
        let mut surge_by_zone = self.measure_surges(&holders);
        let shares = self.spec.shares(self.status.size);
        let max_shares = self.spec.shares(self.spec.max);

        let mut capacities = Vec::new();
        for ((zone, share), (_, max_share)) in shares.into_iter().zip(max_shares) {
            let Some((name, observed)) = self.find_auto_scaling_group(zone) else { continue };
            let nodes = self.count_nodes(observed, &holders);

            let other_zones = surge_by_zone.iter().filter(|(other, _)| **other != zone);
            let surge_elsewhere = other_zones.map(|(_, surge)| surge).sum();
            let available_surge = surge_budget.saturating_sub(surge_elsewhere);
            let lacks_replacement = self.count_staying_instances(observed) < share;
            let surge = if lacks_replacement { available_surge.min(nodes.leaving) } else { 0 };
            surge_by_zone.entry(zone).and_modify(|current| *current = surge.max(*current));

            let max_size = max_share.saturating_add(1);
            let mut desired = (share + surge).min(max_size);
            let mut unreplaced = if lacks_replacement { nodes.leaving - surge } else { 0 };
            if self.status.join_failed {
                // Instances that cannot join only cost money, so one is launched at a time.
                desired = desired.min(nodes.staying + nodes.leaving + 1);
                unreplaced = 0;
            }
            capacities.push(Capacity { name, observed, desired, max_size, unreplaced });
        }
        capacities
    }

    /// Counts for each zone the instances beyond its share that exist or may be about to. AWS
    /// limits each Auto Scaling group separately, so only this count can limit their sum.
    fn measure_surges(self, holders: &BTreeSet<&NodeId>) -> BTreeMap<Option<&'a Zone>, u32> {
        let mut surges = BTreeMap::new();
        for (zone, share) in self.spec.shares(self.status.size) {
            let Some((_, observed)) = self.find_auto_scaling_group(zone) else { continue };

            // A node may have joined since AWS described the group.
            let unlisted = self.state.nodes_of(self.group).filter(|(id, node)| {
                node.is_live() && node.is_in(zone) && !observed.instances.contains_key(*id)
            });
            let running = count(observed.active()) + count(unlisted);
            let beyond_share = running.max(observed.desired).saturating_sub(share);

            // A drained node may have a replacement that AWS does not list yet.
            let drained = self
                .list_nodes(observed)
                .filter(|(id, node)| self.has_left(id, node, holders.contains(id)));
            surges.insert(zone, beyond_share.max(count(drained)));
        }
        surges
    }

    fn find_auto_scaling_group(
        self,
        zone: Option<&Zone>,
    ) -> Option<(&'a String, &'a ObservedAutoScalingGroup)> {
        self.auto_scaling_groups().find(|(_, observed)| observed.zone.as_ref() == zone)
    }

    /// Lists the nodes on the active instances of an Auto Scaling group.
    fn list_nodes(
        self,
        observed: &'a ObservedAutoScalingGroup,
    ) -> impl Iterator<Item = (&'a NodeId, &'a Node)> {
        observed.active().filter_map(move |(id, _)| self.state.nodes.get_key_value(id))
    }

    fn count_nodes(
        self,
        observed: &'a ObservedAutoScalingGroup,
        holders: &BTreeSet<&NodeId>,
    ) -> NodeCounts {
        let mut counts = NodeCounts::default();
        for (id, node) in self.list_nodes(observed) {
            if !node.is_live() || self.has_left(id, node, holders.contains(id)) {
                continue;
            }
            if self.needs_substitute(id, node) {
                counts.leaving += 1;
            } else {
                counts.staying += 1;
            }
        }
        counts
    }

    /// Counts the instances in service that are not leaving, whether or not they have joined.
    fn count_staying_instances(self, observed: &ObservedAutoScalingGroup) -> u32 {
        count(observed.instances.iter().filter(|(id, instance)| {
            let is_leaving =
                self.state.nodes.get(*id).is_some_and(|node| self.needs_substitute(id, node));
            instance.lifecycle == InstanceLifecycle::InService && !is_leaving
        }))
    }

    /// Lists the calls that bring one Auto Scaling group to `capacity`.
    pub(super) fn plan_calls_for(self, capacity: &Capacity<'_>) -> Vec<Call> {
        let Capacity { name, observed, desired, max_size, unreplaced } = *capacity;
        let holders: BTreeSet<&NodeId> = self.state.holders();
        let has_left = |id: &NodeId, node: &Node| self.has_left(id, node, holders.contains(id));
        let mut calls = Vec::new();

        // Lifecycle hooks come first, because the proof that a lost node is gone waits for them.
        for (id, instance) in &observed.instances {
            let is_unused =
                self.state.nodes.get(id).is_none_or(|node| !node.is_live() || has_left(id, node));
            if instance.lifecycle == InstanceLifecycle::TerminatingWait && is_unused {
                calls.push(Call::CompleteTermination { name: name.clone(), instance: id.clone() });
            }
        }

        let unprotected = observed.instances.iter().filter(|(_, instance)| {
            instance.lifecycle == InstanceLifecycle::InService && !instance.protected
        });
        let instances: Vec<NodeId> = unprotected.map(|(id, _)| id.clone()).collect();
        if !instances.is_empty() {
            calls.push(Call::Protect { name: name.clone(), instances });
        }

        if observed.desired != desired || observed.max_size != max_size {
            calls.push(Call::SetCapacity { name: name.clone(), desired, max_size });
        }

        for (id, _) in observed.active() {
            let is_due = match self.state.nodes.get(id) {
                Some(node) => has_left(id, node),
                None if self.is_obsolete(id) => true,
                None => self.status.join_failed && self.has_failed_to_join(id),
            };
            if is_due {
                calls.push(Call::Terminate { name: name.clone(), instance: id.clone() });
            }
        }

        // Spot notices often reach all workers at once. The hook lasts as long as a notice, so it
        // makes room for a replacement without taking any time from the running tasks.
        let interrupted = self.list_nodes(observed).filter(|(id, node)| {
            let is_working = self.group == Group::Workers && node.is_live() && !has_left(id, node);
            is_working && node.leaving == Some(Leave::Spot)
        });
        for (id, _) in interrupted.take(unreplaced as usize) {
            calls.push(Call::BeginTermination { name: name.clone(), instance: id.clone() });
        }
        calls
    }
}
