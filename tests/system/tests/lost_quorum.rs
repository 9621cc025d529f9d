//! The steps of docs/operating/lost-quorum.md with real coordinators and `vpctl`.

use std::{os::unix::fs::MetadataExt, time::Duration};

use serde_json::{Value, json};
use vp_chaos::MEMBERS;
use vp_chaos::coordinators::{BUCKET, CLUSTER};
use vp_system_tests::{
    cluster::Cluster,
    operator::{Operator, refused},
    wait_until,
};

const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until a coordinator leads, and returns the status.
fn wait_led(admin: &Operator) -> Value {
    wait_until("a coordinator leads", PATIENCE, || {
        let status = admin.json(&["status"])?;
        Ok(status["leader"].is_u64().then_some(status))
    })
    .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binaries in bin/: run make e2e"]
async fn slow_process_the_runbook_for_the_lost_quorum_brings_the_cluster_back() {
    let mut cluster = Cluster::start().await;
    let Cluster { coordinators, admin, region, directory, .. } = &mut cluster;
    let before = wait_led(admin);
    let number = |status: &Value, key: &str| status[key].as_u64().unwrap();

    // With --stale a follower answers, and says what it does not know.
    let leader = number(&before, "leader");
    let follower = (1..=MEMBERS).find(|number| *number as u64 != leader).unwrap();
    let address = coordinators.address(follower - 1).ip().to_string();
    let all = std::mem::replace(&mut admin.coordinators, address);
    let status = admin.json(&["status", "--stale"]).unwrap();
    admin.coordinators = all;
    assert_eq!((&status["answered_by"], &status["leader"]), (&json!(follower), &json!(leader)));
    let reason = status["reasons"][0].as_str().unwrap_or_default();
    assert!(reason.contains("only the leader knows"), "{status}");

    // Steps 1 and 2: save a snapshot, and check it.
    let old_id = coordinators.cluster_id().to_owned();
    let file = directory.path().join("cluster.snapshot");
    let snapshot = file.to_str().unwrap();
    let saved = admin.must_succeed(&["snapshot", "save", snapshot]).unwrap();
    assert!(saved.contains(&old_id), "{saved}");
    let mode = std::fs::metadata(&file).unwrap().mode() & 0o777;
    assert_eq!(mode, 0o600, "only the owner may read what a cluster can be restored from");
    // The restore uses the one that the leader has saved by itself.
    let hourly = || Ok(region.last_object(BUCKET, vp_common::keys::SNAPSHOTS));
    std::fs::write(&file, wait_until("a snapshot is on S3", PATIENCE, hourly).unwrap()).unwrap();
    let inspected = admin.json(&["snapshot", "inspect", snapshot]).unwrap();
    assert_eq!(inspected["cluster"], CLUSTER);
    assert_eq!(inspected["coordinators"], 3);
    let restore = ["snapshot", "restore", snapshot, "--confirm", CLUSTER];
    let answer = admin.call(&restore).unwrap();
    assert!(refused(&answer, "leads"), "{answer:?}");

    // Step 3: two of three coordinators are lost with their disks.
    for member in [0, 1] {
        coordinators.kill(member);
        std::fs::remove_dir_all(coordinators.disk(member)).unwrap();
    }
    wait_until("status says that the quorum is lost", PATIENCE, || {
        Ok((admin.call(&["status"])?.status.code() == Some(4)).then_some(()))
    })
    .unwrap();
    // A bundle still has the status, from the remaining coordinator.
    let bundle = directory.path().join("bundle.tar.gz");
    let missing = &admin.json(&["bundle", bundle.to_str().unwrap()]).unwrap()["missing"];
    assert!(missing["plan.json"].is_string() && missing["state.json"].is_null(), "{missing}");
    // Step 4: a damaged snapshot is noticed.
    let mut damaged = std::fs::read(&file).unwrap();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    let broken = directory.path().join("broken");
    std::fs::write(&broken, damaged).unwrap();
    let answer = admin.call(&["snapshot", "inspect", broken.to_str().unwrap()]).unwrap();
    assert_eq!(answer.status.code(), Some(1), "{answer:?}");
    // Step 5.
    let restored = admin.must_succeed(&restore).unwrap();
    assert!(restored.contains("core restarts from revision"), "{restored}");

    // Step 6: the remaining coordinator ends, and its boot script starts it again. The others are
    // replaced and have empty disks.
    wait_until("the remaining coordinator ends", Duration::from_secs(30), || {
        Ok(coordinators.process_mut(2).and_then(|process| process.ended()))
    })
    .unwrap();
    for member in 0..MEMBERS {
        coordinators.start_member(member).unwrap();
    }
    // The restored cluster first waits for 45 s.
    coordinators.wait_founded(region, 2 * PATIENCE).await.unwrap();
    let is_old_data = |name: &str| name.starts_with("coordinator.core-");
    let mut entries = std::fs::read_dir(coordinators.disk(2)).unwrap().flatten();
    assert!(entries.any(|entry| is_old_data(&entry.file_name().to_string_lossy())));

    // Step 7: revision and term are higher than any before.
    let after = wait_led(admin);
    let old = number(&before, "revision");
    let new = number(&after, "revision");
    assert!(new >= old + (1 << 40), "{before} {after}");
    assert!(number(&after, "term") > number(&before, "term"));
    assert_ne!(coordinators.cluster_id(), old_id);
    assert!(admin.must_succeed(&["events"]).unwrap().contains("cluster_restored"));

    // Step 9: a new snapshot.
    admin.must_succeed(&["snapshot", "save", snapshot]).unwrap();
}
