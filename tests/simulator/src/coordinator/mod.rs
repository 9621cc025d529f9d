//! A coordinator: the real Raft task, control loop, AWS controllers and agents' sessions over a
//! simulated disk, network, clock and EC2. Threads and the runtime are replaced: the simulation
//! decides when a tick passes and which future is polled.

mod bootstrap;
mod instances;
pub mod rules;
mod session;

use std::{
    cell::RefCell,
    collections::BTreeMap,
    ops::Range,
    path::Path,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft::eraftpb::{Message, MessageType};
use serde_json::json;
use tokio::sync::{Notify, mpsc, watch};
use vp_cluster::{Command, MemberId};
use vp_common::{imds::Metadata, with_causes};
use vp_coordinator::{
    bootstrap::{MemberIdentity, watch_for_restore},
    controllers::{
        autoscaling::{self, AutoScalingController},
        ec2::{self, Ec2Controller},
        membership::MembershipController,
    },
    leader::{
        Leader,
        control::{self, ClusterReport, Control},
        role_files::RoleFiles,
        sessions::{Clock, SessionTable},
    },
    raft::{Config, Node, NodeError, Outbox, Task},
    settings::Settings,
    state_machine::ClusterMachine,
};
use vp_proto::v1::agent_message::Body;

use crate::{
    agent::UNMANAGED,
    check::{History, Moment, Recorder},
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
    starting: Option<bootstrap::Starting>,
    /// The member id under which it has served last.
    member: u64,
    /// Its earlier instances, each with the time in which it was shutting down.
    terminations: BTreeMap<String, Range<Time>>,
    /// Its instance is being terminated, and the successor has not started yet.
    is_gone: bool,
    /// How often the process was started.
    incarnation: u32,
    has_power: bool,
}

/// A running coordinator.
pub struct Process {
    task: Task<SimStore, Recorder, Transport>,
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

/// Delivers a message only to the member and the incarnation that it is for, as `raft::peers` does.
struct Transport {
    from: Machine,
    cluster_id: Arc<str>,
    effects: Effects,
}

impl Outbox for Transport {
    fn send(&mut self, message: Message) -> bool {
        let from = self.from;
        let cluster_id = self.cluster_id.clone();
        self.effects.push(move |world| {
            if message.get_msg_type() == MessageType::MsgSnapshot
                && let Some(process) = world.process(from)
            {
                process.leader.raft.report_snapshot(message.to, true);
            }
            let Some(to) = world.machine_of(message.to) else { return };
            for at in world.network.deliveries(world.now, from, to) {
                let message = message.clone();
                let cluster_id = cluster_id.clone();
                world.queue.push_on(to, at, move |world| {
                    if let Some(process) = &world.coordinators[&to].process
                        && process.leader.member.0 == message.to
                        && process.leader.cluster_id == *cluster_id
                    {
                        process.leader.raft.step(message);
                        world.run_coordinator(to);
                    }
                });
            }
        });
        true
    }
}

fn address(id: Machine) -> String {
    format!("10.0.{id}.10")
}

fn settings(id: Machine, instance_id: String, plan: &Plan) -> Settings {
    let coordinators = [1, 2, 3].map(|id| {
        let zone = format!("z{id}");
        json!({"id": id, "address": address(id), "zone": zone, "group": format!("c{id}")})
    });
    let coordinators = json!(coordinators);
    let managed = auto_scaling::of_spec(&plan.spec).into_iter().map(|(name, found)| {
        let zone = found.zone.map(|zone| format!("z{zone}"));
        json!({"name": name, "group": found.group, "zone": zone})
    });
    let unmanaged = json!({"name": UNMANAGED, "group": "core"});
    let groups = json!(managed.chain([unmanaged]).collect::<Vec<_>>());
    let lease_ms = plan.lease_ms;
    let user_data = format!(
        "{{cluster: sim, run: coordinator, coordinator: {id}, lease_ms: {lease_ms}, \
         groups: {groups}, coordinators: {coordinators}, \
         aws: {{region: sim}}, buckets: {{uploads: u, results: r, cluster: c}}, \
         trust: {{root_sha256: {}}}}}",
        "0".repeat(64)
    );
    let metadata = Metadata { user_data, instance_id, ..Metadata::default() };
    Settings::new(metadata, Path::new(""), Path::new(""))
        .unwrap_or_else(|error| panic!("the simulator's user data: {error}"))
}

impl Process {
    fn start(
        id: Machine,
        settings: Settings,
        identity: &MemberIdentity,
        store: SimStore,
        plan: &Plan,
        history: &History,
    ) -> Result<Self, NodeError> {
        let member = identity.member;
        let (inner, state, _) = ClusterMachine::new();
        let recorder = Recorder { inner, state: state.clone(), member, history: history.clone() };
        let node = Node::new(Config { id: member, ..plan.raft.clone() }, store, recorder)?;
        let effects = Effects::default();
        let cluster_id = identity.cluster_id.as_str().into();
        let transport = Transport { from: id, cluster_id, effects: effects.clone() };
        let (raft, task) = Task::new(node, transport);
        let clocks: Arc<[AtomicU64; 2]> = Arc::default();
        let [monotonic, wall] = [0_usize, 1].map(|clock| {
            let clocks = clocks.clone();
            Box::new(move || clocks[clock].load(Ordering::Relaxed)) as Clock
        });
        let cluster = identity.cluster_id.clone();
        let leader = Arc::new(Leader {
            sessions: SessionTable::on(monotonic),
            unix_ms: wall,
            ..Leader::new(settings, cluster, MemberId(member), raft, state)
        });
        let mut tasks = Tasks::default();
        let control = Control {
            leader: leader.clone(),
            role_files: RoleFiles::default(),
            report: watch::channel(ClusterReport::default()).0,
        };
        let history = history.clone();
        let spec = plan.spec.clone();
        tasks.spawn(async move {
            // The control loop would read the first spec from the roles' files.
            while control.leader.state().spec.roles.is_empty() {
                if control.leader.leads() {
                    let _ = control.leader.propose(Command::SetSpec { spec: spec.clone() }).await;
                }
                control.leader.wake.notified().await;
            }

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

        let region = SimRegion { coordinator: id, effects: effects.clone() };
        let membership = MembershipController { leader: leader.clone(), instances: region.clone() };
        tasks.spawn(membership.run(region.timer()));
        let record = identity.record.clone();
        let superseded =
            watch_for_restore(region.clone(), record, leader.raft.clone(), region.timer());
        let exit = effects.clone();
        tasks.spawn(async move {
            superseded.await;
            exit.push(move |world| world.restart_coordinator(id));
        });

        let region = Arc::new(region);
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
    /// Continues a process that has acquired its identity.
    fn serve(&mut self, id: Machine, settings: Settings, identity: &MemberIdentity) {
        self.check_identity(id, identity);
        let Some(coordinator) = self.coordinators.get_mut(&id) else { return };
        coordinator.starting = None;
        coordinator.member = identity.member;
        let store = SimStore(coordinator.disk.clone());
        match Process::start(id, settings, identity, store, &self.plan, &self.history) {
            Ok(process) => coordinator.process = Some(Box::new(process)),
            Err(error) => return self.violation("a coordinator cannot start", with_causes(&error)),
        }
        coordinator.incarnation += 1;
        let incarnation = coordinator.incarnation;
        self.trace(|| format!("coordinator {id} starts as {}", identity.identity()));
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
        self.disturb_new_member(id);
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
        coordinator.starting = None;
        coordinator.has_power = has_power;
        let Some(process) = coordinator.process.take() else { return };
        coordinator.disk.borrow_mut().reopen(has_power, &mut self.random);
        self.trace(|| format!("coordinator {id} ends, has power: {has_power}"));
        // The kernel closes the connections of a dead process.
        for stream in process.sessions.into_keys().filter(|_| has_power) {
            self.send(stream, End::Agent, Packet::Closed);
        }
    }

    /// The process ends, and systemd starts it again.
    fn restart_coordinator(&mut self, id: Machine) {
        self.stop_coordinator(id, true);
        self.queue.push(self.now + SECOND, move |world| world.start_coordinator(id));
    }

    /// Runs a coordinator until all its tasks wait.
    pub fn run_coordinator(&mut self, id: Machine) {
        let coordinator = self.coordinators.get_mut(&id);
        let Some(mut process) = coordinator.and_then(|c| c.process.take()) else {
            return self.run_bootstrap(id);
        };
        let clock = &self.clocks[&id];
        process.clocks[0].store(clock.boot_ns(self.now) / 1_000_000, Ordering::Relaxed);
        let wall_ms = clock.wall_ns(self.now) / 1_000_000;
        process.clocks[1].store(wall_ms, Ordering::Relaxed);
        let signal_age = self.now - self.scaling.signal_received;
        self.checks.moments.insert(wall_ms, Moment { time: self.now, signal_age });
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
            Err(NodeError::Storage(_)) => self.restart_coordinator(id),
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
        self.leader().map(|leader| leader.settings.me.id)
    }

    /// The machine on which a member serves, or has served last.
    pub fn machine_of(&self, member: u64) -> Option<Machine> {
        self.coordinators.iter().find(|(_, c)| c.member == member).map(|(id, _)| *id)
    }

    /// The coordinator on `to`, if it would answer a call.
    pub fn reach(&self, from: Machine, to: Machine) -> Option<&Arc<Leader>> {
        let process = self.coordinators[&to].process.as_ref()?;
        let is_open =
            self.network.is_open(self.now, from, to) && self.network.is_open(self.now, to, from);
        (is_open && !self.is_paused(to)).then_some(&process.leader)
    }
}
