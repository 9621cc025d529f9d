//! Tests `vpctl streams` with a real S3 server.

use serde_json::{Value, json};

use crate::functions::{ROWS, add_recipe, set_function};
use crate::{run, store::Store};

#[tokio::test]
#[ignore = "needs the S3 server and NumPy: run make test"]
async fn a_stream_is_created_only_with_a_recipe_that_can_run_live() {
    let store = &Store::start().await;
    store.ship_recipes().await;
    set_function(store, ROWS);
    add_recipe(store);
    run(store.vpctl().args(["user", "add", "ada"]), 0, &[]);
    let live_ingest = json!({"rtmp": "rtmp://host:1935", "srt": "srt://host:8890"});
    store.objects.write_once("cluster", "web/live-ingest.json", &live_ingest).await.unwrap();
    let streams = |arguments: &[&str], code, errors: &[&str]| {
        run(store.vpctl().args(["streams", "--owner", "ada"]).args(arguments), code, errors)
    };

    streams(&["create", "door", "--recipe", "hls-av1"], 64, &["cannot run live", "has AV1"]);
    streams(&["create", "door", "--recipe", "nothing"], 64, &["no recipe \"nothing\"", "own"]);
    let url = streams(&["create", "door", "--recipe", "own"], 0, &[]);
    assert!(url.starts_with("rtmp://host:1935/ada/"), "{url}");

    streams(&["replace-key", "door"], 0, &[]);
    let listed: Vec<Value> =
        serde_json::from_str(&streams(&["list", "-o", "json"], 0, &[])).unwrap();
    assert_eq!(listed.len(), 1, "a refused stream was stored: {listed:?}");
    assert_eq!(listed[0]["recipe"], "own");
    assert!(streams(&["list"], 0, &[]).contains("RECIPE"));

    let record_key = format!("web/streams/ada/{}", listed[0]["id"].as_str().unwrap());
    let read =
        async |key: &str| store.objects.read::<Value>("cluster", key).await.unwrap().unwrap();
    let before = read(&record_key).await;
    streams(&["set", "door", "--recipe", "hls-av1"], 64, &["has AV1"]);
    let changes = ["set", "door", "--keep", "7d", "--default-recipe", "--yes"];
    streams(&changes, 0, &["holds 2.1 days", "--quota-gb"]);

    let after = read(&record_key).await;
    assert_eq!((&after["key_sha256"], &after["recipe"]), (&before["key_sha256"], &Value::Null));
    let retention = read(&record_key.replace("streams", "retentions")).await;
    assert_eq!(retention, json!({"keep_s": 7 * 86_400}));
}
