//! Faults of instances that still send heartbeats. They do not end by themselves, so a run recovers
//! only if the leader moves the role, or replaces the instance or the volume.

use vp_cluster::{Command, GateReason, Group, NodeId, Symptom, groups, planner};

use crate::{
    clock::{SECOND, Time},
    network::Machine,
    process::{Process, slot_id},
    world::World,
};

/// A new driver needs this long to confirm with a canary that a worker is faulty.
const CANARY: Time = 10 * SECOND;
/// The leader pauses after two, and may replace a third if the group was empty in between.
const MAX_FUTILE_REPAIRS: u32 = 3;
/// This is the grace time of the alarm `below_minimum`.
const OPERATOR_DELAY: Time = 180 * SECOND;

/// What is wrong with an instance.
#[derive(Debug, PartialEq, Eq)]
pub enum Defect {
    /// This role exits after each start.
    CrashLoop(String),
    /// This role runs, but fails its probe and takes no part in its quorum.
    NeverServes(String),
    /// Each further volume stays in the state `attaching`.
    NeverAttaches,
    /// The driver reports this symptom of its tasks.
    Tasks(&'static str),
}

impl Defect {
    fn is_idle_server(&self) -> bool {
        matches!(self, Self::NeverServes(role) if role == "zookeeper")
    }

    /// The role that cannot serve because of it.
    fn role(&self) -> Option<&str> {
        match self {
            Self::CrashLoop(role) | Self::NeverServes(role) => Some(role),
            Self::NeverAttaches | Self::Tasks(_) => None,
        }
    }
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

    /// Whether a slot could meet this defect and an earlier one. vp rightly stops replacing nodes
    /// for a slot that fails on two of them, so such a run would need an operator.
    fn is_second_defect(&self, machine: Machine, defect: &Defect) -> bool {
        let zone = self.hosts[&machine].zone;
        let core = self.hosts.values().filter(|host| !self.is_worker(host.number));
        let mut defects = core.filter_map(|host| Some((host.zone, host.defect.as_ref()?)));
        // A volume binds every other movable slot to its zone.
        let hits_driver = |defect: &Defect| defect.role() == Some("driver");
        defects.any(|(other_zone, other)| {
            other_zone == zone || hits_driver(other) && hits_driver(defect)
        })
    }

    /// Whether a ZooKeeper server runs without taking part. If a second server is then lost for
    /// good, the broken and the intact one fail their probes alike, and only an operator can tell.
    fn has_idle_server(&self) -> bool {
        let active = self.hosts.values().filter(|host| host.is_active());
        active.filter_map(|host| host.defect.as_ref()).any(Defect::is_idle_server)
    }

    /// Whether a volume has failed, or was abandoned by a server whose successor has no vote yet.
    fn has_lost_data(&self) -> bool {
        self.volumes.values().any(|volume| volume.has_failed)
            || self.state().slots.values().any(|slot| slot.retired_member.is_some())
    }

    fn set_defect(&mut self, machine: Machine, defect: Defect) {
        // A further fault must not cure a crash loop, or a bad image would have a worker that runs.
        if matches!(self.hosts[&machine].defect, Some(Defect::CrashLoop(_))) {
            return;
        }
        if defect.is_idle_server() && (self.has_lost_data() || self.has_idle_server()) {
            return;
        }
        if !self.is_worker(machine) && self.is_second_defect(machine, &defect) {
            return;
        }

        self.trace(|| format!("instance {machine} has the defect {defect:?}"));
        self.hosts.entry(machine).and_modify(|host| host.defect = Some(defect));
    }

    /// Gives one of the roles that serve on a machine a defect there.
    pub fn break_role(&mut self, machine: Machine, defect: fn(String) -> Defect) {
        let serving = self.processes_on(machine).filter(|process| process.is_healthy());
        let roles: Vec<String> = serving.map(|process| process.slot.role().to_owned()).collect();
        if !roles.is_empty() {
            let role = self.random.pick(&roles).clone();
            self.set_defect(machine, defect(role));
        }
    }

    /// The peer's machine dies before `end`, so the leader may or may not have noticed the loop.
    pub fn break_member_and_kill_peer(&mut self, machine: Machine, end: Time) {
        let role = *self.random.pick(&["zookeeper", "kafka"]);
        self.set_defect(machine, Defect::CrashLoop(role.to_owned()));

        let mut members = self.processes.values().filter(|process| process.slot.role() == role);
        if let Some(peer) = members.find(|process| process.host != machine).map(|p| p.host) {
            let at = self.now + self.random.below(end - self.now);
            self.queue.push(at, move |world| world.host_dies(peer));
        }
    }

    /// A volume is about to be attached to this machine.
    pub fn break_attachments_if_due(&mut self, machine: Machine) {
        let zone = self.hosts[&machine].zone;
        if self.ec2.breaks_attachments_in.take_if(|broken| *broken == zone).is_some() {
            self.set_defect(machine, Defect::NeverAttaches);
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
        self.checks.first_repair_at = None;
        self.checks.futile_repairs = 0;
        for worker in self.list_workers() {
            self.set_defect(worker, Defect::CrashLoop("worker".to_owned()));
        }
    }

    /// A quorum survives the loss of only one disk, so this spares one that is weakened already.
    pub fn fail_volume(&mut self) {
        let healthy = self.processes.values().filter(|process| process.is_healthy());
        let in_use: Vec<String> = healthy.filter_map(|process| process.volume.clone()).collect();
        let has_failed = self.volumes.values().any(|volume| volume.has_failed);
        if in_use.len() == self.volumes.len() && !has_failed && !self.has_idle_server() {
            let id = self.random.pick(&in_use).clone();
            self.volumes.entry(id).and_modify(|volume| volume.has_failed = true);
        }
    }

    pub fn must_crash(&self, process: &Process) -> bool {
        let defect = &self.hosts[&process.host].defect;
        matches!(defect, Some(Defect::CrashLoop(role)) if role == process.slot.role())
            || process.volume.as_ref().is_some_and(|id| self.volumes[id].has_failed)
    }

    /// Whether a process cannot serve, whatever its peers do.
    pub fn is_broken(&self, process: &Process) -> bool {
        let defect = self.hosts[&process.host].defect.as_ref();
        defect.and_then(Defect::role) == Some(process.slot.role()) || self.must_crash(process)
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
            // Only a worker that was launched after a repair shows that repairs are futile.
            let (launched_at, _) = host.states[0];
            let first_repair_at = *self.checks.first_repair_at.get_or_insert(self.now);
            self.checks.futile_repairs += u32::from(launched_at > first_repair_at);
            if self.checks.futile_repairs > MAX_FUTILE_REPAIRS {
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

    fn find_idle_server(&self) -> Option<&Process> {
        self.processes.values().find(|process| {
            let defect = self.hosts[&process.host].defect.as_ref();
            process.slot.role() == "zookeeper" && defect.is_some_and(Defect::is_idle_server)
        })
    }

    /// The leader has decided at this time to abandon the volume of a ZooKeeper server. If another
    /// one had only just become idle, no majority is left, and the operator follows the runbook of
    /// `below_minimum`. A leader that had to know of the idle server gets no such help.
    pub fn call_operator_for_unnoticed_server(&mut self, decided: Time) {
        let Some(server) = self.find_idle_server() else { return };
        if !self.has_served_lately(&slot_id(&server.slot), server.generation, decided) {
            return;
        }

        self.queue.push(self.now + OPERATOR_DELAY, |world| {
            if let Some(machine) = world.find_idle_server().map(|server| server.host) {
                world.terminate(&format!("i-{machine}"));
            }
        });
    }

    /// If a zone stays without a node, only the operator may give up the sole copy of a slot's
    /// data.
    pub fn give_up_stranded_volumes(&mut self) {
        self.queue.push(self.now + 10 * SECOND, Self::give_up_stranded_volumes);
        let (Some(leader), Some(machine)) = (self.leader(), self.leader_machine()) else { return };
        for gate in planner::plan(&leader.state(), &leader.observations()).1 {
            if let GateReason::OnlyCopy { slot, .. } = gate.reason {
                self.propose(machine, Command::MoveSlot { slot, to: None, empty_disk: true });
            }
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
