//! Everything that the seed decides before a run: the cluster, and the kind and time of its faults.

use std::time::Duration;

use vp_cluster::{Fencing, Group, Membership, RoleSpec, Spec, failure_detector};
use vp_coordinator::raft::Config;
use vp_testkit::random::Random;

use crate::clock::{MS, SECOND, Time};

/// Every real cluster has node groups. One seed in four has none, because such a run is several
/// times faster, which suits the search for rare races in Raft and leases.
pub fn has_groups(seed: u64) -> bool {
    !seed.is_multiple_of(4)
}

/// A kind of fault. `faults` injects them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Its process is killed, or its machine loses power.
    KillCoordinator,
    PauseCoordinator,
    /// A write fails.
    FailDisk,
    /// A coordinator's instance starts again with an empty disk.
    WipeCoordinator,
    TerminateCoordinator,
    /// Somebody deletes the cluster record from S3.
    DeleteRecord,
    /// Two coordinators are terminated, and an operator restores a snapshot.
    LoseQuorum,
    /// A coordinator is cut off, sometimes in one direction only.
    IsolateCoordinator,
    KillAgent,
    PauseAgent,
    FillAgentDisk,
    /// A machine is gone, but EC2 reports it as running.
    KillHost,
    /// EC2 terminates an instance.
    TerminateHost,
    KillRole,
    /// Some machines are cut off from all others, sometimes in one direction only.
    Partition,
    /// An agent is cut off in one direction.
    OneWay,
    Clock,
    Ec2Silent,
    /// EC2 returns old answers.
    Ec2Stale,
    ZoneLost,
    /// The holder of the exclusive slot gets its acknowledgements late, and then is cut off.
    LateAcks,
    /// The leader and the holder of the exclusive slot are cut off together.
    LeaderWithHolder,
    /// The holder of the exclusive slot is cut off until about the time when it is declared lost.
    LeaseEnd,
    /// Most nodes send no heartbeats, so the brake must be on.
    MassSilence,
    /// An operator drains a node, and later undoes that.
    Drain,
    /// An operator moves a slot, and later cancels that.
    Move,
    /// An operator pauses all repairs.
    PauseRepairs,
    /// An instance gets a spot notice, and is terminated two minutes later.
    Spot,
    Maintenance,
    /// Launches fail.
    NoCapacity,
    /// Launches fail for minutes, because the account has reached its vCPU quota.
    Quota,
    /// New instances run, but their agents never start.
    NeverJoins,
    /// The driver does not know its work.
    DriverBlind,
    /// Somebody changes a capacity and removes a protection.
    ByHand,
    ResizeCore,
    ResizeWorkers,
    /// Both groups get a new image.
    Upgrade,
    /// From now on, one role exits after each start on one node.
    CrashLoop,
    /// A quorum's member is in a crash loop on its node, and the node of another one dies.
    CrashLoopAndLostNode,
    /// From now on, one role runs on one node, but never serves there.
    NeverServes,
    /// An instance is terminated, and no volume attaches to the next one that needs one.
    NeverAttaches,
    /// A worker looks healthy, but the driver finds that its tasks fail, hang or crawl.
    FaultyWorker,
    /// The role of the workers exits after each start, also on new instances.
    BadImage,
    /// A node is drained, while attachments and detachments hang until they are forced.
    StuckVolumes,
    /// A volume goes into the state `error`.
    FailVolume,
}

/// What happens in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Faults of nodes, coordinators, groups and volumes overlap. This needs node groups.
    Everything,
    /// An operator changes `core` while its nodes die or are faulty. This needs node groups.
    Operations,
    /// Many faults of processes, machines and the network.
    Mixed,
    /// Only coordinators and agents fail, and recover soon: no slot may stop or move.
    ShortFailures,
    Mass,
    Zone,
    /// Faults at the worst moments for leases.
    Leases,
    Drains,
    /// The faults of the coordinators begin before the cluster is founded.
    FirstStart,
    /// Coordinators lose their disks, and more fails while they are replaced.
    Replacement,
    /// The same during a restore.
    Restore,
}

impl Kind {
    /// How long load and faults last.
    pub fn length(self) -> Time {
        match self {
            // Faults must still begin when a replacement has booted slowly.
            Self::Operations => 180 * SECOND,
            Self::Everything => 120 * SECOND,
            _ => 60 * SECOND,
        }
    }

    /// Whether the steps of a coordinator's start fail too.
    pub fn disturbs_starts(self) -> bool {
        matches!(self, Self::FirstStart | Self::Replacement | Self::Restore)
    }
}

/// The frequent ones are listed more than once.
const MIXED: &[Fault] = &[
    Fault::KillCoordinator,
    Fault::KillCoordinator,
    Fault::KillCoordinator,
    Fault::PauseCoordinator,
    Fault::FailDisk,
    Fault::KillAgent,
    Fault::PauseAgent,
    Fault::FillAgentDisk,
    Fault::KillHost,
    Fault::TerminateHost,
    Fault::KillRole,
    Fault::Partition,
    Fault::Partition,
    Fault::OneWay,
    Fault::OneWay,
    Fault::Clock,
    Fault::Ec2Silent,
    Fault::Ec2Stale,
    Fault::Drain,
];

const COORDINATORS: &[Fault] = &[
    Fault::WipeCoordinator,
    Fault::TerminateCoordinator,
    Fault::TerminateCoordinator,
    Fault::DeleteRecord,
    Fault::DeleteRecord,
    Fault::KillCoordinator,
    Fault::KillCoordinator,
    Fault::PauseCoordinator,
    Fault::IsolateCoordinator,
    Fault::FailDisk,
    Fault::Ec2Silent,
    Fault::Ec2Stale,
];

/// What `Kind::Everything` adds to the two lists above.
const OTHERS: &[Fault] = &[
    Fault::ZoneLost,
    Fault::MassSilence,
    Fault::LateAcks,
    Fault::LeaderWithHolder,
    Fault::LeaseEnd,
    Fault::Drain,
    Fault::Spot,
    Fault::Spot,
    Fault::Spot,
    Fault::Maintenance,
    Fault::Maintenance,
    Fault::NoCapacity,
    Fault::NeverJoins,
    Fault::DriverBlind,
    Fault::DriverBlind,
    Fault::ByHand,
    Fault::ResizeCore,
    Fault::ResizeWorkers,
    Fault::ResizeWorkers,
    Fault::CrashLoop,
    Fault::CrashLoop,
    Fault::FaultyWorker,
    Fault::FaultyWorker,
    Fault::BadImage,
    Fault::StuckVolumes,
    Fault::FailVolume,
    Fault::Move,
    Fault::Quota,
    Fault::Upgrade,
    Fault::NeverServes,
    Fault::NeverAttaches,
];

/// `Kind::Operations` alternates between these and `CORE_FAULTS`.
const OPERATIONS: &[Fault] = &[
    Fault::Drain,
    Fault::Drain,
    Fault::Drain,
    Fault::Move,
    Fault::Move,
    Fault::Move,
    Fault::PauseRepairs,
    Fault::ResizeCore,
    Fault::Upgrade,
];

const CORE_FAULTS: &[Fault] = &[
    Fault::KillHost,
    Fault::KillHost,
    Fault::TerminateHost,
    Fault::TerminateHost,
    Fault::KillCoordinator,
    Fault::KillCoordinator,
    Fault::KillRole,
    Fault::CrashLoop,
    Fault::CrashLoopAndLostNode,
    Fault::NeverServes,
    Fault::NeverAttaches,
    Fault::Quota,
];

/// When a boot or a termination may take two minutes, as on AWS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slowness {
    Never,
    DuringFaults,
    /// This is rare, because such a run is the most expensive.
    UntilHealed,
}

pub struct Plan {
    pub kind: Kind,
    pub lease_ms: u64,
    /// Only if the spec has no groups.
    pub nodes: usize,
    pub spec: Spec,
    pub raft: Config,
    /// When each begins after the cluster is healthy (`FirstStart`: is created), and
    /// how long it lasts.
    pub faults: Vec<(Time, Fault, Time)>,
    /// From when on, after the cluster is healthy, how many tasks wait.
    pub load: Vec<(Time, u32)>,
    /// After the faults, the load lasts until this many workers are healthy.
    pub must_reach: u32,
    /// A new instance gets the address of a terminated one.
    pub reuses_addresses: bool,
    pub slowness: Slowness,
}

impl Plan {
    pub fn new(seed: u64, random: &mut Random) -> Self {
        let reuses_addresses = seed % 3 == 1;
        let kind = match random.below(120) {
            _ if has_groups(seed) && random.chance(200) => Kind::Operations,
            _ if has_groups(seed) && random.chance(750) => Kind::Everything,
            0..52 => Kind::Mixed,
            52..64 => Kind::ShortFailures,
            64..74 => Kind::Mass,
            74..82 => Kind::Zone,
            82..92 => Kind::Leases,
            92..100 => Kind::Drains,
            100..110 => Kind::FirstStart,
            110..118 => Kind::Replacement,
            _ => Kind::Restore,
        };
        let slow_permille = if kind == Kind::Operations { 900 } else { 400 };
        let may_be_slow = has_groups(seed) && !kind.disturbs_starts();
        let slowness = if !may_be_slow || !random.chance(slow_permille) {
            Slowness::Never
        } else if random.chance(200) {
            Slowness::UntilHealed
        } else {
            Slowness::DuringFaults
        };

        let plan = Self { reuses_addresses, slowness, ..Self::of_kind(kind, random) };
        if has_groups(seed) { plan.with_random_load(random) } else { plan }
    }

    pub fn of_kind(kind: Kind, random: &mut Random) -> Self {
        let leases_ms: &[u64] = match kind {
            // Long enough for a heartbeat, an election with a split vote, and a new session.
            Kind::ShortFailures => &[8000, 10_000],
            Kind::Leases => &[2000, 4000],
            _ => &[2000, 4000, 4000, 10_000],
        };
        let lease_ms = *random.pick(leases_ms);
        let (least, most) = match kind {
            Kind::Mixed => (4, 7),
            _ if kind.disturbs_starts() => (3, 4),
            _ => (6, 9),
        };
        let (tick_ms, election_ticks, heartbeat_ticks) =
            *random.pick(&[(100, 10, 2), (50, 10, 2), (100, 5, 1)]);
        let snapshot_every = *random.pick(&[8, 25, 10_000]);
        Self {
            kind,
            lease_ms,
            nodes: random.range(least, most + 1) as usize,
            spec: spec(random.range(5, 20) * 1000),
            raft: Config {
                tick: Duration::from_millis(tick_ms),
                election_ticks,
                heartbeat_ticks,
                snapshot_every,
                keep_entries: snapshot_every / 4,
                cache_every: *random.pick(&[5, 1000]),
                ..Config::default()
            },
            faults: faults(kind, lease_ms, random),
            load: Vec::new(),
            must_reach: 0,
            reuses_addresses: false,
            slowness: Slowness::Never,
        }
    }
}

fn faults(kind: Kind, lease_ms: u64, random: &mut Random) -> Vec<(Time, Fault, Time)> {
    let lease = lease_ms * MS;
    let end = kind.length();
    let longest_pause = *random.pick(&[2, 4, 8]) * SECOND;
    let mut faults = Vec::new();
    let latest_first = if kind == Kind::FirstStart { 2 * SECOND } else { 5 * SECOND };
    let mut at = random.range(SECOND, latest_first);
    let last_begin = if kind == Kind::FirstStart { 15 * SECOND } else { end - 15 * SECOND };
    while at < last_begin {
        // The fault, how long it lasts, and the time until the next one begins.
        let (fault, duration, next) = match kind {
            Kind::Everything => {
                let fault = *random.pick(&[MIXED, COORDINATORS, OTHERS].concat());
                let longest = match fault {
                    // These must be able to outlast the groups' `idle_s` and `timeout_s`.
                    Fault::NoCapacity
                    | Fault::NeverJoins
                    | Fault::DriverBlind
                    | Fault::ZoneLost
                    | Fault::Drain
                    | Fault::Move
                    | Fault::StuckVolumes => 70 * SECOND,
                    _ => 15 * SECOND,
                };
                let duration = random.range(longest / 10, longest);
                (fault, duration, random.range(100 * MS, 4 * longest_pause))
            }
            Kind::Operations => {
                let is_operation = faults.len() % 2 == 0;
                let fault = *random.pick(if is_operation { OPERATIONS } else { CORE_FAULTS });
                let longest = if is_operation { 90 * SECOND } else { 10 * SECOND };
                (fault, random.range(longest / 10, longest), random.range(100 * MS, 40 * SECOND))
            }
            Kind::Mixed => {
                let longest = lease / 4 * *random.pick(&[1, 4, 8, 16]);
                let duration = random.range(longest / 2, longest + 200 * MS);
                (*random.pick(MIXED), duration, random.range(100 * MS, longest_pause))
            }
            Kind::ShortFailures => {
                let kinds = [Fault::KillCoordinator, Fault::KillCoordinator, Fault::KillAgent];
                (*random.pick(&kinds), random.range(10 * MS, lease / 8), 2 * lease)
            }
            Kind::Mass => {
                let duration = random.range(lease / 2, 3 * lease + 5 * SECOND);
                // The next leader has never received a heartbeat from the silent nodes.
                if random.chance(500) {
                    let then = at + random.range(0, duration);
                    faults.push((then, Fault::KillCoordinator, random.range(SECOND, 5 * SECOND)));
                }
                (Fault::MassSilence, duration, end)
            }
            Kind::Zone => (Fault::ZoneLost, random.range(2 * lease, 30 * SECOND), end),
            Kind::Leases => {
                let lost = failure_detector::expired_after_ms(lease_ms) * MS;
                let until_lost = random.range(lost - 300 * MS, lost + 300 * MS);
                let (fault, duration) = *random.pick(&[
                    (Fault::LateAcks, 3 * lease),
                    (Fault::LeaderWithHolder, 3 * lease),
                    (Fault::LeaseEnd, until_lost),
                    (Fault::LeaseEnd, until_lost),
                ]);
                (fault, duration, duration + random.range(4 * SECOND, 8 * SECOND))
            }
            Kind::Restore if faults.is_empty() => (Fault::LoseQuorum, end, SECOND),
            Kind::Replacement if faults.is_empty() => (Fault::TerminateCoordinator, SECOND, SECOND),
            Kind::FirstStart | Kind::Replacement | Kind::Restore => {
                let duration = random.range(100 * MS, 6 * SECOND);
                (*random.pick(COORDINATORS), duration, random.range(10 * MS, longest_pause))
            }
            Kind::Drains => {
                let kinds = [Fault::Drain, Fault::Drain, Fault::KillCoordinator, Fault::KillRole];
                let duration = random.range(5 * SECOND, 25 * SECOND);
                (*random.pick(&kinds), duration, random.range(SECOND, 15 * SECOND))
            }
        };
        faults.push((at, fault, duration.min(end - at)));
        at += next;
    }
    faults
}

pub fn role(pref: u32, fencing: Fencing, membership: Membership, volume: bool) -> RoleSpec {
    RoleSpec {
        min: 1,
        pref,
        max: 5,
        fencing,
        fenced_sinks: false,
        volume,
        membership,
        after: Vec::new(),
        needs: Vec::new(),
        spread_zones: true,
        memory_mib: 200,
        group: Group::Core,
        per_node: false,
        removed: false,
    }
}

/// Roles of each fencing class, with and without volumes.
fn spec(volume_wait_ms: u64) -> Spec {
    let kafka = role(3, Fencing::Quorum, Membership::Kafka, true);
    let driver = role(1, Fencing::Exclusive, Membership::None, false);
    let roles = [
        ("zookeeper", role(3, Fencing::Quorum, Membership::ZooKeeper, true)),
        ("kafka", RoleSpec { after: vec!["zookeeper".into()], ..kafka }),
        ("driver", RoleSpec { after: vec!["kafka".into()], fenced_sinks: true, ..driver }),
        ("vault", role(1, Fencing::Exclusive, Membership::None, true)),
        ("worker", role(2, Fencing::Disposable, Membership::None, false)),
    ];
    Spec {
        roles: roles.map(|(name, role)| (name.into(), role)).into(),
        volume_wait_ms,
        ..Spec::default()
    }
}
