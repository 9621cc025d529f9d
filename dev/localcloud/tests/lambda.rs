//! The Lambda service with a real S3 server and SQS: retries, a killed service, lost events.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::{Ipv4Addr, TcpStream},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Json, Router, routing::post};
use futures::future::join_all;
use serde::Deserialize;
use serde_json::json;
use tempfile::TempDir;
use tokio::net::TcpListener;
use vp_aws::{Endpoints, Session, s3::ObjectStore};
use vp_localcloud::lambda::{config::Config, event::Created};
use vp_testkit::{
    components,
    processes::alive,
    program::Program,
    s3::{self, KEY},
    wait_until,
};

/// Where the Lambda service and S3 listen.
fn host() -> Ipv4Addr {
    vp_testkit::address(0, 2)
}

/// A Lambda that does what the object's key says at the first attempt: crash, error, hang,
/// or succeed. It adds a [`Step`] to the file `seen` for each attempt and each accepted response.
const LAMBDA: &str = r#"#!/usr/bin/env python3
import json, os, sys, time, urllib.request
assert os.geteuid() != 0, "a Lambda is never root"
api = os.environ["AWS_LAMBDA_RUNTIME_API"] + "/2018-06-01/runtime/invocation"
def call(path, body=None):
    return urllib.request.urlopen(urllib.request.Request(api + path, data=body))
def note(key, message, name):
    step = {"key": key, "message": message["messageId"], "name": name, "pid": os.getpid()}
    with open(os.environ["SEEN"], "a") as seen:
        seen.write(json.dumps(step) + "\n")
while True:
    with call("/next") as answer:
        request, event = answer.headers["Lambda-Runtime-Aws-Request-Id"], json.load(answer)
    if "outcome" in event:
        call(f"/{request}/" + event["outcome"], b"echo")
        continue
    (message,) = event["Records"]
    key = json.loads(message["body"])["Records"][0]["s3"]["object"]["key"]
    with open(os.environ["SEEN"]) as seen:
        action = "succeed" if json.dumps(key) in seen.read() else key
    note(key, message, message["attributes"]["ApproximateReceiveCount"])
    if action == "crash":
        os._exit(3)
    if action in ("hang", "timeout"):
        time.sleep(1000)
    if action == "error":
        call(f"/{request}/error", b'{"errorType": "E", "errorMessage": "no"}')
    else:
        call(f"/{request}/response", b"{}")
        note(key, message, "done")
"#;

#[derive(Deserialize)]
struct Step {
    key: String,
    /// The id of the SQS message.
    message: String,
    /// The number of the attempt, or `done`.
    name: String,
    pid: i32,
}

/// Begins an upload, never completes it, and prints its age in seconds when S3 has aborted it.
const ABANDON: &str = r#"
import boto3, contextlib, sys, time
s3 = boto3.client("s3", endpoint_url=sys.argv[1], region_name="us-east-1",
                  aws_access_key_id="test", aws_secret_access_key="testtest")
video = {"Bucket": "shell", "Key": "ada/abandoned.mp4"}
begun = time.time()
upload = s3.create_multipart_upload(**video)["UploadId"]
with contextlib.suppress(s3.exceptions.NoSuchUpload):  # on a busy machine it may be old already
    s3.upload_part(**video, UploadId=upload, PartNumber=1, Body=b"x")
while s3.list_multipart_uploads(Bucket="shell").get("Uploads") and time.time() < begun + 60:
    time.sleep(0.2)
print(time.time() - begun)
"#;

/// Creates two queues and prints their URLs.
const QUEUES: &str = r#"
import boto3, sys
sqs = boto3.client("sqs", endpoint_url=sys.argv[1], region_name="us-east-1",
                   aws_access_key_id="test", aws_secret_access_key="testtest")
for name in ("patient", "impatient"):
    print(sqs.create_queue(QueueName=name)["QueueUrl"])
"#;

/// The sweep gives a webhook this long to arrive, and so does the S3 server.
const SWEEP_EVERY_MS: u64 = 3_000;
/// This is longer than a sweep, to show that a younger upload is not aborted.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);

async fn until(what: &str, holds: impl Fn() -> bool) {
    wait_until(what, Duration::from_secs(120), async || holds().then_some(())).await;
}

struct Fixture {
    service: Option<Program>,
    _servers: [Program; 2],
    store: ObjectStore,
    directory: TempDir,
}

fn start_service(directory: &TempDir) -> Program {
    let mut command = Command::new(env!("CARGO_BIN_EXE_vp-localcloud"));
    command.arg("lambda").arg(directory.path()).env_clear();
    command.env("AWS_ENDPOINT_URL_S3", format!("http://{}:7070", host()));
    command.env("AWS_ENDPOINT_URL", format!("http://{}:5000", host()));
    command.env("AWS_ACCESS_KEY_ID", KEY.0).env("AWS_SECRET_ACCESS_KEY", KEY.1);
    Program::start(command, &directory.path().join("service.log")).unwrap()
}

/// Starts the control API, and returns it with the URLs of two new queues.
async fn start_queues(directory: &Path) -> (Program, Vec<String>) {
    let host = host();
    let python = components().join("moto/bin/python");
    let mut command = Command::new(&python);
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/aws/launcher.py"));
    command.args(["--address", &host.to_string(), "--network", &host.octets()[1].to_string()]);
    command.arg("--state").arg(directory);
    let program = Program::start(command, &directory.join("control-api.log")).unwrap();
    until("the control API listens", || TcpStream::connect((host, 5000)).is_ok()).await;
    let output = Command::new(python).args(["-c", QUEUES, &format!("http://{host}:5000")]).output();
    let urls = String::from_utf8(output.unwrap().stdout).unwrap();
    (program, urls.lines().map(str::to_owned).collect())
}

async fn connect_to_s3(host: Ipv4Addr) -> ObjectStore {
    let endpoints = Endpoints {
        region: Some("us-east-1".into()),
        endpoint_url: None,
        s3_endpoint_url: Some(format!("http://{host}:7070")),
        credentials: Some((KEY.0.into(), KEY.1.into())),
    };
    ObjectStore::new(&Session::load(endpoints).await)
}

impl Fixture {
    async fn start() -> Self {
        let host = host();
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("vp-act");
        fs::write(&program, LAMBDA).unwrap();
        fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
        let seen = directory.path().join("seen").display().to_string();
        fs::write(&seen, "").unwrap();
        fs::set_permissions(&seen, PermissionsExt::from_mode(0o666)).unwrap();
        let path = std::env::var("PATH").unwrap();
        let (control_api, queues) = start_queues(directory.path()).await;
        let lambda = |handler: &str, queue: Option<&str>, timeout_s: u64| {
            json!({
                "handler": handler, "bucket": "shell", "code": "lambdas/local/act.zip",
                "environment": {"SEEN": seen}, "keys": {},
                "timeout_s": timeout_s, "concurrency": 1,
                "source": queue.map(|queue| json!({"queue": queue, "batch_size": 1})),
            })
        };
        // Only the key `timeout` gets a short timeout, so that no other invocation races one.
        let deployed = json!({
            "lambdas": [
                lambda("patient", Some(&queues[0]), 900),
                lambda("impatient", Some(&queues[1]), 2),
                lambda("direct", None, 900),
            ],
            "notifications": [
                {"bucket": "shell", "prefix": "timeout", "suffix": "", "queue": queues[1]},
                {"bucket": "shell", "prefix": "", "suffix": "", "queue": queues[0]},
            ],
            "buckets": [{"name": "shell", "abort_after_s": ABANDONED_AFTER.as_secs()}],
            "targets": [],
        });
        fs::write(directory.path().join("deployed.json"), deployed.to_string()).unwrap();
        let config = Config {
            address: format!("{host}:9001"),
            region: "us-east-1".into(),
            binaries: directory.path().to_owned(),
            environment: BTreeMap::from([("PATH".into(), path)]),
            s3_log: "s3.log".into(),
            sweep_every_ms: SWEEP_EVERY_MS,
        };
        fs::write(directory.path().join("lambda.json"), serde_json::to_vec(&config).unwrap())
            .unwrap();
        let service = Some(start_service(&directory));
        until("the service listens", || TcpStream::connect((host, 9001)).is_ok()).await;
        let options = ["--event-webhook-url", &format!("http://{host}:9001/events")];
        let s3 = s3::start((host, 7070).into(), directory.path(), &options).unwrap();
        let store = connect_to_s3(host).await;
        store.create_bucket("shell").await.unwrap();
        Self { service, _servers: [s3, control_api], store, directory }
    }

    async fn put(&self, key: &str) {
        self.store.put("shell", key, key.to_owned().into(), "text/plain").await.unwrap();
    }

    fn steps(&self, key: &str) -> Vec<Step> {
        let seen = fs::read_to_string(self.directory.path().join("seen")).unwrap();
        // The last line may be incomplete.
        let steps = seen.lines().filter_map(|line| serde_json::from_str::<Step>(line).ok());
        steps.filter(|step| step.key == key).collect()
    }

    /// The steps of the first message for this key. A restarted service sends a second message.
    fn history(&self, key: &str) -> Vec<String> {
        let steps = self.steps(key);
        let of_first = steps.iter().filter(|step| step.message == steps[0].message);
        of_first.map(|step| step.name.clone()).collect()
    }

    async fn until_done(&self, key: &str) {
        until(&format!("{key} is done"), || self.history(key).contains(&"done".into())).await;
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in ["seen", "service.log", "s3.log", "control-api.log"] {
                let text = fs::read_to_string(self.directory.path().join(name)).unwrap_or_default();
                let lines: Vec<&str> = text.lines().collect();
                println!("{name}:\n{}", lines[lines.len().saturating_sub(150)..].join("\n"));
            }
        }
    }
}

/// The Lambda crashes on an event that names no outcome.
async fn check_direct_invocations() {
    let client = vp_pki::http::client_builder().no_proxy().build().unwrap();
    let url = format!("http://{}:9001/direct/invocations", host());
    for (event, is_error, text) in [
        (json!({}), true, "process ended"),
        (json!({"outcome": "error"}), true, "echo"),
        (json!({"outcome": "response"}), false, "echo"),
    ] {
        let response = client.post(&url).json(&event).send().await.unwrap();
        assert_eq!(response.headers().contains_key("X-Amz-Function-Error"), is_error, "{event}");
        assert!(response.text().await.unwrap().contains(text), "{event}");
    }
}

fn check_that_an_abandoned_upload_is_aborted() {
    let output = Command::new(components().join("moto/bin/python"))
        .args(["-c", ABANDON, &format!("http://{}:7070", host())])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let age: f64 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap();
    // S3 stores the start time in whole seconds.
    let expected = ABANDONED_AFTER.as_secs_f64() - 1.0..60.0;
    assert!(expected.contains(&age), "the abandoned upload was aborted after {age} s");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the S3 server and moto: run make e2e"]
async fn slow_every_event_is_delivered_until_it_succeeds_also_after_the_service_was_killed() {
    let mut lambda = Fixture::start().await;
    for key in ["fine ä+1", "crash", "error", "timeout"] {
        lambda.put(key).await;
    }
    // The key is encoded as AWS encodes it.
    let fine = "fine+%C3%A4%2B1";
    for key in [fine, "crash", "error", "timeout"] {
        lambda.until_done(key).await;
    }
    let after_timeout = lambda.history("timeout");
    assert!(after_timeout.len() >= 3, "{after_timeout:?}");
    check_direct_invocations().await;

    // The sweep aborts the upload, so afterwards it has also seen the objects above.
    check_that_an_abandoned_upload_is_aborted();
    lambda.put("hang").await;
    until("an event is in progress", || !lambda.steps("hang").is_empty()).await;
    let messages = BTreeSet::from_iter(lambda.steps(fine).into_iter().map(|step| step.message));
    assert_eq!(messages.len(), 1, "the sweep repeated an event");

    let pid = lambda.steps("hang")[0].pid;
    assert!(alive(pid));
    drop(lambda.service.take()); // SIGKILL
    until("the Lambda has ended with the service", || !alive(pid)).await;
    // The event of this object is lost, because nobody listens. The sweep must find it.
    lambda.put("lost ä").await;
    lambda.service = Some(start_service(&lambda.directory));
    lambda.until_done("lost+%C3%A4").await;
    lambda.until_done("hang").await;

    // A visibility timeout has passed, so a message that was not deleted would have come again.
    assert_eq!(lambda.history(fine), ["1", "done"]);
    for key in ["crash", "error", "hang"] {
        assert_eq!(lambda.history(key), ["1", "2", "done"], "{key}");
    }
    assert_eq!(lambda.history("timeout"), after_timeout);
}

/// Serves a webhook, and returns its URL and the buckets and keys that its events have named.
async fn start_webhook(host: Ipv4Addr) -> (String, Arc<Mutex<Vec<(String, String)>>>) {
    let listener = TcpListener::bind((host, 0)).await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());

    let named = Arc::new(Mutex::new(Vec::new()));
    let shared = named.clone();
    let record = move |Json(body)| async move {
        for Created { object, .. } in Created::from_webhook(&body, 0).unwrap() {
            shared.lock().unwrap().push((object.bucket, object.key));
        }
    };
    tokio::spawn(axum::serve(listener, Router::new().route("/", post(record))).into_future());
    (url, named)
}

/// The sweep would make up for an event that names a wrong object, but only after many seconds.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the S3 server: run make test"]
async fn the_events_of_concurrent_writes_name_their_own_objects() {
    let host = vp_testkit::address(0, 3);
    let directory = tempfile::tempdir().unwrap();
    let (url, named) = start_webhook(host).await;
    let options = ["--event-webhook-url", &url];
    let _s3 = s3::start((host, 7070).into(), directory.path(), &options).unwrap();
    let store = connect_to_s3(host).await;

    let buckets = ["uploads", "results", "cluster", "backups"];
    let keys: Vec<String> = (0..100).map(|number| format!("{number}.mp4")).collect();
    let fill = async |bucket: &str| {
        store.create_bucket(bucket).await.unwrap();
        for key in &keys {
            store.put(bucket, key, "video".into(), "video/mp4").await.unwrap();
        }
    };
    join_all(buckets.map(fill)).await;

    let count = buckets.len() * keys.len();
    until("every write has an event", || named.lock().unwrap().len() == count).await;
    let named = named.lock().unwrap();
    for bucket in buckets {
        for key in &keys {
            assert!(named.contains(&(bucket.into(), key.clone())), "no event names {bucket}/{key}");
        }
    }
}
