//! The groups, the load and the faults of a run with node groups.

use vp_cluster::{Fencing, Group, GroupSpec, Launch, Membership, RoleSpec, Zone};
use vp_testkit::random::Random;

use crate::{
    clock::{SECOND, Time},
    scenario::{Fault, Kind, Plan, role},
};

/// The instance types and their vCPUs. All groups begin with the first one.
pub const TYPES: [(&str, u32); 2] = [("small", 2), ("large", 4)];

/// How long load and faults last.
const LENGTH: Time = 120 * SECOND;

/// Faults that a group of any size must survive. The frequent ones are listed more than once.
const FAULTS: &[Fault] = &[
    Fault::KillCoordinator,
    Fault::KillCoordinator,
    Fault::KillCoordinator,
    Fault::PauseCoordinator,
    Fault::KillAgent,
    Fault::KillHost,
    Fault::TerminateHost,
    Fault::KillRole,
    Fault::Partition,
    Fault::OneWay,
    Fault::Ec2Silent,
    Fault::Ec2Stale,
    Fault::Spot,
    Fault::Spot,
    Fault::Maintenance,
    Fault::NoCapacity,
    Fault::NeverJoins,
    Fault::DriverBlind,
    Fault::ByHand,
];

/// What the launch templates have at first.
pub fn first_launch() -> Launch {
    Launch { instance_type: TYPES[0].0.to_owned(), image: "ami-1".to_owned() }
}

impl Plan {
    /// A few workers follow a random load. In most runs a group is resized.
    pub fn scaling(random: &mut Random) -> Self {
        let max = random.range(2, 7) as u32;
        let mut plan = Self::with_groups(random.below(2) as u32, max, random);
        let mut at = 0;
        while at < LENGTH {
            // Sometimes more than the group may run.
            let most = u64::from(max * TYPES[0].1 + 4);
            plan.load.push((at, if random.chance(400) { 0 } else { random.below(most) as u32 }));
            at += random.range(2 * SECOND, 40 * SECOND);
        }
        for resize in [Fault::ResizeCore, Fault::ResizeWorkers, Fault::ResizeWorkers] {
            if random.chance(400) {
                plan.faults.push((random.below(LENGTH), resize, 0));
            }
        }
        plan
    }

    /// The work needs all `workers` until the faults have ended.
    pub fn large(workers: u32, random: &mut Random) -> Self {
        let mut plan = Self::with_groups(1, workers, random);
        plan.load.push((0, workers * TYPES[0].1));
        plan.must_reach = workers;
        // With shorter ones, the run would mostly simulate heartbeats.
        plan.lease_ms = 10_000;
        plan
    }

    fn with_groups(min: u32, max: u32, random: &mut Random) -> Self {
        let mut plan = Self::of_kind(Kind::Scaling, random);
        let workers = GroupSpec {
            instance_type: first_launch().instance_type,
            min,
            max,
            zones: Vec::new(),
            target_s: 60,
            idle_s: random.range(5, 25) as u32,
            timeout_s: 30,
        };
        let size = random.range(3, 6) as u32;
        let zones = (1..=3).map(|zone| Zone(format!("z{zone}"))).collect();
        let core = GroupSpec { min: size, max: size, zones, ..workers.clone() };
        plan.spec.groups = [(Group::Core, core), (Group::Workers, workers)].into();
        for (name, group) in [("proxy", Group::Core), ("worker", Group::Workers)] {
            let role = role(0, Fencing::Disposable, Membership::None, false);
            let role = RoleSpec { min: 0, max: 0, group, per_node: true, ..role };
            plan.spec.roles.insert(name.into(), role);
        }
        plan
    }
}

/// When each begins, and how long it lasts.
pub fn faults(random: &mut Random) -> Vec<(Time, Fault, Time)> {
    let longest_pause = *random.pick(&[8, 15, 30]) * SECOND;
    let mut faults = Vec::new();
    let mut at = random.range(SECOND, 5 * SECOND);
    while at < LENGTH {
        let fault = *random.pick(FAULTS);
        let longest = match fault {
            // Longer than `idle_s` and `timeout_s`.
            Fault::NoCapacity | Fault::NeverJoins | Fault::DriverBlind => 70 * SECOND,
            _ => 15 * SECOND,
        };
        faults.push((at, fault, random.range(longest / 10, longest).min(LENGTH - at)));
        at += random.range(SECOND, longest_pause);
    }
    faults
}
