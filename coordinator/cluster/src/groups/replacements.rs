//! Takes each replacement through its phases. `leaving` decides which ones begin.
//!
//! ```text
//! launching ── its successor is ready ──> draining ── it holds no slot ──> terminating
//!     └── faulty, and none can be launched by the deadline ──> vacating ──────┘
//! ```

use super::{
    managed::{Decision, ManagedGroup, find_unready_nodes},
    report::is_problem,
};
use crate::{
    checks::find_own_fault,
    disruption::may_stop,
    driver_facts::read_running_tasks,
    health::{is_healthy, is_pod_healthy},
    model::{
        Command, ExternalText, Gate, GateReason, Group, GroupSpec, Halt, Leave, Lifecycle, Node,
        NodeId, ObservedAutoScalingGroup, Replacement, ReplacementPhase, Slot, SlotId, Symptom,
    },
};

/// A new leader needs this long to learn which pods and tasks a node runs.
const OBSERVATION_MS: u64 = 15_000;

impl<'a> ManagedGroup<'a> {
    /// Advances the replacements that can go on, and says what the others wait for.
    pub(super) fn continue_replacements(self, decision: &mut Decision) {
        let mut has_drain_begun = false;
        for (id, node) in self.state.nodes_of(self.group).filter(|(_, node)| node.is_live()) {
            let Some(replacement) = node.leaving else { continue };
            match self.advance(id, node, replacement) {
                Err(reason) => {
                    let needs_operator = node.fault.is_some()
                        && replacement.phase == ReplacementPhase::Launching
                        && self.has_missed_deadline(replacement)
                        && is_problem(&reason);
                    decision.gates.push(Gate::new(id, reason));
                    if needs_operator {
                        decision.gates.push(Gate::new(id, GateReason::ReplacementOverdue));
                    }
                }
                Ok(command) if replacement.phase > ReplacementPhase::Launching => {
                    decision.commands.push(command);
                }
                // Whether another drain may begin depends on this one, so it waits for a pass.
                Ok(_) if has_drain_begun => {}
                Ok(command) => {
                    has_drain_begun = true;
                    decision.commands.push(command);
                }
            }
        }
    }

    /// A deadline that lies further ahead than any phase lasts was set by a wrong clock.
    pub(super) fn has_missed_deadline(self, replacement: Replacement) -> bool {
        let longest_s = self.spec.timeout_s.max(GroupSpec::DEFAULT_TIMEOUT_S);
        let remaining_ms = replacement.deadline_unix_ms.saturating_sub(self.obs.unix_ms);
        remaining_ms == 0 || remaining_ms > 2000 * u64::from(longest_s)
    }

    fn advance(
        self,
        id: &NodeId,
        node: &Node,
        replacement: Replacement,
    ) -> Result<Command, GateReason> {
        if self.state.is_paused_for(node) {
            return Err(GateReason::RepairsPaused);
        }
        if replacement.phase == ReplacementPhase::Terminating {
            return Err(GateReason::NotTerminated);
        }

        let is_overdue = self.has_missed_deadline(replacement);
        let refusing = self.find_refusing_group(node).filter(|_| is_overdue);
        let has_timed_out = refusing.is_some();
        // If AWS lacks capacity, a termination makes no room, and only costs the healthy slots.
        let may_vacate = node.fault.is_some()
            && refusing.is_some_and(|observed| observed.is_at_quota() || is_full(observed));

        let phase = match replacement.phase {
            _ if self.is_paralysed(id) => ReplacementPhase::Terminating,
            ReplacementPhase::Launching if has_timed_out && replacement.why == Leave::Resize => {
                let why = Halt::NotLaunched { replaced: id.clone() };
                return Ok(Command::HaltResize { group: self.group, why });
            }
            ReplacementPhase::Launching => self.begin_drain(id, node, may_vacate)?,
            _ if self.may_terminate(id, node, is_overdue) => ReplacementPhase::Terminating,
            ReplacementPhase::Draining if may_vacate => ReplacementPhase::Vacating,
            _ => return Err(self.explain_drain(id, node)),
        };
        Ok(Command::AdvanceReplacement { node: id.clone(), phase })
    }

    /// Whether a node cannot write to its root disk. None of its slots serves, and its agent cannot
    /// release them, so only its termination lets them move.
    fn is_paralysed(self, id: &NodeId) -> bool {
        let ManagedGroup { state, obs, .. } = self;
        find_own_fault(state, obs, id) == Some(Symptom::RootDiskFails)
            && !obs.root_disk(id).is_full()
            && state.held_by(id).all(|(slot, _)| may_stop(state, obs, slot, &[]).is_ok())
    }

    /// A drain begins only if all slots of the node may stop. So nodes that share a quorum are
    /// drained one at a time, and a node that must wait stays in service.
    fn begin_drain(
        self,
        id: &NodeId,
        node: &Node,
        may_vacate: bool,
    ) -> Result<ReplacementPhase, GateReason> {
        if let Some(slot) = self.find_recovering_slot(id, node) {
            return Err(GateReason::NodeRecovering { slot });
        }
        if self.is_unusable(id) {
            return Ok(ReplacementPhase::Draining);
        }

        let is_replaced = self.is_replaced(id, node);
        if !is_replaced && !may_vacate {
            return Err(GateReason::ReplacementNotReady);
        }
        for (slot, _) in self.state.held_by(id) {
            may_stop(self.state, self.obs, slot, &[])?;
        }
        Ok(if is_replaced { ReplacementPhase::Draining } else { ReplacementPhase::Vacating })
    }

    /// Finds the slot that made a node faulty, if it serves there again. Between two hangs, that
    /// means nothing.
    fn find_recovering_slot(self, id: &NodeId, node: &Node) -> Option<SlotId> {
        let fault = node.fault.as_ref().filter(|fault| fault.symptom != Symptom::HangLoop)?;
        let (failed, slot) = self.state.slots.get_key_value(fault.slot.as_ref()?)?;
        let serves =
            slot.holder.as_ref() == Some(id) && is_healthy(self.state, self.obs, failed, slot);
        serves.then(|| failed.clone())
    }

    /// Whether a node does no work and holds nothing that needs another node, so that it need not
    /// wait for a successor.
    pub(super) fn is_unusable(self, id: &NodeId) -> bool {
        let holds_only_its_own = self.state.held_by(id).all(|(_, slot)| slot.node.is_some());
        // A probe may fail for a moment, so a slot that has served must have missed its deadline.
        let node = &self.state.nodes[id];
        let may_recover = node.fault.is_none()
            && node.lifecycle == Lifecycle::Ready
            && self.state.held_by(id).all(|(_, slot)| slot.initialized && slot.failures.is_empty());

        holds_only_its_own
            && !may_recover
            && self.obs.is_heard(id)
            && find_unready_nodes(self.state, self.obs).contains(id)
    }

    /// Whether its zone has its share of booted nodes without it, one of which can take its slots.
    fn is_replaced(self, id: &NodeId, node: &Node) -> bool {
        let Some((zone, share)) = self.find_share(node) else { return false };
        let unready = find_unready_nodes(self.state, self.obs);
        let is_sound = |id: &NodeId, node: &Node| {
            let has_room = !self.obs.root_disk(id).is_full();
            node.stays() && !unready.contains(id) && has_room && self.obs.is_heard(id)
        };

        let mut booted = 0;
        let mut has_target = share == 0;
        for (other_id, other) in self.state.nodes_of(self.group) {
            if other_id == id || !other.is_in(zone) || !other.is_live() {
                continue;
            }
            // A node that is faulty, drained or next in line gets a successor of its own.
            let is_counted = match other.leaving {
                Some(replacement) => replacement.phase == ReplacementPhase::Launching,
                None => other.fault.is_some() || other.lifecycle == Lifecycle::Draining,
            };
            has_target |= is_sound(other_id, other);
            booted += u32::from(is_counted || is_sound(other_id, other));
        }
        has_target && booted >= share
    }

    /// Finds a node's Auto Scaling group if that lacks a node and cannot launch one, because AWS
    /// refuses the launch or the group is at its limit.
    fn find_refusing_group(self, node: &Node) -> Option<&'a ObservedAutoScalingGroup> {
        let (zone, share) = self.find_share(node)?;
        let (_, observed) = self.find_auto_scaling_group(zone)?;

        let lacks_node = self.state.staying(self.group, zone).len() < share as usize;
        let is_booting = observed.active().any(|(id, _)| !self.state.nodes.contains_key(id));
        let instances = observed.active().count();
        let is_refused = observed.error.is_some() && instances < observed.desired as usize;

        // In these cases, a termination would not bring a successor either.
        let is_futile =
            self.status.join_failed || observed.launch_suspended || self.obs.is_ec2_failing;
        let cannot_launch = (is_refused || is_full(observed)) && !is_futile;
        (lacks_node && !is_booting && cannot_launch).then_some(observed)
    }

    /// Whether a node is empty, or is faulty and has not stopped its slots in time. Its tasks may
    /// never end, and an agent that cannot write does not release anything. EC2's report of the
    /// termination is then the proof that the slots have stopped.
    fn may_terminate(self, id: &NodeId, node: &Node, is_overdue: bool) -> bool {
        let ManagedGroup { state, obs, .. } = self;
        if state.held_by(id).next().is_none() {
            return true;
        }
        let is_due = is_overdue && obs.elapsed_ms(obs.leading_since_ms) >= OBSERVATION_MS;
        let Some(fault) = node.fault.as_ref().filter(|_| is_due) else { return false };

        // A member may still serve, and its quorum may have weakened since its release.
        let may_be_killed = |(held, slot): (&SlotId, &Slot)| {
            slot.node.is_some() || (slot.releasing && may_stop(state, obs, held, &[]).is_ok())
        };
        let mut pods = obs.workloads.values().flat_map(|workload| &workload.pods);
        let runs_pods =
            pods.any(|pod| pod.node.as_ref() == Some(id) && is_pod_healthy(state, obs, pod));
        // Tasks that survive a full disk may finish.
        let awaits_tasks = fault.symptom == Symptom::DiskFull
            && self.group == Group::Workers
            && read_running_tasks(state, obs).contains_key(node.address.as_str());

        state.held_by(id).all(may_be_killed) && !runs_pods && !awaits_tasks
    }

    fn explain_drain(self, id: &NodeId, node: &Node) -> GateReason {
        if let Some(tasks) = read_running_tasks(self.state, self.obs).get(node.address.as_str()) {
            let job = tasks.oldest_job.map(ExternalText::new);
            return GateReason::TasksRunning { tasks: tasks.count, job };
        }
        match self.state.held_by(id).next() {
            Some((slot, _)) => GateReason::SlotRemains { slot: slot.clone() },
            None => GateReason::NotTerminated,
        }
    }
}

fn is_full(observed: &ObservedAutoScalingGroup) -> bool {
    observed.active().count() >= observed.max_size as usize
}
