//! The size of the node groups, and which nodes leave them. `docs/operating/scaling.md` has the
//! policy.
//!
//! ```text
//! demand        the driver's report -> the number of workers: out at once, in after a quiet period
//! leaving       which nodes leave: beyond the size, after a notice of AWS, or for a resize
//! repair        when a faulty node leaves
//!                 | a record in Raft for each of them
//!                 v
//! replacements  the next phase of each record; the planner drains the nodes
//! calls         what to request from AWS: the capacity first, then the terminations
//! report        the numbers behind all this, for people
//! ```
//!
//! A group that the spec does not name is not managed: nothing here applies to it.

mod calls;
mod demand;
mod leaving;
mod managed;
mod repair;
mod replacements;
mod report;

pub use calls::{Call, plan_calls};
pub use demand::{Demand, estimate_demand};
pub use leaving::check_resize;
pub use managed::Decision;
pub use repair::{FIRST_BACKOFF_MS, MAX_REPLACEMENTS};
pub use report::{
    FIRST_START_ALARM_DELAY_MS, GroupReport, explain, find_alarms, find_unhealthy_nodes, report,
};

use self::managed::{ManagedGroup, list_managed};
use crate::model::{
    ClusterState, Gate, GateReason, Group, NodeId, Observations, ScalingHistory, reconcile_timers,
};

/// Decides the next changes of all groups, and says what blocks the others.
pub fn decide(state: &ClusterState, obs: &Observations) -> Decision {
    let mut decision = Decision::default();
    for Decision { commands, gates } in list_managed(state, obs).map(ManagedGroup::decide) {
        decision.commands.extend(commands);
        decision.gates.extend(gates);
    }

    for (name, role) in &state.spec.roles {
        let wanted = state.wanted(name);
        if !role.per_node && wanted < role.pref {
            let reason = GateReason::CoreTooSmall { wanted, pref: role.pref };
            decision.gates.push(Gate::new(name, reason));
        }
    }
    decision
}

/// Whether the leader terminates an instance that has not joined, so that it must not join now.
pub fn is_given_up(state: &ClusterState, obs: &Observations, id: &NodeId) -> bool {
    list_managed(state, obs).any(|managed| managed.is_given_up(id))
}

/// Whether a worker's instance has yet to join, or its slots start for the first time.
pub fn is_worker_booting(state: &ClusterState, obs: &Observations) -> bool {
    let mut groups = list_managed(state, obs);
    let Some(workers) = groups.find(|managed| managed.group == Group::Workers) else {
        return false;
    };

    let is_starting = |id| state.held_by(id).any(|(_, slot)| !slot.initialized);
    let has_unjoined = workers.list_unjoined().next().is_some() && !workers.status.join_failed;
    has_unjoined || state.staying(Group::Workers, None).into_iter().any(|(id, _)| is_starting(id))
}

/// Updates the timers on which scaling depends. The leader calls this in each pass.
pub fn update_timers(state: &ClusterState, obs: &Observations, history: &mut ScalingHistory) {
    demand::record(state, obs, history);

    let mut unjoined = Vec::new();
    let mut blocked = Vec::new();
    let mut repaired = Vec::new();
    for managed in list_managed(state, obs) {
        unjoined.extend(managed.list_unjoined().cloned());
        if managed.seems_repaired() {
            repaired.push(managed.group);
        }

        let gates = managed.decide().gates;
        let problems = gates.into_iter().filter(|gate| report::is_problem(&gate.reason));
        blocked.extend(problems.map(|gate| gate.subject));

        let sessions = state.nodes_of(managed.group).map(|(_, node)| node.session);
        let newest_session = sessions.max().unwrap_or_default();
        let last_join = history.last_join.get(&managed.group);
        if last_join.is_none_or(|(session, _)| *session < newest_session) {
            history.last_join.insert(managed.group, (newest_session, obs.now_ms));
        }
    }

    reconcile_timers(&mut history.unjoined_since_ms, unjoined, obs.now_ms);
    reconcile_timers(&mut history.blocked_since_ms, blocked, obs.now_ms);
    reconcile_timers(&mut history.repaired_since_ms, repaired, obs.now_ms);
}
