//! Tests how `vpctl` writes and reads the audit log, with a real S3 server.

use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use vp_log_shipper::{Batch, Origin};

use crate::{run, store::Store};

/// Returns each entry as `SOURCE USER ACTION OUTCOME`.
fn read(store: &Store, filters: &[&str]) -> Vec<String> {
    let output = run(store.vpctl().args(["audit", "-ojson"]).args(filters), 0, &[]);
    let summarize = |line| {
        let entry: Value = serde_json::from_str(line).unwrap();
        ["source", "user", "action", "outcome"].map(|key| entry[key].as_str().unwrap()).join(" ")
    };
    output.lines().map(summarize).collect()
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn commands_are_recorded_even_if_they_fail_or_are_killed() {
    let store = Store::start().await;
    let vpctl = |operator: &str, arguments: &str| {
        let mut command = store.vpctl();
        command.env("USER", operator).env("VP_CERTIFICATE", "/nonexistent");
        command.args(arguments.split(' '));
        command
    };

    // This one waits for its password.
    let mut command = vpctl("eve", "user add mallory --password-stdin");
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    let is_recorded = async {
        while store.objects.list("cluster", "logs/").await.unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), is_recorded).await.unwrap();
    child.kill().unwrap();
    child.wait().unwrap();

    run(&mut vpctl("ada", "user add bob"), 0, &[]);
    run(&mut vpctl("ada", "user list"), 0, &[]);
    run(&mut vpctl("ada", "user remove nobody"), 1, &[]);

    let killed = "vpctl eve user add unknown";
    let added = "vpctl ada user add ok";
    let failed = "vpctl ada user remove failed";
    assert_eq!(read(&store, &[]), [killed, added, failed]);
    assert_eq!(read(&store, &["Bob"]), [added]);
    assert_eq!(read(&store, &["--user", "ada", "--failed"]), [failed]);
    assert_eq!(run(&mut vpctl("ada", "logs --since 1h"), 0, &[]), "");
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_node_cannot_pose_as_a_coordinator_nor_a_name_as_an_entry() {
    let store = Store::start().await;
    let unix_ms = vp_common::clock::unix_ms();
    let details = json!({"name": "a\n\u{1b}[2J\u{202e} job=1"});
    let entry = json!({"user": "ada", "action": "Drain", "outcome": "ok", "details": details});
    let lines = [entry.to_string(), "too much".to_owned()]
        .map(|text| json!({"unix_ms": unix_ms, "source": "coordinator", "text": text}).to_string());

    let gzip = Batch::compress(unix_ms, lines.join("\n").as_bytes()).unwrap().gzip;
    let origin = Origin { unix_ms, instance: "i-1".into(), is_coordinator: false, is_audit: true };
    store.objects.put_if("cluster", &origin.key(), None, gzip.into()).await.unwrap();

    assert_eq!(read(&store, &[]), ["web ada Drain ok"]);
    let table = run(store.vpctl().arg("audit"), 0, &["entries of i-1 may be missing"]);
    assert!(table.contains(r#"name="a\n\u{1b}[2J\u{202e} job=1""#), "{table}");
}
