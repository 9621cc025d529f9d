//! An instance and its agent: the real reconcile, leases, generations and reports, over simulated
//! processes, disk and streams. The loops around them (`agent::control`, `agent::session`) are
//! events here.

mod session;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use vp_agent::{
    clock::Instant,
    generations::StoredGenerations,
    heartbeat::HeartbeatState,
    observations::{Facts, SlotState, claim, observation, steady_after},
    probes::Health,
    reconcile::{self, Action, Observed, Step, reconcile},
    shared::{Report, Shared},
    slot::Slot,
    supervisor::Status,
    translate::{Wanted, parse_desired},
};
use vp_aws::ec2::{Instance, InstanceState};
use vp_cluster::Launch;
use vp_common::role::Fencing;
use vp_proto::v1;

use crate::{
    clock::{MS, SECOND, Time},
    gray_failures::Defect,
    network::{End, Machine, Packet, StreamId},
    process::Process,
    scaling::plan::first_launch,
    world::World,
};

/// The Auto Scaling group of the nodes, if the leader does not manage it.
pub const UNMANAGED: &str = "nodes";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// An instance. What it has stored survives its agent.
pub struct Host {
    pub number: Machine,
    pub zone: Machine,
    pub address: String,
    /// Its states in EC2, each with the time at which it began.
    pub states: Vec<(Time, InstanceState)>,
    pub is_alive: bool,
    /// The name of its Auto Scaling group.
    pub group: String,
    pub launch: Launch,
    pub is_protected: bool,
    /// Since when its termination waits for the lifecycle hook.
    pub hook_since: Option<Time>,
    pub notice: v1::Notice,
    pub never_joins: bool,
    pub defect: Option<Defect>,
    pub agent: Option<Agent>,
    stored_generations: Vec<u8>,
    stored_desired: Option<Arc<v1::Desired>>,
}

/// A running agent.
#[derive(Default)]
pub struct Agent {
    shared: Shared,
    memory: StoredGenerations,
    /// The last accepted desired set.
    desired: Option<Arc<v1::Desired>>,
    wanted: Wanted,
    /// The last crash of each slot, and how many there were.
    crashes: BTreeMap<Slot, (Instant, u32)>,
    stream: Option<StreamId>,
    /// Set by the welcome.
    heartbeats: Option<HeartbeatState>,
    sequence: u64,
    /// The coordinator to try next.
    target: Machine,
    /// When each loop continues.
    next: [Time; 2],
}

/// The loops of an agent.
#[derive(Clone, Copy)]
enum Loop {
    Control,
    Session,
}

/// The machine of an instance id.
pub fn machine(instance: &str) -> Option<Machine> {
    instance.strip_prefix("i-")?.parse().ok()
}

impl Host {
    pub fn new(number: Machine, zone: Machine, address: String, now: Time) -> Self {
        Self {
            number,
            zone,
            address,
            states: vec![(now, InstanceState::Pending)],
            is_alive: false,
            group: UNMANAGED.to_owned(),
            launch: first_launch(),
            is_protected: true,
            hook_since: None,
            notice: v1::Notice::Unspecified,
            never_joins: false,
            defect: None,
            agent: None,
            stored_generations: Vec::new(),
            stored_desired: None,
        }
    }

    pub fn state(&self) -> InstanceState {
        self.states.last().map_or(InstanceState::Unknown, |(_, state)| *state)
    }

    pub fn state_at(&self, at: Time) -> Option<InstanceState> {
        self.states.iter().rfind(|(since, _)| *since <= at).map(|(_, state)| *state)
    }

    /// As EC2 described it at a time.
    pub fn description(&self, at: Time) -> Option<Instance> {
        Some(Instance {
            public_address: None,
            id: format!("i-{}", self.number),
            state: self.state_at(at)?,
            address: Some(self.address.clone()),
            zone: format!("z{}", self.zone),
            kind: self.launch.instance_type.clone(),
            image: self.launch.image.clone(),
            group: Some(self.group.clone()),
        })
    }
}

impl World {
    pub fn host(&self, instance: &str) -> Option<&Host> {
        self.hosts.get(&machine(instance)?)
    }

    pub fn start_agent(&mut self, machine: Machine) {
        let host = self.hosts.get_mut(&machine).filter(|host| !host.never_joins);
        let Some(host) = host.filter(|host| host.is_alive && host.agent.is_none()) else { return };
        let memory = StoredGenerations::decode(&host.stored_generations).unwrap_or_default();
        let target = self.random.range(1, 4) as Machine;
        let agent = host.agent.insert(Agent { memory, target, ..Agent::default() });
        agent.shared.desired.send_replace(host.stored_desired.clone());
        self.trace(|| format!("agent {machine} starts"));
        self.schedule(machine, Loop::Control, self.now);
        self.schedule(machine, Loop::Session, self.now);
    }

    /// The agent ends. Roles and their watchdogs continue.
    pub fn stop_agent(&mut self, machine: Machine) {
        let agent = self.hosts.get_mut(&machine).and_then(|host| host.agent.take());
        self.trace(|| format!("agent {machine} ends"));
        if let Some(stream) = agent.and_then(|agent| agent.stream) {
            self.send(stream, End::Coordinator, Packet::Closed);
        }
    }

    /// Sets when a loop of the agent continues.
    fn schedule(&mut self, machine: Machine, which: Loop, at: Time) {
        let agent = self.hosts.get_mut(&machine).and_then(|host| host.agent.as_mut());
        let Some(agent) = agent else { return };
        agent.next[which as usize] = at;
        self.queue.push_on(machine, at, move |world| {
            let agent = world.hosts.get(&machine).and_then(|host| host.agent.as_ref());
            // Otherwise it was scheduled again.
            if agent.is_some_and(|agent| agent.next[which as usize] == at) {
                match which {
                    Loop::Control => world.run_control(machine),
                    Loop::Session => world.run_session(machine),
                }
            }
        });
    }

    /// Something has happened that the control loop may wait for.
    pub fn wake_agent(&mut self, machine: Machine) {
        self.schedule(machine, Loop::Control, self.now + MS);
    }

    /// A process exits by itself.
    pub fn crash(&mut self, pid: i32) {
        let Some(process) = self.processes.get(&pid) else { return };
        let now = self.clocks[&process.host].instant(self.now);
        let host = self.hosts.get_mut(&process.host);
        if let Some(agent) = host.and_then(|host| host.agent.as_mut()) {
            let (last, count) = agent.crashes.entry(process.slot.clone()).or_default();
            *last = now;
            let was_steady = now.since(process.status.started) >= steady_after(START_TIMEOUT);
            *count = if was_steady { 1 } else { *count + 1 };
        }
        self.end_process(pid);
    }

    /// One pass of `agent::control`.
    fn run_control(&mut self, machine: Machine) {
        let now = self.clocks[&machine].instant(self.now);
        let Some(host) = self.hosts.get_mut(&machine) else { return };
        let Some(mut agent) = host.agent.take() else { return };
        // While the disk is full, the agent continues with what it has stored.
        let can_write = self.full_disks.get(&machine).is_none_or(|until| self.now >= *until);
        if can_write {
            agent.accept_newest();
        }
        let observed = self.observe(&agent, machine);
        let mut steps = match &agent.desired {
            Some(_) => reconcile(&agent.wanted.assignments, &observed, now),
            None => Vec::new(),
        };
        steps.retain(|step| can_write || !matches!(step.action, Action::Release { .. }));
        for step in &steps {
            self.perform(&mut agent, machine, step, now);
        }
        let report = self.report(&agent, machine, &observed, &steps, now);
        let has_news = report.slots != agent.shared.report().slots;
        *agent.shared.report() = report;
        let heartbeats = agent.heartbeats.as_ref().filter(|_| has_news);
        let sends_early = heartbeats.is_some_and(|heartbeats| heartbeats.may_send_early(now));
        if let Some(host) = self.hosts.get_mut(&machine) {
            host.stored_generations = agent.memory.encode().unwrap_or_default();
            host.stored_desired = agent.desired.clone();
            host.agent = Some(agent);
        }
        let is_idle = steps.iter().all(|step| matches!(step.action, Action::Wait(_)));
        let pause = if is_idle { SECOND } else { 100 * MS };
        self.schedule(machine, Loop::Control, self.now + pause);
        if sends_early {
            self.send_heartbeat(machine);
        }
    }

    /// As `Executor::observe`.
    fn observe(&self, agent: &Agent, machine: Machine) -> BTreeMap<Slot, Observed> {
        let running = self.processes_on(machine).map(|process| &process.slot);
        let slots: BTreeSet<&Slot> = agent.wanted.assignments.keys().chain(running).collect();
        let observe = |slot: &Slot| {
            let assignment = agent.wanted.assignments.get(slot);
            let known = agent.memory.known(slot);
            let volume = assignment.and_then(|a| self.volumes.get(a.volume.as_ref()?));
            let process = self.processes_on(machine).find(|process| process.slot == *slot);
            Observed {
                process: process.map(|process| process.status.process).unwrap_or_default(),
                accepted: known.accepted,
                released: known.released,
                lease: assignment.and_then(|a| agent.shared.leases().deadline(slot, a.generation)),
                has_volume: volume.is_some_and(|v| v.host == Some(machine) && !v.is_in_transition),
                known_role: true,
                crashed: agent.crashes.get(slot).copied(),
                hung: false,
                hang_pause_ends: None,
                stop_timeout: (!self.finishes_tasks(slot.role())).then_some(Duration::from_secs(2)),
            }
        };
        slots.into_iter().map(|slot| (slot.clone(), observe(slot))).collect()
    }

    /// As `Executor::perform`.
    fn perform(&mut self, agent: &mut Agent, machine: Machine, step: &Step, now: Instant) {
        let process = self.processes_on(machine).find(|process| process.slot == step.slot);
        let (pid, fencing) = process.map_or((0, None), |p| (p.status.pid, Some(p.fencing)));
        match &step.action {
            Action::Wait(_) => {}
            Action::Start { generation, deadline } => {
                let Some(assignment) = agent.wanted.assignments.get(&step.slot) else { return };
                let details = agent.wanted.details.get(&step.slot).cloned();
                let (member, params) = details.unwrap_or_default();
                let running = reconcile::Process::Running { generation: *generation };
                self.last_pid += 1;
                let process = Process {
                    slot: step.slot.clone(),
                    generation: *generation,
                    host: machine,
                    fencing: assignment.fencing,
                    status: Status { process: running, pid: self.last_pid, started: now },
                    deadline: *deadline,
                    volume: assignment.volume.clone(),
                    member,
                    params,
                    ready: self.now + self.random.range(200 * MS, 2500 * MS),
                    health: Health::default(),
                };
                self.start_process(process);
            }
            Action::Stop => {
                self.check_stop(pid);
                let Some(process) = self.processes.get_mut(&pid) else { return };
                let generation = process.generation;
                process.status.process = reconcile::Process::Stopping { generation, since: now };
                let has_tasks = self.finishes_tasks(step.slot.role());
                let longest = if has_tasks { 25 * SECOND } else { 1500 * MS };
                let end = self.now + self.random.range(20 * MS, longest);
                self.queue.push(end, move |world| world.end_process(pid));
            }
            // An exclusive process is only killed because its lease has expired.
            Action::Kill | Action::KillHung if fencing == Some(Fencing::Exclusive) => {
                self.expire(pid);
            }
            Action::Kill | Action::KillHung => {
                self.check_stop(pid);
                self.end_process(pid);
            }
            Action::Release { generation } => {
                agent.memory = agent.memory.releasing(&step.slot, *generation);
            }
        }
    }

    /// As `Executor::report`.
    fn report(
        &self,
        agent: &Agent,
        machine: Machine,
        observed: &BTreeMap<Slot, Observed>,
        steps: &[Step],
        now: Instant,
    ) -> Report {
        let mut report = Report::default();
        // A faulty core node is drained only when its replacement is known to have room.
        report.measures.set_root_disk(v1::RootDisk::HasRoom);
        for slot in observed.keys() {
            let assignment = agent.wanted.assignments.get(slot);
            let known = agent.memory.known(slot);
            let claimed = assignment.and_then(|assignment| claim(assignment, known));
            let process = self.processes_on(machine).find(|process| process.slot == *slot);
            let step = steps.iter().find(|step| step.slot == *slot);
            let facts = Facts {
                slot,
                generation: assignment.map_or(known.accepted, |assignment| assignment.generation),
                released: matches!(claimed, Some(SlotState::Released { .. })),
                status: process.map(|process| process.status).unwrap_or_default(),
                health: process.map(|process| process.health.clone()),
                waiting: step.and_then(|step| match &step.action {
                    Action::Wait(waiting) => Some(waiting),
                    _ => None,
                }),
                failure: "",
                restarts: 0,
                ends: agent.crashes.get(slot).map_or(0, |(_, count)| *count),
                start_timeout: START_TIMEOUT,
                hang: None,
                is_loading: false,
                last_exit: None,
            };
            let observation = observation(&facts, now);
            match claimed {
                Some(SlotState::Released { generation }) => {
                    report.released.push(slot.at(generation));
                }
                Some(SlotState::Holds) => {
                    report.pairs.insert((slot.clone(), observation.generation));
                }
                None => {}
            }
            report.slots.push(observation);
        }
        report
    }
}

impl Agent {
    /// Accepts the newest desired set, unless it is older than the last one.
    fn accept_newest(&mut self) {
        let last = self.desired.as_ref();
        let is_new = |set: &Arc<v1::Desired>| last.is_none_or(|last| !Arc::ptr_eq(last, set));
        let newest = self.shared.desired.borrow().clone().filter(is_new);
        let Some(newest) = newest else { return };
        let wanted = parse_desired(&newest, std::iter::empty());
        let generations = wanted.assignments.iter().map(|(slot, a)| (slot.clone(), a.generation));
        let generations: Vec<(Slot, u64)> = generations.collect();
        if let Some(memory) = self.memory.taking(newest.term, newest.revision, &generations) {
            self.memory = memory;
            self.wanted = wanted;
            self.desired = Some(newest);
        }
    }
}
