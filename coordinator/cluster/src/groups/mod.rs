//! The size of the node groups, and which nodes leave them. `docs/scaling.md` has the policy.
//!
//! ```text
//! demand     the driver's report -> the number of workers: out at once, in after a quiet period
//! leaving    which nodes leave: beyond the size, after a notice of AWS, or for a resize
//!              | commands, recorded in Raft; then the planner drains these nodes
//!              v
//! calls      what to request from AWS: the capacity first, then the termination of empty nodes
//! report     the numbers behind all this, for people
//! ```
//!
//! A group that the spec does not name is not managed: nothing here applies to it.

mod calls;
mod demand;
mod leaving;
mod report;

pub use calls::{Call, calls};
pub use demand::{Demand, demand};
pub use leaving::check_resize;
pub use report::{GroupReport, alarms, explain, find_unhealthy_nodes, report};

use crate::model::{
    ClusterState, Command, ExternalText, Gate, GateReason, Group, GroupSpec, GroupState, NodeId,
    Observations, ObservedAutoScalingGroup, ScalingHistory,
};

/// A managed group, with everything that decisions about it read.
#[derive(Clone, Copy)]
struct Managed<'a> {
    state: &'a ClusterState,
    obs: &'a Observations,
    group: Group,
    spec: &'a GroupSpec,
    now: &'a GroupState,
}

#[derive(Debug, Default)]
pub struct Decision {
    pub commands: Vec<Command>,
    pub gates: Vec<Gate>,
}

fn managed<'a>(
    state: &'a ClusterState,
    obs: &'a Observations,
) -> impl Iterator<Item = Managed<'a>> {
    state.spec.groups.iter().filter_map(move |(group, spec)| {
        Some(Managed { state, obs, group: *group, spec, now: state.groups.get(group)? })
    })
}

/// The next changes of all groups, and what blocks others.
pub fn decide(state: &ClusterState, obs: &Observations) -> Decision {
    let mut all = Decision::default();
    for Decision { commands, gates } in managed(state, obs).map(Managed::decide) {
        all.commands.extend(commands);
        all.gates.extend(gates);
    }
    for (name, role) in &state.spec.roles {
        let wanted = state.wanted(name);
        if !role.per_node && wanted < role.pref {
            all.gates.push(Gate::new(name, GateReason::CoreTooSmall { wanted, pref: role.pref }));
        }
    }
    all
}

/// Updates the timers. The leader calls it in each pass.
pub fn record(state: &ClusterState, obs: &Observations, history: &mut ScalingHistory) {
    demand::record(state, obs, history);
    let mut unjoined = Vec::new();
    let mut blocked = Vec::new();
    for group in managed(state, obs) {
        unjoined.extend(group.unjoined().cloned());
        let gates =
            group.decide().gates.into_iter().filter(|gate| report::is_problem(&gate.reason));
        blocked.extend(gates.map(|gate| gate.subject));
        let newest = state.nodes_of(group.group).map(|(_, node)| node.session).max();
        let newest = newest.unwrap_or_default();
        if history.last_join.get(&group.group).is_none_or(|(session, _)| *session < newest) {
            history.last_join.insert(group.group, (newest, obs.now_ms));
        }
    }
    keep_since(&mut history.unjoined_since_ms, unjoined, obs.now_ms);
    keep_since(&mut history.blocked_since_ms, blocked, obs.now_ms);
}

/// Leaves exactly `keys` in the map. New ones get `now_ms`.
fn keep_since<K: Ord>(
    since_ms: &mut std::collections::BTreeMap<K, u64>,
    keys: Vec<K>,
    now_ms: u64,
) {
    let old = std::mem::take(since_ms);
    for key in keys {
        let at_ms = old.get(&key).copied().unwrap_or(now_ms);
        since_ms.insert(key, at_ms);
    }
}

impl<'a> Managed<'a> {
    fn decide(self) -> Decision {
        let mut decision = Decision::default();
        if self.group == Group::Workers {
            self.follow_demand(&mut decision);
        }
        self.check_launches(&mut decision);
        self.choose_leavers(&mut decision);
        decision
    }

    /// Its Auto Scaling groups that have been observed, by name.
    fn auto_scaling(self) -> impl Iterator<Item = (&'a String, &'a ObservedAutoScalingGroup)> {
        self.obs.auto_scaling.iter().filter(move |(_, seen)| seen.group == self.group)
    }

    /// Instances that run and are not nodes.
    fn unjoined(self) -> impl Iterator<Item = &'a NodeId> {
        let active = self.auto_scaling().flat_map(|(_, seen)| seen.active());
        active.map(|(id, _)| id).filter(move |id| !self.state.nodes.contains_key(*id))
    }

    fn is_overdue(self, since_ms: Option<&u64>) -> bool {
        let timeout_ms = u64::from(self.spec.timeout_s) * 1000;
        since_ms.is_some_and(|since_ms| self.obs.now_ms.saturating_sub(*since_ms) >= timeout_ms)
    }

    fn has_failed_to_join(self, id: &NodeId) -> bool {
        !self.state.nodes.contains_key(id)
            && self.is_overdue(self.obs.scaling.unjoined_since_ms.get(id))
            && !self.is_obsolete(id)
    }

    /// Whether an instance was launched before the running resize changed its launch template.
    fn is_obsolete(self, id: &NodeId) -> bool {
        let resize = self.now.resize.as_ref().filter(|_| self.state.is_resizing(self.group));
        resize.is_some_and(|resize| {
            self.auto_scaling().any(|(_, seen)| {
                let launch = seen.instances.get(id).and_then(|instance| instance.launch.as_ref());
                seen.template.as_ref() == Some(&resize.to)
                    && launch.is_some_and(|launch| *launch != resize.to)
            })
        })
    }

    fn block(self, decision: &mut Decision, reason: GateReason) {
        decision.gates.push(Gate::new(self.group, reason));
    }

    /// Finds instances that do not join, and why missing ones are not launched.
    fn check_launches(self, decision: &mut Decision) {
        let failed = self.unjoined().find(|id| self.has_failed_to_join(id));
        if let Some(instance) = failed
            && (!self.now.join_failed || self.state.is_resizing(self.group))
        {
            let group = self.group;
            let instance = instance.clone();
            decision.commands.push(Command::JoinFailed { group, instance });
        }
        let is_short = self.state.staying(self.group, None).len() < self.now.size as usize;
        if self.now.join_failed && is_short {
            self.block(decision, GateReason::JoinFailed);
        }
        let capacities = self.capacities();
        if capacities.len() < self.state.shares(self.group).len() {
            self.block(decision, GateReason::AutoScalingUnknown);
        }
        for capacity in capacities {
            let seen = capacity.seen;
            let lacks = seen.active().count() < capacity.desired as usize;
            if lacks && seen.launch_suspended {
                self.block(decision, GateReason::LaunchSuspended { name: capacity.name.clone() });
            } else if let Some(error) = &seen.error
                && (lacks || !self.calls_for(&capacity).is_empty())
            {
                self.block(decision, GateReason::AwsRefuses { error: ExternalText::new(error) });
            }
        }
    }
}
