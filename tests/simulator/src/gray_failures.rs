//! Faults of instances that still send heartbeats. They do not end by themselves, so a run recovers
//! only if the leader moves the role, or replaces the instance or the volume.

use vp_cluster::{GateReason, Group, NodeId, Symptom, ensembles::start_gates, groups, planner};

use crate::{
    clock::{SECOND, Time},
    network::Machine,
    process::Process,
    world::World,
};

/// A new driver needs this long to confirm with a canary that a worker is faulty.
const CANARY: Time = 10 * SECOND;

/// What is wrong with an instance.
#[derive(Debug)]
pub enum Defect {
    /// This role exits after each start.
    CrashLoop(String),
    /// The driver reports this symptom of its tasks.
    Tasks(&'static str),
}

impl World {
    pub fn is_worker(&self, machine: Machine) -> bool {
        let auto_scaling = self.scaling.groups.get(&self.hosts[&machine].group);
        auto_scaling.is_some_and(|auto_scaling| auto_scaling.group == Group::Workers)
    }

    fn list_workers(&self) -> Vec<Machine> {
        let active = self.hosts.values().filter(|host| host.is_active());
        active.map(|host| host.number).filter(|machine| self.is_worker(*machine)).collect()
    }

    fn set_defect(&mut self, machine: Machine, defect: Defect) {
        // A further fault must not cure a crash loop, or a bad image would have a worker that runs.
        if matches!(self.hosts[&machine].defect, Some(Defect::CrashLoop(_))) {
            return;
        }

        self.trace(|| format!("instance {machine} has the defect {defect:?}"));
        self.hosts.entry(machine).and_modify(|host| host.defect = Some(defect));
    }

    /// Whether a core node or a volume has had a lasting fault. A quorum survives only one.
    fn has_core_defect(&self) -> bool {
        self.hosts.values().any(|host| host.defect.is_some() && !self.is_worker(host.number))
            || self.volumes.values().any(|volume| volume.has_failed)
    }

    pub fn break_role(&mut self, machine: Machine) {
        let roles: Vec<String> =
            self.processes_on(machine).map(|process| process.slot.role().to_owned()).collect();
        if !roles.is_empty() && (self.is_worker(machine) || !self.has_core_defect()) {
            let role = self.random.pick(&roles).clone();
            self.set_defect(machine, Defect::CrashLoop(role));
        }
    }

    pub fn break_tasks(&mut self) {
        let workers = self.list_workers();
        if !workers.is_empty() {
            let worker = *self.random.pick(&workers);
            let symptom = *self.random.pick(&["fails", "hangs", "crawls"]);
            self.set_defect(worker, Defect::Tasks(symptom));
        }
    }

    /// This may outlast all other faults, so that the leader has the time to give up.
    pub fn break_image(&mut self) {
        self.scaling.bad_image_until = self.now + self.random.range(10 * SECOND, 300 * SECOND);
        self.checks.futile_repairs.clear();
        for worker in self.list_workers() {
            self.set_defect(worker, Defect::CrashLoop("worker".to_owned()));
        }
    }

    /// A quorum survives the loss of only one disk, so this spares one that is weakened already.
    pub fn fail_volume(&mut self) {
        let healthy = self.processes.values().filter(|process| process.is_healthy());
        let in_use: Vec<String> = healthy.filter_map(|process| process.volume.clone()).collect();
        if in_use.len() == self.volumes.len() && !self.has_core_defect() {
            let id = self.random.pick(&in_use).clone();
            self.volumes.entry(id).and_modify(|volume| volume.has_failed = true);
        }
    }

    pub fn must_crash(&self, process: &Process) -> bool {
        let defect = &self.hosts[&process.host].defect;
        matches!(defect, Some(Defect::CrashLoop(role)) if role == process.slot.role())
            || process.volume.as_ref().is_some_and(|id| self.volumes[id].has_failed)
    }

    /// The leader has decided to replace a node as faulty.
    pub fn check_repair(&mut self, node: &NodeId, symptom: Symptom) {
        self.outcome.repairs += 1;
        let Some(host) = self.host(&node.0) else { return };
        if host.defect.is_none() {
            return self.violation("a sound node is replaced", format!("{node}: {symptom}"));
        }

        let has_bad_image = self.is_worker(host.number) && self.now < self.scaling.bad_image_until;
        if has_bad_image && symptom == Symptom::CrashLoop {
            let repairs = self.checks.futile_repairs.entry(self.outcome.elections).or_default();
            *repairs += 1;
            if *repairs > self.plan.spec.groups[&Group::Workers].max + 2 {
                self.violation("a bad image is replaced without end", node.to_string());
            }
        }
    }

    /// Once the image is good again, the operator terminates the nodes that the leader gave up on.
    pub fn terminate_abandoned_nodes(&mut self) {
        let was_image_bad = (1..self.now).contains(&self.scaling.bad_image_until);
        let Some(leader) = self.leader().filter(|_| was_image_bad) else { return };
        for gate in groups::decide(&leader.state(), &leader.observations()).gates {
            if matches!(gate.reason, GateReason::ReplacementsFail { .. }) {
                self.terminate(&gate.subject);
            }
        }
    }

    /// A member that has lost its node waits for a majority of the others, and vp stops none of
    /// them meanwhile. If one is in a crash loop, the operator must terminate its instance.
    pub fn terminate_blocking_member(&mut self) {
        let Some(leader) = self.leader() else { return };
        let state = leader.state();
        let observations = leader.observations();
        let awaits_majority = |role: &str| {
            let slots = state.slots.keys().filter(|id| id.role.0 == role);
            let gates = slots.filter_map(|id| start_gates::check(&state, &observations, id));
            let mut reasons = gates.map(|gate| gate.reason);
            let is_start_blocked = reasons.any(|reason| reason == GateReason::EnsembleUnreadable);

            let (_, gates) = planner::plan(&state, &observations);
            let no_majority = GateReason::RoleWithoutMajority { role: role.into() };
            is_start_blocked || gates.iter().any(|gate| gate.reason == no_majority)
        };

        let blocking = self.hosts.values().filter(|host| host.is_active()).find(
            |host| matches!(&host.defect, Some(Defect::CrashLoop(role)) if awaits_majority(role)),
        );
        if let Some(host) = blocking {
            self.terminate(&format!("i-{}", host.number));
        }
    }

    /// Lists the entries of the driver's fact `faulty`.
    pub fn list_faulty_workers(&self, driver: &Process) -> Vec<String> {
        if self.now < driver.ready + CANARY {
            return Vec::new();
        }
        let hosts = self.processes.values().map(|process| &self.hosts[&process.host]);
        hosts
            .filter_map(|host| match host.defect {
                Some(Defect::Tasks(symptom)) => Some(format!("{}={symptom}", host.address)),
                _ => None,
            })
            .collect()
    }
}
