//! Computes the times of a drill from observations. It uses neither a clock nor the network.
//!
//! ```text
//! kill ─ detected (lost, or terminated in EC2) ─ fenced (proof)
//!      ─ placed (each slot has a new holder) ─ healthy ─ restored
//! ```

use std::collections::BTreeMap;

use vp_cluster::EventKind;
use vp_common::role::Group;
use vp_proto::status::{
    ClusterStatus, CoordinatorStatus, Event, Gate, Lifecycle, NodeStatus, Phase, PlanReport,
    SlotStatus,
};

use super::report::{Report, SlotRecovery, Wait};
use crate::commands::status::to_exit_code;

/// The killed instance and its slots.
#[derive(Debug, Clone, Default)]
pub struct Target {
    pub instance: String,
    /// A description for people, with the instance's id and zone.
    pub what: String,
    /// The generation at which the instance held each of its slots.
    pub slots: BTreeMap<String, u64>,
    coordinator: Option<u64>,
    /// The node group whose size must be restored.
    group: String,
}

impl Target {
    /// A node and its slots, without those of per-node roles, which do not move.
    pub fn from_node(node: &NodeStatus, status: &ClusterStatus) -> Self {
        let is_per_node = |role: &str| {
            status.services.iter().any(|service| service.per_node && service.role == role)
        };
        let slots = status
            .slots
            .iter()
            .filter(|slot| {
                slot.instance.as_ref() == Some(&node.instance) && !is_per_node(&slot.role)
            })
            .map(|slot| (slot.slot.clone(), slot.generation))
            .collect();

        let group = node.group.clone();
        let what = format!("{} ({}, {})", node.instance, node.zone, node.address);
        Self { instance: node.instance.clone(), what, slots, coordinator: None, group }
    }

    /// Targets the instance of a coordinator, which holds no slot.
    pub fn from_coordinator(coordinator: &CoordinatorStatus) -> Self {
        let role = if coordinator.leader { "coordinator and leader" } else { "coordinator" };
        let instance = coordinator.instance.clone().unwrap_or_default();
        let what = format!("{instance} ({role} {}, {})", coordinator.id, coordinator.zone);
        Self {
            instance,
            what,
            slots: BTreeMap::new(),
            coordinator: Some(coordinator.id),
            group: Group::Core.as_str().to_owned(),
        }
    }
}

/// The measurements of one drill.
#[derive(Debug, Default)]
pub struct Recovery {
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
    slots: BTreeMap<String, SlotRecovery>,
    waits: BTreeMap<(String, String), Wait>,
    missing: Vec<String>,
}

fn count_ready_nodes(status: &ClusterStatus, group: &str) -> usize {
    status
        .nodes
        .iter()
        .filter(|node| node.group == group && node.lifecycle == Lifecycle::Ready)
        .count()
}

fn count_reachable_coordinators(status: &ClusterStatus) -> usize {
    status
        .coordinators
        .iter()
        .filter(|coordinator| coordinator.reachable || coordinator.leader)
        .count()
}

/// Returns `None` for a kind of event that only a newer coordinator knows.
fn parse_event_kind(event: &Event) -> Option<EventKind> {
    let mut fields = event.fields.clone();
    fields.insert("kind".to_owned(), event.kind.as_str().into());
    serde_json::from_value(fields.into()).ok()
}

/// Says what a slot still lacks, or returns `None` if it has recovered.
fn describe_slot_problem(slot: &SlotRecovery, status: &ClusterStatus) -> Option<String> {
    let problem = match (slot.placed_ms, slot.healthy_ms) {
        (None, _) => "has no new holder",
        (Some(_), None) => "is not healthy yet",
        (Some(_), Some(_)) => return None,
    };
    let mut text = format!("{} {problem}", slot.slot);
    if let Some(current) = status.slots.iter().find(|other| other.slot == slot.slot)
        && !current.message.is_empty()
    {
        text += &format!(": {}", current.message);
    }
    Some(text)
}

impl Recovery {
    /// `before` is the status before the kill.
    pub fn new(target: Target, before: &ClusterStatus, silent: bool) -> Self {
        let blank = |slot: &String| SlotRecovery { slot: slot.clone(), ..SlotRecovery::default() };
        Self {
            slots: target.slots.keys().map(|slot| (slot.clone(), blank(slot))).collect(),
            leader_was_target: target.coordinator.is_some_and(|id| Some(id) == before.leader),
            ready_before: count_ready_nodes(before, &target.group),
            target,
            silent,
            health_before: to_exit_code(before.health),
            reachable_before: count_reachable_coordinators(before),
            ..Self::default()
        }
    }

    /// Notes that EC2 shows the instance as terminated.
    pub fn on_terminated(&mut self, at_ms: u64) {
        self.terminated_ms.get_or_insert(at_ms);
    }

    pub fn on_event(&mut self, at_ms: u64, event: &Event) {
        let is_about_target = event.subject == self.target.instance;
        match parse_event_kind(event) {
            Some(EventKind::NodeLost { .. }) if is_about_target => {
                self.detected_ms.get_or_insert(at_ms);
            }
            Some(EventKind::NodeFenced { confirmed_by }) if is_about_target => {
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
        for gate in plan.gates.iter().cloned() {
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
        for slot in &status.slots {
            self.observe_slot(at_ms, slot);
        }

        self.missing = self.list_missing(status);
        if self.missing.is_empty() {
            self.restored_ms.get_or_insert(at_ms);
        }
    }

    fn observe_slot(&mut self, at_ms: u64, status: &SlotStatus) {
        let Some(&old_generation) = self.target.slots.get(&status.slot) else { return };
        let Some(slot) = self.slots.get_mut(&status.slot) else { return };
        let has_moved = status.generation > old_generation
            && status.instance.as_ref().is_some_and(|holder| *holder != self.target.instance);
        if !has_moved {
            return;
        }

        slot.placed_ms.get_or_insert(at_ms);
        slot.to.clone_from(&status.instance);
        if slot.proof.is_none() {
            slot.proof.clone_from(&status.last_proof);
        }

        // If the slot moves again or its process restarts, only the last start counts.
        match status.phase {
            Phase::Starting | Phase::Healthy | Phase::Unhealthy => {
                slot.started_ms.get_or_insert(at_ms);
            }
            Phase::Unspecified | Phase::Waiting | Phase::Backoff | Phase::Stopped => {
                slot.started_ms = None;
            }
            Phase::Stopping => {}
        }
        if status.phase == Phase::Healthy {
            slot.healthy_ms.get_or_insert(at_ms);
        } else {
            slot.healthy_ms = None;
        }
    }

    fn observe_node(&mut self, at_ms: u64, status: &ClusterStatus) {
        let lifecycle = status
            .nodes
            .iter()
            .find(|node| node.instance == self.target.instance)
            .map(|node| node.lifecycle);
        match lifecycle {
            Some(Lifecycle::Lost) => {
                self.detected_ms.get_or_insert(at_ms);
            }
            Some(Lifecycle::Fenced) | None => {
                self.detected_ms.get_or_insert(at_ms);
                self.fenced_ms.get_or_insert(at_ms);
            }
            _ => {}
        }
    }

    fn observe_coordinators(&mut self, at_ms: u64, id: u64, status: &ClusterStatus) {
        let is_unreachable = status.coordinators.iter().any(|coordinator| {
            coordinator.id == id && !coordinator.reachable && !coordinator.leader
        });
        let led_by_another = status.leader.is_some() && status.leader != Some(id);
        if is_unreachable || self.leader_was_target && status.leader != Some(id) {
            self.detected_ms.get_or_insert(at_ms);
        }
        if self.leader_was_target && led_by_another {
            self.led_ms.get_or_insert(at_ms);
        }
    }

    /// Lists what is still worse than before the kill.
    fn list_missing(&self, status: &ClusterStatus) -> Vec<String> {
        let mut missing = Vec::new();
        if self.detected_ms.is_none() {
            missing.push("the cluster has not noticed that the instance is gone".to_owned());
        } else if self.fenced_ms.is_none() && self.target.coordinator.is_none() {
            missing.push("there is no proof yet that the old instance is terminated".to_owned());
        }
        if status.leader.is_none() {
            missing.push("no coordinator leads".to_owned());
        }
        missing.extend(self.slots.values().filter_map(|slot| describe_slot_problem(slot, status)));

        let coordinators = count_reachable_coordinators(status);
        let nodes = count_ready_nodes(status, &self.target.group);
        if coordinators < self.reachable_before {
            missing.push(format!(
                "{coordinators} of {} coordinators are reachable",
                self.reachable_before
            ));
        }

        // The group may have shrunk meanwhile.
        let group = status.groups.iter().find(|group| group.name == self.target.group);
        let expected = self.ready_before.min(group.map_or(usize::MAX, |group| group.size as usize));
        if nodes < expected {
            missing.push(format!(
                "{nodes} of {expected} nodes are ready: the replacement has not joined"
            ));
        }

        if to_exit_code(status.health) > self.health_before {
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

    /// Describes in one line how far the recovery is.
    pub fn describe_stage(&self) -> String {
        let placed = self.slots.values().filter(|slot| slot.placed_ms.is_some()).count();
        let healthy = self.slots.values().filter(|slot| slot.healthy_ms.is_some()).count();
        let total = self.slots.len();
        let with_next_step = |done: &str| match self.missing.first() {
            Some(missing) => format!("{done}; {missing}"),
            None => "restored".to_owned(),
        };

        match (self.detected_ms, self.fenced_ms, self.target.coordinator) {
            (None, ..) => "killed; not detected yet".to_owned(),
            (Some(_), _, Some(_)) => with_next_step("detected"),
            (Some(_), None, None) => {
                format!("detected; {placed} of {total} slots placed, waiting for proof")
            }
            (Some(_), Some(_), None) if healthy < total => {
                format!("fenced; {placed} of {total} slots placed, {healthy} healthy")
            }
            _ => with_next_step("healthy"),
        }
    }

    /// Returns when the last slot reached a stage, or `None` if one has not reached it.
    fn find_latest_ms(&self, stage_ms: fn(&SlotRecovery) -> Option<u64>) -> Option<u64> {
        if self.target.coordinator.is_some() {
            return None;
        }
        let mut latest_ms = self.detected_ms?;
        for slot in self.slots.values() {
            latest_ms = latest_ms.max(stage_ms(slot)?);
        }
        Some(latest_ms)
    }

    pub fn report(&self) -> Report {
        Report {
            instance: self.target.instance.clone(),
            what: self.target.what.clone(),
            silent: self.silent,
            terminated_ms: self.terminated_ms,
            detected_ms: self.detected_ms,
            fenced_ms: self.fenced_ms,
            placed_ms: self.find_latest_ms(|slot| slot.placed_ms),
            healthy_ms: self.find_latest_ms(|slot| slot.healthy_ms),
            led_ms: self.led_ms,
            restored_ms: self.restored_ms,
            waits: self.waits.values().cloned().collect(),
            missing: if self.restored_ms.is_some() { Vec::new() } else { self.missing.clone() },
            slots: self.slots.values().cloned().collect(),
        }
    }
}

#[cfg(test)]
#[path = "recovery_tests.rs"]
mod tests;
