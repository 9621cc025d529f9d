//! `vpctl recipes` with a real S3 server, and its schema with an independent validator.

use std::fs;
use std::path::Path;
use std::process::Command;

use futures::future::{join_all, try_join_all};
use serde_json::Value;
use vp_jobs::keys;
use vp_jobs::recipe::{self, Recipe, RecipeSource};

use crate::run;
use crate::store::{SHIPPED_RECIPES, Store};

fn build_yaml(crf: u32) -> String {
    format!("summary: Mine\noutputs:\n- {{name: a.mp4, kind: transcode, video: {{crf: {crf}}}}}\n")
}

fn build_command(store: &Store, arguments: &[&str]) -> Command {
    let mut command = store.vpctl();
    command.current_dir(&store.directory).args(arguments);
    command
}

fn build_add_command(store: &Store, file: &str, crf: u32) -> Command {
    fs::write(store.directory.path().join(file), build_yaml(crf)).unwrap();
    build_command(store, &["recipes", "add", file])
}

#[track_caller]
fn succeed(store: &Store, arguments: &[&str]) -> String {
    run(&mut build_command(store, arguments), 0, &[])
}

fn list_names(store: &Store, origin: &str) -> Vec<Value> {
    let json = succeed(store, &["-o", "json", "recipes", "list"]);
    let rows: Vec<Value> = serde_json::from_str(&json).unwrap();
    rows.iter().filter(|row| row["origin"] == origin).map(|row| row["name"].clone()).collect()
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_refused_change_stores_nothing() {
    let store = Store::start().await;
    store.ship_recipes().await;
    let before = store.objects.list("cluster", "recipes/").await.unwrap();

    run(&mut build_add_command(&store, "own.yaml", 60), 64, &["own.yaml:3: video.crf is 60"]);
    run(&mut build_add_command(&store, "My Own.yaml", 20), 64, &["rename My Own.yaml"]);
    run(&mut build_add_command(&store, "web.yaml", 20), 1, &["--replace"]);
    let shipped_file = format!("{SHIPPED_RECIPES}/web.yaml");
    run(&mut build_command(&store, &["recipes", "add", &shipped_file]), 1, &["--replace"]);
    run(&mut build_command(&store, &["recipes", "remove", "web"]), 1, &["is shipped"]);
    run(&mut build_command(&store, &["recipes", "remove", "own"]), 1, &["does not exist"]);
    assert_eq!(store.objects.list("cluster", "recipes/").await.unwrap(), before);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn an_override_survives_a_deployment_until_it_is_removed() {
    let store = Store::start().await;
    store.ship_recipes().await;
    let shipped = succeed(&store, &["recipes", "show", "web"]);

    run(build_add_command(&store, "web.yaml", 20).arg("--replace"), 0, &[]);
    store.ship_recipes().await;
    assert_eq!(succeed(&store, &["recipes", "show", "web"]), build_yaml(20));
    assert_eq!(list_names(&store, "override"), ["web"]);
    assert!(succeed(&store, &["recipes", "add", "web.yaml"]).contains("unchanged"));

    succeed(&store, &["recipes", "remove", "web"]);
    assert_eq!(succeed(&store, &["recipes", "show", "web"]), shipped);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn an_upload_keeps_a_recipe_that_is_replaced_and_removed() {
    let store = Store::start().await;
    store.ship_recipes().await;
    fs::write(store.directory.path().join("clip.mp4"), "video").unwrap();
    let submit = ["submit", "clip.mp4", "--recipe", "own"];

    run(&mut build_add_command(&store, "own.yaml", 20), 0, &[]);
    succeed(&store, &submit);
    run(build_add_command(&store, "own.yaml", 30).arg("--replace"), 0, &[]);
    assert_eq!(succeed(&store, &["recipes", "show", "own"]), build_yaml(30));
    succeed(&store, &["recipes", "remove", "own"]);
    run(&mut build_command(&store, &submit), 64, &["there are: 360p, audio"]);

    let uploads = store.objects.list("uploads", "").await.unwrap();
    assert_eq!(uploads.len(), 1);
    let submitted =
        vp_store::jobs::identify(&store.objects, "uploads", &uploads[0].key).await.unwrap();
    let key = keys::recipe(&submitted.unwrap().recipe_version.unwrap());
    let source: RecipeSource = store.objects.read("cluster", &key).await.unwrap().unwrap();
    assert_eq!(source.yaml, build_yaml(20));
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_recipe_of_another_release_can_still_be_shown() {
    let store = Store::start().await;
    store.ship_recipes().await;
    let mut source = RecipeSource::read(&Path::new(SHIPPED_RECIPES).join("web.yaml")).unwrap();
    let key = keys::recipe(&source.version());
    source.yaml += "unknown_setting: 1\n";
    let json = serde_json::to_vec(&source).unwrap();
    store.objects.put("cluster", &key, json.into(), "application/json").await.unwrap();

    assert_eq!(succeed(&store, &["recipes", "show", "web"]), source.yaml);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn concurrent_additions_are_all_kept() {
    let store = Store::start().await;
    store.ship_recipes().await;
    let names = ["a", "b", "c", "d", "e", "f"];
    let sources = names.map(|name| RecipeSource {
        name: name.to_owned(),
        yaml: build_yaml(20),
        ..RecipeSource::default()
    });

    let recipes = store.cluster();
    try_join_all(sources.iter().map(|source| recipes.add_recipe(source, false))).await.unwrap();
    assert_eq!(list_names(&store, "added"), names);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn of_two_concurrent_recipes_with_one_name_only_one_is_added() {
    let store = Store::start().await;
    store.ship_recipes().await;
    let sources = [20, 30].map(|crf| RecipeSource {
        name: "own".to_owned(),
        yaml: build_yaml(crf),
        ..RecipeSource::default()
    });

    let recipes = store.cluster();
    let results = join_all(sources.iter().map(|source| recipes.add_recipe(source, false))).await;
    assert_eq!(results.iter().flatten().count(), 1, "{results:?}");
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn damaged_recipes_and_captions_are_named_and_can_be_replaced() {
    let store = Store::start().await;
    store.ship_recipes().await;
    let damage = async |bucket: &str, key: &str, reader: &[&str]| {
        store.objects.put(bucket, key, "{".into(), "text/plain").await.unwrap();
        run(&mut build_command(&store, reader), 1, &[key]);
    };

    run(&mut build_add_command(&store, "own.yaml", 20), 0, &[]);
    let version = RecipeSource::read(&store.directory.path().join("own.yaml")).unwrap().version();
    damage("cluster", &keys::recipe(&version), &["recipes", "show", "own"]).await;
    let recipes = store.cluster();
    let error = recipes.load("own", None).await.unwrap_err();
    assert!(matches!(error, vp_store::Error::Recipe(_)), "a job would not fail: {error}");
    succeed(&store, &["recipes", "add", "own.yaml"]);
    assert!(succeed(&store, &["recipes", "delete-damaged"]).contains("not damaged"));
    assert_eq!(succeed(&store, &["recipes", "show", "own"]), build_yaml(20));

    damage("cluster", keys::RECIPE_CATALOG, &["recipes", "list"]).await;
    let error = recipes.load("web", None).await.unwrap_err();
    assert!(matches!(error, vp_store::Error::Recipe(_)), "a job would not name it: {error}");
    run(&mut build_command(&store, &["submit", "own.yaml"]), 1, &[keys::RECIPE_CATALOG]);
    let reported = store.ship_recipes().await.unwrap().to_string();
    assert!(reported.contains(keys::RECIPE_CATALOG) && reported.contains("delete-damaged"));
    assert!(succeed(&store, &["recipes", "delete-damaged"]).contains("is deleted"));
    run(&mut build_command(&store, &["recipes", "list"]), 1, &["has no recipes"]);
    assert_eq!(store.ship_recipes().await, None);
    succeed(&store, &["recipes", "show", "web"]);

    damage("results", keys::CAPTIONS, &["captions", "show"]).await;
    succeed(&store, &["captions", "off"]);
    assert!(succeed(&store, &["captions", "show"]).contains("are off"));
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn deleting_a_damaged_catalog_never_undoes_a_concurrent_repair() {
    let store = Store::start().await;
    store.ship_recipes().await;
    let recipes = store.cluster();
    let (intact, _) = store.objects.get("cluster", keys::RECIPE_CATALOG).await.unwrap();
    let write = |json| store.objects.put("cluster", keys::RECIPE_CATALOG, json, "text/plain");

    for _ in 0..20 {
        write("{".into()).await.unwrap();
        tokio::try_join!(recipes.delete_damaged_catalog(), write(intact.clone())).unwrap();
        recipes.find_current("web").await.unwrap();
    }
}

#[test]
#[ignore = "needs the emulator's Python packages: run make test"]
fn the_schema_agrees_with_the_parser() {
    const VALIDATE: &str = "import json, jsonschema, sys, yaml
validator = jsonschema.Draft202012Validator(json.loads(sys.argv[1]))
validator.check_schema(validator.schema)
print(json.dumps([validator.is_valid(yaml.safe_load(text)) for text in sys.argv[2:]]))";

    let outputs = [
        "{name: a.mp4, kind: transcode, video: {codec: av1, preset: 8, crf: 63}}",
        "{name: a.mp4, kind: transcode, video: {preset: slow}}",
        "{name: a.mp4, kind: transcode, video: {preset: slwo}}",
        "{name: a.mp4, kind: transcode, video: {preset: 8}}",
        "{name: a.mp4, kind: transcode, video: {crf: 52}}",
        "{name: a.mp4, kind: transcode, height: 9000}",
        "{name: a.mp4, kind: transcode, hieght: 360}",
        "{name: a.mp4, kind: poster}",
        "{name: a.m3u8, kind: hls, video: {crf: 26}}",
        "{name: a.m3u8, kind: hls, video: [{codec: vp9}]}",
    ];
    let mut texts = outputs.map(|output| format!("summary: s\noutputs: [{output}]")).to_vec();
    let shipped = recipe::read_directory(Path::new(SHIPPED_RECIPES)).unwrap();
    texts.extend(shipped.into_iter().map(|source| source.yaml));

    let schema = run(Command::new(env!("CARGO_BIN_EXE_vpctl")).args(["recipes", "schema"]), 0, &[]);
    let mut python = Command::new(vp_testkit::components().join("moto/bin/python"));
    let json = run(python.args(["-c", VALIDATE, &schema]).args(&texts), 0, &[]);
    let verdicts: Vec<bool> = serde_json::from_str(&json).unwrap();
    for (text, is_valid) in texts.iter().zip(verdicts) {
        assert_eq!(is_valid, Recipe::parse("x", "x.yaml", text).is_ok(), "{text}");
    }
}
