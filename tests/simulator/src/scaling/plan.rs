//! The groups and the load of a run with node groups.

use vp_cluster::{Fencing, Group, GroupSpec, Launch, Membership, RoleSpec, Zone};
use vp_testkit::random::Random;

use crate::{
    clock::SECOND,
    scenario::{Fault, Kind, Plan, Slowness, role},
};

/// The instance types and their vCPUs. All groups begin with the first one.
pub const TYPES: [(&str, u32); 2] = [("small", 2), ("large", 4)];

/// What the launch templates have at first.
pub fn first_launch() -> Launch {
    Launch { instance_type: TYPES[0].0.to_owned(), image: "ami-1".to_owned() }
}

impl Plan {
    /// A few workers follow a random load.
    pub fn with_random_load(self, random: &mut Random) -> Self {
        let max = random.range(2, 7) as u32;
        let mut plan = self.with_groups(random.below(2) as u32, max, random);
        let mut at = 0;
        while at < plan.kind.length() {
            // Sometimes more than the group may run.
            let most = u64::from(max * TYPES[0].1 + 4);
            plan.load.push((at, if random.chance(400) { 0 } else { random.below(most) as u32 }));
            at += random.range(2 * SECOND, 40 * SECOND);
        }
        plan
    }

    /// The work needs all `workers` until the faults have ended.
    pub fn large(workers: u32, random: &mut Random) -> Self {
        let mut plan = Self::of_kind(Kind::Everything, random).with_groups(1, workers, random);
        plan.load.push((0, workers * TYPES[0].1));
        plan.must_reach = workers;
        // A larger type needs fewer workers, and after a bad image they wait for the operator.
        // An upgrade would replace them all, one at a time.
        let excluded = [Fault::ResizeWorkers, Fault::BadImage, Fault::Upgrade];
        plan.faults.retain(|(_, fault, _)| !excluded.contains(fault));
        // With shorter ones, the run would mostly simulate heartbeats.
        plan.lease_ms = 10_000;
        plan
    }

    fn with_groups(mut self, min: u32, max: u32, random: &mut Random) -> Self {
        let workers = GroupSpec {
            instance_type: first_launch().instance_type,
            min,
            max,
            zones: Vec::new(),
            target_s: 60,
            idle_s: random.range(5, 25) as u32,
            // A slow boot must not count as a failure to join.
            timeout_s: if self.slowness == Slowness::Never { 30 } else { 150 },
        };
        let size = random.range(3, 6) as u32;
        let zones = (1..=3).map(|zone| Zone(format!("z{zone}"))).collect();
        let core = GroupSpec { min: size, max: size, zones, ..workers.clone() };
        self.spec.groups = [(Group::Core, core), (Group::Workers, workers)].into();
        for (name, group) in [("proxy", Group::Core), ("worker", Group::Workers)] {
            let role = role(0, Fencing::Disposable, Membership::None, false);
            let role = RoleSpec { min: 0, max: 0, group, per_node: true, ..role };
            self.spec.roles.insert(name.into(), role);
        }
        self
    }
}
