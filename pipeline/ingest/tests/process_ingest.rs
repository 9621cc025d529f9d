//! Ingest with a real S3 server, ZooKeeper and Kafka: the records on the topic have every byte of a
//! small upload, and the ranges of a large one.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use futures::future::join_all;
use rdkafka::{
    ClientConfig, Message, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer},
    error::KafkaError,
    message::Headers,
};
use vp_cloud::{Endpoints, Session, s3::ObjectStore};
use vp_ingest::{
    intake::{Ingest, Outcome},
    settings::Settings,
};
use vp_jobs::{
    JobId, Plan, hash, keys,
    records::{JobResult, State},
    tasks::Tasks,
};
use vp_media::plan::limits::Limits;
use vp_testkit::{
    components,
    program::Program,
    s3::{self, KEY},
    wait_until,
};
use vp_transcode::{Transcoder, planning};

/// Where S3, ZooKeeper and Kafka listen.
fn host() -> Ipv4Addr {
    vp_testkit::address(0, 2)
}

/// Starts a Java server of the components and waits until it listens.
async fn java(directory: &Path, name: &str, main: &str, port: u16, settings: &str) -> Program {
    let file = directory.join(format!("{name}.cfg"));
    fs::write(&file, settings).unwrap();
    let mut command = Command::new("java");
    let classes = components().join(name).join("lib/*");
    // The optimising compiler would cost more than it saves in so short a run.
    command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
    command.args(["-Xmx320m", "-cp"]).arg(classes).arg(main).arg(file);
    let program = Program::start(command, &directory.join(format!("{name}.log"))).unwrap();
    let listens = async || TcpStream::connect((host(), port)).ok();
    wait_until(name, Duration::from_secs(90), listens).await;
    program
}

/// S3, ZooKeeper and one Kafka broker, with their data in `directory`.
async fn start(directory: &Path) -> [Program; 3] {
    let host = host();
    let data = directory.display();
    let s3 = s3::start((host, 7070).into(), directory, &[]).unwrap();
    let settings = format!(
        "dataDir={data}/zk\nclientPort=2181\nclientPortAddress={host}\nadmin.enableServer=false\n"
    );
    let main = "org.apache.zookeeper.server.quorum.QuorumPeerMain";
    let zookeeper = java(directory, "zookeeper", main, 2181, &settings).await;
    let settings = format!(
        "broker.id=1\nlisteners=PLAINTEXT://{host}:9092\nzookeeper.connect={host}:2181\n\
         log.dirs={data}/kafka\noffsets.topic.replication.factor=1\n\
         auto.create.topics.enable=false\n"
    );
    let kafka = java(directory, "kafka", "kafka.Kafka", 9092, &settings).await;
    [s3, zookeeper, kafka]
}

/// Makes the file `name` in `directory`.
fn ffmpeg(directory: &Path, arguments: &str, name: &str) -> PathBuf {
    let mut command = Command::new("ffmpeg");
    command.args(["-nostdin", "-v", "error", "-y"]).args(arguments.split(' ')).arg(name);
    assert!(command.current_dir(directory).status().unwrap().success(), "ffmpeg {arguments}");
    directory.join(name)
}

/// By job and block: the offset and the length in the headers, and the value.
type Topic = BTreeMap<String, BTreeMap<u64, (u64, u64, Vec<u8>)>>;

/// What is on the topic now, and the number of its records.
fn topic() -> (Topic, usize) {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", format!("{}:9092", host()))
        .set("group.id", "test")
        .set("enable.partition.eof", "true")
        .create()
        .unwrap();
    let mut partitions = TopicPartitionList::new();
    for partition in 0..6 {
        partitions.add_partition_offset("video-blocks", partition, Offset::Beginning).unwrap();
    }
    consumer.assign(&partitions).unwrap();
    let mut ends = 0;
    let mut records = 0;
    let mut found = Topic::new();
    while ends < 6 {
        let message = match consumer.poll(Duration::from_secs(90)).expect("Kafka answers") {
            Err(KafkaError::PartitionEOF(_)) => {
                ends += 1;
                continue;
            }
            message => message.unwrap(),
        };
        records += 1;
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let headers = message.headers().unwrap().iter();
        let headers: BTreeMap<_, u64> = headers
            .map(|header| (header.key, text(header.value.unwrap()).parse().unwrap()))
            .collect();
        let record = (headers["offset"], headers["length"], message.payload().unwrap().to_vec());
        found.entry(text(message.key().unwrap())).or_default().insert(headers["block"], record);
    }
    (found, records)
}

struct Uploads {
    store: ObjectStore,
    settings: Settings,
}

impl Uploads {
    /// Uploads a file and registers it.
    async fn add(&self, key: &str, file: &Path) -> JobId {
        let kind = "video/mp4";
        let metadata = BTreeMap::new();
        self.store.upload_file("uploads", key, file, kind, &metadata, &mut |_| {}).await.unwrap();
        let upload = planning::identify(&self.store, "uploads", key).await.unwrap().unwrap();
        Transcoder::new(self.store.clone(), "results".into()).register(upload).await.unwrap().job
    }

    async fn attempt(&self, number: u32, key: &str) -> anyhow::Result<Outcome> {
        let deadline = Instant::now() + Duration::from_secs(60);
        Ingest::new(self.store.clone(), self.settings.clone())
            .attempt(number, "uploads", key, deadline)
            .await
    }

    async fn read<T: serde::de::DeserializeOwned>(&self, key: String) -> T {
        self.store.read("results", &key).await.unwrap().unwrap()
    }

    /// The values of a job's records, after a check that their ranges cover the upload.
    async fn values(&self, job: &JobId) -> Vec<Vec<u8>> {
        let plan = self.read::<Plan>(keys::plan(job)).await;
        let mut end = 0;
        let records = topic().0.remove(job.as_str()).unwrap();
        for (offset, length, _) in records.values() {
            assert_eq!(*offset, end);
            end += length;
        }
        assert_eq!((end, records.len() as u64), (plan.size, plan.blocks()));
        records.into_values().map(|record| record.2).collect()
    }
}

/// Also when the event is repeated. After the end of the job nothing is sent.
async fn check_small_upload(uploads: &Uploads, clip: &Path) {
    let key = "a b/ä+%41 #?.mp4";
    let job = uploads.add(key, clip).await;
    assert_eq!(uploads.attempt(1, key).await.unwrap(), Outcome::Planned { job: job.clone() });
    let plan = uploads.read::<Plan>(keys::plan(&job)).await;
    let values = uploads.values(&job).await;
    assert!(values.len() > 2 && values.concat() == fs::read(clip).unwrap());
    assert_eq!(Vec::from_iter(values.iter().map(|value| hash::of_bytes(value))), plan.block_sha256);
    let first = topic().0;
    uploads.attempt(1, key).await.unwrap();
    let (again, sent) = topic();
    assert!(again == first && uploads.read::<Plan>(keys::plan(&job)).await == plan);
    let result = JobResult::before_plan(job.clone(), State::Done, String::new());
    uploads.store.write_once("results", &keys::result(&job), &result).await.unwrap();
    assert_eq!(
        (uploads.attempt(1, key).await.unwrap(), topic().1),
        (Outcome::Closed { job }, sent)
    );
    assert!(matches!(uploads.attempt(1, "nothing").await.unwrap(), Outcome::Gone));
}

/// Its index is enough for a plan with ranges. The last attempt reads nothing of an upload.
async fn check_large_upload(uploads: &mut Uploads, clip: &Path) {
    uploads.settings.planning =
        planning::Settings { kafka_bytes: 1000, scan_bytes: 1000, ..Default::default() };
    for (key, attempt) in [("large.mp4", 1), ("slow.mp4", 3)] {
        let job = uploads.add(key, clip).await;
        uploads.attempt(attempt, key).await.unwrap();
        assert!(uploads.values(&job).await.iter().all(Vec::is_empty));
        assert_eq!(uploads.read::<Tasks>(keys::tasks(&job)).await.ranges.is_empty(), attempt == 3);
    }
    let outcome = uploads.attempt(4, "large.mp4").await.unwrap();
    assert!(matches!(outcome, Outcome::Planned { .. }), "a job with a plan failed: {outcome:?}");
}

/// A refusal replaces the claim of a driver, which says what the job waits for.
async fn check_refusals(uploads: &mut Uploads, clip: &Path) {
    let recipes = uploads.settings.recipes.clone();
    uploads.settings.planning.limits = Limits { duration_s: 1, ..Limits::default() };
    for (key, attempt, sentence) in [
        ("long.mp4", 1, "it lasts 40 s, and the limit is 1 s"),
        ("third.mp4", 3, "in 3 attempts"),
        ("crashed.mp4", 4, "in 3 attempts"),
    ] {
        let job = uploads.add(key, clip).await;
        let claim = JobResult::before_plan(job.clone(), State::Processing, "waiting".to_owned());
        uploads.store.write_once("results", &keys::result(&job), &claim).await.unwrap();
        // Without readable recipes, each attempt fails.
        uploads.settings.recipes = if attempt == 3 { clip.to_owned() } else { recipes.clone() };
        assert!(attempt != 3 || uploads.attempt(2, key).await.is_err());
        assert!(matches!(uploads.attempt(attempt, key).await.unwrap(), Outcome::Refused { .. }));
        let JobResult { state, reason, .. } = uploads.read(keys::result(&job)).await;
        assert!(
            state == State::Failed && reason.as_ref().unwrap().contains(sentence),
            "{reason:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ffmpeg, Kafka and the S3 server: run make test"]
async fn uploads_become_plans_and_records_or_are_refused_with_a_reason() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path();
    let _servers = start(at).await;
    let session = Session::load(Endpoints {
        region: Some("us-east-1".into()),
        endpoint_url: None,
        s3_endpoint_url: Some(format!("http://{}:7070", host())),
        credentials: Some((KEY.0.into(), KEY.1.into())),
    })
    .await;
    let store = ObjectStore::new(&session);
    for bucket in ["uploads", "results", "cluster"] {
        store.create_bucket(bucket).await.unwrap();
    }
    let brokers = format!(r#"{{"brokers":["{}:9092"],"revision":1}}"#, host());
    store.put("cluster", "kafka/brokers.json", brokers.into(), "application/json").await.unwrap();
    let settings = Settings {
        results_bucket: "results".into(),
        cluster_bucket: "cluster".into(),
        recipes: Path::new(env!("CARGO_MANIFEST_DIR")).join("../recipes"),
        topic_replication: 1,
        planning: planning::Settings::default(),
    };
    let mut uploads = Uploads { store: store.clone(), settings };
    let noise =
        "-f lavfi -i testsrc2=size=128x72:duration=40,noise=alls=99:allf=t -preset ultrafast -g 50";
    let clip = ffmpeg(at, noise, "clip.mp4");
    check_small_upload(&uploads, &clip).await;
    check_large_upload(&mut uploads, &clip).await;
    check_refusals(&mut uploads, &clip).await;

    // Twenty writers with one entity tag: one wins. The driver's fence depends on this.
    for round in 0..10 {
        let start = format!("start {round}").into();
        let etag = store.put("cluster", "race", start, "text/plain").await.unwrap();
        let writers = (0..20).map(|writer| {
            store.put_if("cluster", "race", Some(&etag), format!("{round} {writer}").into())
        });
        let results = join_all(writers).await;
        assert_eq!(results.iter().filter(|won| matches!(won, Ok(true))).count(), 1, "{results:?}");
    }
    assert!(!store.put_if("cluster", "race", None, "late".into()).await.unwrap());
}
