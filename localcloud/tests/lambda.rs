//! The Lambda service with a real S3 server and SQS: retries, a killed service, lost events.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, TcpStream},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use serde_json::json;
use tempfile::TempDir;
use vp_cloud::{Endpoints, Session, s3::ObjectStore};
use vp_localcloud::lambda::config::Config;
use vp_testkit::{
    components,
    processes::{all, variable},
    program::Program,
    s3::{self, KEY},
    wait_until,
};

/// Where the Lambda service and S3 listen.
fn host() -> Ipv4Addr {
    vp_testkit::address(0, 2)
}

/// A Lambda function that does what the object's key says at the first attempt: crash, error, hang,
/// or succeed. Each attempt adds a line to the file `seen`.
const FUNCTION: &str = r#"#!/usr/bin/env python3
import json, os, sys, time, urllib.request
assert os.geteuid() != 0, "a function is never root"
api = os.environ["AWS_LAMBDA_RUNTIME_API"] + "/2018-06-01/runtime/invocation"
def call(path, body=None):
    return urllib.request.urlopen(urllib.request.Request(api + path, data=body))
while True:
    with call("/next") as answer:
        request, event = answer.headers["Lambda-Runtime-Aws-Request-Id"], json.load(answer)
    (message,) = event["Records"]
    key = json.loads(message["body"])["Records"][0]["s3"]["object"]["key"]
    attempt = message["attributes"]["ApproximateReceiveCount"]
    with open(os.environ["SEEN"], "a") as seen:
        seen.write(f"{key} {attempt}\n")
    if attempt != "1":
        key = "fine"
    if key.startswith("crash"):
        os._exit(3)
    if key.startswith("hang"):
        time.sleep(1000)
    if key.startswith("error"):
        call(f"/{request}/error", b'{"errorType": "E", "errorMessage": "no"}')
    else:
        call(f"/{request}/response", b"{}")
"#;

/// Begins an upload, never completes it, and prints its age in seconds when S3 has aborted it.
const ABANDON: &str = r#"
import boto3, sys, time
s3 = boto3.client("s3", endpoint_url=sys.argv[1], region_name="us-east-1",
                  aws_access_key_id="test", aws_secret_access_key="testtest")
video = {"Bucket": "shell", "Key": "ada/abandoned.mp4"}
begun = time.time()
upload = s3.create_multipart_upload(**video)["UploadId"]
s3.upload_part(**video, UploadId=upload, PartNumber=1, Body=b"x" * (5 << 20))
while s3.list_multipart_uploads(Bucket="shell").get("Uploads") and time.time() < begun + 60:
    time.sleep(0.05)
print(time.time() - begun)
"#;

/// Creates a queue and prints its URL.
const QUEUE: &str = r#"
import boto3, sys
sqs = boto3.client("sqs", endpoint_url=sys.argv[1], region_name="us-east-1",
                   aws_access_key_id="test", aws_secret_access_key="testtest")
print(sqs.create_queue(QueueName="events")["QueueUrl"])
"#;

/// Long enough to see that a younger upload is not aborted.
const ABANDONED_AFTER: Duration = Duration::from_secs(4);

async fn until(what: &str, holds: impl Fn() -> bool) {
    wait_until(what, Duration::from_secs(60), async || holds().then_some(())).await;
}

struct Fixture {
    service: Option<Program>,
    _servers: [Program; 2],
    store: ObjectStore,
    folder: TempDir,
}

fn start_service(folder: &TempDir) -> Program {
    let mut command = Command::new(env!("CARGO_BIN_EXE_vp-localcloud"));
    command.arg("lambda").arg(folder.path()).env_clear();
    command.env("AWS_ENDPOINT_URL_S3", format!("http://{}:7070", host()));
    command.env("AWS_ENDPOINT_URL", format!("http://{}:5000", host()));
    command.env("AWS_ACCESS_KEY_ID", KEY.0).env("AWS_SECRET_ACCESS_KEY", KEY.1);
    Program::start(command, &folder.path().join("service.log")).unwrap()
}

/// Starts the control API, and returns it with the URL of a new queue.
async fn start_queue(folder: &Path) -> (Program, String) {
    let (host, python) = (host(), components().join("moto/bin/python"));
    let mut command = Command::new(&python);
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/aws/launcher.py"));
    command.args(["--address", &host.to_string(), "--network", &host.octets()[1].to_string()]);
    command.arg("--state").arg(folder);
    let program = Program::start(command, &folder.join("control-api.log")).unwrap();
    until("the control API listens", || TcpStream::connect((host, 5000)).is_ok()).await;
    let output = Command::new(python).args(["-c", QUEUE, &format!("http://{host}:5000")]).output();
    (program, String::from_utf8(output.unwrap().stdout).unwrap().trim().to_owned())
}

impl Fixture {
    async fn start() -> Self {
        let (host, folder) = (host(), tempfile::tempdir().unwrap());
        let program = folder.path().join("vp-act");
        fs::write(&program, FUNCTION).unwrap();
        fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
        let seen = folder.path().join("seen").display().to_string();
        fs::write(&seen, "").unwrap();
        fs::set_permissions(&seen, PermissionsExt::from_mode(0o666)).unwrap();
        let path = std::env::var("PATH").unwrap();
        let (control_api, queue) = start_queue(folder.path()).await;
        let deployed = json!({
            "functions": [{
                "handler": "act", "bucket": "shell", "code": "functions/local/act.zip",
                "environment": {"SEEN": seen}, "keys": {},
                "timeout_s": 2, "queue": queue, "batch_size": 1, "concurrency": 1,
            }],
            "notifications": [{"bucket": "shell", "prefix": "", "suffix": "", "queue": queue}],
            "buckets": [{"name": "shell", "abort_after_s": ABANDONED_AFTER.as_secs()}],
            "targets": [],
        });
        fs::write(folder.path().join("deployed.json"), deployed.to_string()).unwrap();
        let endpoint = format!("http://{host}:7070");
        let config = Config {
            address: format!("{host}:9001"),
            region: "us-east-1".into(),
            programs: folder.path().to_owned(),
            environment: BTreeMap::from([("PATH".into(), path)]),
            folders: BTreeMap::new(),
            s3_log: "s3.log".into(),
            sweep_every_ms: 1_000,
        };
        fs::write(folder.path().join("lambda.json"), serde_json::to_vec(&config).unwrap()).unwrap();
        let service = Some(start_service(&folder));
        until("the service listens", || TcpStream::connect((host, 9001)).is_ok()).await;
        let options = ["--event-webhook-url", &format!("http://{host}:9001/events")];
        let s3 = s3::start((host, 7070).into(), folder.path(), &options).unwrap();
        let endpoints = Endpoints {
            region: Some("us-east-1".into()),
            endpoint_url: None,
            s3_endpoint_url: Some(endpoint),
            credentials: Some((KEY.0.into(), KEY.1.into())),
        };
        let store = ObjectStore::new(&Session::load(endpoints).await);
        store.create_bucket("shell").await.unwrap();
        Self { service, _servers: [s3, control_api], store, folder }
    }

    async fn put(&self, key: &str) {
        self.store.put("shell", key, key.to_owned().into(), "text/plain").await.unwrap();
    }

    fn seen(&self) -> PathBuf {
        self.folder.path().join("seen")
    }

    /// The number of each attempt for this key.
    fn attempts(&self, key: &str) -> Vec<String> {
        let seen = fs::read_to_string(self.seen()).unwrap_or_default();
        let lines = seen.lines().filter_map(|line| line.split_once(' '));
        lines.filter(|(found, _)| *found == key).map(|(_, id)| id.to_owned()).collect()
    }

    fn function_runs(&self) -> bool {
        let seen = self.seen();
        all().any(|pid| variable(pid, "SEEN").is_some_and(|value| Path::new(&value) == seen))
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in ["seen", "service.log", "s3.log", "control-api.log"] {
                let text = fs::read_to_string(self.folder.path().join(name)).unwrap_or_default();
                let lines: Vec<&str> = text.lines().collect();
                println!("{name}:\n{}", lines[lines.len().saturating_sub(150)..].join("\n"));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the S3 server and moto: run make test"]
async fn every_event_is_delivered_until_it_succeeds_also_after_the_service_was_killed() {
    let mut lambda = Fixture::start().await;

    let output = Command::new(components().join("moto/bin/python"))
        .args(["-c", ABANDON, &format!("http://{}:7070", host())])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let age: f64 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap();
    // S3 stores the start time in whole seconds.
    let expected = ABANDONED_AFTER.as_secs_f64() - 1.0..60.0;
    assert!(expected.contains(&age), "the abandoned upload was aborted after {age} s");

    // The key is encoded as AWS encodes it.
    lambda.put("fine ä+1").await;
    until("the event is delivered", || lambda.attempts("fine+%C3%A4%2B1").len() == 1).await;

    for key in ["crash", "error", "hang"] {
        lambda.put(key).await;
        until(&format!("{key} is repeated"), || lambda.attempts(key) == ["1", "2"]).await;
    }
    lambda.put("fine-2").await;
    until("the event after the failed ones", || lambda.attempts("fine-2").len() == 1).await;

    for key in ["crash", "error", "hang"] {
        assert_eq!(lambda.attempts(key).len(), 2, "{key} was delivered after its success");
    }
    assert_eq!(lambda.attempts("fine+%C3%A4%2B1").len(), 1, "the sweep repeated an event");

    lambda.put("hang-again").await;
    until("an event is in progress", || lambda.attempts("hang-again").len() == 1).await;
    assert!(lambda.function_runs());
    drop(lambda.service.take()); // SIGKILL
    until("the function has ended with the service", || !lambda.function_runs()).await;
    // The event of this object is lost: nobody listens.
    lambda.put("lost ä").await;
    lambda.service = Some(start_service(&lambda.folder));
    until("the event is repeated", || lambda.attempts("hang-again").contains(&"2".into())).await;
    until("the sweep finds the lost event", || !lambda.attempts("lost+%C3%A4").is_empty()).await;
}
