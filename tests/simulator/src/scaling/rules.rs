//! The rules of scaling. They compare the leader's decisions with what is true in the simulation.

use vp_cluster::{Command, Group, Leave, Lifecycle, NodeId, ResizeStatus, Slot};
use vp_proto::v1::{Notice, agent_message::Body};

use crate::{
    check::Moment,
    clock::{MS, SECOND, Time},
    world::World,
};

/// How long a decision may take until it is proposed, for example by a leader that is paused.
const PROPOSAL: Time = 18 * SECOND;

impl World {
    /// Its pending instances and those in service.
    fn instances(&self, group: Group) -> usize {
        let names = self.scaling.groups.iter().filter(|(_, found)| found.group == group);
        names.map(|(name, _)| self.active(name).count()).sum()
    }

    /// An instance was launched.
    pub fn check_instances(&mut self, group: Group) {
        let instances = self.instances(group);

        // `docs/operating/scaling.md` states this bound.
        let noticed = self.hosts.values().filter(|host| {
            let is_in_group = self.is_worker(host.number) == (group == Group::Workers);
            is_in_group && host.is_active() && host.notice >= Notice::Spot
        });
        let max = self.plan.spec.groups[&group].max as usize + 3 + noticed.count();
        if instances > max {
            self.violation("too many instances", format!("{instances} in {group}, not {max}"));
        }
    }

    /// The leader terminates an instance.
    pub fn check_termination(&mut self, instance: &str) {
        let state = self.state();
        let id = NodeId(instance.to_owned());
        let is_live = state.nodes.get(&id).is_some_and(|node| node.is_live());
        for (slot, _) in state.held_by(&id).filter(|_| is_live) {
            self.check_voluntary_stop(&state.slots, slot, self.ec2.call_began);
        }

        // The tasks of a faulty node may never end, so its per-node slots have a deadline to stop.
        let is_faulty = self.host(instance).is_some_and(|host| host.defect.is_some());
        let may_be_killed = |slot: &Slot| is_faulty && slot.node.is_some() && slot.releasing;
        let needed = state.held_by(&id).find(|(_, slot)| !may_be_killed(slot));
        if let Some((slot, _)) = needed.filter(|_| is_live) {
            self.violation("a live node with a slot is terminated", format!("{id} with {slot}"));
        }
    }

    /// A coordinator receives a message of an agent.
    pub fn note_signal(&mut self, message: &Body) {
        let Body::Heartbeat(heartbeat) = message else { return };
        let mut work = heartbeat.slots.iter().filter_map(|slot| slot.facts.get("work_s"));
        if work.any(|work| !work.is_empty()) {
            self.scaling.signal_received = self.now;
        }
    }

    /// A command was applied. Before it, the size of `workers` was `size_before`.
    pub fn check_scaling(&mut self, command: &Command, proposed: Moment, size_before: u32) {
        match command {
            Command::SetGroupSize { size, .. } if *size < size_before => {
                // Without a quorum, a valid decision may be committed at any later time.
                let age = proposed.signal_age;
                if age > self.plan.lease_ms * MS + PROPOSAL {
                    let how = format!("to {size}, {} s after the last report", age / SECOND);
                    self.violation("the size falls while the signal is unknown", how);
                }
            }
            Command::NodeLeaves { node, why: Leave::Faulty(symptom) } => {
                self.check_repair(node, *symptom)
            }
            Command::NodeLeaves { .. } => self.outcome.leaves += 1,
            // The leader rightly tries the instances of a new target.
            Command::StartResize { group: Group::Workers, from, to } if from != to => {
                self.checks.first_repair_at = None;
                self.checks.futile_repairs = 0;
            }
            Command::FinishResize { .. } => self.outcome.resizes += 1,
            _ => {}
        }
    }

    /// The workers that run and are healthy.
    pub fn healthy_workers(&self) -> u32 {
        let workers = self.processes.values().filter(|process| process.slot.role() == "worker");
        workers.filter(|process| process.is_healthy()).count() as u32
    }

    /// Without load and faults each group has `min` nodes that stay, and no other instance. Returns
    /// what differs.
    pub fn unsettled(&self) -> Vec<String> {
        let state = self.state();
        let mut found = Vec::new();
        for (group, spec) in &self.plan.spec.groups {
            let Some(now) = state.groups.get(group) else { return vec![format!("no {group}")] };
            let nodes = state.nodes_of(*group).count();
            let instances = self.instances(*group);
            if [now.size as usize, nodes, instances] != [spec.min as usize; 3] {
                let size = now.size;
                found.push(format!("{group}: size {size}, {nodes} nodes, {instances} instances"));
            }
            if now.resize.as_ref().is_some_and(|resize| resize.status != ResizeStatus::Done) {
                found.push(format!("{group}: {:?}", now.resize));
            }
            for (id, node) in state.nodes_of(*group) {
                let is_due = self.host(&id.0).is_some_and(|host| {
                    !host.is_alive
                        || host.defect.is_some() && *group == Group::Workers
                        || now.resize.as_ref().is_some_and(|it| it.to != host.launch)
                });
                if node.lifecycle != Lifecycle::Ready || node.leaving.is_some() || is_due {
                    found.push(format!("{id}: {}, leaving: {:?}", node.lifecycle, node.leaving));
                }
            }
        }
        found
    }
}
