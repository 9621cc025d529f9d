//! A coordinator reads the snapshots that releases have saved, which `tests/stores/record` pins.

use std::fs;

use serde_json::Value;
use vp_coordinator::{raft::Machine, state_machine::ClusterMachine};

/// Asserts that `read` has all that was saved. Its objects may have further keys.
fn assert_kept(saved: &Value, read: Option<&Value>, path: &str) {
    match (saved, read) {
        (Value::Object(fields), Some(Value::Object(read))) => {
            for (name, field) in fields {
                assert_kept(field, read.get(name), &format!("{path}.{name}"));
            }
        }
        (Value::Array(items), Some(Value::Array(read))) if items.len() == read.len() => {
            for (index, item) in items.iter().enumerate() {
                assert_kept(item, read.get(index), &format!("{path}[{index}]"));
            }
        }
        _ => assert_eq!(read, Some(saved), "{path}"),
    }
}

#[test]
fn the_snapshot_of_each_release_is_read_without_losing_a_field() {
    let pinned = vp_testkit::repository().join("tests/stores/pinned");
    let stores: Vec<_> = fs::read_dir(pinned).unwrap().map(|store| store.unwrap().path()).collect();
    assert!(!stores.is_empty());

    for store in stores {
        let file = fs::read(store.join("snapshot.jsonl")).unwrap();
        let (_, state) = vp_common::snapshot::parse(&file).unwrap();
        let mut machine = ClusterMachine::new().0;
        machine.restore(state).unwrap();

        let saved = serde_json::from_slice(state).unwrap();
        let read = serde_json::from_slice(&machine.snapshot()).unwrap();
        assert_kept(&saved, Some(&read), &format!("{}: state", store.display()));
    }
}
