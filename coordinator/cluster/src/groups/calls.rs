//! What to request from the Auto Scaling groups. Each call can be repeated.
//!
//! All instances are protected from scale-in, so AWS never chooses which one goes. A node is
//! removed in two steps: the capacity is lowered, then its instance is terminated without
//! decrement. With a decrement, a repeated call would remove a second instance.

use thiserror::Error;

use super::managed::{ManagedGroup, count, list_managed};
use crate::disruption::may_stop;
use crate::model::{
    ClusterState, InstanceLifecycle, Leave, Node, NodeId, Observations, ObservedAutoScalingGroup,
    ReplacementPhase, Zone, joined,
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
}

/// The live nodes of an Auto Scaling group that still need their instances.
#[derive(Default)]
struct NodeCounts {
    staying: u32,
    /// This includes silent workers, which are likely to leave.
    leaving: u32,
    /// The leaving nodes that AWS takes back within two minutes.
    interrupted: u32,
}

impl<'a> ManagedGroup<'a> {
    /// Gives each Auto Scaling group its share of the size, plus one instance for each node that
    /// leaves, up to its share of `max` and its surge. Spot notices often reach all workers at
    /// once, so their successors do not count towards that limit.
    ///
    /// A leaving node adds to the capacity only while its successor is missing, so AWS launches
    /// that successor, but launches nothing more when the node ends.
    pub(super) fn plan_capacities(self) -> Vec<Capacity<'a>> {
        let shares = self.count_needed_nodes();
        let max_shares = self.spec.shares(self.spec.max);

        let is_room_reserved = shares.iter().any(|&(zone, share)| self.awaits_room(zone, share));

        let mut capacities = Vec::new();
        for ((zone, share), (_, max_share)) in shares.into_iter().zip(max_shares) {
            let Some((name, observed)) = self.find_auto_scaling_group(zone) else { continue };
            let nodes = self.count_nodes(observed);

            let lacks_successor = self.count_staying_instances(observed) < share;
            let may_launch = !is_room_reserved || self.awaits_room(zone, share);
            let successors = if lacks_successor && may_launch { nodes.leaving } else { 0 };
            let max_size = max_share + self.spec.surge() + nodes.interrupted.min(successors);
            let mut desired = (share + successors).min(max_size);
            if self.status.join_failed {
                // Instances that cannot join only cost money, so one is launched at a time.
                desired = desired.min(nodes.staying + nodes.leaving + 1);
            }
            capacities.push(Capacity { name, observed, desired, max_size });
        }
        capacities
    }

    /// Whether a zone gives up a node to make room under the quota, or has done so. Another zone's
    /// successor must not take that room, because this zone would be left without a node.
    fn awaits_room(self, zone: Option<&Zone>, share: u32) -> bool {
        let Some((_, observed)) = self.find_auto_scaling_group(zone) else { return false };
        let mut replacements = self.list_nodes(observed).filter_map(|(_, node)| node.leaving);

        let makes_room = replacements.any(|leaving| leaving.phase >= ReplacementPhase::Vacating);
        let has_made_room = observed.is_at_quota() && count(observed.active()) < share;
        (makes_room || has_made_room) && self.count_staying_instances(observed) < share
    }

    /// Lists the nodes on the active instances of an Auto Scaling group.
    fn list_nodes(
        self,
        observed: &'a ObservedAutoScalingGroup,
    ) -> impl Iterator<Item = (&'a NodeId, &'a Node)> {
        observed.active().filter_map(move |(id, _)| self.state.nodes.get_key_value(id))
    }

    fn count_nodes(self, observed: &'a ObservedAutoScalingGroup) -> NodeCounts {
        let mut counts = NodeCounts::default();
        for (id, node) in self.list_nodes(observed) {
            if !node.is_live() || node.is_terminating() {
                continue;
            }
            counts.interrupted += u32::from(node.why_leaving() == Some(Leave::Spot));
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

    /// Whether the slots that a node could not stop may still end with it. The call can come long
    /// after the decision, if AWS was unavailable.
    fn may_end_slots(self, id: &NodeId) -> bool {
        if self.state.is_paused_for(&self.state.nodes[id]) {
            return false;
        }
        let mut movable = self.state.held_by(id).filter(|(_, slot)| slot.node.is_none());
        movable.all(|(slot, _)| may_stop(self.state, self.obs, slot, &[]).is_ok())
    }

    /// Lists the calls that bring one Auto Scaling group to `capacity`.
    pub(super) fn plan_calls_for(self, capacity: &Capacity<'_>) -> Vec<Call> {
        let Capacity { name, observed, desired, max_size } = *capacity;
        let mut calls = Vec::new();

        // Lifecycle hooks come first, because the proof that a lost node is gone waits for them.
        for (id, instance) in &observed.instances {
            let is_unused = self
                .state
                .nodes
                .get(id)
                .is_none_or(|node| !node.is_live() || node.is_terminating());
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
                Some(node) => node.is_live() && node.is_terminating() && self.may_end_slots(id),
                None => self.is_given_up(id),
            };
            if is_due {
                calls.push(Call::Terminate { name: name.clone(), instance: id.clone() });
            }
        }
        calls
    }
}
