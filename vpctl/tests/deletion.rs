//! Tests the questions before a deletion, with a real S3 server and a pseudoterminal.

use std::{fs::File, io::Write};

use serde_json::{Value, json};

use crate::search::{close, submit};
use crate::{run, store::Store};

/// Runs `vpctl` in a terminal, in which the user types this answer.
#[track_caller]
fn answer(store: &Store, arguments: &str, answer: &str, code: i32, errors: &[&str]) -> String {
    let terminal = nix::pty::openpty(None, None).unwrap();
    let mut keyboard = File::from(terminal.master);
    writeln!(keyboard, "{answer}").unwrap();
    run(store.vpctl().args(arguments.split(' ')).stdin(terminal.slave), code, errors)
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn in_a_terminal_nothing_is_deleted_without_consent() {
    let store = &Store::start().await;
    store.ship_recipes().await;
    let live_ingest = json!({"rtmp": "rtmp://host:1935", "srt": "srt://host:8890"});
    store.objects.write_once("cluster", "web/live-ingest.json", &live_ingest).await.unwrap();
    let vpctl = |arguments: &str| run(store.vpctl().args(arguments.split(' ')), 0, &[]);
    vpctl("user add ada");
    vpctl("streams create talk --owner ada");

    let refused = &["nothing has changed"];
    for command in [
        "streams delete talk --owner ada",
        "user remove ada",
        "recipes remove a",
        "functions remove a",
    ] {
        answer(store, command, "no", 1, refused);
    }
    assert!(vpctl("streams list --owner ada").contains("talk"));

    answer(store, "streams delete talk --owner ada", "yes", 0, &["Type yes"]);
    answer(store, "user remove ada --yes", "no", 0, &[]);
    assert!(vpctl("user list").contains("removed"));
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn several_jobs_are_deleted_after_one_question() {
    let store = &Store::start().await;
    store.ship_recipes().await;
    let [first, open, last] = ["a.mp4", "b.mp4", "c.mp4"].map(|name| submit(store, name, "", &[]));
    close(store, &first, "failed").await;
    close(store, &last, "failed").await;

    let command = &format!("jobs delete -o json {first} {open} {last}");
    answer(store, command, "no", 1, &["a.mp4", "c.mp4", "nothing has changed"]);
    answer(store, &format!("{command} 0000000000"), "yes", 1, &["does not exist"]);

    let output = answer(store, command, "yes", 1, &["cancel it first"]);
    let expected = json!([{"job": first, "deleted": true}, {"job": last, "deleted": true}]);
    assert_eq!(serde_json::from_str::<Value>(&output).unwrap(), expected);
}
