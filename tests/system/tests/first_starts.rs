//! The first three coordinators of a cluster (real daemons) lose their power during their first
//! starts, each after another number of disk writes. Data that were not synced are lost. The three
//! still create exactly one cluster. Failures between calls of S3 are in the simulator.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use tokio::time::sleep;
use vp_chaos::{
    MEMBERS,
    coordinators::{Coordinators, Wanted},
    region::Region,
};
use vp_system_tests::region::binaries;
use vp_testkit::Network;

const CLUSTERS: usize = WRITES / MEMBERS;
/// Power cuts of each coordinator.
const CUTS: usize = 3;
/// Disk writes of an undisturbed first start until its member votes, about.
const WRITES: usize = 24;
/// A start that repeats an interrupted one has fewer writes left.
const REPEATED_WRITES: usize = 5;
/// If no coordinator has reached its power cut for this long, none will. Beside other tests, half
/// of the starts took more than 3 s.
const START: Duration = Duration::from_secs(8);
const PATIENCE: Duration = Duration::from_secs(60);

/// Starts a member that loses its power at this disk write, if at all.
fn start(coordinators: &mut Coordinators, library: &Path, member: usize, write: Option<&usize>) {
    let Some(write) = write else { return coordinators.start_member(member).unwrap() };
    let environment = [
        ("LD_PRELOAD", library.display().to_string()),
        ("VP_LOSSY_TOO", "coordinator.json".to_owned()),
        ("VP_LOSSY_DIES_AT", write.to_string()),
    ]
    .map(|(name, value)| (name.to_owned(), value));
    coordinators.start_member_with(member, environment.into()).unwrap();
}

/// Cuts each member's power at each of its `writes`, and returns how many of those were reached.
/// A member restarts at once, because the others cannot go on without it.
async fn cut_power(
    coordinators: &mut Coordinators,
    library: &Path,
    writes: [[usize; CUTS]; MEMBERS],
) -> usize {
    for (member, writes) in writes.iter().enumerate() {
        start(coordinators, library, member, writes.first());
    }

    let mut cuts = [0; MEMBERS];
    let mut last_cut = Instant::now();
    while cuts != [CUTS; MEMBERS] && last_cut.elapsed() < START {
        for (member, cuts) in cuts.iter_mut().enumerate() {
            let ended = coordinators.process_mut(member).and_then(|process| process.ended());
            if ended.is_some_and(|status| status.contains("SIGKILL")) {
                *cuts += 1;
                last_cut = Instant::now();
                coordinators.kill(member);
                start(coordinators, library, member, writes[member].get(*cuts));
            }
        }
        sleep(Duration::from_millis(10)).await;
    }

    (0..MEMBERS).for_each(|member| coordinators.kill(member));
    cuts.iter().sum()
}

/// Returns how many of the power cuts came at a disk write.
async fn create_cluster(number: usize, library: &Path) -> usize {
    let directory = tempfile::tempdir().unwrap();
    let network = Network::take().unwrap();
    let mut region = Region::start(network.number()).await.unwrap();
    let program = binaries().join("vp-coordinator");
    let wanted = Wanted::idle(1);
    let mut coordinators =
        Coordinators::prepare(&program, &mut region, wanted, directory.path(), Vec::new())
            .await
            .unwrap();

    // Over all clusters, a first start is cut off at every write.
    let writes = std::array::from_fn(|member| {
        let first = 1 + number * MEMBERS + member;
        [first, 1 + first % REPEATED_WRITES, 1 + (first + 2) % REPEATED_WRITES]
    });
    let died = cut_power(&mut coordinators, library, writes).await;

    for member in 0..MEMBERS {
        coordinators.start_member(member).unwrap();
    }
    coordinators.wait_founded(&region, PATIENCE).await.unwrap();
    coordinators.leader_by(MEMBERS, PATIENCE).await.unwrap();
    died
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binaries in bin/: run make e2e"]
async fn slow_process_three_founders_that_lose_power_at_any_write_make_one_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let library = vp_testkit::lossy(directory.path()).unwrap();
    let mut died = 0;
    for number in 0..CLUSTERS {
        died += create_cluster(number, &library).await;
    }
    let cuts = CLUSTERS * CUTS * MEMBERS;
    assert!(died > cuts / 2, "only {died} of {cuts} power cuts came at a disk write");
}
