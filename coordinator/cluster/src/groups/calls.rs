//! What to request from the Auto Scaling groups. Each call can be repeated.
//!
//! All instances are protected from scale-in, so AWS never chooses which one goes. A node is
//! removed in two steps: the capacity is lowered, then its instance is terminated without
//! decrement. With a decrement, a repeated call would remove a second instance.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;

use super::{Managed, managed, report::count};
use crate::model::{
    ClusterState, InstanceLifecycle, Lifecycle, Node, NodeId, Observations,
    ObservedAutoScalingGroup, Zone, joined,
};

/// `name` is the Auto Scaling group. `thiserror` only makes `Display`.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Call {
    #[error("protect {} from scale-in", joined(.instances))]
    Protect { name: String, instances: Vec<NodeId> },
    #[error("set the capacity of {name} to {desired}, at most {max_size}")]
    SetCapacity { name: String, desired: u32, max_size: u32 },
    /// Without decrement.
    #[error("terminate {instance}")]
    Terminate { name: String, instance: NodeId },
    /// Completes the lifecycle hook, so that the termination continues.
    #[error("let the termination of {instance} continue")]
    CompleteTermination { name: String, instance: NodeId },
}

impl Call {
    pub fn name(&self) -> &str {
        match self {
            Self::Protect { name, .. }
            | Self::SetCapacity { name, .. }
            | Self::Terminate { name, .. }
            | Self::CompleteTermination { name, .. } => name,
        }
    }
}

/// The calls that are due, in order. If one fails, the later ones of its Auto Scaling group must
/// not be made.
pub fn calls(state: &ClusterState, obs: &Observations) -> Vec<Call> {
    let of_group = |group: Managed<'_>| {
        group.capacities().iter().flat_map(|capacity| group.calls_for(capacity)).collect::<Vec<_>>()
    };
    managed(state, obs).flat_map(of_group).collect()
}

/// The capacity that an Auto Scaling group should have.
pub(super) struct Capacity<'a> {
    pub name: &'a String,
    pub seen: &'a ObservedAutoScalingGroup,
    pub desired: u32,
    max_size: u32,
}

impl<'a> Managed<'a> {
    /// Nodes that leave are added to the capacity only while others are missing. So AWS launches
    /// their replacements, and launches nothing when they end.
    pub(super) fn capacities(self) -> Vec<Capacity<'a>> {
        let holders = self.state.holders();
        let spare = self.spec.max.saturating_add(1).saturating_sub(self.now.size);
        let mut beyond_share = self.beyond_share(&holders);
        let shares = self.spec.shares(self.now.size).into_iter();
        let mut capacities = Vec::new();
        for ((zone, share), (_, most)) in shares.zip(self.spec.shares(self.spec.max)) {
            let mut of_zone = self.auto_scaling().filter(|(_, seen)| seen.zone.as_ref() == zone);
            let Some((name, seen)) = of_zone.next() else { continue };
            let nodes = seen.active().filter_map(|(id, _)| self.state.nodes.get_key_value(id));
            let needed =
                nodes.filter(|(id, node)| node.is_live() && !node.has_left(holders.contains(id)));
            let (leaving, staying) = needed.fold((0, 0), |(leaving, staying), (_, node)| {
                if node.stays() { (leaving, staying + 1) } else { (leaving + 1, staying) }
            });
            let others = seen.instances.iter().filter(|(id, instance)| {
                instance.lifecycle == InstanceLifecycle::InService
                    && self.state.nodes.get(*id).is_none_or(|node| node.leaving.is_none())
            });
            let elsewhere = beyond_share.iter().filter(|(other, _)| **other != zone);
            let free = spare.saturating_sub(elsewhere.map(|(_, instances)| instances).sum());
            let extra = if others.count() < share as usize { free.min(leaving) } else { 0 };
            beyond_share.entry(zone).and_modify(|instances| *instances = extra.max(*instances));
            let max_size = most.saturating_add(1);
            let limit = if self.now.join_failed { staying + leaving + 1 } else { max_size };
            let desired = (share + extra).min(limit).min(max_size);
            capacities.push(Capacity { name, seen, desired, max_size });
        }
        capacities
    }

    /// How many instances each Auto Scaling group may have beyond its share. AWS limits each one
    /// alone, so only this keeps their sum within `max` + 1.
    fn beyond_share(self, holders: &BTreeSet<&NodeId>) -> BTreeMap<Option<&'a Zone>, u32> {
        let of_zone = |(zone, share): (Option<&'a Zone>, u32)| {
            let (_, seen) = self.auto_scaling().find(|(_, seen)| seen.zone.as_ref() == zone)?;
            // AWS's answer may be older than a node.
            let unlisted = self.state.nodes_of(self.group).filter(|(id, node)| {
                node.is_live() && node.is_in(zone) && !seen.instances.contains_key(*id)
            });
            let instances = count(seen.active()) + count(unlisted);
            // The replacement of such a node may not be listed yet.
            let nodes = seen.active().filter_map(|(id, _)| self.state.nodes.get_key_value(id));
            let left = count(nodes.filter(|(id, node)| node.has_left(holders.contains(id))));
            Some((zone, instances.max(seen.desired).saturating_sub(share).max(left)))
        };
        self.spec.shares(self.now.size).into_iter().filter_map(of_zone).collect()
    }

    pub(super) fn calls_for(self, capacity: &Capacity<'_>) -> Vec<Call> {
        let Capacity { name, seen, desired, max_size } = *capacity;
        let holders: BTreeSet<&NodeId> = self.state.holders();
        let has_left = |id: &NodeId, node: &Node| node.has_left(holders.contains(id));
        let mut calls = Vec::new();
        // First, because the proof that a lost node is gone waits for it.
        for (id, instance) in &seen.instances {
            let is_unused = self.state.nodes.get(id).is_none_or(|node| {
                matches!(node.lifecycle, Lifecycle::Lost | Lifecycle::Fenced) || has_left(id, node)
            });
            if instance.lifecycle == InstanceLifecycle::TerminatingWait && is_unused {
                calls.push(Call::CompleteTermination { name: name.clone(), instance: id.clone() });
            }
        }
        let unprotected = seen.instances.iter().filter(|(_, instance)| {
            instance.lifecycle == InstanceLifecycle::InService && !instance.protected
        });
        let instances: Vec<NodeId> = unprotected.map(|(id, _)| id.clone()).collect();
        if !instances.is_empty() {
            calls.push(Call::Protect { name: name.clone(), instances });
        }
        if (seen.desired, seen.max_size) != (desired, max_size) {
            calls.push(Call::SetCapacity { name: name.clone(), desired, max_size });
        }
        for (id, _) in seen.active() {
            let is_due = match self.state.nodes.get(id) {
                Some(node) => has_left(id, node),
                None if self.is_obsolete(id) => true,
                None => self.now.join_failed && self.has_failed_to_join(id),
            };
            if is_due {
                calls.push(Call::Terminate { name: name.clone(), instance: id.clone() });
            }
        }
        calls
    }
}
