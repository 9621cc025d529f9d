//! `vpctl functions` with a real S3 server.

use std::fs;

use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};
use vp_jobs::keys;
use vp_jobs::recipe::{Function, RecipeSource};
use vp_media::model::function::Interface;
use vp_transcode::archives::PYTHON_VERSION;

use crate::cluster::serve_healthy;
use crate::run;
use crate::store::Store;

pub const ROWS: &str = "def rows(frame): yield {'edition': 1}";
pub const EDITED_ROWS: &str = "def rows(frame): yield {'edition': 2}";
const RECIPE: &str = "summary: Mine\noutputs: [{name: a.jsonl, kind: rows, function: count}]";

#[track_caller]
fn call(store: &Store, arguments: &[&str], code: i32, errors: &[&str]) -> Value {
    let mut command = store.vpctl();
    command.current_dir(&store.directory).args(["-o", "json"]).args(arguments);
    serde_json::from_str(&run(&mut command, code, errors)).unwrap_or_default()
}

/// Writes the function `count`, and the recipe `own` that names it.
fn write_files(store: &Store, code: &str) {
    let directory = store.directory.path();
    fs::create_dir_all(directory.join("count")).unwrap();
    fs::write(directory.join("count/function.py"), code).unwrap();
    fs::write(directory.join("own.yaml"), RECIPE).unwrap();
}

pub fn set_function(store: &Store, code: &str) -> Value {
    write_files(store, code);
    call(store, &["functions", "add", "count", "--replace"], 0, &[])
}

pub fn add_recipe(store: &Store) -> Value {
    call(store, &["recipes", "add", "own.yaml"], 0, &[])
}

#[tokio::test]
#[ignore = "needs the S3 server and NumPy: run make test"]
async fn no_change_leaves_a_recipe_without_its_function() {
    let store = &Store::start().await;
    store.ship_recipes().await;
    write_files(store, ROWS);
    call(store, &["recipes", "add", "own.yaml"], 64, &["count", "vpctl functions add"]);
    call(store, &["functions", "add", "count", "--name", "../a"], 64, &["--name"]);

    set_function(store, ROWS);
    add_recipe(store);
    let listed = call(store, &["functions", "list"], 0, &[]);
    assert_eq!(listed[0]["recipes"], json!(["own"]));

    write_files(store, "def transform(frame): return frame.pixels");
    call(store, &["functions", "add", "count"], 1, &["--replace"]);
    call(store, &["functions", "add", "count", "--replace"], 1, &["recipe own", "rows"]);
    call(store, &["functions", "remove", "count"], 1, &["recipes", "own"]);
    store.ship_recipes().await;
    assert_eq!(call(store, &["functions", "list"], 0, &[]), listed);

    call(store, &["recipes", "remove", "own"], 0, &[]);
    call(store, &["functions", "remove", "count"], 0, &[]);
    assert_eq!(call(store, &["functions", "list"], 0, &[]), json!([]));
}

#[tokio::test]
#[ignore = "needs the S3 server and NumPy: run make test"]
async fn an_edit_makes_a_new_version_of_the_recipe_and_leaves_the_old_one_to_its_jobs() {
    let store = &Store::start().await;
    store.ship_recipes().await;
    set_function(store, ROWS);
    let old_recipe = add_recipe(store);
    assert_eq!(set_function(store, ROWS)["outcome"], "unchanged");
    assert_eq!(set_function(store, EDITED_ROWS)["outcome"], "replaced");
    let new_recipe = add_recipe(store);
    assert_eq!(new_recipe["outcome"], "unchanged");

    for (recipe, code) in [(old_recipe, ROWS), (new_recipe, EDITED_ROWS)] {
        let key = keys::recipe(recipe["version"].as_str().unwrap());
        let source: RecipeSource = store.objects.read("cluster", &key).await.unwrap().unwrap();
        let key = keys::function_archive(&source.parse().unwrap().functions["count"].code_sha256);
        let (archive, _) = store.objects.get("results", &key).await.unwrap();
        assert!(String::from_utf8_lossy(&archive).contains(code));
    }
    let archives = store.objects.list("results", &keys::function_archive("")).await.unwrap();
    assert_eq!(archives.len(), 4, "both versions share their packages, and the note on those");
}

/// Stores packages as earlier releases did, without a note of their version.
async fn put_packages(store: &Store, key: &str, python: &str) {
    let tag = python.replace('.', "");
    let module = format!("./numpy/_core/_simd.cpython-{tag}-x86_64-linux-gnu.so");
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::none()));
    // The first file takes several requests.
    for (path, bytes) in [("./cv2/cv2.abi3.so", 5 << 20), (&module, 0)] {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes as u64);
        archive.append_data(&mut header, path, vec![0; bytes].as_slice()).unwrap();
    }
    let body = archive.into_inner().unwrap().finish().unwrap();
    store.objects.put("results", key, body.into(), "application/gzip").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the S3 server and NumPy: run make test"]
async fn packages_for_another_python_are_named_and_refused_until_they_are_added_again() {
    let store = &Store::start().await;
    store.ship_recipes().await;
    let [old, current] = ["1", "2"].map(|digit| digit.repeat(64));
    put_packages(store, &keys::function_archive(&old), "3.11").await;
    put_packages(store, &keys::function_archive(&current), PYTHON_VERSION).await;
    put_packages(store, &keys::speech_archive(&old), "3.13").await;

    let mut catalog = store.cluster().read_catalog().await.unwrap();
    for (name, packages_sha256) in [("count", old.clone()), ("fine", current)] {
        let interface = Interface { has_rows: true, ..Interface::default() };
        let function = Function { code_sha256: String::new(), packages_sha256, interface };
        catalog.set_function(name, &function);
    }
    let captions =
        json!({"model": "my model", "model_sha256": "", "model_bytes": 1, "runtime_sha256": old});
    for (bucket, key, record) in
        [("cluster", keys::RECIPE_CATALOG, json!(catalog)), ("results", keys::CAPTIONS, captions)]
    {
        store.objects.put(bucket, key, record.to_string().into(), "text/plain").await.unwrap();
    }
    write_files(store, ROWS);
    add_recipe(store);

    let flags = serve_healthy();
    let status = |format| run(store.vpctl().args(&flags).args(["status", "-o", format]), 0, &[]);
    let list_outdated =
        || serde_json::from_str::<Value>(&status("json")).unwrap()["outdated_packages"].take();
    let command = "vpctl functions add DIR --name count --replace";
    let speech = json!({
        "function": null, "python": "3.13", "command": "vpctl captions on --model 'my model'"
    });
    let both = json!([{"function": "count", "python": "3.11", "command": command}, speech]);
    assert_eq!(list_outdated(), both);

    // No later command can have read the archive again.
    store.objects.delete("results", &keys::function_archive(&old)).await.unwrap();
    assert!(status("wide").contains("functions add DIR --name count --replace`"));
    let listed = call(store, &["functions", "list"], 0, &[]);
    assert_eq!([&listed[0]["is_outdated"], &listed[1]["is_outdated"]], [true, false]);

    store.objects.create_bucket("site").await.unwrap();
    let submit = ["submit", "own.yaml", "--recipe", "own"];
    let stream = ["streams", "create", "door", "--recipe", "own"];
    let batch = ["batch", "start", "s3://archive/a/", "--to", "s3://site/b/", "--recipe", "own"];
    for arguments in [&submit[..], &stream, &batch] {
        call(store, arguments, 1, &["count was packed for Python 3.11", command]);
    }
    call(store, &["submit", "own.yaml", "--recipe", "captions"], 1, &["vpctl captions on"]);

    let repair = command.replace("DIR", "count");
    call(store, &Vec::from_iter(repair.split(' ').skip(1)), 0, &[]);
    assert_eq!(list_outdated(), json!([speech]));
    let recipe = store.cluster().load("own", None).await.unwrap();
    assert_ne!(recipe.functions["count"].packages_sha256, old);
    call(store, &submit, 0, &[]);
}
