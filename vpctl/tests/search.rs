//! Tests how `vpctl` finds the jobs that it has submitted, with a real S3 server.

use serde_json::{Value, json};
use vp_jobs::{JobId, keys};

use crate::{run, store::Store};

/// Submits a file of this name, and checks that these warnings are printed.
#[track_caller]
pub fn submit(store: &Store, name: &str, options: &str, warnings: &[&str]) -> JobId {
    let file = store.directory.path().join(name);
    std::fs::write(&file, name).unwrap();
    let mut command = store.vpctl();
    command.args(["submit", "-o", "json"]).arg(file).args(options.split_whitespace());
    let output: Value = serde_json::from_str(&run(&mut command, 0, warnings)).unwrap();
    output[0]["job"].as_str().unwrap().parse().unwrap()
}

pub async fn close(store: &Store, job: &JobId, state: &str) {
    let result = json!({"job": job, "state": state, "generation": 1, "closed_unix_ms": 2});
    store.objects.write_once("results", &keys::closed(job), &result).await.unwrap();
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn jobs_are_found_by_state_name_owner_time_and_metadata() {
    let store = &Store::start().await;
    store.ship_recipes().await;
    let vpctl = |arguments: &str| run(store.vpctl().args(arguments.split(' ')), 0, &[]);
    vpctl("user add ada");
    let invoice = submit(store, "invoice.mp4", "--owner ada --metadata lesson=a=1", &[]);
    let talk = submit(store, "talk.mp4", "--owner adda", &["user adda does not exist"]);
    close(store, &talk, "failed").await;

    for (filter, expected) in [
        ("--state failed", vec![&talk]),
        ("--name INVOICE", vec![&invoice]),
        ("--owner ada", vec![&invoice]),
        ("--metadata lesson=a=1", vec![&invoice]),
        ("--since 1h", vec![&talk, &invoice]),
        ("--since 1h -n 1", vec![&talk]),
        ("--until 1h", vec![]),
    ] {
        let output = vpctl(&format!("jobs list -o json {filter}"));
        let jobs: Vec<Value> = serde_json::from_str(&output).unwrap();
        let ids: Vec<_> = jobs.iter().map(|job| &job["job"]).collect();
        assert_eq!(json!(ids), json!(expected), "{filter}");
    }
    assert_eq!(vpctl("jobs list --state done"), "no job matches\n");
    assert!(vpctl(&format!("explain {}", &invoice.as_str()[..8])).contains("lesson=a=1"));
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn what_submit_and_streams_cannot_use_is_named() {
    let store = &Store::start().await;
    let long_entry: &str = &format!("note={}", "x".repeat(800));
    for (arguments, code, error) in [
        (["submit", "s3://archive/a.mp4", "--wait"].as_slice(), 64, "vpctl batch start"),
        (&["submit", "a.mp4", "--metadata", long_entry], 64, "at most 800 bytes"),
        (&["streams", "list", "--owner", "nnia"], 0, "user nnia does not exist"),
    ] {
        run(store.vpctl().args(arguments), code, &[error]);
    }
}
