//! A disk that was damaged between two starts, apart from the last segment of its log (`raft`): it
//! is refused. If log, snapshot and applied state are restored from the same older backup, nothing
//! can detect it.

use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
    process::Command,
};

use raft::eraftpb::{Entry, HardState};
use vp_coordinator::raft::{
    Config,
    storage::{
        StorageError,
        disk::{DiskStore, StoreOptions},
        log::Log,
    },
};

use crate::ledger::{Alone, assert_refused, config, identity};

const SEGMENT_BYTES: usize = 16 * 1024;
/// Entries between snapshots: more than any test adds.
const NEVER: u64 = 1_000_000;

fn open(directory: &Path) -> Result<DiskStore, StorageError> {
    let options = StoreOptions { segment_bytes: SEGMENT_BYTES, ..StoreOptions::default() };
    DiskStore::open(directory, &identity(1), options)
}

/// Adds numbers to a log of small segments.
async fn add(directory: &Path, numbers: Range<u64>, snapshot_every: u64) {
    let settings = Config { snapshot_every, keep_entries: 20, cache_every: 50, ..config(1) };
    let alone = Alone::start(open(directory).unwrap(), settings).await;
    alone.add(numbers, 500).await;
    alone.stop().await;
}

fn segments(log: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(log).unwrap().map(|item| item.unwrap().path());
    let mut paths: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|end| end == "seg")).collect();
    paths.sort();
    paths
}

#[tokio::test]
async fn a_segment_that_is_missing_in_the_middle_or_has_another_number_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    add(dir.path(), 0..200, NEVER).await;
    let segments = segments(&dir.path().join("log"));
    assert!(segments.len() > 3, "{segments:?}");
    fs::remove_file(&segments[1]).unwrap();
    assert_refused(open(dir.path()), r#"reason: "segment 2 is missing""#);
    fs::copy(&segments[0], &segments[1]).unwrap();
    assert_refused(open(dir.path()), "Damaged");
}

/// Without snapshot and applied state, as after a process was killed.
#[test]
fn if_the_last_segment_is_missing_the_log_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Log::open(dir.path(), &identity(1), SEGMENT_BYTES, None);
    let mut log = open().unwrap();
    for index in 1..=100 {
        let entry = Entry { index, term: 1, data: vec![7; 500], ..Entry::default() };
        log.append(&[entry], &HardState { term: 1, vote: 1, commit: 0 }).unwrap();
    }
    drop(log);
    assert_eq!(open().unwrap().last_index(), 100);
    let segments = segments(dir.path());
    let last = segments.last().unwrap();
    let aside = dir.path().join("aside");
    fs::rename(last, &aside).unwrap();
    let missing = format!(r#"reason: "segment {} is missing, the newest one""#, segments.len());
    assert_refused(open(), &missing);
    fs::rename(&aside, last).unwrap();
    assert_eq!(open().unwrap().last_index(), 100);
}

#[tokio::test]
async fn a_missing_snapshot_and_a_change_in_any_part_of_it_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    add(dir.path(), 0..300, 100).await;
    let path = dir.path().join("snapshot");
    let intact = fs::read(&path).unwrap();
    for at in [0, 8, 9, 13, intact.len() / 2, intact.len() - 1] {
        println!("byte {at}");
        let mut bytes = intact.clone();
        bytes[at] ^= 0x10;
        fs::write(&path, bytes).unwrap();
        assert_refused(open(dir.path()), "Damaged");
    }
    fs::write(&path, &intact[..intact.len() / 2]).unwrap();
    assert_refused(open(dir.path()), "Damaged");
    fs::remove_file(&path).unwrap();
    assert_refused(open(dir.path()), "Emptied");
    fs::write(&path, &intact).unwrap();
    open(dir.path()).unwrap();
}

#[tokio::test]
async fn an_older_log_under_newer_state_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let backup = dir.path().join("backup");
    add(dir.path(), 0..60, NEVER).await;
    assert!(Command::new("cp").arg("-r").args([&log, &backup]).status().unwrap().success());
    add(dir.path(), 60..200, NEVER).await;
    fs::remove_dir_all(&log).unwrap();
    fs::rename(&backup, &log).unwrap();
    assert_refused(open(dir.path()), "LogBehind");
}
