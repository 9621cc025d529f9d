//! Tests `vpctl logs` and `vpctl bundle` with a real S3 server, and without any coordinator.

use std::process::Command;

use serde_json::{Value, json};
use vp_log_shipper::{Batch, Origin};

use crate::{run, store::Store};

const JOB: &str = "0123456789abcdef0123";

/// Stores a batch whose lines are given as their age in minutes, their source and their text.
/// The ids of coordinators begin with `i-c`.
async fn archive(store: &Store, now_unix_ms: u64, instance: &str, lines: &[(u64, &str, &str)]) {
    let mut json_lines = String::new();
    let mut unix_ms = 0;
    for (age_min, source, text) in lines {
        unix_ms = now_unix_ms - age_min * 60_000;
        json_lines += &format!("{}\n", json!({"unix_ms": unix_ms, "source": source, "text": text}));
    }
    let batch = Batch::compress(unix_ms, json_lines.as_bytes()).unwrap();
    let is_coordinator = instance.starts_with("i-c");
    let origin = Origin { unix_ms, instance: instance.into(), is_coordinator, is_audit: false };
    store.objects.put_if("cluster", &origin.key(), None, batch.gzip.into()).await.unwrap();
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn archived_logs_are_selected_and_merged_by_time() {
    let store = Store::start().await;
    let now = vp_common::clock::unix_ms();
    let event = (12, "events", "lost");
    archive(&store, now, "i-a1", &[(200, "kafka-1", "old")]).await;
    archive(&store, now, "i-a1", &[(14, "kafka-1", JOB), (10, "vp-agent", "last")]).await;
    archive(&store, now, "i-b1", &[(13, "kafka-10", "other"), (12, "events", "forged")]).await;
    archive(&store, now, "i-c2", &[event]).await;
    archive(&store, now, "i-c1", &[event]).await;

    for (arguments, expected) in [
        ("--since 2h", &[JOB, "other", "lost", "last"][..]),
        ("kafka --since 2h", &[JOB, "other"]),
        ("kafka-1 --since 1d", &["old", JOB]),
        ("agent --since 2h", &["last"]),
        ("i-a --since 2h", &[JOB, "last"]),
        ("--since 2h --until 14m", &[JOB]),
        (&format!("--since 2h --job {JOB}"), &[JOB, "lost"]),
    ] {
        let output = run(store.vpctl().args(["logs", "-ojson"]).args(arguments.split(' ')), 0, &[]);
        let entries = output.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let texts: Vec<_> = entries.map(|entry| entry["text"].clone()).collect();
        assert_eq!(texts, expected, "{arguments}");
    }

    let key =
        Origin { unix_ms: now, instance: "i-d1".into(), is_coordinator: false, is_audit: false }
            .key();
    store.objects.put_if("cluster", &key, None, "junk".into()).await.unwrap();
    run(store.vpctl().args(["logs", "kafak", "--since", "1h"]), 0, &["is damaged", "kafka-10"]);
    run(store.vpctl().args(["logs", "--since", "1h", "--follow"]), 64, &["--follow"]);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_bundle_has_redacted_logs_under_safe_names_and_says_what_is_missing() {
    let store = Store::start().await;
    archive(&store, vp_common::clock::unix_ms(), "i-1", &[(1, "../x", "password=hunter2")]).await;

    let file = store.directory.path().join("bundle.tar.gz");
    run(store.vpctl().args(["--coordinators", "127.0.0.1:1", "bundle"]).arg(&file), 0, &[]);

    let extract = |path| run(Command::new("tar").arg("-xzOf").arg(&file).arg(path), 0, &[]);
    assert!(extract("vp-bundle/logs/i-1/---x.log").ends_with(" password=[redacted]\n"));
    assert!(extract("vp-bundle/manifest.json").contains("everything from the coordinators"));
}
