//! The processes of roles. Watchdogs kill the exclusive ones when their lease expires. Of ZooKeeper
//! and Kafka, only what the leader observes is simulated: member lists, quorums and sessions.

use std::collections::{BTreeMap, BTreeSet};

use vp_agent::{
    clock::Instant, lease::Renewal, probes::Health, reconcile, slot::Slot, supervisor::Status,
    watchdog,
};
use vp_cluster::{Command, NodeId, ObservedEnsemble, ObservedKafka, SlotId, ensembles::zookeeper};
use vp_common::role::Fencing;
use vp_coordinator::controllers::zookeeper::parse_config;

use crate::{
    agent::machine,
    clock::{MS, SECOND, Time},
    network::Machine,
    world::World,
};

/// How long ZooKeeper keeps the session of a dead broker (`zookeeper.session.timeout.ms`).
const KAFKA_SESSION: Time = 6 * SECOND;
/// As in `scenario`.
const BROKERS: usize = 3;

/// The process of a slot.
pub struct Process {
    pub slot: Slot,
    pub generation: u64,
    pub host: Machine,
    pub fencing: Fencing,
    pub status: Status,
    /// The end of its lease, at which its watchdog kills it.
    pub deadline: Option<Instant>,
    pub volume: Option<String>,
    /// Its id in ZooKeeper or Kafka.
    pub member: u32,
    pub params: BTreeMap<String, String>,
    /// When its start is complete.
    pub ready: Time,
    pub health: Health,
}

impl Process {
    pub fn is_running(&self) -> bool {
        matches!(self.status.process, reconcile::Process::Running { .. })
    }

    pub fn is_healthy(&self) -> bool {
        self.is_running() && self.health.ever_good && self.health.failures == 0
    }

    /// The member list with which ZooKeeper starts.
    fn start_list(&self) -> ObservedEnsemble {
        let servers = self.params.get("ensemble").map_or("", String::as_str);
        let list = parse_config(&format!("{servers}\nversion=1")).unwrap_or_default();
        ObservedEnsemble { active_version: 1, ..list }
    }
}

#[derive(Default)]
pub struct Ensembles {
    /// ZooKeeper's member list, once it has started.
    pub zookeeper: Option<ObservedEnsemble>,
    /// The ZooKeeper members that have written to a disk.
    written: BTreeSet<u32>,
    /// When each of them last served.
    served_at: BTreeMap<u32, Time>,
    /// The address of each registered broker, and the end of its session.
    brokers: BTreeMap<u32, (String, Time)>,
}

impl Ensembles {
    /// A broker no longer renews its session.
    fn abandon_session(&mut self, broker: u32, now: Time) {
        if let Some((_, end)) = self.brokers.get_mut(&broker) {
            *end = (now + KAFKA_SESSION).min(*end);
        }
    }
}

pub fn slot_id(slot: &Slot) -> SlotId {
    SlotId::new(slot.role(), slot.index())
}

impl World {
    pub fn processes_on(&self, host: Machine) -> impl Iterator<Item = &Process> {
        self.processes.values().filter(move |process| process.host == host)
    }

    pub fn process_of(&self, node: &NodeId, id: &SlotId) -> Option<&Process> {
        self.processes_on(machine(&node.0)?).find(|process| slot_id(&process.slot) == *id)
    }

    pub fn start_process(&mut self, process: Process) {
        let pid = process.status.pid;
        let ready = process.ready;
        let Process { slot, generation, host, .. } = &process;
        self.trace(|| format!("{slot} starts on {host}, generation {generation}, pid {pid}"));
        self.check_start(&process);
        self.write_volume(&process);
        self.checks.service.record(slot_id(&process.slot), process.generation, false, self.now);
        self.processes.insert(pid, process);
        self.watchdog(pid);
        self.queue.push(ready, move |world| world.probe(pid));
    }

    /// A ZooKeeper member with an empty disk has forgotten its votes, so it needs a new id.
    fn write_volume(&mut self, process: &Process) {
        let volume = process.volume.as_ref().and_then(|volume| self.volumes.get_mut(volume));
        let Some(volume) = volume else { return };
        let is_empty = volume.member.replace(process.member) != Some(process.member);
        if process.slot.role() == "zookeeper"
            && !self.ensembles.written.insert(process.member)
            && is_empty
        {
            let how = format!("{} is member {} again", process.slot, process.member);
            self.violation("an old member id on an empty disk", how);
        }
    }

    /// A watchdog wakes, a little late on a busy machine.
    fn watchdog(&mut self, pid: i32) {
        let Some(process) = self.processes.get(&pid) else { return };
        let (Some(deadline), clock) = (process.deadline, &self.clocks[&process.host]) else {
            return;
        };
        if watchdog::is_over(deadline, clock.instant(self.now)) {
            self.expire(pid);
            return;
        }
        let at = clock.time_of(self.now, deadline) + self.random.below(80) * MS;
        self.queue.push(at, move |world| world.watchdog(pid));
    }

    /// Kills a process whose lease has expired.
    pub fn expire(&mut self, pid: i32) {
        self.trace(|| format!("the lease of process {pid} has expired"));
        if self.checks.has_only_short_failures {
            let rule = "a short failure of a coordinator or an agent stops a slot";
            self.violation(rule, format!("the lease of process {pid} has expired"));
        }
        self.end_process(pid);
    }

    /// Extends the deadlines of watchdogs, as `agent::session` does.
    pub fn renew(&mut self, host: Machine, renewals: &[Renewal]) {
        let now = self.clocks[&host].instant(self.now);
        for Renewal { slot, generation, deadline: renewed } in renewals {
            let mut processes = self.processes.values_mut().filter(|process| process.host == host);
            let process = processes.find(|p| p.slot == *slot && p.generation == *generation);
            match process.map(|process| &mut process.deadline) {
                Some(Some(deadline)) if watchdog::extends(*deadline, *renewed, now) => {
                    *deadline = *renewed;
                }
                Some(_) => {}
                // The slot may wait for this lease.
                None => self.wake_agent(host),
            }
        }
    }

    pub fn end_process(&mut self, pid: i32) {
        let Some(process) = self.processes.remove(&pid) else { return };
        self.trace(|| format!("process {pid} of {} on {} ends", process.slot, process.host));
        if process.slot.role() == "kafka" {
            self.ensembles.abandon_session(process.member, self.now);
        }
        self.wake_agent(process.host);
    }

    fn probe(&mut self, pid: i32) {
        let Some(process) = self.processes.get(&pid) else { return };
        if self.must_crash(process) {
            return self.crash(pid);
        }
        let host = process.host;
        let is_healthy = self.is_serving(process);
        let is_broken = self.is_broken(process);
        if process.fencing == Fencing::Quorum {
            let id = slot_id(&process.slot);
            let serves = is_healthy && process.is_running();
            self.checks.service.record(id, process.generation, serves, self.now);
        }
        if is_healthy != process.is_healthy() {
            self.wake_agent(host);
        }
        let driver = self.processes.get(&pid).filter(|process| process.slot.role() == "driver");
        let facts = driver.map(|driver| self.driver_facts(driver)).unwrap_or_default();
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.health.facts = facts;
        process.health.ever_good |= is_healthy;
        process.health.failures = if is_healthy { 0 } else { 2 };
        match process.slot.role() {
            "zookeeper" if is_healthy => {
                self.ensembles.zookeeper.get_or_insert_with(|| process.start_list());
                self.ensembles.served_at.insert(process.member, self.now);
            }
            "kafka" if is_healthy => {
                let session = (self.hosts[&host].address.clone(), Time::MAX);
                self.ensembles.brokers.insert(process.member, session);
            }
            "kafka" if is_broken => self.ensembles.abandon_session(process.member, self.now),
            _ => {}
        }
        self.queue.push(self.now + 500 * MS, move |world| world.probe(pid));
    }

    /// Neither a ZooKeeper server nor a broker serves while ZooKeeper has no majority.
    pub fn is_serving(&self, process: &Process) -> bool {
        if self.is_broken(process) {
            return false;
        }
        match (process.slot.role(), &self.ensembles.zookeeper) {
            ("zookeeper", None) => {
                let is_founder = process.params.get("join").is_some_and(|join| join == "founder");
                is_founder && self.has_quorum(&process.start_list())
            }
            ("zookeeper" | "kafka", list) => {
                list.as_ref().is_some_and(|list| self.has_quorum(list))
            }
            _ => true,
        }
    }

    /// The running process of a ZooKeeper member.
    fn find_server(&self, member: u32) -> Option<&Process> {
        self.processes.values().find(|process| {
            process.slot.role() == "zookeeper"
                && process.member == member
                && process.is_running()
                && self.now >= process.ready
        })
    }

    fn has_quorum(&self, list: &ObservedEnsemble) -> bool {
        let servers = list.voters.keys().filter_map(|member| self.find_server(*member));
        servers.filter(|server| !self.is_broken(server)).count() * 2 > list.voters.len()
    }

    /// Kafka's records in ZooKeeper. Each broker has a replica of each partition.
    fn kafka_records(&mut self) -> ObservedKafka {
        self.ensembles.brokers.retain(|_, (_, end)| *end > self.now);
        let brokers = self.ensembles.brokers.iter();
        let registered: BTreeMap<u32, String> =
            brokers.map(|(id, (address, _))| (*id, address.clone())).collect();
        let is_healthy =
            |process: &&Process| process.slot.role() == "kafka" && process.is_healthy();
        let missing = BROKERS.saturating_sub(self.processes.values().filter(is_healthy).count());
        ObservedKafka {
            in_sync: registered.keys().copied().collect(),
            under_replicated: if registered.is_empty() { 0 } else { missing },
            at_min_in_sync: usize::from(registered.len() == BROKERS - 1),
            registered,
            ..ObservedKafka::default()
        }
    }

    /// The leader observes ZooKeeper, Kafka and the other coordinators, and makes the change of
    /// ZooKeeper's member list that is due, as `controllers` does.
    pub fn read_ensembles(&mut self, id: Machine) {
        let leader = self.process(id).map(|process| process.leader.clone());
        let Some(leader) = leader.filter(|leader| leader.leads()) else { return };
        let answering = (1..=3).filter_map(|other| Some(self.reach(id, other)?.member)).collect();
        let list = self.ensembles.zookeeper.clone().filter(|list| self.has_quorum(list));
        let kafka = list.is_some().then(|| self.kafka_records());
        let mut external = leader.external.lock();
        external.answering = Some(answering);
        external.observed.zookeeper = list;
        external.observed.kafka = kafka;
        drop(external);
        let change = zookeeper::next(&leader.state(), &leader.observations(), &"zookeeper".into());
        let (Some(change), Some(list)) = (change, &mut self.ensembles.zookeeper) else { return };
        list.voters.retain(|member, _| !change.remove.contains(member));
        let members = change.add.iter().map(|(member, _)| *member);
        let new: Vec<u32> = members.filter(|member| !list.voters.contains_key(member)).collect();
        list.voters.extend(change.add.clone());
        list.version += 1;
        list.active_version = list.version;
        if list.voters.len() > 3 {
            let how = format!("{} voters after {} was added", list.voters.len(), change.slot);
            self.violation("ZooKeeper has too many voters", how);
        }
        // No leader can know at once that a member has died.
        let has_served_lately = |member: &u32| {
            let served_at = self.ensembles.served_at.get(member);
            served_at.is_some_and(|at| self.now - at <= self.plan.lease_ms * MS)
        };
        let is_in_sync = |member| self.find_server(member).is_some() || has_served_lately(&member);
        if let Some(member) = new.into_iter().find(|member| !is_in_sync(*member)) {
            self.violation("a voter that is not in sync", format!("member {member} does not run"));
        }
        let subject = change.slot.to_string();
        let event = change.event();
        self.propose(id, Command::RecordEvent { subject, event });
    }
}
