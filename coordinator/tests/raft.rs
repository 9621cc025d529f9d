//! One member's log on a real disk: damaged, emptied, foreign and full disks, and a lost cache. In
//! `lost_writes` the process dies while it writes.

use std::{fs, io::ErrorKind, os::unix::fs::FileExt as _, path::Path, process::Command};

use vp_coordinator::raft::{
    Config, NodeError, RequestError,
    storage::{
        Identity, StorageError,
        disk::{DiskStore, StoreOptions},
        frame,
    },
};

use crate::ledger::{Alone, assert_refused, command, config, fill, identity, open_disk};

const SEGMENT: &str = "log/0000000000000001.seg";

fn reopen(directory: &Path, identity: &Identity) -> Result<DiskStore, StorageError> {
    DiskStore::open(directory, identity, StoreOptions::default())
}

/// Where the synced frames of a segment end.
fn end_of(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1
}

fn numbers(up_to: u64) -> Vec<u64> {
    (0..up_to).collect()
}

#[tokio::test]
async fn a_log_survives_a_restart_and_cannot_be_opened_twice() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(fill(dir.path(), 0..50).await, numbers(50));
    assert_eq!(fill(dir.path(), 50..51).await, numbers(51));
    let _open = open_disk(dir.path(), 1);
    assert_refused(reopen(dir.path(), &identity(1)), "InUse");
}

#[tokio::test]
async fn a_flipped_bit_in_acknowledged_data_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 0..20).await;
    let path = dir.path().join(SEGMENT);
    let intact = fs::read(&path).unwrap();
    let end = end_of(&intact);
    // In the middle, in the last frame, and in its end byte: none may be taken for a write that was
    // cut short.
    for at in [end / 2, end - 20, end - 1] {
        println!("byte {at} of {end}");
        let mut bytes = intact.clone();
        bytes[at] ^= 4;
        fs::write(&path, &bytes).unwrap();
        assert_refused(reopen(dir.path(), &identity(1)), "Damaged");
    }
    fs::write(&path, &intact).unwrap();
    assert_eq!(fill(dir.path(), 20..21).await, numbers(21));
}

#[tokio::test]
async fn the_disk_of_another_member_or_another_cluster_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 0..5).await;
    assert_refused(reopen(dir.path(), &identity(2)), "WrongIdentity");
    let foreign = Identity { cluster: "other".to_owned(), member: 1 };
    assert_refused(reopen(dir.path(), &foreign), "WrongIdentity");
}

#[tokio::test]
async fn a_disk_that_lost_its_log_is_refused_whatever_evidence_is_left() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 0..5).await;
    let emptied = || assert_refused(reopen(dir.path(), &identity(1)), "Emptied");
    fs::remove_file(dir.path().join(SEGMENT)).unwrap();
    emptied();
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    emptied();
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    fs::remove_file(dir.path().join("snapshot")).unwrap();
    emptied();
    // Nothing at all is left: only the caller can know that there was a log.
    let empty = tempfile::tempdir().unwrap();
    let known = StoreOptions { must_exist: true, ..StoreOptions::default() };
    assert_refused(DiskStore::open(empty.path(), &identity(1), known), "Emptied");
}

#[tokio::test]
async fn slow_a_write_that_was_cut_short_is_dropped_and_everything_before_it_stays() {
    let mut frame = frame::FrameBuilder::default();
    frame.record(frame::Kind::Entry, &[9; 600]);
    let frame = frame.finish(1);
    // A part of the header, the header, and some of the payload.
    for cut in [1, 8, 20, 24, 30, 600, frame.len() - 1] {
        let dir = tempfile::tempdir().unwrap();
        fill(dir.path(), 0..20).await;
        let path = dir.path().join(SEGMENT);
        let end = end_of(&fs::read(&path).unwrap());
        let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
        file.write_all_at(&frame[..cut], end as u64).unwrap();
        assert_eq!(fill(dir.path(), 20..21).await, numbers(21), "cut at {cut}");
    }
}

#[tokio::test]
async fn a_lost_or_damaged_cache_of_applied_state_is_rebuilt() {
    type Damage = fn(&Path);
    let damage: [(&str, Damage); 4] = [
        ("deleted", |cache| fs::remove_dir_all(cache).unwrap()),
        ("garbage", |cache| each_file(cache, |bytes| bytes.fill(0xA7))),
        ("cut", |cache| each_file(cache, |bytes| bytes.truncate(bytes.len() / 2))),
        ("emptied", |cache| each_file(cache, Vec::clear)),
    ];
    for (name, damage) in damage {
        let dir = tempfile::tempdir().unwrap();
        let few = Config { snapshot_every: 40, keep_entries: 10, cache_every: 7, ..config(1) };
        let alone = Alone::start(open_disk(dir.path(), 1), few).await;
        alone.add(0..100, 50).await;
        alone.stop().await;
        damage(&dir.path().join("applied"));
        assert_eq!(fill(dir.path(), 100..101).await, numbers(101), "{name}");
    }
}

fn each_file(directory: &Path, change: fn(&mut Vec<u8>)) {
    for item in fs::read_dir(directory).unwrap() {
        let path = item.unwrap().path();
        if path.is_dir() {
            each_file(&path, change);
            continue;
        }
        let mut bytes = fs::read(&path).unwrap();
        change(&mut bytes);
        fs::write(&path, bytes).unwrap();
    }
}

/// Child process of the next test, on a file system of 12 MiB.
async fn fill_disk(directory: &Path) {
    let settings = || Config { snapshot_every: 1_000_000, cache_every: 1_000_000, ..config(1) };
    let alone = Alone::start(open_disk(directory, 1), settings()).await;
    let mut acknowledged = 0;
    let refused = loop {
        match alone.handle.propose(command(acknowledged, 64 * 1024)).await {
            Ok(_) => acknowledged += 1,
            Err(error) => break error,
        }
        assert!(acknowledged < 10_000, "the disk never filled");
    };
    assert!(matches!(refused, RequestError::UnknownOutcome | RequestError::Shutdown), "{refused}");
    let ended = alone.ended.await.unwrap();
    let Err(NodeError::Storage(StorageError::Io { source, .. })) = &ended else {
        panic!("{ended:?}");
    };
    assert_eq!(source.kind(), ErrorKind::StorageFull);
    let mut mount = Command::new("mount");
    // Otherwise mount repeats the old options. Their user id is not valid in a user namespace.
    mount.args(["--options-mode", "ignore"]);
    assert!(mount.args(["-o", "remount,size=64m"]).arg(directory).status().unwrap().success());
    let again = Alone::start(open_disk(directory, 1), settings()).await;
    again.add(99_999..100_000, 8).await;
    assert_eq!(again.stop().await[..acknowledged as usize], numbers(acknowledged));
    assert!(acknowledged > 20, "only {acknowledged} before the disk was full");
}

#[tokio::test]
#[ignore = "needs a mount namespace: run make test"]
async fn with_namespaces_a_full_disk_stops_the_member_and_loses_nothing_acknowledged() {
    if let Some(directory) = std::env::var_os("VP_TEST_CHILD") {
        return fill_disk(Path::new(&directory)).await;
    }
    let dir = tempfile::tempdir().unwrap();
    // The small file system is in a mount namespace of its own, so it ends with the process.
    let mut child = Command::new("unshare");
    child.arg("--mount");
    // Without CAP_SYS_ADMIN, root needs a user namespace too.
    if !Command::new("unshare").args(["--mount", "true"]).output().unwrap().status.success() {
        child.arg("--map-root-user");
    }
    child
        .args(["sh", "-c"])
        .arg("mount -t tmpfs -o size=12m tmpfs \"$VP_TEST_CHILD\" && exec \"$@\"")
        .arg("sh")
        .arg(std::env::current_exe().unwrap())
        .args(["--ignored", "raft::with_namespaces_a_full_disk_stops_the_member"])
        .env("VP_TEST_CHILD", dir.path());
    let output = child.output().unwrap();
    let has_run = String::from_utf8_lossy(&output.stdout).contains("1 passed");
    assert!(output.status.success() && has_run, "{output:?}");
}
