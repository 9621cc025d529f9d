//! Tests what `vpctl` says about the items of a batch, and how many it takes.

use serde_json::{Value, json};
use vp_jobs::input::{BatchItem, Reference, Upload};
use vp_jobs::records::Submitted;
use vp_jobs::{JobId, keys};
use vp_store::batches::{BatchProgress, Draft, Filter};

use crate::batch::{DESTINATION, Library, NAMES, SOURCE, Started};
use crate::run;

/// Writes the record with which the job of an item begins, and a result with this state.
async fn add_job(library: &Library, batch: &Started, number: u64, state: Option<&str>) -> JobId {
    let name = batch.names[number as usize].clone();
    let item = BatchItem {
        batch: batch.id.clone(),
        number,
        source: Upload { bucket: "archive".into(), key: name.clone(), etag: "e".into(), size: 5 },
        name,
        destination: DESTINATION.parse().unwrap(),
        subtitles: Vec::new(),
        following: 0,
        is_sample: false,
    };
    let reference = Reference { item, recipe: "web".into(), recipe_version: "v".into() };
    let submitted = Submitted::from_reference(reference);
    let job = submitted.job.clone();
    library.put("results", &keys::submitted(&job), json!(submitted)).await;

    if let Some(state) = state {
        let result = json!({"job": job, "state": state, "generation": 1, "closed_unix_ms": 2});
        let key = if state == "processing" { keys::result(&job) } else { keys::closed(&job) };
        library.put("results", &key, result).await;
    }
    job
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_file_that_turns_out_to_be_no_video_is_ignored_until_it_changes() {
    let library = Library::create().await;
    library.put("archive", "2019/z.insp", "a photo").await;
    let start = ["start", SOURCE, "--to", DESTINATION, "--yes"];
    let id = library.batch(&start, 0, &[])["batch"].as_str().unwrap().to_owned();

    let reason = "The file is a picture, not a video.";
    let record = json!({"name": "z.insp", "job": "j", "reason": reason});
    library.put("results", &keys::batch_ignored(&id, "000000006"), record).await;
    let progress =
        BatchProgress { next_item: 7, done: 6, ignored: 1, ignored_bytes: 7, ..Default::default() };
    library.end(&Started { id: id.clone(), names: NAMES.map(Into::into).into() }, progress).await;

    let count = |status: &Value| {
        json!([status["total"], status["failed"], status["ignored"], status["bytes"]])
    };
    assert_eq!(count(&library.batch(&["show", &id], 0, &[])), json!([6, 0, 1, 30]));
    let next = library.batch(&start, 0, &[]);
    assert_eq!(count(&next), json!([0, 0, 1, 0]));
    for id in [&id, next["batch"].as_str().unwrap()] {
        let line = &library.batch(&["report", id], 0, &[])[6];
        let facts = json!([line["state"], line["reason"], line["destination"]]);
        assert_eq!(facts, json!(["ignored", reason, null]));
    }

    library.put("archive", "2019/z.insp", "a video").await;
    assert_eq!(count(&library.batch(&start, 0, &[])), json!([1, 0, 0, 7]));
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn the_jobs_of_a_batch_are_listed_by_state_and_name() {
    let library = Library::create().await;
    let batch = library.start("web").await;
    for (number, state) in (0..).zip(["done", "failed", "failed", "failed", "processing"]) {
        add_job(&library, &batch, number, Some(state)).await;
    }
    library.put("results", &keys::batch_failure(&batch.id, "1"), "").await;
    library.put("results", &keys::batch_failure(&batch.id, "2"), "").await;
    library.put("results", &keys::batch_ignored(&batch.id, "3"), "").await;
    let progress = BatchProgress {
        next_item: 5,
        done: 1,
        failed: 2,
        ignored: 1,
        open_items: vec![4],
        ..BatchProgress::default()
    };
    library.end(&batch, progress).await;

    let list = |options: &str, code, notes: &[&str]| {
        let mut command = library.store.vpctl();
        run(command.args(["jobs", "list", "-o", "json"]).args(options.split(' ')), code, notes)
    };
    for (options, expected) in [
        ("--state failed", vec!["c.mp4", "b.mp4"]),
        ("--state failed -n 1", vec!["c.mp4"]),
        ("--state failed --name B.", vec!["b.mp4"]),
        ("--state open", vec!["e.mp4"]),
        ("-n 9", vec!["e.mp4", "c.mp4", "b.mp4", NAMES[0]]),
    ] {
        let output = list(&format!("--batch {} {options}", &batch.id[..6]), 0, &[]);
        let jobs: Vec<Value> = serde_json::from_str(&output).unwrap();
        let names: Vec<_> = jobs.iter().map(|job| &job["file"]).collect();
        assert_eq!(json!(names), json!(expected), "{options}");
    }
    list("--state failed", 0, &[&format!("--batch {}", batch.id)]);
    list("--batch 0123456789abcdef", 1, &["does not exist"]);
    list(&format!("--batch {} --since 1h", batch.id), 64, &["--since"]);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_batch_that_does_not_advance_says_what_it_waits_for() {
    let library = Library::create().await;
    let batch = library.start("web").await;
    let key = keys::batch(&batch.id);
    let mut record: Value = library.store.objects.read("results", &key).await.unwrap().unwrap();
    record["started_unix_ms"] = json!(1);
    library.put("results", &key, record).await;

    let expect_reason = |expected: &str| {
        let status = library.batch(&["show", &batch.id], 0, &[]);
        assert!(status["reason"].as_str().unwrap().contains(expected), "{status}");
    };
    expect_reason("the driver");

    let mut progress = BatchProgress { next_item: 2, done: 1, ..BatchProgress::default() };
    progress.open_items.push(1);
    library.put("results", &keys::batch_progress(&batch.id), json!(progress)).await;
    add_job(&library, &batch, 1, None).await;
    expect_reason("`ingest` to probe b.mp4");
    let job = add_job(&library, &batch, 1, Some("processing")).await;
    expect_reason("the workers to finish b.mp4");

    let stall = "The workers are busy with other jobs.";
    progress.stall = Some(stall.to_owned());
    progress.updated_unix_ms = vp_common::clock::unix_ms();
    library.put("results", &keys::batch_progress(&batch.id), json!(progress)).await;
    expect_reason(stall);
    let details = run(library.store.vpctl().args(["jobs", "show", job.as_str()]), 0, &[]);
    assert!(details.contains(stall), "{details}");
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_source_with_too_many_objects_is_refused() {
    let library = Library::create().await;
    let store = vp_store::Store {
        objects: library.store.objects.clone(),
        uploads: "uploads".into(),
        results: "results".into(),
        cluster: Some("cluster".into()),
    };
    let [source, destination] = [SOURCE, DESTINATION].map(|url| url.parse().unwrap());
    let mut draft = Draft::prepare(&store, &source, &destination, "web", |_| {}).await.unwrap();

    // The source also has the marker of a directory.
    draft.max_objects = NAMES.len() + 1;
    draft.select_items(&store, &Filter::default()).await.unwrap();
    draft.max_objects -= 1;
    let error = draft.select_items(&store, &Filter::default()).await.unwrap_err();
    assert!(error.to_string().contains("more than 6 objects"), "{error}");
}
