//! Power cuts: everything that was written and not synced is lost. A preloaded library keeps writes
//! to the log in memory until their file is synced, so SIGKILL loses the rest. Renames that were
//! not synced are not simulated.

use std::{
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Command, Stdio},
};

use vp_coordinator::raft::{
    Config,
    storage::disk::{DiskStore, StoreOptions},
};
use vp_testkit::lossy;

use crate::ledger::{Alone, command, config, fill, identity, open_disk};

/// With `VP_TEST_CHILD`, this test is the child process of all tests in this file.
const CHILD: &str = "lost_writes::process_a_power_cut_loses_nothing_acknowledged";

/// Child process: proposes until its disk fails, and prints each acknowledged number.
async fn propose_until_the_power_fails(directory: &Path) {
    let settings =
        Config { snapshot_every: 90, keep_entries: 20, cache_every: 1_000_000, ..config(1) };
    let alone = Alone::start(open_disk(directory, 1), settings).await;
    let first = alone.ledger.numbers().len() as u64;
    for number in first.. {
        if alone.handle.propose(command(number, 300)).await.is_err() {
            break;
        }
        eprintln!("acknowledged {number}");
    }
    eprintln!("ended {:?}", alone.ended.await.unwrap());
    // A later sync would report success, so this log must not accept anything.
    assert!(alone.handle.propose(command(0, 300)).await.is_err());
}

/// Runs the child until it has acknowledged `wanted` numbers, then cuts its power. Returns what it
/// has acknowledged.
fn cut_power_after(
    wanted: usize,
    directory: &Path,
    library: &Path,
    fault: Option<(&str, &str)>,
) -> Vec<u64> {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", CHILD, "--nocapture"])
        .env("VP_TEST_CHILD", directory)
        .env("LD_PRELOAD", library)
        .envs(fault)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut acknowledged = Vec::new();
    for line in BufReader::new(child.stderr.take().unwrap()).lines() {
        // The last line may be incomplete.
        let line = line.unwrap();
        let number: Option<u64> =
            line.strip_prefix("acknowledged ").and_then(|number| number.parse().ok());
        acknowledged.extend(number);
        if number.is_some() && acknowledged.len() == wanted {
            child.kill().unwrap();
        }
    }
    child.wait().unwrap();
    acknowledged
}

#[tokio::test]
async fn process_a_power_cut_loses_nothing_acknowledged() {
    if let Some(directory) = std::env::var_os("VP_TEST_CHILD") {
        return propose_until_the_power_fails(Path::new(&directory)).await;
    }
    let dir = tempfile::tempdir().unwrap();
    let library = lossy(dir.path()).unwrap();
    let disk = dir.path().join("disk");
    let mut acknowledged = Vec::new();
    let rounds = vp_testkit::rounds(5, 15) as usize;
    for round in 0..rounds {
        let wanted = 1 + round * 53 % 170;
        let new = cut_power_after(wanted, &disk, &library, None);
        assert!(new.len() >= wanted, "round {round}: the child ended by itself");
        acknowledged.extend(new);
        let recovered = fill(&disk, 0..0).await;
        let lost = acknowledged.iter().find(|number| !recovered.contains(number));
        assert_eq!(lost, None, "round {round}");
        let in_order: Vec<u64> = (0..recovered.len() as u64).collect();
        assert_eq!(recovered, in_order, "round {round}");
    }
    assert!(acknowledged.len() > 33 * rounds, "only {}", acknowledged.len());
}

/// Shows that the test above can fail.
#[tokio::test]
async fn process_a_log_that_does_not_sync_loses_what_it_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let library = lossy(dir.path()).unwrap();
    let disk = dir.path().join("disk");
    // The first start creates the segments and syncs them.
    fill(&disk, 0..5).await;
    let fault = Some(("VP_LOSSY_NO_FDATASYNC", "1"));
    let acknowledged = cut_power_after(40, &disk, &library, fault);
    if DiskStore::open(&disk, &identity(1), StoreOptions::default()).is_ok() {
        let recovered = fill(&disk, 0..0).await;
        assert!(acknowledged.iter().any(|number| !recovered.contains(number)), "nothing was lost");
    }
}

#[tokio::test]
async fn process_a_sync_that_fails_once_ends_the_member_and_loses_nothing_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let library = lossy(dir.path()).unwrap();
    let disk = dir.path().join("disk");
    fill(&disk, 0..5).await;
    for at in [1, 2, 17, 60] {
        // The member ends long before it has acknowledged so many.
        let after = at.to_string();
        let fault = Some(("VP_LOSSY_FAIL_AFTER", after.as_str()));
        let acknowledged = cut_power_after(1_000_000, &disk, &library, fault);
        assert!(acknowledged.len() < at + 5, "sync {at} failed: {}", acknowledged.len());
        let recovered = fill(&disk, 0..0).await;
        let lost = acknowledged.iter().find(|number| !recovered.contains(number));
        assert_eq!(lost, None, "sync {at} failed");
    }
}
