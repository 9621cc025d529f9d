//! What all decisions about one managed group share.

use std::collections::BTreeSet;

use crate::disruption::check_unprotected;
use crate::driver_facts::read_driver_facts;
use crate::failure_detector::is_long_silent;
use crate::health::{is_healthy, serving};
use crate::model::{
    ClusterState, Command, ExternalText, Gate, GateReason, Group, GroupSpec, GroupState, Lifecycle,
    Node, NodeId, Observations, ObservedAutoScalingGroup, Symptom, Zone,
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

/// Finds the nodes that are drained or faulty, or whose per-node slots are not all healthy.
pub(super) fn find_unready_nodes<'a>(
    state: &'a ClusterState,
    obs: &Observations,
) -> BTreeSet<&'a NodeId> {
    let unhealthy = state.slots.iter().filter(|(id, slot)| !is_healthy(state, obs, id, slot));
    let mut unready: BTreeSet<_> = unhealthy.filter_map(|(_, slot)| slot.node.as_ref()).collect();

    for (id, node) in &state.nodes {
        // A full disk alone does not stop the work of a worker.
        let is_faulty = node.fault.as_ref().is_some_and(|fault| {
            fault.symptom != Symptom::DiskFull || node.group != Group::Workers
        });
        if is_faulty || node.lifecycle != Lifecycle::Ready {
            unready.insert(id);
        }
    }
    unready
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

    pub(super) fn find_auto_scaling_group(
        self,
        zone: Option<&Zone>,
    ) -> Option<(&'a String, &'a ObservedAutoScalingGroup)> {
        self.auto_scaling_groups().find(|(_, observed)| observed.zone.as_ref() == zone)
    }

    /// Returns the number of nodes that each zone needs. That is its share of the size, unless a
    /// role that does not serve has more volumes there, as after a failover from another zone.
    pub(super) fn count_needed_nodes(self) -> Vec<(Option<&'a Zone>, u32)> {
        let ManagedGroup { state, obs, .. } = self;
        let roles = state.spec.roles.iter().filter(|(_, role)| role.group == self.group);

        let mut needed = state.shares(self.group);
        for (name, _) in roles.filter(|(name, role)| role.volume && !serving(state, obs, name)) {
            for (zone, nodes) in &mut needed {
                let volumes = zone.map_or(0, |zone| state.count_volumes(name, zone));
                *nodes = u32::try_from(volumes).unwrap_or(u32::MAX).max(*nodes);
            }
        }
        needed
    }

    /// Finds the zone of a node's Auto Scaling group, and that zone's share of the size.
    pub(super) fn find_share(self, node: &Node) -> Option<(Option<&'a Zone>, u32)> {
        self.state.shares(self.group).into_iter().find(|(zone, _)| node.is_in(*zone))
    }

    /// Checks that no operator keeps vp from making a node leave.
    pub(super) fn check_operator_allows(self, id: &NodeId, node: &Node) -> Result<(), GateReason> {
        if self.state.repair_pause.is_some() {
            return Err(GateReason::RepairsPaused);
        }
        check_unprotected(id, node)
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

    pub(super) fn is_overdue(self, since_ms: Option<&u64>) -> bool {
        let timeout_ms = u64::from(self.spec.timeout_s) * 1000;
        since_ms.is_some_and(|since_ms| self.obs.elapsed_ms(*since_ms) >= timeout_ms)
    }

    /// Whether an instance that is no node is to be terminated.
    pub(super) fn is_given_up(self, id: &NodeId) -> bool {
        self.is_obsolete(id) || (self.status.join_failed && self.has_failed_to_join(id))
    }

    fn has_failed_to_join(self, id: &NodeId) -> bool {
        !self.state.nodes.contains_key(id)
            && self.is_overdue(self.obs.scaling.unjoined_since_ms.get(id))
            && !self.is_obsolete(id)
    }

    /// Whether an instance was launched before the running resize changed its launch template.
    fn is_obsolete(self, id: &NodeId) -> bool {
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

pub(super) fn count<T>(items: impl Iterator<Item = T>) -> u32 {
    u32::try_from(items.count()).unwrap_or(u32::MAX)
}
