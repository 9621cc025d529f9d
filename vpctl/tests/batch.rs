//! Tests `vpctl batch` with a real S3 server. The tests write what the driver would.

use serde_json::{Value, json};
use vp_jobs::input::{BatchItem, Reference, Upload};
use vp_jobs::records::Submitted;
use vp_jobs::{JobId, keys};
use vp_store::batches::{BatchProgress, ItemPage};

use crate::{functions, run, store::Store};

pub const SOURCE: &str = "s3://archive/2019";
pub const DESTINATION: &str = "s3://site/video";
pub const NAMES: [&str; 6] = ["a b/ä+%41 #?.mp4", "b.mp4", "c.mp4", "d.mp4", "e.mp4", "f.mp4"];

pub struct Library {
    pub store: Store,
}

/// A batch that was started.
pub struct Started {
    pub id: String,
    pub names: Vec<String>,
}

impl Library {
    pub async fn create() -> Self {
        Self::create_in(Store::start().await).await
    }

    pub async fn create_in(store: Store) -> Self {
        let library = Self { store };
        library.store.ship_recipes().await;
        for bucket in ["archive", "site"] {
            library.store.objects.create_bucket(bucket).await.unwrap();
        }
        for name in NAMES {
            library.put("archive", &format!("2019/{name}"), "video").await;
        }
        library.put("archive", "2019/directory/", "").await;
        library.put("archive", "2019-private/a.mp4", "video").await;
        library
    }

    pub async fn put(&self, bucket: &str, key: &str, content: impl ToString) {
        let body = content.to_string().into();
        self.store.objects.put(bucket, key, body, "text/plain").await.unwrap();
    }

    #[track_caller]
    pub fn batch(&self, arguments: &[&str], code: i32, errors: &[&str]) -> Value {
        let mut command = self.store.vpctl();
        let output = run(command.args(["-o", "json", "batch"]).args(arguments), code, errors);
        serde_json::from_str(&output).unwrap_or_default()
    }

    pub async fn start(&self, recipe: &str) -> Started {
        let arguments = ["start", SOURCE, "--to", DESTINATION, "--recipe", recipe, "--yes"];
        let status = self.batch(&arguments, 0, &[]);
        let id = status["batch"].as_str().unwrap().to_owned();
        let page = self.store.objects.read::<ItemPage>("results", &keys::batch_items(&id, 0)).await;
        let items = page.unwrap().into_iter().flat_map(|page| page.items);
        let names: Vec<_> = items.map(|item| item.name).collect();

        assert_eq!(status["skipped"], NAMES.len() - names.len());
        assert_eq!(status["state"], if names.is_empty() { "done" } else { "running" });
        Started { id, names }
    }

    /// Every item gets a file, because one without a result may be delivered in part.
    pub async fn end(&self, batch: &Started, progress: BatchProgress) {
        for name in &batch.names {
            self.put("site", &format!("video/{name}/720p.mp4"), "result").await;
        }
        self.put("results", &keys::batch_progress(&batch.id), json!(progress)).await;
        self.store.objects.delete("results", &keys::open_batch(&batch.id)).await.unwrap();
    }

    /// Starts a batch whose items all succeed, and returns their names.
    async fn transcode(&self, recipe: &str) -> Vec<String> {
        let batch = self.start(recipe).await;
        let done = batch.names.len() as u64;
        self.end(&batch, BatchProgress { next_item: done, done, ..BatchProgress::default() }).await;
        assert_eq!(self.batch(&["show", &batch.id, "--wait"], 0, &[])["state"], "done");
        batch.names
    }
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_batch_skips_only_what_is_delivered_and_unchanged() {
    let library = Library::create().await;
    assert_eq!(library.transcode("web").await, NAMES);
    assert!(library.transcode("web").await.is_empty());

    library.put("archive", "2019/b.mp4", "another video").await;
    library.store.objects.delete_all("site", "video/c.mp4/").await.unwrap();
    assert_eq!(library.transcode("web").await, ["b.mp4", "c.mp4"]);

    // The second recipe may replace files of the first.
    assert_eq!(library.transcode("hls").await, NAMES);
    assert_eq!(library.transcode("web").await, NAMES);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_cancelled_batch_is_resumed_with_its_failures_last() {
    let library = Library::create().await;
    let batch = library.start("web").await;
    library.batch(&["start", SOURCE, "--to", "s3://site", "--yes"], 1, &["still delivers"]);
    library.batch(&["prune", "s3://site/video/b.mp4"], 1, &["still delivers"]);
    assert_eq!(library.batch(&["prune", "s3://site/other"], 0, &[])["keys"], json!([]));
    library.batch(&["cancel", &batch.id[..4]], 0, &[]);
    assert_eq!(library.batch(&["list"], 0, &[])[0]["state"], "cancelling");

    let failure = json!({"name": "b.mp4", "job": "j", "reason": "It is not a video."});
    library.put("results", &keys::batch_failure(&batch.id, "000000001"), &failure).await;
    let progress = BatchProgress {
        next_item: 4,
        done: 2,
        failed: 1,
        cancelled_items: vec![2],
        ..BatchProgress::default()
    };
    library.end(&batch, progress).await;

    let status = library.batch(&["show", &batch.id], 1, &[]);
    assert_eq!(status["state"], "cancelled");
    assert_eq!(status["failures"], json!([failure]));
    assert_eq!(library.transcode("web").await, ["c.mp4", "e.mp4", "f.mp4", "b.mp4"]);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn sidecars_hidden_and_excluded_files_are_counted_and_not_tried() {
    let library = Library::create().await;
    for name in ["._b.mp4", "@eaDir/b.mp4/preview.mp4", "b.xmp"] {
        library.put("archive", &format!("2019/{name}"), "sidecar").await;
    }
    assert_eq!(library.transcode("web").await, NAMES);

    let start = ["start", SOURCE, "--to", DESTINATION, "--yes", "--wait"];
    for (patterns, skipped, ignored) in [
        (&[][..], 6, 3),
        (&["--exclude", "a b/"][..], 5, 4),
        (&["--include", "[b-d].mp4", "--exclude", "c*"][..], 2, 7),
    ] {
        let status = library.batch(&[&start[..], patterns].concat(), 0, &[]);
        let counts = json!([status["total"], status["skipped"], status["ignored"]]);
        assert_eq!(counts, json!([0, skipped, ignored]), "{patterns:?}");
    }
    library.batch(&[&start[..], &["--include", "*.MP4"]].concat(), 0, &["selects no file"]);
    library.batch(&[&start[..], &["--include", "[a"]].concat(), 64, &["--include"]);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn every_source_is_reported_and_its_warnings_outlast_its_batch() {
    let library = Library::create().await;
    library.put("archive", "2019/z,\"z\".xmp", "sidecar").await;
    let batch = library.start("web").await;
    let job = |number| JobId::from_batch(&batch.id, number);
    let warning = json!({"code": "truncated", "message": "Half is missing."});
    let warnings = json!({"name": "b.mp4", "job": job(1), "warnings": [warning]});
    library.put("results", &keys::batch_warnings(&batch.id, "000000001"), warnings).await;
    let failure = json!({"name": "c.mp4", "job": job(2), "reason": "It is not a video."});
    library.put("results", &keys::batch_failure(&batch.id, "000000002"), failure).await;
    let progress = BatchProgress {
        next_item: 5,
        done: 2,
        warned: 1,
        failed: 1,
        cancelled_items: vec![3],
        open_items: vec![4],
        ..BatchProgress::default()
    };
    library.end(&batch, progress).await;

    let print = |command, id: &str, code| {
        run(library.store.vpctl().args(["batch", command, id]), code, &[])
    };
    let first = NAMES[0];
    let warned = format!("5,{DESTINATION}/b.mp4/,{},truncated,Half is missing.", job(1));
    let expected = [
        "source,state,bytes,destination,job,warnings,reason".to_owned(),
        format!("{SOURCE}/{first},done,5,{DESTINATION}/{first}/,{},,", job(0)),
        format!("{SOURCE}/b.mp4,done,{warned}"),
        format!("{SOURCE}/c.mp4,failed,5,,{},,It is not a video.", job(2)),
        format!("{SOURCE}/d.mp4,cancelled,5,,{},,", job(3)),
        format!("{SOURCE}/e.mp4,open,5,,{},,", job(4)),
        format!("{SOURCE}/f.mp4,waiting,5,,,,"),
        format!(r#""{SOURCE}/z,""z"".xmp",ignored,7,,,,The file is a sidecar."#),
    ];
    assert_eq!(print("report", &batch.id, 0).lines().collect::<Vec<_>>(), expected);

    let next = library.start("web").await;
    let report = print("report", &next.id, 0);
    assert!(report.contains(&format!("{SOURCE}/b.mp4,skipped,{warned}\n")), "{report}");
    for (id, code) in [(&batch.id, 1), (&next.id, 0)] {
        let status = library.batch(&["show", id], code, &[]);
        let listed = json!({
            "name": "b.mp4", "job": job(1), "code": "truncated", "message": "Half is missing."
        });
        assert_eq!(json!([status["warned"], status["warnings"]]), json!([1, [listed]]));
        let text = print("show", id, code);
        assert!(text.contains(&format!("b.mp4 (job {})\n    Half is missing.", job(1))), "{text}");
    }

    let key = keys::batch_warnings(&batch.id, "000000001");
    library.put("results", &key, "damaged").await;
    let lines = library.batch(&["report", &batch.id], 0, &[&key]);
    assert!(lines[1]["reason"].as_str().unwrap().contains("is damaged"), "{lines}");

    let key = keys::batch_omitted(&batch.id, 0);
    library.put("results", &key, "damaged").await;
    let lines = library.batch(&["report", &batch.id], 0, &[&key]);
    assert_eq!(lines.as_array().unwrap().len(), NAMES.len());
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_later_batch_repeats_no_warning_that_is_outdated_or_damaged() {
    let library = Library::create().await;
    let batch = library.start("web").await;
    let warning = json!({"code": "leftover_files", "message": "Delete old.mp4."});
    let warnings = json!({"name": "b.mp4", "job": "j", "warnings": [warning]});
    library.put("results", &keys::batch_warnings(&batch.id, "000000001"), warnings).await;
    library.put("results", &keys::batch_warnings(&batch.id, "000000002"), "damaged").await;
    let progress = BatchProgress { next_item: 6, done: 6, warned: 2, ..BatchProgress::default() };
    library.end(&batch, progress).await;

    let next = library.start("web").await;
    assert_eq!(next.names, ["c.mp4"]);
    assert_eq!(library.batch(&["show", &next.id], 0, &[])["warned"], 0);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn the_report_covers_a_hundred_thousand_sources() {
    let library = Library::create().await;
    let id = &library.start("web").await.id;
    let mut batch: Value =
        library.store.objects.read("results", &keys::batch(id)).await.unwrap().unwrap();
    batch["item_count"] = json!(100_000);
    library.put("results", &keys::batch(id), batch).await;
    for page in 0..100 {
        let build_item = |index| format!(r#"{{"name":"{page}/{index}","etag":"e","size":1}}"#);
        let items = (0..1000).map(build_item).collect::<Vec<_>>().join(",");
        library
            .put("results", &keys::batch_items(id, page), format!(r#"{{"items":[{items}]}}"#))
            .await;
    }

    let report = run(library.store.vpctl().args(["batch", "report", id]), 0, &[]);
    assert_eq!(report.lines().count(), 1 + 100_000);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_batch_with_a_wrong_location_does_not_start() {
    let library = Library::create().await;
    for (source, destination, code, error) in [
        (SOURCE, "s3://archive/2019/out", 64, "overlap"),
        (SOURCE, "s3://archive", 64, "overlap"),
        (SOURCE, "s3://uploads/ada", 64, "belongs to the cluster"),
        ("s3://cluster", DESTINATION, 64, "belongs to the cluster"),
        (SOURCE, "s3://missing", 1, "does not exist"),
        ("s3://archive/2020", DESTINATION, 1, "nothing under"),
    ] {
        library.batch(&["start", source, "--to", destination, "--yes"], code, &[error]);
    }
    assert_eq!(library.batch(&["list"], 0, &[]), json!([]));
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn the_job_of_an_item_names_its_batch_and_is_deleted_without_its_source() {
    let library = Library::create().await;
    let key = "2019/b.mp4";
    let head = library.store.objects.head("archive", key).await.unwrap();
    let item = BatchItem {
        batch: "0123abcd".into(),
        number: 0,
        name: "b.mp4".into(),
        source: Upload { bucket: "archive".into(), key: key.into(), etag: head.etag, size: 5 },
        destination: DESTINATION.parse().unwrap(),
        subtitles: Vec::new(),
        following: 0,
        is_sample: false,
    };
    let reference = Reference { item, recipe: "web".into(), recipe_version: "v".into() };
    let submitted = Submitted::from_reference(reference);
    let job = &submitted.job;
    assert_eq!(submitted.markers(), [keys::open(job)], "it counts against no quota");

    let mut closed = json!({"job": job, "state": "failed", "generation": 1, "closed_unix_ms": 2});
    library.put("results", &keys::submitted(job), json!(submitted)).await;
    library.put("results", &keys::closed(job), &closed).await;
    let run_on_job = |command, code, errors: &[&str]| {
        run(library.store.vpctl().args(["jobs", command, job.as_str()]), code, errors)
    };
    run_on_job("retry", 1, &["batch 0123abcd"]);
    run_on_job("fetch", 1, &["start batch 0123abcd again"]);

    closed["state"] = json!("done");
    closed["tracks"] = json!([
        {"index": 1, "description": "audio", "usage": "left_out", "explanation": "it is empty"}
    ]);
    library.put("results", &keys::closed(job), &closed).await;
    run_on_job("fetch", 1, &["s3://site/video/b.mp4/"]);
    let details = run_on_job("show", 0, &[]);
    let track = "1 (audio): left out, because it is empty";
    for expected in ["0123abcd", "s3://archive/2019/b.mp4", "s3://site/video/b.mp4/", track] {
        assert!(details.contains(expected), "{details}");
    }

    run_on_job("delete", 0, &[]);
    library.store.objects.head("archive", key).await.unwrap();
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_batch_stays_within_the_prefixes_of_the_configuration() {
    let library = Library::create().await;
    let access = json!({
        "sources": [{"bucket": "archive", "prefix": "2019/"}],
        "destinations": [{"bucket": "site", "prefix": "video/"}],
    });
    library.put("cluster", keys::BATCH_ACCESS, access).await;

    for (source, destination, setting) in [
        ("s3://archive/2019-private", DESTINATION, "batch_sources"),
        (SOURCE, "s3://site", "batch_destinations"),
    ] {
        library.batch(&["start", source, "--to", destination, "--yes"], 1, &[setting]);
    }
    assert_eq!(library.start("web").await.names, NAMES);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_video_does_not_replace_the_results_of_another_with_the_same_name() {
    let library = Library::create().await;
    library.transcode("web").await;
    library.put("archive", "2020/b.mp4", "another video").await;
    library.put("archive", "2020/c.mp4", "video").await;

    let start = ["start", "s3://archive/2020", "--to", DESTINATION, "--yes"];
    library.batch(&start, 1, &["s3://site/video/b.mp4/ holds the results of another video"]);
    library.store.objects.delete_all("site", "video/b.mp4/").await.unwrap();
    assert_eq!(library.batch(&start, 0, &[])["total"], 1);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_source_without_an_etag_is_never_skipped() {
    let library = Library::create().await;
    let path = library.store.directory.path().join("s3/archive/2019/b.mp4");
    std::fs::remove_file(&path).unwrap();
    std::fs::write(&path, "video").unwrap();
    library.transcode("web").await;

    std::fs::write(&path, "other").unwrap();
    assert_eq!(library.transcode("web").await, ["b.mp4"]);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn failed_videos_are_retried_in_turns() {
    let library = Library::create().await;
    // The second batch stops after its first two items.
    for failed in [6, 2] {
        let batch = library.start("web").await;
        for number in 0..failed {
            library.put("results", &keys::batch_failure(&batch.id, &number.to_string()), "").await;
        }
        let progress = BatchProgress { next_item: failed, failed, ..BatchProgress::default() };
        library.end(&batch, progress).await;
    }
    assert_eq!(library.start("web").await.names, [&NAMES[2..], &NAMES[..2]].concat());
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn damaged_records_of_an_earlier_batch_are_not_trusted() {
    let library = Library::create().await;
    let batch = library.start("web").await;
    let start = ["start", SOURCE, "--to", DESTINATION, "--yes"];
    let advice = format!("vpctl batch delete {}", batch.id);

    // The record of the failure is missing.
    let progress = BatchProgress { next_item: 1, failed: 1, ..BatchProgress::default() };
    library.end(&batch, progress).await;
    library.batch(&start, 1, &[&advice]);

    library.put("results", &keys::batch_progress(&batch.id), "damaged").await;
    library.batch(&start, 1, &[&advice]);

    library.batch(&["delete", &batch.id], 0, &[]);
    assert_eq!(library.store.objects.list("results", "batch").await.unwrap(), []);
    assert_eq!(library.start("web").await.names, NAMES);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_damaged_record_hides_no_other_batch_or_failure() {
    let library = Library::create().await;
    library.transcode("web").await;
    let id = &library.start("hls").await.id;

    let failure = json!({"name": "b.mp4", "job": "j", "reason": "It is not a video."});
    library.put("results", &keys::batch_failure(id, "0"), "damaged").await;
    library.put("results", &keys::batch_failure(id, "1"), &failure).await;
    let status = library.batch(&["show", id], 0, &[&keys::batch_failure(id, "0")]);
    assert_eq!(status["failures"], json!([failure]));

    library.put("results", &keys::batch_progress(id), "damaged").await;
    let list = || library.batch(&["list"], 0, &[&keys::batch_progress(id)]);
    assert_eq!(list()[0]["state"], "running");

    library.store.objects.delete("results", &keys::open_batch(id)).await.unwrap();
    assert_eq!(list()[0]["recipe"], "web");
    for command in ["show", "cancel"] {
        library.batch(&[command, id], 1, &["vpctl batch delete"]);
    }
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_batch_with_captions_starts_only_while_they_are_on() {
    let library = Library::create().await;
    let start = ["start", SOURCE, "--to", DESTINATION, "--recipe", "captions", "--yes"];
    library.batch(&start, 1, &["vpctl captions on"]);
    library.put("results", keys::CAPTIONS, "{}").await;
    library.batch(&start, 0, &[]);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn at_most_one_of_two_simultaneous_batches_runs() {
    let library = Library::create().await;
    let start = ["batch", "start", SOURCE, "--to", DESTINATION, "--yes"];
    let spawn = |_| library.store.vpctl().args(start).spawn().unwrap();
    for mut child in [1, 2].map(spawn) {
        child.wait().unwrap();
    }

    let batches = library.batch(&["list"], 0, &[]);
    let running = batches.as_array().unwrap().iter().filter(|batch| batch["state"] == "running");
    assert!(running.count() <= 1, "{batches}");
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_damaged_batch_holds_up_others_only_while_it_runs() {
    let library = Library::create().await;
    let batch = library.start("web").await;
    let key = keys::batch(&batch.id);
    library.put("results", &key, "damaged").await;

    let start = ["start", SOURCE, "--to", DESTINATION, "--yes"];
    library.batch(&start, 1, &["still runs", &key]);
    library.batch(&["delete", &batch.id], 1, &["vpctl batch cancel"]);
    library.batch(&["cancel", &batch.id], 0, &[&key]);
    library.store.objects.head("results", &keys::batch_cancel(&batch.id)).await.unwrap();
    library.end(&batch, BatchProgress::default()).await;
    let started = library.batch(&start, 0, &[&key]);
    assert_eq!(library.batch(&["list"], 0, &[&key])[0]["batch"], started["batch"]);

    library.batch(&["delete", &batch.id[..8]], 0, &[]);
    library.batch(&["show", &batch.id], 1, &["does not exist"]);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn no_batch_delivers_to_the_source_of_another() {
    let library = Library::create().await;
    let batch = library.start("web").await;
    let from_results = ["start", DESTINATION, "--to", "s3://site/small", "--yes"];
    library.batch(&from_results, 1, &["still delivers"]);
    library.end(&batch, BatchProgress::default()).await;
    library.batch(&from_results, 0, &[]);

    let to_sources = ["start", "s3://archive/2019-private", "--to", SOURCE, "--yes"];
    library.batch(&to_sources, 1, &["could replace the sources", &batch.id]);
}

#[tokio::test]
#[ignore = "needs the S3 server and NumPy: run make test"]
async fn a_batch_runs_again_only_if_its_function_has_changed() {
    let library = Library::create().await;
    functions::set_function(&library.store, functions::ROWS);
    functions::add_recipe(&library.store);
    assert_eq!(library.transcode("own").await, NAMES);

    functions::set_function(&library.store, functions::ROWS);
    assert!(library.transcode("own").await.is_empty());
    functions::set_function(&library.store, functions::EDITED_ROWS);
    assert_eq!(library.transcode("own").await, NAMES);
}
