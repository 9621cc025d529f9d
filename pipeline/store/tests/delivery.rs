//! Runs the jobs of a batch with ffmpeg and a real S3 server, and checks what they deliver.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::{Notify, RwLock};
use vp_aws::s3::ObjectStore;
use vp_aws::{Endpoints, Session};
use vp_jobs::input::{BatchItem, Import, JobInput, Reference, Upload};
use vp_jobs::location::Location;
use vp_jobs::records::{Output, Submitted};
use vp_jobs::tasks::{Outcome, Request, Task, TaskState};
use vp_jobs::{Plan, Recipe, keys, recipe};
use vp_media::model::warning::WarningCode;
use vp_media::package::references::strip_hash;
use vp_testkit::program::Program;
use vp_testkit::s3::{self, KEY};
use vp_transcode::ffprobe::LocalFfprobe;
use vp_transcode::planning::Settings;
use vp_transcode::store::{Delivery, Destinations};
use vp_transcode::{Failure, Transcoder};

#[path = "delivery/replacing.rs"]
mod replacing;

const NAME: &str = "a b/ä+%41 #?.mkv";
const SOURCE_GONE: &str = "deleted or replaced";

async fn connect(address: SocketAddr) -> ObjectStore {
    let endpoints = Endpoints {
        s3_endpoint_url: Some(format!("http://{address}")),
        credentials: Some((KEY.0.into(), KEY.1.into())),
        ..Endpoints::default()
    };
    ObjectStore::new(&Session::load(endpoints).await)
}

/// Starts a server that answers every request with this error of S3.
async fn serve_error(status: u16, code: &str) -> SocketAddr {
    serve(status, &format!("<Error><Code>{code}</Code></Error>")).await
}

async fn serve(status: u16, body: &str) -> SocketAddr {
    let response = format!("HTTP/1.1 {status} Status\r\nConnection: close\r\n\r\n{body}");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut headers = BufReader::new(&mut stream).lines();
            while headers.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    address
}

struct Library {
    _server: Program,
    _directory: TempDir,
    client: ObjectStore,
    transcoder: Transcoder,
}

impl Library {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let address = vp_testkit::address(vp_testkit::next_subnet(), 2);
        let server = s3::start((address, 7070).into(), directory.path(), &["--quiet"]).unwrap();
        let client = connect((address, 7070).into()).await;
        for bucket in ["archive", "results", "site"] {
            client.create_bucket(bucket).await.unwrap();
        }

        let transcoder = vp_store::transcoder::create_transcoder(client.clone(), "results".into());
        Self { _server: server, _directory: directory, client, transcoder }
    }

    /// Replaces the source with a video of this colour, and plans a job for it.
    async fn plan(&self, colour: &str, recipe_name: &str) -> Plan {
        let graph = format!("color={colour}:s=160x90:d=1[out0];sine=d=1[out1]");
        let path = format!("../recipes/{recipe_name}.yaml");
        self.plan_graph(colour, &graph, recipe::load_file(Path::new(&path)).unwrap()).await
    }

    /// Replaces the source with the output of a filter graph, and plans a job for it.
    async fn plan_graph(&self, batch: &str, graph: &str, recipe: Recipe) -> Plan {
        let arguments = ["-f", "lavfi", "-i", graph, "-preset", "ultrafast", "-f", "matroska", "-"];
        let video = Command::new("ffmpeg").args(arguments).output().unwrap().stdout;
        let size = video.len() as u64;
        let etag = self.client.put("archive", NAME, video.into(), "video/mp4").await.unwrap();

        let item = BatchItem {
            batch: batch.into(),
            number: 0,
            name: NAME.into(),
            source: Upload { bucket: "archive".into(), key: NAME.into(), etag, size },
            destination: "s3://site/video".parse().unwrap(),
            subtitles: Vec::new(),
            following: 0,
            is_sample: false,
        };
        let reference = Reference { item, recipe: recipe.name.clone(), recipe_version: "1".into() };
        self.plan_submitted(Submitted::from_reference(reference), recipe).await
    }

    async fn plan_submitted(&self, submitted: Submitted, recipe: Recipe) -> Plan {
        let submitted = self.transcoder.register(submitted).await.unwrap();

        let ffprobe = LocalFfprobe(&self.transcoder.store);
        let planning = self.transcoder.plan(&submitted, recipe, Settings::default(), &ffprobe);
        Box::pin(planning).await.unwrap()
    }

    /// Returns the ETag of each delivered file, by its name.
    async fn list_delivered(&self) -> BTreeMap<String, String> {
        let directory = format!("video/{NAME}/");
        let files = self.client.list("site", "").await.unwrap().into_iter();
        files.map(|file| (file.key.strip_prefix(&directory).unwrap().into(), file.etag)).collect()
    }

    /// Returns a header with which S3 serves a delivered file.
    async fn fetch_header(&self, name: &str, header: &str) -> String {
        let etag = &self.list_delivered().await[name];
        let key = format!("video/{NAME}/{name}");
        let signed = self.client.presign_get("site", &key, etag, Duration::from_secs(600)).await;

        let format = format!("%header{{{header}}}");
        let mut curl = Command::new("curl");
        curl.args(["--noproxy", "*", "--output", "/dev/null", "--write-out", &format]);
        curl.args(["--header", &format!("If-Match: \"{etag}\""), &signed.unwrap().url]);
        String::from_utf8(curl.output().unwrap().stdout).unwrap()
    }

    /// Stores the reports of speech-to-text, as if it had recognised these words.
    async fn store_transcript(&self, plan: &Plan, words: &[Value]) {
        let split = json!({
            "output_name": "captions.vtt",
            "settings": {"model": "", "model_sha256": "", "model_bytes": 1, "runtime_sha256": ""},
            "language": "en",
            "chunks_s": [{"start": 0, "end": 1}],
        });
        for (task, report) in [("captions-split", split), ("captions-00000", json!(words))] {
            let key = keys::report(&plan.job, task);
            self.client.write_once("results", &key, &report).await.unwrap();
        }
    }

    /// Returns a transcoder whose deliveries pass through the spy.
    fn spy_on_deliveries(&self) -> (Transcoder, Arc<Spy>) {
        let spy = Arc::new(Spy {
            real: self.transcoder.destinations.clone().unwrap(),
            is_writing: Notify::new(),
            barrier: RwLock::default(),
            written: Mutex::default(),
        });
        (Transcoder { destinations: Some(spy.clone()), ..self.transcoder.clone() }, spy)
    }
}

#[derive(Debug)]
struct Spy {
    real: Arc<dyn Destinations>,
    is_writing: Notify,
    /// No file is written while the test holds this.
    barrier: RwLock<()>,
    written: Mutex<Vec<String>>,
}

#[async_trait]
impl Destinations for Spy {
    async fn list_etags(&self, directory: &Location) -> Result<BTreeMap<String, String>, Failure> {
        self.real.list_etags(directory).await
    }

    async fn is_delivered(&self, output: &Output, directory: &Location) -> bool {
        self.real.is_delivered(output, directory).await
    }

    async fn deliver(
        &self,
        file: &Delivery,
        directory: &Location,
        old_etag: Option<&str>,
    ) -> Result<(), Failure> {
        self.is_writing.notify_one();
        drop(self.barrier.read().await);
        self.real.deliver(file, directory, old_etag).await?;
        self.written.lock().unwrap().push(file.output.name.clone());
        Ok(())
    }
}

/// Runs a job's tasks until one fails or has a result. Returns that task and its outcome.
async fn run_job(transcoder: &Transcoder, plan: &Plan) -> (Request, Outcome) {
    let mut tasks = VecDeque::from([Task::unchunked(), Task::assemble()]);
    loop {
        let task = tasks.pop_front().unwrap();
        let request = Request::new(plan, &task);
        let outcome = Box::pin(transcoder.run(&request)).await;
        if outcome.state != TaskState::Done || outcome.finished.is_some() {
            return (request, outcome);
        }
        tasks.extend(outcome.stages.concat());
    }
}

#[track_caller]
fn assert_failed(outcome: &Outcome, reason: &str) {
    let has_reason = outcome.reason.as_ref().is_some_and(|text| text.contains(reason));
    assert!(outcome.state == TaskState::Failed && has_reason, "{outcome:?}");
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn each_file_is_delivered_once_and_playlists_come_last() {
    let library = Library::start().await;
    let plan = library.plan("red", "hls").await;
    let (transcoder, spy) = library.spy_on_deliveries();
    for _attempt in 0..2 {
        let (_, outcome) = run_job(&transcoder, &plan).await;
        assert_eq!(outcome.finished.unwrap().outputs, []);
    }

    let written = spy.written.lock().unwrap().clone();
    assert!(written[..4].iter().all(|name| strip_hash(name).is_some()), "{written:?}");
    let mut manifests = written[6..].to_vec();
    manifests.sort();
    assert_eq!(manifests, ["hls.m3u8", "hls.mpd"]);
    assert_eq!(library.list_delivered().await.len(), written.len());
    assert_eq!(library.client.list("results", "results/").await.unwrap(), []);

    let immutable = "max-age=31536000, immutable";
    for (plain_name, content_type, cache_control) in [
        ("hls.m3u8", "application/vnd.apple.mpegurl", "no-cache"),
        ("hls.mpd", "application/dash+xml", "no-cache"),
        ("poster.jpg", "image/jpeg", "no-cache"),
        ("hls-90p.m3u8", "application/vnd.apple.mpegurl", immutable),
        ("hls-90p.m4s", "video/mp4", immutable),
    ] {
        let hashed = written.iter().find(|name| strip_hash(name).as_deref() == Some(plain_name));
        let name = hashed.map_or(plain_name, String::as_str);
        assert_eq!(hashed.is_some(), cache_control == immutable, "{name}");
        assert_eq!(library.fetch_header(name, "content-type").await, content_type);
        assert_eq!(library.fetch_header(name, "cache-control").await, cache_control);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn files_of_an_earlier_delivery_are_reported() {
    let library = Library::start().await;
    let other_video = format!("video/{NAME}/b.mkv/video.mp4");
    library.client.put("site", &other_video, "video".into(), "video/mp4").await.unwrap();
    let (_, outcome) = run_job(&library.transcoder, &library.plan("red", "360p").await).await;
    assert_eq!(outcome.finished.unwrap().warnings, []);

    // The second attempt finds everything delivered, and must still warn.
    let plan = library.plan("blue", "hls").await;
    for _attempt in 0..2 {
        let (_, outcome) = run_job(&library.transcoder, &plan).await;
        let [warning] = &outcome.finished.unwrap().warnings[..] else { panic!("not one warning") };
        assert_eq!(warning.code, WarningCode::LeftoverFiles);
        assert!(warning.message.contains(": 360p.mp4. "), "{warning:?}");
    }
}

#[tokio::test]
async fn a_listing_says_which_objects_are_archived_or_restored() {
    let restores = [
        "",
        "<RestoreStatus><IsRestoreInProgress>true</IsRestoreInProgress></RestoreStatus>",
        "<RestoreStatus><RestoreExpiryDate>2030-01-01T00:00:00Z</RestoreExpiryDate>\
         </RestoreStatus>",
    ];
    let contents = restores.map(|restore| {
        format!("<Contents><Key>a</Key><StorageClass>GLACIER</StorageClass>{restore}</Contents>")
    });
    let body = format!("<ListBucketResult>{}</ListBucketResult>", contents.concat());

    let client = connect(serve(200, &body).await).await;
    let objects = client.list_with_restores("archive", "", usize::MAX).await.unwrap();
    assert!(objects.iter().all(|object| object.storage_class == "GLACIER"));
    assert!(objects.iter().map(|object| object.is_restored).eq([false, false, true]));
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn an_output_that_is_written_in_parts_is_delivered_when_it_is_complete() {
    let mut library = Library::start().await;
    library.transcoder.part_bytes = 5 << 20;
    let yaml = "summary: s\noutputs: [{name: video.mp4, kind: transcode, video: {crf: 1}}]";
    let recipe = Recipe::parse("large", "large.yaml", yaml).unwrap();
    let noise = "color=gray:s=640x360:d=1,noise=alls=99:allf=t";
    let plan = library.plan_graph("noise", noise, recipe).await;

    let (request, outcome) = run_job(&library.transcoder, &plan).await;
    assert_eq!(request.task.name, "complete", "{outcome:?}");
    let client = &library.client;
    let (staged, _) = client.get("results", &keys::staged(&plan.job, "video.mp4")).await.unwrap();
    let (delivered, _) = client.get("site", &format!("video/{NAME}/video.mp4")).await.unwrap();
    assert!(delivered == staged);
    assert_eq!(library.fetch_header("video.mp4", "content-type").await, "video/mp4");
    assert_eq!(library.fetch_header("video.mp4", "cache-control").await, "no-cache");
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_lasting_refusal_of_the_source_fails_a_batch_s_job_or_an_import_while_an_upload_waits() {
    let library = Library::start().await;
    let batch_plan = library.plan("red", "360p").await;
    let source = batch_plan.upload().unwrap().object.clone();
    let import = Import { owner: "ada".into(), request: "1".into(), source, destination: None };
    let submitted = Submitted::new(JobInput::Import(import), "360p", None);
    let import_plan = library.plan_submitted(submitted, batch_plan.spec.recipe.clone()).await;
    let upload_plan = Plan { batch: None, destination: None, ..batch_plan.clone() };
    for (status, code, is_lasting) in [
        (403, "AccessDenied", true),
        (403, "AllAccessDisabled", true),
        (403, "InvalidObjectState", true),
        (301, "PermanentRedirect", true),
        (403, "InvalidAccessKeyId", false),
        (400, "ExpiredToken", false),
        (400, "RequestTimeout", false),
        (503, "SlowDown", false),
    ] {
        let client = connect(serve_error(status, code).await).await.without_retries();
        let transcoder = vp_store::transcoder::create_transcoder(client, "results".into());

        for plan in [&batch_plan, &import_plan] {
            let (_, outcome) = run_job(&transcoder, plan).await;
            if is_lasting {
                assert_failed(&outcome, code);
            } else {
                assert_eq!(outcome.state, TaskState::Interrupted, "{code}");
            }
        }
        let (_, outcome) = run_job(&transcoder, &upload_plan).await;
        assert_eq!(outcome.state, TaskState::Interrupted, "{code}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_paused_attempt_does_not_overwrite_a_newer_delivery() {
    let library = Library::start().await;
    // The first late attempt has seen an empty directory, and the second an older file.
    for [old_colour, new_colour] in [["red", "blue"], ["green", "white"]] {
        let old_plan = library.plan(old_colour, "360p").await;
        let (transcoder, spy) = library.spy_on_deliveries();
        let barrier = spy.barrier.write().await;
        let overtake = async {
            spy.is_writing.notified().await;
            let before = library.list_delivered().await;
            run_job(&library.transcoder, &library.plan(new_colour, "360p").await).await;
            let newer = library.list_delivered().await;
            assert_ne!(newer, before);
            drop(barrier);
            newer
        };

        let ((_, outcome), newer) = tokio::join!(run_job(&transcoder, &old_plan), overtake);
        assert_eq!(library.list_delivered().await, newer);
        assert_failed(&outcome, SOURCE_GONE);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_failed_delivery_is_a_task_of_its_own_that_writes_only_for_an_open_job() {
    let library = Library::start().await;
    let client = &library.client;
    let plan = library.plan("red", "360p").await;
    client.delete_bucket("site").await.unwrap();
    let (request, outcome) = run_job(&library.transcoder, &plan).await;
    assert_eq!(request.task.name, "deliver");
    assert_failed(&outcome, "the bucket site does not exist");

    client.create_bucket("site").await.unwrap();
    let retry = async || {
        client.delete_all("site", "").await.unwrap();
        let outcome = Box::pin(library.transcoder.run(&request)).await;
        (outcome.state, library.list_delivered().await.len())
    };
    client.write_once("results", &keys::cancel(&plan.job), &json!({})).await.unwrap();
    assert_eq!(retry().await, (TaskState::Cancelled, 0));
    client.delete("results", &keys::cancel(&plan.job)).await.unwrap();
    assert_eq!(retry().await, (TaskState::Done, 1));
    client.delete("results", &keys::open(&plan.job)).await.unwrap();
    assert_eq!(retry().await, (TaskState::Cancelled, 0));
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn the_video_waits_for_its_captions() {
    let library = Library::start().await;
    let plan = library.plan("red", "captions").await;
    let (_, outcome) = run_job(&library.transcoder, &plan).await;
    assert_failed(&outcome, "Captions are off");
    assert!(library.list_delivered().await.is_empty());

    library.store_transcript(&plan, &[]).await;
    let (_, outcome) = run_job(&library.transcoder, &plan).await;
    assert!(outcome.finished.unwrap().reason().unwrap().contains("No speech"));
    assert!(library.list_delivered().await.contains_key("video.mp4"));
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn captions_are_delivered_with_their_video() {
    let library = Library::start().await;
    let plan = library.plan("red", "captions").await;
    let word = json!({"start_s": 0.1, "end_s": 0.9, "text": " Hello."});
    library.store_transcript(&plan, &[word]).await;
    run_job(&library.transcoder, &plan).await;

    let names: Vec<_> = library.list_delivered().await.into_keys().collect();
    assert_eq!(names, ["captions.vtt", "contact-sheet.jpg", "poster.jpg", "video.mp4"]);
    let key = format!("video/{NAME}/captions.vtt");
    let (webvtt, _) = library.client.get("site", &key).await.unwrap();
    assert!(String::from_utf8_lossy(&webvtt).contains("Hello."));
    assert_eq!(library.fetch_header("captions.vtt", "content-type").await, "text/vtt");
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_large_file_is_copied_conditionally_and_leaves_no_parts_behind() {
    let Library { client, transcoder, .. } = &Library::start().await;
    let content: Vec<u8> = (0..251).cycle().take(11 << 20).collect();
    let output = Output {
        name: "video.mp4".into(),
        key: "staged/video.mp4".into(),
        bytes: content.len() as u64,
        sha256: "hash".into(),
        part_bytes: Some(5 << 20),
        content_type: "video/mp4".into(),
        language: None,
    };
    client.put("results", &output.key, content.clone().into(), "video/mp4").await.unwrap();
    let directory = "s3://site".parse::<Location>().unwrap().join(NAME);
    let key = directory.key(&output.name);
    let etag = client.put("site", &key, "other".into(), "video/mp4").await.unwrap();

    // An attempt was killed after it had begun this upload.
    let upload_id = client.begin_upload("site", &key, "video/mp4", &[].into()).await.unwrap();
    client.write_once("results", "staged/video.mp4.upload-id", &upload_id).await.unwrap();

    let destinations = transcoder.destinations.as_ref().unwrap();
    let file = Delivery { output: output.clone(), text: None, is_immutable: false };
    for outdated_etag in [None, Some("outdated")] {
        let result = destinations.deliver(&file, &directory, outdated_etag).await;
        assert!(matches!(result, Err(Failure::Interrupted(_))), "{result:?}");
        assert!(!destinations.is_delivered(&output, &directory).await);
    }

    destinations.deliver(&file, &directory, Some(&etag)).await.unwrap();
    assert!(destinations.is_delivered(&output, &directory).await);
    assert!(client.get("site", &key).await.unwrap().0 == content);
    assert!(client.abort_uploads("site", "", u64::MAX).await.unwrap().is_empty());
}
