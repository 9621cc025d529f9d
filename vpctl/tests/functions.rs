//! `vpctl functions` with a real S3 server.

use std::fs;

use serde_json::{Value, json};
use vp_jobs::keys;
use vp_jobs::recipe::RecipeSource;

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
    assert_eq!(archives.len(), 3, "both versions share their packages");
}
