//! Computes the times of a drill from observations. It uses neither a clock nor the network.
//!
//! ```text
//! kill ─ detected (lost, or terminated in EC2) ─ fenced (proof)
//!      ─ placed (each slot has a new holder) ─ healthy ─ restored
//! ```

use std::collections::BTreeMap;

use serde::Serialize;
use vp_cluster::EventKind;
use vp_config::role::Group;
use vp_proto::v1::{
    ClusterStatus, CoordinatorStatus, Event, Lifecycle, NodeStatus, Phase, PlanReport,
};

use crate::view::model::{Gate, event_kind, health_code};

/// The killed instance and its slots.
#[derive(Debug, Clone, Default)]
pub struct Target {
    pub instance: String,
    pub what: String,
    /// Slot → generation at which the instance held it.
    pub slots: BTreeMap<String, u64>,
    coordinator: Option<u64>,
    /// The node group whose size must be restored.
    group: String,
}

impl Target {
    /// A node and its slots, without those of per-node roles, which do not move.
    pub fn node(node: &NodeStatus, status: &ClusterStatus) -> Self {
        let moves = |role: &str| !status.services.iter().any(|s| s.per_node && s.role == role);
        let held = status.slots.iter().filter(|s| s.instance_id == node.instance_id);
        let held = held.filter_map(|s| Some((s.slot.as_ref()?, s.generation)));
        let slots = held.filter(|(slot, _)| moves(&slot.role));
        let slots = slots.map(|(slot, generation)| (slot.to_string(), generation)).collect();
        let group = node.group.clone();
        let what = format!("{} ({}, {})", node.instance_id, node.zone, node.address);
        Self { instance: node.instance_id.clone(), what, slots, coordinator: None, group }
    }

    /// The instance of a coordinator; it holds no slot.
    pub fn coordinator(one: &CoordinatorStatus) -> Self {
        let role = if one.leader { "coordinator and leader" } else { "coordinator" };
        let what = format!("{} ({role} {}, {})", one.instance_id, one.id, one.zone);
        Self {
            instance: one.instance_id.clone(),
            what,
            slots: BTreeMap::new(),
            coordinator: Some(one.id),
            group: Group::Core.as_str().to_owned(),
        }
    }
}

#[derive(Debug, Clone, Default, Serialize)]
pub struct SlotHealing {
    pub slot: String,
    pub to: Option<String>,
    pub placed_ms: Option<u64>,
    /// The process was started. Until `healthy_ms` the time is the role's own start.
    pub started_ms: Option<u64>,
    pub healthy_ms: Option<u64>,
    /// The proof that allowed the move.
    pub proof: Option<String>,
}

/// A gate that blocked a slot during the recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Wait {
    pub subject: String,
    pub blocked_by: String,
    pub from_ms: u64,
    pub waited_ms: u64,
}

/// `vpctl drill -o json`. Times are milliseconds since the kill; null: not observed.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub instance: String,
    pub what: String,
    pub silent: bool,
    /// EC2 shows the instance as terminated.
    pub terminated_ms: Option<u64>,
    pub detected_ms: Option<u64>,
    pub fenced_ms: Option<u64>,
    /// Every slot has a new holder.
    pub placed_ms: Option<u64>,
    /// Every slot is healthy again.
    pub healthy_ms: Option<u64>,
    /// Another coordinator leads; only if the leader was killed.
    pub led_ms: Option<u64>,
    /// The cluster tolerates as many failures as before the kill.
    pub restored_ms: Option<u64>,
    pub slots: Vec<SlotHealing>,
    pub waits: Vec<Wait>,
    /// What is missing if it was not restored.
    pub missing: Vec<String>,
}

/// The measurements of one drill.
#[derive(Debug, Default)]
pub struct Healing {
    target: Target,
    silent: bool,
    health_before: u8,
    ready_before: usize,
    reachable_before: usize,
    leader_was_target: bool,
    terminated_ms: Option<u64>,
    detected_ms: Option<u64>,
    fenced_ms: Option<u64>,
    led_ms: Option<u64>,
    restored_ms: Option<u64>,
    slots: BTreeMap<String, SlotHealing>,
    waits: BTreeMap<(String, String), Wait>,
    missing: Vec<String>,
}

fn ready(status: &ClusterStatus, group: &str) -> usize {
    status.nodes.iter().filter(|n| n.group == group && n.lifecycle() == Lifecycle::Ready).count()
}

fn reachable(status: &ClusterStatus) -> usize {
    status.coordinators.iter().filter(|c| c.reachable || c.leader).count()
}

impl Healing {
    /// `before` is the status before the kill.
    pub fn new(target: Target, before: &ClusterStatus, silent: bool) -> Self {
        let blank = |slot: &String| SlotHealing { slot: slot.clone(), ..SlotHealing::default() };
        Self {
            slots: target.slots.keys().map(|s| (s.clone(), blank(s))).collect(),
            leader_was_target: target.coordinator.is_some_and(|id| id == before.leader_id),
            ready_before: ready(before, &target.group),
            target,
            silent,
            health_before: health_code(before.health()),
            reachable_before: reachable(before),
            ..Self::default()
        }
    }

    /// EC2 shows the instance as terminated.
    pub fn on_terminated(&mut self, at_ms: u64) {
        self.terminated_ms.get_or_insert(at_ms);
    }

    pub fn on_event(&mut self, at_ms: u64, event: &Event) {
        let ours = event.subject == self.target.instance;
        match event_kind(event) {
            Some(EventKind::NodeLost { .. }) if ours => _ = self.detected_ms.get_or_insert(at_ms),
            Some(EventKind::NodeFenced { confirmed_by }) if ours => {
                self.detected_ms.get_or_insert(at_ms);
                let fenced_ms = *self.fenced_ms.get_or_insert(at_ms);
                // This proof comes from EC2. The coordinators may see it earlier than the drill,
                // because they ask EC2 more often.
                if confirmed_by.is_none() {
                    self.terminated_ms =
                        Some(self.terminated_ms.map_or(fenced_ms, |at| at.min(fenced_ms)));
                }
            }
            Some(EventKind::SlotUnassigned(proof)) => {
                if let Some(slot) = self.slots.get_mut(&event.subject) {
                    slot.proof.get_or_insert_with(|| proof.to_string());
                }
            }
            _ => {}
        }
    }

    /// Measures how long each gate blocks at least: from the first plan with it to the last one.
    pub fn on_plan(&mut self, at_ms: u64, plan: &PlanReport) {
        for gate in plan.gates.iter().cloned().map(Gate::from) {
            let key = (gate.subject.clone(), gate.blocked_by.clone());
            let Gate { subject, blocked_by, .. } = gate;
            let new = Wait { subject, blocked_by, from_ms: at_ms, waited_ms: 0 };
            let wait = self.waits.entry(key).or_insert(new);
            wait.waited_ms = at_ms - wait.from_ms;
        }
    }

    pub fn on_status(&mut self, at_ms: u64, status: &ClusterStatus) {
        match self.target.coordinator {
            Some(id) => self.observe_coordinators(at_ms, id, status),
            None => self.observe_node(at_ms, status),
        }
        for raw in &status.slots {
            let name = raw.slot.as_ref().map(ToString::to_string).unwrap_or_default();
            let (Some(before), Some(slot)) =
                (self.target.slots.get(&name), self.slots.get_mut(&name))
            else {
                continue;
            };
            let moved = raw.generation > *before
                && !raw.instance_id.is_empty()
                && raw.instance_id != self.target.instance;
            if !moved {
                continue;
            }
            slot.placed_ms.get_or_insert(at_ms);
            slot.to = Some(raw.instance_id.clone());
            if slot.proof.is_none() && !raw.last_proof.is_empty() {
                slot.proof = Some(raw.last_proof.clone());
            }
            match raw.phase() {
                Phase::Starting | Phase::Healthy | Phase::Unhealthy => {
                    _ = slot.started_ms.get_or_insert(at_ms)
                }
                // The slot moved again, or its process restarts: the last start counts.
                Phase::Unspecified | Phase::Waiting | Phase::Backoff | Phase::Stopped => {
                    slot.started_ms = None
                }
                Phase::Stopping => {}
            }
            if raw.phase() == Phase::Healthy {
                slot.healthy_ms.get_or_insert(at_ms);
            } else {
                // The last time that the slot became healthy counts.
                slot.healthy_ms = None;
            }
        }
        self.missing = self.what_is_missing(status);
        if self.missing.is_empty() {
            self.restored_ms.get_or_insert(at_ms);
        }
    }

    fn observe_node(&mut self, at_ms: u64, status: &ClusterStatus) {
        let lifecycle = status
            .nodes
            .iter()
            .find(|n| n.instance_id == self.target.instance)
            .map(|n| n.lifecycle());
        match lifecycle {
            Some(Lifecycle::Lost) => _ = self.detected_ms.get_or_insert(at_ms),
            Some(Lifecycle::Fenced) | None => {
                self.detected_ms.get_or_insert(at_ms);
                self.fenced_ms.get_or_insert(at_ms);
            }
            _ => {}
        }
    }

    fn observe_coordinators(&mut self, at_ms: u64, id: u64, status: &ClusterStatus) {
        let missed = status.coordinators.iter().any(|c| c.id == id && !c.reachable && !c.leader);
        let led_by_another = status.leader_id != 0 && status.leader_id != id;
        if missed || self.leader_was_target && status.leader_id != id {
            self.detected_ms.get_or_insert(at_ms);
        }
        if self.leader_was_target && led_by_another {
            self.led_ms.get_or_insert(at_ms);
        }
    }

    fn what_is_missing(&self, status: &ClusterStatus) -> Vec<String> {
        let mut missing = Vec::new();
        if self.detected_ms.is_none() {
            missing.push("the cluster has not noticed that the instance is gone".to_owned());
        } else if self.fenced_ms.is_none() && self.target.coordinator.is_none() {
            missing.push("there is no proof yet that the old instance is terminated".to_owned());
        }
        if status.leader_id == 0 {
            missing.push("no coordinator leads".to_owned());
        }
        for slot in self.slots.values() {
            let phase = status
                .slots
                .iter()
                .find(|s| s.slot.as_ref().is_some_and(|r| r.to_string() == slot.slot));
            let message = phase
                .map(|s| s.message.as_str())
                .filter(|m| !m.is_empty())
                .map(|m| format!(": {m}"))
                .unwrap_or_default();
            match (slot.placed_ms, slot.healthy_ms) {
                (None, _) => missing.push(format!("{} has no new holder{message}", slot.slot)),
                (Some(_), None) => {
                    missing.push(format!("{} is not healthy yet{message}", slot.slot))
                }
                _ => {}
            }
        }
        let coordinators = reachable(status);
        let nodes = ready(status, &self.target.group);
        if coordinators < self.reachable_before {
            missing.push(format!(
                "{coordinators} of {} coordinators are reachable",
                self.reachable_before
            ));
        }
        // The group may have shrunk meanwhile.
        let group = status.groups.iter().find(|group| group.name == self.target.group);
        let wanted = self.ready_before.min(group.map_or(usize::MAX, |group| group.size as usize));
        if nodes < wanted {
            missing.push(format!(
                "{nodes} of {wanted} nodes are ready: the replacement has not joined"
            ));
        }
        if health_code(status.health()) > self.health_before {
            missing.extend(status.reasons.iter().cloned());
            if status.reasons.is_empty() {
                missing.push("the health is worse than before".to_owned());
            }
        }
        missing
    }

    /// Whether everything is as good as before the kill.
    pub fn is_over(&self) -> bool {
        self.restored_ms.is_some()
    }

    pub fn stage(&self) -> String {
        let placed = self.slots.values().filter(|s| s.placed_ms.is_some()).count();
        let healthy = self.slots.values().filter(|s| s.healthy_ms.is_some()).count();
        let all = self.slots.len();
        let now = |done: &str| match self.missing.first() {
            Some(missing) => format!("{done}; {missing}"),
            None => "restored".to_owned(),
        };
        match (self.detected_ms, self.fenced_ms, self.target.coordinator) {
            (None, ..) => "killed; not detected yet".to_owned(),
            (Some(_), _, Some(_)) => now("detected"),
            (Some(_), None, None) => {
                format!("detected; {placed} of {all} slots placed, waiting for proof")
            }
            (Some(_), Some(_), None) if healthy < all => {
                format!("fenced; {placed} of {all} slots placed, {healthy} healthy")
            }
            _ => now("healthy"),
        }
    }

    pub fn report(&self) -> Report {
        let slots: Vec<SlotHealing> = self.slots.values().cloned().collect();
        let last = |of: fn(&SlotHealing) -> Option<u64>| -> Option<u64> {
            if self.target.coordinator.is_some() {
                return None;
            }
            slots.iter().map(of).try_fold(self.detected_ms?, |latest, one| Some(latest.max(one?)))
        };
        Report {
            instance: self.target.instance.clone(),
            what: self.target.what.clone(),
            silent: self.silent,
            terminated_ms: self.terminated_ms,
            detected_ms: self.detected_ms,
            fenced_ms: self.fenced_ms,
            placed_ms: last(|s| s.placed_ms),
            healthy_ms: last(|s| s.healthy_ms),
            led_ms: self.led_ms,
            restored_ms: self.restored_ms,
            waits: self.waits.values().cloned().collect(),
            missing: if self.restored_ms.is_some() { Vec::new() } else { self.missing.clone() },
            slots,
        }
    }
}

#[cfg(test)]
#[path = "healing_tests.rs"]
mod tests;
