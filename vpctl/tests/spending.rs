//! Tests `vpctl usage` with a real S3 server. The tests write what the driver and `publish` would.

use serde_json::{Value, json};
use vp_common::clock::{moment, unix_ms};
use vp_jobs::{JobId, keys};
use vp_store::status::{ClusterStatus, WorkersStatus};
use vp_store::web;

use crate::{run, store::Store};

const DAY_MS: u64 = 24 * 3600 * 1000;

fn format_day(unix_ms: u64) -> String {
    moment(unix_ms)[.."2027-01-08".len()].to_owned()
}

async fn put(store: &Store, bucket: &str, key: &str, content: Value) {
    store.objects.write_once(bucket, key, &content).await.unwrap();
}

/// Stores only the job's markers, so a command that reads its records finds nothing.
async fn add_job(store: &Store, owner: &str, submitted_unix_ms: u64, bytes: [u64; 2]) {
    let rank = keys::LAST_UNIX_MS - submitted_unix_ms;
    let job = JobId::from_import(owner, &rank.to_string());
    let [original_bytes, output_bytes] = bytes;
    put(store, "results", &keys::owned(owner, rank, &job, original_bytes), json!("")).await;
    put(store, "results", &keys::output_size(owner, rank, &job, output_bytes), json!("")).await;
}

async fn publish_workers(store: &Store, instance_type: &str) {
    let workers = WorkersStatus {
        instance_type: instance_type.into(),
        ready: 0,
        booting: 0,
        unhealthy: 0,
        leaving: 0,
        min: 0,
        max: 1,
    };
    let status = ClusterStatus { workers: Some(workers), ..ClusterStatus::default() };
    store.cluster().write(vp_common::keys::STATUS, &status).await.unwrap();
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn usage_adds_up_cpu_time_price_and_storage_by_day_and_owner() {
    let store = &Store::start().await;
    let print = |options: &str, warnings: &[&str]| {
        run(store.vpctl().arg("usage").args(options.split_whitespace()), 0, warnings)
    };
    let ask = |options: &str| -> Value {
        serde_json::from_str(&print(&format!("-o json {options}"), &[])).unwrap()
    };
    assert!(print("", &[]).starts_with("nothing is stored"));

    let [old_ms, first_ms, second_ms] = [99, 9, 3].map(|days| unix_ms() - days * DAY_MS);
    let [first, second] = [first_ms, second_ms].map(format_day);
    add_job(store, "ada", old_ms, [5000, 2000]).await;
    add_job(store, "ada", first_ms, [100, 20]).await;
    add_job(store, "jean-luc", second_ms, [7, 1]).await;
    put(store, "cluster", &web::keys::archive_usage("ada"), json!({"bytes": 40_000})).await;
    for (day, run, times) in [
        (&first, "a", json!({"ada": 3600})),
        (&first, "b", json!({"ada": 3600, "(batch)": 36_000})),
        (&second, "b", json!({"(batch)": 18_000})),
    ] {
        put(store, "results", &keys::usage(day, run), times).await;
    }

    let list = |report: &Value, name: &str, columns: &[&str]| -> Value {
        let rows = report[name].as_array().unwrap().iter();
        rows.map(|row| columns.iter().map(|column| row[column].clone()).collect::<Value>())
            .collect()
    };
    let list_days =
        |report: &Value| list(report, "days", &["day", "owner", "cpu_s", "added_bytes"]);
    let list_owners =
        |report: &Value| list(report, "owners", &["owner", "cpu_s", "added_bytes", "stored_bytes"]);
    let days = [
        json!([first, "(batch)", 36_000.0, 0]),
        json!([first, "ada", 7200.0, 120]),
        json!([second, "(batch)", 18_000.0, 0]),
        json!([second, "jean-luc", 0.0, 8]),
    ];
    let owners = [
        json!(["(batch)", 54_000.0, 0, 0]),
        json!(["ada", 7200.0, 120, 47_120]),
        json!(["jean-luc", 0.0, 8, 8]),
    ];
    assert_eq!(list_days(&ask("")), json!(days));
    assert_eq!(list_owners(&ask("")), json!(owners));
    assert_eq!(list_days(&ask("--since 6d")), json!(days[2..]));
    assert_eq!(list_days(&ask("--until 6d")), json!(days[..2]));
    assert_eq!(list_owners(&ask("--owner ada")), json!([owners[1]]));
    assert_eq!(list_owners(&ask("--owner (batch)")), json!([owners[0]]));
    assert!(print("--since 200d", &[]).contains(&format!("counted only since {first}")));
    run(store.vpctl().args(["usage", "--since", "1d", "--until", "2d"]), 64, &["--until"]);

    publish_workers(store, "g5.xlarge").await;
    assert_eq!(ask("")["owners"][0]["dollars"], Value::Null);
    assert!(print("", &[]).contains("The price is unknown"));

    publish_workers(store, "c6i.large").await;
    let key = keys::usage(&second, "c");
    put(store, "results", &key, json!("damaged")).await;
    let text = print("", &[&key]);
    let total = text.lines().find(|line| line.contains("(all)")).unwrap();
    let cells: Vec<_> = total.split_whitespace().collect();
    assert_eq!(cells.join(" "), "(all) 17.0 h $0.7225 128 B 47.13 kB", "{text}");
}
