//! The simulated cluster of one seed, and its event loop.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use vp_cluster::{Command, EventKind, reconcile::reconcile};
use vp_testkit::random::{Random, mix};

use crate::{
    agent::Host,
    check::{Checks, History},
    clock::{MS, MachineClock, SECOND, Time},
    coordinator::Coordinator,
    network::{Machine, Network, Stream},
    process::{Ensembles, Process},
    region::{Ec2Faults, Volume},
    scaling::{Scaling, auto_scaling},
    scenario::{Fault, Kind, Plan, Slowness},
};

type Event = Box<dyn FnOnce(&mut World)>;

/// Events, ordered by true time, then by creation.
#[derive(Default)]
pub struct Queue {
    events: BTreeMap<(Time, u64), Event>,
    created: u64,
}

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Over the times of all events, so that runs can be compared.
    pub hash: u64,
    pub elections: u64,
    pub moves: u64,
    /// Nodes that were chosen to leave their group, and finished resizes.
    pub leaves: u64,
    pub resizes: u64,
    /// Nodes that were replaced as faulty.
    pub repairs: u64,
    /// Coordinators that have joined under a new member id.
    pub successors: u64,
    pub faults: BTreeSet<Fault>,
    /// The first broken rule, and how it was broken.
    pub violation: Option<String>,
}

pub struct World {
    pub now: Time,
    pub queue: Queue,
    pub random: Random,
    pub plan: Plan,
    pub clocks: BTreeMap<Machine, MachineClock>,
    /// Machines whose coordinator or agent is paused, and until when.
    pub paused: BTreeMap<Machine, Time>,
    pub full_disks: BTreeMap<Machine, Time>,
    pub network: Network,
    pub streams: Vec<Stream>,
    pub coordinators: BTreeMap<Machine, Coordinator>,
    /// The only coordinator that may lose its disk until the group is complete again.
    pub expendable: Option<Machine>,
    /// How many of a thousand steps of a coordinator's start fail.
    pub failing_steps_permille: u64,
    /// The objects in S3, by key.
    pub bucket: BTreeMap<String, Vec<u8>>,
    pub hosts: BTreeMap<Machine, Host>,
    /// By pid.
    pub processes: BTreeMap<i32, Process>,
    pub last_pid: i32,
    pub ensembles: Ensembles,
    pub volumes: BTreeMap<String, Volume>,
    pub ec2: Ec2Faults,
    pub scaling: Scaling,
    pub history: History,
    pub checks: Checks,
    pub outcome: Outcome,
    is_traced: bool,
}

impl Queue {
    pub fn push(&mut self, at: Time, event: impl FnOnce(&mut World) + 'static) {
        self.created += 1;
        self.events.insert((at, self.created), Box::new(event));
    }

    /// An event of a coordinator or an agent. It waits while that is paused.
    pub fn push_on<F: FnOnce(&mut World) + 'static>(&mut self, id: Machine, at: Time, event: F) {
        self.push(at, move |world| match world.paused.get(&id) {
            Some(end) if world.now < *end => world.queue.push_on(id, *end, event),
            _ => event(world),
        });
    }
}

impl World {
    fn new(plan: Plan, mut random: Random, is_traced: bool) -> Self {
        let groups = auto_scaling::of_spec(&plan.spec).into_iter().collect();
        let network = Network::new(random.fork(1));
        let clocks = (1..=3).map(|id| (id, MachineClock::new(0, &mut random))).collect();
        Self {
            now: 0,
            queue: Queue::default(),
            random,
            plan,
            clocks,
            paused: BTreeMap::new(),
            full_disks: BTreeMap::new(),
            network,
            streams: Vec::new(),
            coordinators: (1..=3).map(|id| (id, Coordinator::default())).collect(),
            expendable: Some(1),
            failing_steps_permille: 0,
            bucket: BTreeMap::new(),
            hosts: BTreeMap::new(),
            processes: BTreeMap::new(),
            last_pid: 0,
            ensembles: Ensembles::default(),
            volumes: BTreeMap::new(),
            ec2: Ec2Faults::default(),
            scaling: Scaling { groups, ..Scaling::default() },
            history: History::default(),
            checks: Checks::default(),
            outcome: Outcome::default(),
            is_traced,
        }
    }

    fn run(mut self) -> Outcome {
        let Plan { kind, slowness, lease_ms, .. } = self.plan;
        self.trace(|| format!("{kind:?}, slow: {slowness:?}, lease: {lease_ms} ms"));
        for id in 1..=3 {
            let start = self.random.below(2 * SECOND);
            self.queue.push(start, move |world| world.start_coordinator(id));
        }
        let has_groups = !self.scaling.groups.is_empty();
        let launch = if has_groups { Self::run_auto_scaling } else { Self::boot };
        for event in [launch, Self::client, Self::check] {
            self.queue.push(SECOND, event);
        }
        if has_groups {
            self.queue.push(SECOND, Self::operate);
        }
        if self.plan.kind != Kind::FirstStart {
            self.run_until_healthy(90 * SECOND, "the cluster does not start");
        }
        let end = self.schedule_faults();
        self.run_until(|world| world.now > end);
        if !has_groups {
            self.give_up_stranded_volumes();
        }
        let limit = self.healing_limit();
        self.end_load(limit);
        self.run_until_healthy(limit, "the cluster does not recover");
        let acknowledged = self.history.lock().acknowledged;
        if self.leader().is_some_and(|leader| leader.state().revision.0 < acknowledged) {
            self.violation("an acknowledged write is lost", format!("entry {acknowledged}"));
        }
        self.outcome
    }

    /// This only ends a run that is stuck, so a generous limit costs a sound run nothing.
    fn healing_limit(&self) -> Time {
        let limit_s = if self.scaling.groups.is_empty() {
            180
        } else if self.plan.slowness == Slowness::Never {
            // A quota lasts up to 400 s, and each of three defects may take several repairs of two
            // minutes. A resize then replaces one node at a time.
            1800
        } else {
            // Besides, each node that is replaced may take two minutes to boot and two to end.
            4000
        };
        limit_s * SECOND
    }

    fn end_load(&mut self, limit: Time) {
        let end = self.now + limit;
        let wanted = self.plan.must_reach;
        while self.outcome.violation.is_none() && wanted > 0 && self.healthy_workers() < wanted {
            let next = self.now + SECOND;
            self.run_until(|world| world.now > next);
            if self.now > end {
                let how = format!("{} of {wanted} workers", self.healthy_workers());
                self.violation("the group does not grow", how);
            }
        }
        self.trace(|| "no more load".to_owned());
        self.scaling.tasks = 0;
        self.scaling.is_over = true;
    }

    /// Handles events until `done`, or until a rule is broken.
    fn run_until(&mut self, done: impl Fn(&Self) -> bool) {
        while self.outcome.violation.is_none() && !done(self) {
            let Some(((at, _), event)) = self.queue.events.pop_first() else { return };
            self.now = at;
            self.outcome.hash = mix(self.outcome.hash ^ at);
            event(self);
        }
    }

    fn run_until_healthy(&mut self, limit: Time, rule: &str) {
        let end = self.now + limit;
        self.checks.healthy_since = None;
        self.run_until(|world| {
            let since = world.checks.healthy_since;
            world.now > end || since.is_some_and(|since| world.now > since + 2 * SECOND)
        });
        if self.now > end {
            let decision =
                self.leader().map(|leader| reconcile(&leader.state(), &leader.observations()));
            let gates = decision.into_iter().flat_map(|decision| decision.gates);
            let gates: Vec<String> =
                gates.map(|gate| format!("{}: {}", gate.subject, gate.reason)).collect();
            self.violation(rule, format!("{}; gates: {gates:?}", self.unhealthy()));
        }
    }

    pub fn is_paused(&self, machine: Machine) -> bool {
        self.paused.get(&machine).is_some_and(|end| self.now < *end)
    }

    /// Only the first violation counts: it ends the run.
    pub fn violation(&mut self, rule: &str, how: String) {
        let text = format!("{rule}: {how} (at {:.3} s)", self.now as f64 / SECOND as f64);
        self.trace(|| format!("VIOLATION {text}"));
        self.outcome.violation.get_or_insert(text);
    }

    pub fn trace(&self, line: impl FnOnce() -> String) {
        if self.is_traced {
            println!("{:>12.6} {}", self.now as f64 / SECOND as f64, line());
        }
    }

    /// A client writes or reads, mostly at the leader.
    fn client(&mut self) {
        let next = self.now + self.random.range(200 * MS, 1500 * MS);
        self.queue.push(next, Self::client);
        let leader = self.leader_machine().filter(|_| self.random.chance(900));
        let target = leader.unwrap_or_else(|| self.random.range(1, 4) as Machine);
        let subject = format!("write-{}", self.now);
        let history = self.history.clone();
        if self.random.chance(300) {
            let acknowledged = history.lock().acknowledged;
            self.request(target, move |leader| async move {
                let Ok(state) = leader.current().await else { return };
                if state.revision.0 < acknowledged {
                    let how = format!("{} instead of {acknowledged}", state.revision);
                    history.lock().violations.push(("a linearizable read is too old", how));
                }
            });
        } else {
            self.request(target, move |leader| async move {
                let event = EventKind::BrakeOff;
                let write = Command::RecordEvent { subject, event };
                if let Ok(index) = leader.propose(write.clone()).await {
                    let mut history = history.lock();
                    history.acknowledged = history.acknowledged.max(index);
                    if history.command(index).as_ref() != Some(&write) {
                        let how = format!("{write:?} at {index}");
                        history.violations.push(("an acknowledgement of another command", how));
                    }
                }
            });
        }
    }
}

/// Runs one seed. With `is_traced`, it prints every event.
pub fn run(seed: u64, is_traced: bool) -> Outcome {
    let mut random = Random::new(seed);
    World::new(Plan::new(seed, &mut random), random, is_traced).run()
}

/// Runs a cluster in which `workers` join and leave, with the faults of the seed. Also returns the
/// CPU time of the leader's longest pass.
pub fn run_large(seed: u64, workers: u32, is_traced: bool) -> (Outcome, Duration) {
    let mut random = Random::new(seed);
    let world = World::new(Plan::large(workers, &mut random), random, is_traced);
    let history = world.history.clone();
    let outcome = world.run();
    let longest = history.lock().longest_pass;
    (outcome, longest)
}
