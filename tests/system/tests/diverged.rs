//! A leader whose state differs from the majority's, with real daemons: `vpctl status` shows an
//! alarm, another coordinator leads, and the diverged one refuses to start again.

use std::{fs, path::Path, time::Duration};

use serde_json::{Value, json};
use vp_chaos::MEMBERS;
use vp_coordinator::raft::storage::{
    Store as _,
    disk::{DiskStore, StoreOptions},
    identity,
};
use vp_system_tests::{cluster::Cluster, wait_until};

/// Far above the time of two comparisons.
const PATIENCE: Duration = Duration::from_secs(60);

/// Adds an event that never happened to the saved state of a stopped member.
fn change_state(disk: &Path) {
    let directory = disk.join("coordinator");
    let identity = identity::read(&directory).unwrap().unwrap();
    let mut store = DiskStore::open(&directory, &identity, StoreOptions::default()).unwrap();
    let mut applied = store.load_applied().unwrap().unwrap();
    let mut state: Value = serde_json::from_slice(&applied.state).unwrap();
    state["events"].as_array_mut().unwrap().push(json!({
        "revision": 1, "unix_ms": 0, "subject": "cluster", "event": {"kind": "brake_off"},
    }));
    applied.state = serde_json::to_vec(&state).unwrap();
    store.save_applied(&applied).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binaries in bin/: run make e2e"]
async fn slow_process_a_diverged_leader_hands_over_stops_and_does_not_serve_again() {
    let mut cluster = Cluster::start().await;
    let Cluster { coordinators, admin, .. } = &mut cluster;
    // The second leader has a longer log than the first one, so it wins the election against it.
    let first = coordinators.leader(PATIENCE).await.unwrap();
    coordinators.kill(first);
    let mut diverged = first;
    while diverged == first {
        diverged = coordinators.leader(PATIENCE).await.unwrap();
    }
    let third = MEMBERS - first - diverged;
    coordinators.kill(third);
    coordinators.kill(diverged);
    change_state(&coordinators.disk(diverged));
    coordinators.start_member(diverged).unwrap();
    coordinators.start_member(first).unwrap();
    assert_eq!(coordinators.leader(PATIENCE).await.unwrap(), diverged);
    coordinators.start_member(third).unwrap();

    let number = diverged as u64 + 1;
    let alarm = format!("coordinator {number}: member {number} has stopped");
    wait_until("another one leads, and status has the alarm", PATIENCE, || {
        let status = admin.json(&["status"])?;
        let others_lead = status["leader"].as_u64().is_some_and(|leader| leader != number);
        Ok((others_lead && status["alarms"].to_string().contains(&alarm)).then_some(()))
    })
    .unwrap();
    let log = coordinators.output_file(diverged);
    let wait_logged = |text: &str| {
        wait_until(text, PATIENCE, || Ok(fs::read_to_string(&log)?.contains(text).then_some(())))
            .unwrap();
    };
    wait_logged("it stops serving, terminate its instance");
    wait_logged("handing leadership over");
    wait_until("status shows it as unreachable", PATIENCE, || {
        let status = admin.json(&["status"])?;
        Ok((status["coordinators"][diverged]["reachable"] == false).then_some(()))
    })
    .unwrap();

    coordinators.kill(diverged);
    coordinators.start_member(diverged).unwrap();
    wait_logged("terminate the instance, its successor copies the majority's state");
    wait_until("it has ended", PATIENCE, || {
        Ok(coordinators.process_mut(diverged).and_then(|process| process.ended()))
    })
    .unwrap();
}
