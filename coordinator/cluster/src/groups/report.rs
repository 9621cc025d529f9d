//! What operators see of a group: its numbers, their explanation, and its alarm.

use std::collections::BTreeSet;

use super::demand::{Demand, estimate_demand};
use super::managed::{ManagedGroup, count, find_unready_nodes, list_managed};
use super::repair::FAILURES_BY_CHANCE;
use crate::health::is_healthy;
use crate::model::{
    Alarm, AlarmKind, ClusterState, ExternalText, Gate, GateReason, Group, Lifecycle, NodeId,
    Observations, Phase, Resize,
};

/// A slot that was never healthy gets this time before an alarm, because its instance or the roles
/// that it needs may still be starting.
pub const FIRST_START_ALARM_DELAY_MS: u64 = 300_000;

/// The state of a group, as `vpctl groups` and the metrics show it. All counts are nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReport {
    pub group: Group,
    pub instance_type: String,
    pub min: u32,
    pub max: u32,
    pub size: u32,
    /// Nodes that stay, and whose per-node slots are healthy.
    pub ready: u32,
    /// Nodes that have been requested from AWS or have started, but are not ready yet.
    pub booting: u32,
    /// Nodes that stay and have booted, but are not ready (see [`find_unhealthy_nodes`]).
    pub unhealthy: u32,
    pub leaving: u32,
    /// Only the workers have a demand.
    pub demand: Option<Demand>,
    /// The time since the driver's report was last current.
    pub signal_age_ms: Option<u64>,
    pub resize: Option<Resize>,
    /// Nodes that stay and have the type and image of the latest resize.
    pub replaced: u32,
    pub gates: Vec<Gate>,
    pub is_alarm: bool,
}

/// Finds the faulty nodes, and those with a per-node slot that is not healthy although its first
/// start is over: it has served before, or it has used up its time to start.
pub fn find_unhealthy_nodes<'a>(
    state: &'a ClusterState,
    obs: &Observations,
) -> BTreeSet<&'a NodeId> {
    let failing = state.slots.iter().filter(|(id, slot)| {
        let since_ms = obs.unhealthy_since_ms.get(*id).copied().unwrap_or(obs.now_ms);
        let is_overdue = obs.elapsed_ms(since_ms) >= FIRST_START_ALARM_DELAY_MS;
        let has_failed_probe = obs.phase(id, slot.generation) == Phase::Unhealthy;
        !is_healthy(state, obs, id, slot) && (slot.initialized || has_failed_probe || is_overdue)
    });

    // The slots of other nodes are expected to stop.
    let is_in_service = |id: &&NodeId| {
        state.nodes.get(*id).is_some_and(|node| node.lifecycle == Lifecycle::Ready && node.stays())
    };
    let failing = failing.filter_map(|(_, slot)| slot.node.as_ref());
    let faulty = state.nodes.iter().filter(|(_, node)| node.fault.is_some()).map(|(id, _)| id);
    failing.chain(faulty).filter(is_in_service).collect()
}

/// Builds a report for each managed node group.
pub fn report(state: &ClusterState, obs: &Observations) -> Vec<GroupReport> {
    let unready = find_unready_nodes(state, obs);
    let unhealthy_nodes = find_unhealthy_nodes(state, obs);

    let report = |managed: ManagedGroup<'_>| {
        let ManagedGroup { group, spec, status, .. } = managed;
        let staying = state.staying(group, None);
        let is_ready = |id| !unready.contains(id) && !unhealthy_nodes.contains(id);
        let ready = count(staying.iter().filter(|(id, _)| is_ready(*id)));
        let unhealthy = count(staying.iter().filter(|(id, _)| unhealthy_nodes.contains(id)));
        let drained = managed.count_drained();
        let gates = managed.decide().gates;
        let signal_ms = obs.scaling.signal_ms.filter(|_| group == Group::Workers);

        GroupReport {
            group,
            instance_type: spec.instance_type.clone(),
            min: spec.min,
            max: spec.max,
            size: status.size,
            ready,
            booting: status.size.saturating_sub(ready + unhealthy + drained),
            unhealthy,
            leaving: count(state.nodes_of(group).filter(|(_, node)| node.leaving.is_some())),
            demand: estimate_demand(state, obs).filter(|_| group == Group::Workers),
            signal_age_ms: signal_ms.map(|at_ms| obs.elapsed_ms(at_ms)),
            resize: status.resize.clone(),
            replaced: count(staying.iter().filter(|(_, node)| !state.is_outdated(node))),
            is_alarm: managed.find_alarm(&gates).is_some(),
            gates,
        }
    };
    list_managed(state, obs).map(report).collect()
}

/// Explains the size of a group in sentences. Returns none if the group is not managed.
pub fn explain(state: &ClusterState, obs: &Observations, group: Group) -> Vec<String> {
    let Some(managed) = list_managed(state, obs).find(|managed| managed.group == group) else {
        return Vec::new();
    };

    let ManagedGroup { spec, status, .. } = managed;
    let mut sentences =
        vec![format!("its size is {}, of {} to {}", status.size, spec.min, spec.max)];
    if group != Group::Workers {
        return sentences;
    }

    let Some(Demand { work_s, tasks, cores, vcpus, nodes, drained, wanted, stuck }) =
        estimate_demand(state, obs)
    else {
        let age_s = obs.scaling.signal_ms.map(|at_ms| obs.elapsed_ms(at_ms) / 1000);
        sentences.push(match age_s {
            Some(age_s) => format!("the driver's last report is {age_s} s old, so the size stays"),
            None => "the driver has not reported its work, so the size stays".to_owned(),
        });
        return sentences;
    };

    sentences.push(format!(
        "{work_s} s of work in {tasks} tasks / {} s = {cores} cores = {nodes} nodes of {vcpus} \
         vCPUs; {wanted} wanted",
        spec.target_s
    ));
    if drained > 0 {
        sentences.push(format!("that includes {drained} drained nodes, which do no work"));
    }
    sentences.extend(stuck.map(|job| format!("job {job} finishes no task, so it counts as one")));

    if wanted < status.size {
        let remaining_s =
            managed.idle_ms().saturating_sub(managed.quiet_for_ms(status.size)) / 1000;

        sentences.push(format!("it shrinks in {remaining_s} s unless more work arrives"));
    }
    sentences
}

/// Whether a gate that lasts needs an operator. The maximum and a pause are their own choice, and
/// a task may take hours. The nodes that are replaced first have gates of their own.
pub(super) fn is_problem(reason: &GateReason) -> bool {
    !matches!(
        reason,
        GateReason::AtMaximum { .. }
            | GateReason::TasksRunning { .. }
            | GateReason::ReplacementLimit { .. }
            | GateReason::RepairsPaused
    )
}

/// Returns one alarm for each group whose replacements fail, or that is blocked for `timeout_s`.
pub fn find_alarms(state: &ClusterState, obs: &Observations) -> Vec<Alarm> {
    let alarm = |managed: ManagedGroup<'_>| {
        Some(Alarm::new(managed.group, managed.find_alarm(&managed.decide().gates)?))
    };
    list_managed(state, obs).filter_map(alarm).collect()
}

impl ManagedGroup<'_> {
    fn find_alarm(self, gates: &[Gate]) -> Option<AlarmKind> {
        let describe = |Gate { subject, reason }: &Gate| {
            if *subject == self.group.to_string() {
                ExternalText::new(reason)
            } else {
                ExternalText::new(format!("{subject}: {reason}"))
            }
        };

        let has_given_up =
            |gate: &&Gate| matches!(gate.reason, GateReason::ReplacementsFail { .. });
        if let Some(gate) = gates.iter().find(has_given_up) {
            return Some(AlarmKind::ReplacementsFail { gate: describe(gate) });
        }
        // The alarm lasts through each further attempt, until one has helped.
        if let Some(series) =
            self.status.repairs.filter(|series| series.failed > FAILURES_BY_CHANCE)
        {
            let gate = ExternalText::new(format!("{} new nodes were faulty too", series.failed));
            return Some(AlarmKind::ReplacementsFail { gate });
        }
        Some(AlarmKind::GroupBlocked { gate: describe(self.find_overdue_gate(gates)?) })
    }

    fn find_overdue_gate(self, gates: &[Gate]) -> Option<&Gate> {
        let since_ms = |gate: &Gate| self.obs.scaling.blocked_since_ms.get(&gate.subject);
        gates.iter().find(|gate| is_problem(&gate.reason) && self.is_overdue(since_ms(gate)))
    }
}
