//! A coordinator: the real Raft task, control loop, AWS controllers and agents' sessions over a
//! simulated disk, network, clock and EC2. Threads and the runtime are replaced: the simulation
//! decides when a tick passes and which future is polled.

mod session;

use std::{
    cell::RefCell,
    collections::BTreeMap,
    path::Path,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft::eraftpb::Message;
use serde_json::json;
use tokio::sync::{Notify, mpsc, watch};
use vp_cluster::{
    Command, CoordinatorSlot, MemberId, Spec, Zone, apply,
    apply::{coordinators, version},
};
use vp_config::{imds::Metadata, with_causes};
use vp_coordinator::{
    bootstrap::saved_snapshot::initial,
    controllers::{
        autoscaling::{self, AutoScalingController},
        ec2::{self, Ec2Controller},
    },
    leader::{
        Leader,
        control::{self, ClusterReport, Control},
        role_files::RoleFiles,
        sessions::{Clock, SessionTable},
    },
    raft::{Config, Node, NodeError, Outbox, Task, storage::Store as _},
    settings::Settings,
    state_machine::ClusterMachine,
};
use vp_proto::v1::agent_message::Body;

use crate::{
    agent::UNMANAGED,
    check::{History, Recorder},
    clock::{MS, SECOND, Time},
    disk::{Disk, SimStore},
    network::{End, Machine, Packet, StreamId},
    region::SimRegion,
    scaling::auto_scaling,
    scenario::Plan,
    tasks::{Effects, Tasks, timed},
    world::World,
};

/// As in `controllers::zookeeper`.
const ENSEMBLES_INTERVAL: Duration = Duration::from_millis(500);

/// A part of a process's work that is repeated.
type Work = fn(&mut World, Machine);

/// A coordinator's machine. Its process ends and starts again.
#[derive(Default)]
pub struct Coordinator {
    pub disk: Rc<RefCell<Disk>>,
    pub process: Option<Box<Process>>,
    /// How often the process was started.
    incarnation: u32,
    has_power: bool,
}

/// A running coordinator.
pub struct Process {
    task: Task<SimStore, Recorder, Effects>,
    pub leader: Arc<Leader>,
    tasks: Tasks,
    effects: Effects,
    /// The monotonic and the wall clock, ms.
    clocks: Arc<[AtomicU64; 2]>,
    tick_due: bool,
    ec2_due: Arc<Notify>,
    auto_scaling_due: Arc<Notify>,
    /// The messages of each open stream.
    sessions: BTreeMap<StreamId, mpsc::UnboundedSender<Body>>,
}

impl Outbox for Effects {
    fn send(&mut self, message: Message) -> bool {
        self.push(move |world| {
            let from = message.from as Machine;
            let to = message.to as Machine;
            for at in world.network.deliveries(world.now, from, to) {
                let message = message.clone();
                world.queue.push_on(to, at, move |world| {
                    if let Some(process) = &world.coordinators[&to].process {
                        process.leader.raft.step(message);
                        world.run_coordinator(to);
                    }
                });
            }
        });
        true
    }
}

fn settings(id: Machine, plan: &Plan) -> Settings {
    let managed = auto_scaling::of_spec(&plan.spec).into_iter().map(|(name, found)| {
        let zone = found.zone.map(|zone| format!("z{zone}"));
        json!({"name": name, "group": found.group, "zone": zone})
    });
    let unmanaged = json!({"name": UNMANAGED, "group": "core"});
    let groups = json!(managed.chain([unmanaged]).collect::<Vec<_>>());
    let lease_ms = plan.lease_ms;
    let user_data = format!(
        "{{cluster: sim, run: coordinator, coordinator: {id}, lease_ms: {lease_ms}, \
         groups: {groups}, \
         coordinators: [{{id: {id}, address: 10.0.{id}.10, zone: z{id}, group: c{id}}}], \
         aws: {{region: sim}}, buckets: {{uploads: u, results: r, cluster: c}}, \
         trust: {{root_sha256: {}}}}}",
        "0".repeat(64)
    );
    Settings::new(Metadata { user_data, ..Metadata::default() }, Path::new(""), Path::new(""))
        .unwrap_or_else(|error| panic!("the simulator's user data: {error}"))
}

/// The state with which all logs begin.
fn first_state(spec: &Spec) -> Vec<u8> {
    let slot = |id: u32| CoordinatorSlot {
        address: format!("10.0.{id}.10"),
        zone: Zone(format!("z{id}")),
        group: format!("c{id}"),
    };
    let slots = (1..=3).map(|id| (id, slot(id))).collect();
    let mut state = coordinators::founded(slots, version::LATEST);
    apply(&mut state, 1, 0, &Command::SetSpec { spec: spec.clone() })
        .unwrap_or_else(|rejection| panic!("the simulator's spec: {rejection}"));
    serde_json::to_vec(&state).unwrap_or_default()
}

impl Process {
    fn start(
        id: Machine,
        disk: &Rc<RefCell<Disk>>,
        plan: &Plan,
        history: &History,
    ) -> Result<Self, NodeError> {
        let member = u64::from(id);
        let mut store = SimStore(disk.clone());
        if store.is_empty() {
            store.install(&initial(1..=3, 1, 1, first_state(&plan.spec)))?;
        }
        let (inner, state, _) = ClusterMachine::new();
        let recorder = Recorder { inner, state: state.clone(), member, history: history.clone() };
        let node = Node::new(Config { id: member, ..plan.raft.clone() }, store, recorder)?;
        let effects = Effects::default();
        let (raft, task) = Task::new(node, effects.clone());
        let clocks: Arc<[AtomicU64; 2]> = Arc::default();
        let [monotonic, wall] = [0_usize, 1].map(|clock| {
            let clocks = clocks.clone();
            Box::new(move || clocks[clock].load(Ordering::Relaxed)) as Clock
        });
        let settings = settings(id, plan);
        let cluster = "sim#1".to_owned();
        let leader = Arc::new(Leader {
            sessions: SessionTable::on(monotonic),
            unix_ms: wall,
            ..Leader::new(settings, cluster, MemberId(member), raft, state)
        });
        let mut tasks = Tasks::default();
        let control = Control {
            leader: leader.clone(),
            zookeeper_digest: String::new(),
            role_files: RoleFiles::default(),
            report: watch::channel(ClusterReport::default()).0,
        };
        let history = history.clone();
        tasks.spawn(async move {
            let mut state = control::LoopState::default();
            // The loop waits only for proposals. So the last poll of a round has a whole pass:
            // the observations, `reconcile`, and the desired sets.
            let record = |used: Duration| {
                let mut history = history.lock();
                history.longest_pass = history.longest_pass.max(used);
            };
            loop {
                state = timed(control.run_once(state), record).await;
                control.leader.wake.notified().await;
            }
        });
        let region = Arc::new(SimRegion { coordinator: id, effects: effects.clone() });
        let controller = Ec2Controller { leader: leader.clone(), region: region.clone() };
        let ec2_due = Arc::new(Notify::new());
        let is_due = ec2_due.clone();
        tasks.spawn(async move {
            let mut state = ec2::LoopState::default();
            loop {
                is_due.notified().await;
                state = controller.run_once(state).await;
            }
        });
        let controller = AutoScalingController { leader: leader.clone(), region };
        let auto_scaling_due = Arc::new(Notify::new());
        let is_due = auto_scaling_due.clone();
        tasks.spawn(async move {
            let mut state = autoscaling::LoopState::default();
            loop {
                is_due.notified().await;
                state = controller.run_once(state).await;
            }
        });
        Ok(Self {
            task,
            leader,
            tasks,
            effects,
            clocks,
            tick_due: false,
            ec2_due,
            auto_scaling_due,
            sessions: BTreeMap::new(),
        })
    }
}

impl World {
    pub fn start_coordinator(&mut self, id: Machine) {
        let coordinator = self.coordinators.get_mut(&id);
        let Some(coordinator) = coordinator.filter(|c| c.process.is_none()) else { return };
        match Process::start(id, &coordinator.disk, &self.plan, &self.history) {
            Ok(process) => coordinator.process = Some(Box::new(process)),
            Err(error) => return self.violation("a coordinator cannot start", with_causes(&error)),
        }
        coordinator.incarnation += 1;
        coordinator.has_power = true;
        let incarnation = coordinator.incarnation;
        self.trace(|| format!("coordinator {id} starts"));
        let loops: [(Duration, Work); 3] = [
            (self.plan.raft.tick, Self::tick),
            (control::TICK, Self::wake_controllers),
            (ENSEMBLES_INTERVAL, Self::read_ensembles),
        ];
        for (interval, work) in loops {
            let first = self.now + self.random.below(200 * MS);
            self.queue.push_on(id, first, move |world| {
                world.repeat(id, incarnation, interval, work);
            });
        }
    }

    /// Calls `work` at each `interval`, until the coordinator starts again with a new incarnation.
    fn repeat(&mut self, id: Machine, incarnation: u32, interval: Duration, work: Work) {
        if self.coordinators[&id].incarnation == incarnation {
            work(self, id);
            self.run_coordinator(id);
            self.queue.push_on(id, self.now + interval.as_micros() as Time, move |world| {
                world.repeat(id, incarnation, interval, work);
            });
        }
    }

    pub fn process(&mut self, id: Machine) -> Option<&mut Process> {
        self.coordinators.get_mut(&id)?.process.as_deref_mut()
    }

    fn tick(&mut self, id: Machine) {
        let ticks = self.plan.raft.election_ticks;
        let timeout = ticks + self.random.index(ticks);
        let Some(process) = self.process(id) else { return };
        process.tick_due = true;
        // raft-rs draws the timeout from its own generator each time it starts to count.
        let raft = &mut process.task.node().raw().raft;
        if raft.election_elapsed == 0 {
            raft.set_randomized_election_timeout(timeout);
        }
    }

    fn wake_controllers(&mut self, id: Machine) {
        let Some(process) = self.process(id) else { return };
        process.leader.wake.notify_one();
        process.ec2_due.notify_one();
        process.auto_scaling_due.notify_one();
    }

    /// The process ends. Without power, unsynced writes are lost as well.
    pub fn stop_coordinator(&mut self, id: Machine, has_power: bool) {
        let Some(coordinator) = self.coordinators.get_mut(&id) else { return };
        let Some(process) = coordinator.process.take() else { return };
        coordinator.has_power = has_power;
        coordinator.disk.borrow_mut().reopen(has_power, &mut self.random);
        self.trace(|| format!("coordinator {id} ends, has power: {has_power}"));
        // The kernel closes the connections of a dead process.
        for stream in process.sessions.into_keys().filter(|_| has_power) {
            self.send(stream, End::Agent, Packet::Closed);
        }
    }

    /// Runs a coordinator until all its tasks wait.
    pub fn run_coordinator(&mut self, id: Machine) {
        let coordinator = self.coordinators.get_mut(&id);
        let Some(mut process) = coordinator.and_then(|c| c.process.take()) else { return };
        let clock = &self.clocks[&id];
        process.clocks[0].store(clock.boot_ns(self.now) / 1_000_000, Ordering::Relaxed);
        process.clocks[1].store(clock.wall_ns(self.now) / 1_000_000, Ordering::Relaxed);
        process.leader.sessions.record_tick(self.plan.lease_ms);
        let mut outcome = Ok(true);
        // The limit is for tasks that wake each other again and again.
        for _ in 0..200 {
            outcome = process.task.run_once(std::mem::take(&mut process.tick_due));
            if outcome.is_err() || !process.tasks.run() {
                break;
            }
        }
        let effects = process.effects.take();
        let status = process.leader.raft.status();
        if let Some(coordinator) = self.coordinators.get_mut(&id) {
            coordinator.process = Some(process);
        }
        effects.into_iter().for_each(|effect| effect(self));
        self.check_history();
        if status.leads() {
            self.check_leader(id, status.term);
        }
        match outcome {
            Ok(_) => {}
            Err(NodeError::Storage(_)) => {
                self.stop_coordinator(id, true);
                self.queue.push(self.now + SECOND, move |world| world.start_coordinator(id));
            }
            Err(error) => self.violation("a coordinator cannot continue", with_causes(&error)),
        }
    }

    /// Runs a request of a client or an operator in a coordinator's process.
    pub fn request<F: Future<Output = ()> + 'static>(
        &mut self,
        id: Machine,
        request: impl FnOnce(Arc<Leader>) -> F,
    ) {
        let Some(process) = self.process(id) else { return };
        process.tasks.spawn(request(process.leader.clone()));
        self.wake_coordinator(id);
    }

    pub fn wake_coordinator(&mut self, id: Machine) {
        self.queue.push_on(id, self.now, move |world| world.run_coordinator(id));
    }

    pub fn propose(&mut self, id: Machine, command: Command) {
        self.request(id, |leader| async move {
            let _ = leader.propose(command).await;
        });
    }

    /// The leader. While the network is cut there may be several; the newest one counts.
    pub fn leader(&self) -> Option<&Arc<Leader>> {
        let processes = self.coordinators.values().filter_map(|c| c.process.as_ref());
        let leaders = processes.map(|process| &process.leader).filter(|leader| leader.leads());
        leaders.max_by_key(|leader| leader.raft.status().term)
    }

    /// The leader's machine.
    pub fn leader_machine(&self) -> Option<Machine> {
        self.leader().map(|leader| leader.member.0 as Machine)
    }
}
