//! What all decisions about one managed group share.

use std::collections::BTreeMap;

use crate::driver_facts::read_driver_facts;
use crate::failure_detector::is_long_silent;
use crate::model::{
    ClusterState, Command, ExternalText, Gate, GateReason, Group, GroupSpec, GroupState, Lifecycle,
    Node, NodeId, Observations, ObservedAutoScalingGroup,
};

/// A managed group, with everything that decisions about it read.
#[derive(Clone, Copy)]
pub(super) struct ManagedGroup<'a> {
    pub state: &'a ClusterState,
    pub obs: &'a Observations,
    pub group: Group,
    pub spec: &'a GroupSpec,
    pub status: &'a GroupState,
}

/// The changes to propose to Raft, and the reasons why other changes wait.
#[derive(Debug, Default)]
pub struct Decision {
    pub commands: Vec<Command>,
    pub gates: Vec<Gate>,
}

pub(super) fn list_managed<'a>(
    state: &'a ClusterState,
    obs: &'a Observations,
) -> impl Iterator<Item = ManagedGroup<'a>> {
    state.spec.groups.iter().filter_map(move |(group, spec)| {
        Some(ManagedGroup { state, obs, group: *group, spec, status: state.groups.get(group)? })
    })
}

impl<'a> ManagedGroup<'a> {
    pub(super) fn decide(self) -> Decision {
        let mut decision = Decision::default();
        if self.group == Group::Workers {
            self.follow_demand(&mut decision);
        }
        self.check_launches(&mut decision);
        self.choose_leavers(&mut decision);
        decision
    }

    /// Lists the group's Auto Scaling groups that have been observed, with their names.
    pub(super) fn auto_scaling_groups(
        self,
    ) -> impl Iterator<Item = (&'a String, &'a ObservedAutoScalingGroup)> {
        self.obs.auto_scaling.iter().filter(move |(_, observed)| observed.group == self.group)
    }

    /// Lists the instances that run but have not joined as nodes.
    pub(super) fn list_unjoined(self) -> impl Iterator<Item = &'a NodeId> {
        let active = self.auto_scaling_groups().flat_map(|(_, observed)| observed.active());
        active.map(|(id, _)| id).filter(move |id| !self.state.nodes.contains_key(*id))
    }

    /// Counts the nodes that an operator has drained. They keep their instances, but do no work.
    pub(super) fn count_drained(self) -> u32 {
        let staying = self.state.staying(self.group, None).into_iter();
        count(staying.filter(|(_, node)| node.lifecycle == Lifecycle::Draining))
    }

    /// Whether another instance must do a node's work, because the node leaves or is a silent
    /// worker that the brake keeps. A leader that does not hear the driver either may itself be cut
    /// off, so it launches nothing for silent workers.
    pub(super) fn needs_substitute(self, id: &NodeId, node: &Node) -> bool {
        let is_silent_worker = self.group == Group::Workers && is_long_silent(self.obs, id);
        node.leaving.is_some()
            || (is_silent_worker && read_driver_facts(self.state, self.obs).is_some())
    }

    /// Whether the instance of a leaving node can be terminated.
    pub(super) fn has_left(self, id: &NodeId, node: &Node, holds_slots: bool) -> bool {
        node.has_left(holds_slots) || self.must_terminate_to_drain(id, node)
    }

    pub(super) fn is_overdue(self, since_ms: Option<&u64>) -> bool {
        let timeout_ms = u64::from(self.spec.timeout_s) * 1000;
        since_ms.is_some_and(|since_ms| self.obs.elapsed_ms(*since_ms) >= timeout_ms)
    }

    pub(super) fn has_failed_to_join(self, id: &NodeId) -> bool {
        !self.state.nodes.contains_key(id)
            && self.is_overdue(self.obs.scaling.unjoined_since_ms.get(id))
            && !self.is_obsolete(id)
    }

    /// Whether an instance was launched before the running resize changed its launch template.
    pub(super) fn is_obsolete(self, id: &NodeId) -> bool {
        let Some(resize) = &self.status.resize else { return false };
        if !self.state.is_resizing(self.group) {
            return false;
        }

        self.auto_scaling_groups().any(|(_, observed)| {
            let has_new_template = observed.template.as_ref() == Some(&resize.to);
            let launch = observed.instances.get(id).and_then(|instance| instance.launch.as_ref());
            has_new_template
                && launch
                    .is_some_and(|launch| !resize.to.covers(&launch.instance_type, &launch.image))
        })
    }

    pub(super) fn block(self, decision: &mut Decision, reason: GateReason) {
        decision.gates.push(Gate::new(self.group, reason));
    }

    /// Finds instances that do not join, and why missing ones are not launched.
    fn check_launches(self, decision: &mut Decision) {
        let failed = self.list_unjoined().find(|id| self.has_failed_to_join(id));
        if let Some(instance) = failed
            && (!self.status.join_failed || self.state.is_resizing(self.group))
        {
            let group = self.group;
            let instance = instance.clone();
            decision.commands.push(Command::JoinFailed { group, instance });
        }

        let lacks_nodes = self.state.staying(self.group, None).len() < self.status.size as usize;
        if self.status.join_failed && lacks_nodes {
            self.block(decision, GateReason::JoinFailed);
        }

        let capacities = self.plan_capacities();
        if capacities.len() < self.state.shares(self.group).len() {
            self.block(decision, GateReason::AutoScalingUnknown);
        }

        for capacity in capacities {
            let observed = capacity.observed;
            let lacks_instances = observed.active().count() < capacity.desired as usize;
            if lacks_instances && observed.launch_suspended {
                self.block(decision, GateReason::LaunchSuspended { name: capacity.name.clone() });
            } else if let Some(error) = &observed.error
                && (lacks_instances || !self.plan_calls_for(&capacity).is_empty())
            {
                self.block(decision, GateReason::AwsRefuses { error: ExternalText::new(error) });
            }
        }
    }
}

/// Keeps the running timers of `keys`, starts their missing ones, and drops all others.
pub(super) fn reconcile_timers<K: Ord>(since_ms: &mut BTreeMap<K, u64>, keys: Vec<K>, now_ms: u64) {
    let previous = std::mem::take(since_ms);
    for key in keys {
        let started_ms = previous.get(&key).copied().unwrap_or(now_ms);
        since_ms.insert(key, started_ms);
    }
}

pub(super) fn count<T>(items: impl Iterator<Item = T>) -> u32 {
    u32::try_from(items.count()).unwrap_or(u32::MAX)
}
