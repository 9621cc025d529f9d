//! Replaces faulty nodes, at a limited rate and only for as long as that helps.

use std::collections::BTreeMap;

use super::leaving::find_unready_nodes;
use super::managed::{Decision, ManagedGroup, reconcile_timers};
use crate::{
    driver_facts::read_running_tasks,
    failure_detector::hangs,
    faults::{diagnose, find_lasting_symptom},
    health::{is_healthy, is_pod_healthy},
    job_counts,
    model::{
        Command, Fencing, Gate, GateReason, Group, Leave, Lifecycle, Node, NodeId, Repair,
        RepairHistory, RootDisk, ScalingHistory, SlotId, Symptom,
    },
};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// A cause that all workers share may pass, so they are not all replaced at once.
const REPAIRS_PER_MINUTE: usize = 3;
/// Each node of a group may be replaced once for a symptom, and this many more. After that, new
/// instances evidently do not help.
const EXTRA_REPLACEMENTS: usize = 2;
/// The per-node slots of a faulty node get this time to stop, because its tasks may never end.
const STOP_TIMEOUT_MS: u64 = 30_000;

impl<'a> ManagedGroup<'a> {
    pub(super) fn record_repairs(self, scaling: &mut ScalingHistory) {
        let ManagedGroup { state, obs, .. } = self;
        let history = scaling.repairs.entry(self.group).or_default();
        let unready = find_unready_nodes(state, obs);
        let mut sound = Vec::new();
        let mut stopping = Vec::new();
        for (id, node) in state.nodes_of(self.group).filter(|(_, node)| node.is_live()) {
            if scaling.symptoms.contains_key(id) {
                history.last_symptom_ms = obs.now_ms;
            } else if !unready.contains(id) {
                sound.push(id.clone());
            }

            // Tasks that survive a full disk may finish.
            let has_deadline =
                diagnose(obs, id, node).is_some_and(|symptom| symptom != Symptom::DiskFull);
            if has_deadline && self.awaits_only_per_node_slots(id, node) {
                stopping.push(id.clone());
            }
        }
        reconcile_timers(&mut history.sound_since_ms, sound, obs.now_ms);
        reconcile_timers(&mut history.stopping_since_ms, stopping, obs.now_ms);

        if let Some(counts) = job_counts::read(state, obs) {
            if counts.attempts_done > history.tasks_done {
                history.last_task_done_ms = obs.now_ms;
            }
            history.tasks_done = counts.attempts_done;
        }

        let mut repairs = self.list_repairs();
        repairs.retain(|id, repair| {
            let is_recent =
                state.nodes.contains_key(id) || obs.elapsed_ms(repair.at_ms) < MINUTE_MS;
            is_recent || !self.has_helped(*repair, history)
        });
        history.repairs = repairs;
        if obs.elapsed_ms(history.last_symptom_ms) >= HOUR_MS {
            history.repairs.clear();
        }
    }

    fn awaits_only_per_node_slots(self, id: &NodeId, node: &Node) -> bool {
        node.leaving.is_some()
            && node.lifecycle == Lifecycle::Draining
            && self.state.held_by(id).all(|(_, slot)| slot.node.is_some())
    }

    /// Lists the recorded repairs, and those that have begun since the last pass.
    fn list_repairs(self) -> BTreeMap<NodeId, Repair> {
        let history = self.obs.scaling.repairs.get(&self.group);
        let mut repairs = history.map(|history| history.repairs.clone()).unwrap_or_default();
        for (id, node) in self.state.nodes_of(self.group) {
            if let Some(Leave::Faulty(symptom)) = node.leaving {
                repairs.entry(id.clone()).or_insert(Repair { symptom, at_ms: self.obs.now_ms });
            }
        }
        repairs
    }

    /// Whether a node has become ready since a repair, and has stayed sound for longer than the
    /// symptom needs to show.
    fn has_helped(self, repair: Repair, history: &RepairHistory) -> bool {
        let probation_ms = match repair.symptom {
            _ if self.group == Group::Core => HOUR_MS,
            Symptom::DiskFull => HOUR_MS,
            Symptom::HangLoop => hangs::WINDOW_MS,
            Symptom::TasksHang | Symptom::TasksCrawl => 2 * MINUTE_MS,
            _ => 45_000,
        };
        // These symptoms show neither on an idle worker, nor before its first task has ended.
        let needs_task =
            matches!(repair.symptom, Symptom::TasksFail | Symptom::TasksHang | Symptom::TasksCrawl);

        history.sound_since_ms.values().any(|since_ms| {
            let has_worked = !needs_task || history.last_task_done_ms > *since_ms;
            *since_ms > repair.at_ms && has_worked && self.obs.elapsed_ms(*since_ms) >= probation_ms
        })
    }

    /// Makes one faulty node leave, or says what each of them waits for.
    pub(super) fn replace_faulty_node(self, decision: &mut Decision) {
        for (id, node) in self.state.staying(self.group, None) {
            let Some(symptom) = diagnose(self.obs, id, node) else { continue };
            if let Err(reason) = self.check_limits(symptom).and_then(|()| self.check_group(id)) {
                decision.gates.push(Gate::new(id, reason));
            } else {
                let why = Leave::Faulty(symptom);
                return decision.commands.push(Command::NodeLeaves { node: id.clone(), why });
            }
        }
    }

    fn check_limits(self, symptom: Symptom) -> Result<(), GateReason> {
        let repairs = self.list_repairs();
        let replaced = repairs.values().filter(|repair| repair.symptom == symptom).count();
        if replaced >= self.status.size as usize + EXTRA_REPLACEMENTS {
            return Err(GateReason::ReplacementsFail { symptom, replaced });
        }

        let recent =
            repairs.values().filter(|repair| self.obs.elapsed_ms(repair.at_ms) < MINUTE_MS);
        if recent.count() >= REPAIRS_PER_MINUTE {
            return Err(GateReason::RepairLimit { symptom, per_minute: REPAIRS_PER_MINUTE });
        }
        Ok(())
    }

    /// Checks that the group can spare a node. Unlike a resize, this waits only for the node's own
    /// quorums, because faults often come together, and each of them breaks some service.
    fn check_group(self, id: &NodeId) -> Result<(), GateReason> {
        // A silent node is left to the failure detector and its brake.
        if self.has_recent_heartbeat(id) && self.find_unusable_workers().contains(id) {
            return Ok(());
        }
        if self.is_any_leaving() {
            if !self.blocks_all_leavers(id) {
                return Err(GateReason::OtherNodeLeaving);
            }
        } else if !self.is_complete() {
            return Err(GateReason::GroupIncomplete);
        }
        match self.find_unhealthy_peer(id) {
            Some(peer) => Err(GateReason::ServiceUnhealthy { name: peer.to_string() }),
            None => Ok(()),
        }
    }

    /// Whether the leaving nodes can only go on after this faulty one, so that it must go first.
    fn blocks_all_leavers(self, faulty: &NodeId) -> bool {
        if self.group != Group::Core {
            return false;
        }

        let state = self.state;
        let unready = find_unready_nodes(state, self.obs);
        let staying = state.staying(self.group, None);
        let has_settled = staying.len() == self.status.size as usize
            && staying.iter().all(|(id, node)| {
                let is_starting = unready.contains(id) && diagnose(self.obs, id, node).is_none();
                self.has_recent_heartbeat(id) && !is_starting
            });
        if !has_settled {
            return false;
        }

        let mut leavers = state.nodes_of(self.group).filter(|(_, node)| node.leaving.is_some());
        leavers.all(|(id, node)| match node.lifecycle {
            // It waits until the other nodes of its zone are ready.
            Lifecycle::Ready => unready.contains(faulty) && node.zone == state.nodes[faulty].zone,
            // Its members move only while their peers are healthy.
            Lifecycle::Draining if !node.leaving.is_some_and(Leave::has_deadline) => {
                let peer = self.find_unhealthy_peer(id);
                peer.is_some_and(|peer| state.slots[peer].holder.as_ref() == Some(faulty))
            }
            _ => false,
        })
    }

    /// Whether only a termination can end the drain of a leaving node, and is safe now.
    pub(super) fn must_terminate_to_drain(self, id: &NodeId, node: &Node) -> bool {
        let is_draining = node.leaving.is_some() && node.lifecycle == Lifecycle::Draining;
        is_draining
            && (self.has_stop_timed_out(id) || self.may_terminate_unwritable(id, node))
            && !self.runs_pods(id)
    }

    fn has_stop_timed_out(self, id: &NodeId) -> bool {
        let history = self.obs.scaling.repairs.get(&self.group);
        let since_ms = history.and_then(|history| history.stopping_since_ms.get(id));
        since_ms.is_some_and(|since_ms| self.obs.elapsed_ms(*since_ms) >= STOP_TIMEOUT_MS)
    }

    fn runs_pods(self, id: &NodeId) -> bool {
        let mut pods = self.obs.workloads.values().flat_map(|workload| &workload.pods);
        pods.any(|pod| pod.node.as_ref() == Some(id) && is_pod_healthy(self.state, pod))
    }

    /// An agent that cannot record a release does not stop the slot. So the instance is terminated
    /// once the planner has allowed all slots to stop, and EC2's report is the proof that they did.
    fn may_terminate_unwritable(self, id: &NodeId, node: &Node) -> bool {
        let state = self.state;
        let is_stuck = self.obs.root_disk(id) == RootDisk::Unwritable
            && find_lasting_symptom(self.obs, id, node) == Some(Symptom::DiskFull);
        if !is_stuck {
            return false;
        }

        // Per-node slots are released only after the others have stopped, which never happens here.
        let may_all_stop = state.held_by(id).all(|(_, slot)| slot.releasing || slot.node.is_some());
        let runs_tasks = read_running_tasks(state, self.obs).contains_key(node.address.as_str());

        // The members still serve, and their quorums may have weakened since the release.
        let mut staying = state.staying(self.group, None).into_iter();
        let are_quorums_safe = staying.all(|(other, _)| self.has_recent_heartbeat(other))
            && self.find_unhealthy_peer(id).is_none();

        may_all_stop && !runs_tasks && are_quorums_safe
    }

    /// Finds a member on another node, or on none, that is missing from one of this node's quorums.
    fn find_unhealthy_peer(self, node: &NodeId) -> Option<&'a SlotId> {
        let state = self.state;
        let shares_quorum = |id: &SlotId| {
            state.role(id).is_some_and(|role| role.fencing == Fencing::Quorum)
                && state.held_by(node).any(|(own, _)| own.role == id.role && own != id)
        };

        let mut peers = state.slots.iter().filter(|(id, _)| shares_quorum(id));
        let (peer, _) = peers.find(|(id, slot)| {
            // The last report of a silent node may still say that its members are healthy.
            let holder = slot.holder.as_ref();
            let is_current = holder.is_some_and(|holder| self.has_recent_heartbeat(holder));
            !is_current || !is_healthy(self.obs, id, slot)
        })?;
        Some(peer)
    }
}
