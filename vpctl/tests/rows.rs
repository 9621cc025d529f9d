//! Tests `vpctl jobs rows` with a real S3 server.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::process::Command;
use std::time::Duration;

use flate2::read::GzDecoder;
use serde_json::json;
use vp_jobs::plan::{PlannedBroadcast, PlannedInput, PlannedUpload};
use vp_jobs::{JobId, Plan, Recipe, input::Upload, keys};
use vp_media::model::{limits::Limits, task::JobSpec};
use vp_testkit::wait_until;

use crate::{run, store::Store};

const NAME: &str = "a.jsonl";
const ROWS: &str = "{name: a.jsonl, kind: rows, function: own}";
const DEADLINE: Duration = Duration::from_secs(60);

/// The records of one job, as the pipeline writes them.
struct Job {
    store: Store,
    id: JobId,
}

impl Job {
    async fn from_upload(outputs: &[&str]) -> Self {
        let object =
            Upload { bucket: "uploads".into(), key: "a".into(), etag: "e".into(), size: 8 };
        let upload = PlannedUpload { object, block_bytes: 8, block_sha256: Vec::new() };
        Self::open(PlannedInput::Upload(upload), outputs).await
    }

    async fn from_broadcast() -> Self {
        let broadcast = PlannedBroadcast {
            stream: "0123456789ab".into(),
            renditions: 1,
            rows_lookahead_s: Some(0.0),
            ..PlannedBroadcast::default()
        };
        Self::open(PlannedInput::Broadcast(broadcast), &[ROWS]).await
    }

    async fn open(input: PlannedInput, outputs: &[&str]) -> Self {
        let id = JobId::from_upload("uploads", "a", "e", "own");
        let yaml = format!("{{summary: Own, outputs: [{}]}}", outputs.join(", "));
        let recipe = Recipe::parse("own", "own.yaml", &yaml).unwrap();
        let plan = Plan {
            job: id.clone(),
            owner: "ada".into(),
            input,
            batch: None,
            is_import: false,
            destination: None,
            sample_factor: None,
            outputs: recipe.outputs.iter().map(Into::into).collect(),
            duration_s: None,
            planning: None,
            joined: None,
            has_subtitle_files: false,
            media_of: None,
            spec: JobSpec { recipe, limits: Limits::default(), source: None },
        };

        let job = Self { store: Store::start().await, id };
        job.put(&keys::plan(&job.id), &json!(plan).to_string()).await;
        job.put(&keys::open(&job.id), "").await;
        job
    }

    async fn put(&self, key: &str, content: &str) {
        let body = content.to_owned().into();
        self.store.objects.put("results", key, body, "text/plain").await.unwrap();
    }

    async fn put_segment(&self, number: u64, rows: &str) {
        self.put(&keys::live_rows(&self.id, NAME, &number.to_string()), rows).await;
    }

    /// Publishes these rows as the output [`NAME`], and closes the job in this state.
    async fn close(&self, state: &str, rows: &str) {
        let key = keys::output(&self.id, NAME);
        self.put(&key, rows).await;

        let output = json!({
            "name": NAME, "key": key, "bytes": rows.len(), "sha256": "", "content_type": ""
        });
        let result = json!({
            "job": self.id, "state": state, "generation": 1, "outputs": [output],
            "closed_unix_ms": 2
        });
        self.put(&keys::closed(&self.id), &result.to_string()).await;
        self.store.objects.delete("results", &keys::open(&self.id)).await.unwrap();
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.store.vpctl();
        command.args(["jobs", "rows", self.id.as_str()]).args(arguments);
        command
    }

    #[track_caller]
    fn print(&self, arguments: &[&str], code: i32, errors: &[&str]) -> String {
        run(&mut self.command(arguments), code, errors)
    }
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_finished_file_is_printed_from_any_byte_on() {
    let job = Job::from_upload(&[ROWS]).await;
    assert_eq!(job.print(&[], 0, &["--follow"]), "");

    let rows = "{\"label\": \"café\"}\n{\"label\": \"\u{9b}\"}\n";
    job.close("done", rows).await;
    assert_eq!(job.print(&[], 0, &[]), rows);
    assert_eq!(job.print(&[NAME, "--follow"], 0, &[]), rows);
    for cursor in [3, 19, rows.len()] {
        assert_eq!(job.print(&["--after", &cursor.to_string()], 0, &[]), rows[cursor..]);
    }
    job.print(&["--after", "99"], 64, &[&format!("only {} bytes", rows.len())]);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn live_rows_are_printed_up_to_the_first_missing_segment() {
    let job = Job::from_broadcast().await;
    for (number, rows) in [(0, "zero\n"), (1, ""), (2, "two\n"), (4, "four\n")] {
        job.put_segment(number, rows).await;
    }

    let available = "zero\ntwo\n";
    for cursor in [0, 2, 5, 7, available.len()] {
        let printed = job.print(&["--after", &cursor.to_string()], 0, &["has not ended"]);
        assert_eq!(printed, available[cursor..]);
    }
    assert_eq!(job.print(&["--after", "11"], 0, &[]), "");

    job.put_segment(3, "three\n").await;
    assert_eq!(job.print(&["--after", "11"], 0, &[]), "ree\nfour\n");
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_follower_continues_in_the_final_file() {
    let job = Job::from_broadcast().await;
    let path = job.store.directory.path().join("followed");
    let mut command = tokio::process::Command::from(job.command(&["--follow"]));
    command.stdout(File::create(&path).unwrap()).kill_on_drop(true);
    let mut follower = command.spawn().unwrap();

    for (number, rows, expected) in [(0, "zero\n", "zero\n"), (1, "one\n", "zero\none\n")] {
        job.put_segment(number, rows).await;
        let has_rows = async || (fs::read_to_string(&path).unwrap() == expected).then_some(());
        wait_until("the follower has the segment", DEADLINE, has_rows).await;
    }

    let rows = "zero\none\ntwo\n";
    job.close("done", rows).await;
    let status = tokio::time::timeout(DEADLINE, follower.wait()).await.unwrap().unwrap();
    assert!(status.success());
    assert_eq!(fs::read_to_string(&path).unwrap(), rows);

    job.put_segment(2, "a late attempt\n").await;
    assert_eq!(job.print(&[], 0, &[]), rows);
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_job_without_the_wanted_rows_says_why() {
    let job = Job::from_upload(&["{name: a.mp4, kind: transcode}"]).await;
    job.print(&["--follow"], 1, &["makes no rows", "recipe"]);

    let job = Job::from_upload(&[ROWS, &ROWS.replace(NAME, "b.jsonl")]).await;
    job.print(&[], 64, &["a.jsonl, b.jsonl"]);
    job.print(&["c.jsonl"], 64, &["a.jsonl, b.jsonl"]);

    job.close("cancelled", "zero\n").await;
    assert_eq!(job.print(&[NAME, "--follow"], 1, &["without its rows", "vpctl jobs show"]), "");
}

/// These are the real records of a broadcast from before archives, of an upload with subtitles,
/// and of a failed one whose colour matrix has no name any more.
#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn finished_jobs_of_an_earlier_format_are_intact_and_have_their_rows() {
    let archive = include_bytes!("jobs-of-95587962.tar.gz").as_slice();
    let mut objects = BTreeMap::new();
    for entry in tar::Archive::new(GzDecoder::new(archive)).entries().unwrap() {
        let entry = entry.unwrap();
        let key = entry.path().unwrap().display().to_string();
        objects.insert(key, io::read_to_string(entry).unwrap());
    }

    let store = Store::start().await;
    for (key, text) in &objects {
        store.objects.put("results", key, text.clone().into(), "text/plain").await.unwrap();
    }

    let listing = store.vpctl().args(["jobs", "list"]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&listing.stderr), "");
    assert_eq!(String::from_utf8_lossy(&listing.stdout).matches(" root ").count(), 3);

    let (key, rows) = objects.iter().find(|(key, _)| key.ends_with("/brightness.jsonl")).unwrap();
    let job = key.split('/').nth(1).unwrap();
    assert_eq!(&run(store.vpctl().args(["jobs", "rows", job]), 0, &[]), rows);
}
