//! Ingest with a real S3 server, ZooKeeper and Kafka: the records on the topic have every byte of a
//! small upload, and only announce a large one or a batch's item.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

mod batches;
mod outage;
mod records;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    rc::Rc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use futures::future::join_all;
use rdkafka::{
    ClientConfig, Message, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer},
    error::KafkaError,
    message::Headers,
};
use tokio::net::TcpListener;
use vp_aws::{
    Endpoints, Session,
    error::CloudError,
    lambdas::Response,
    s3::presigned::{PresignedGet, PresignedReader},
    s3::{ObjectStore, StoreError},
};
use vp_ingest::{
    ingest::{Ingester, Outcome},
    invoke::Invoke,
    probe::{self, Reply},
    produce::{self, BlockSender},
    settings::Settings,
};
use vp_jobs::{
    JobId, Plan, hash, keys,
    recipe::RecipeSource,
    records::{JobResult, State},
    tasks::Tasks,
};
use vp_media::model::limits::Limits;
use vp_store::jobs::identify;
use vp_store::recipes::{Catalog, CatalogEntry};
use vp_store::transcoder::create_transcoder;
use vp_testkit::{
    components,
    program::Program,
    proxy::Proxy,
    s3::{self, KEY},
    wait_until,
};
use vp_transcode::planning;

const WEB_RECIPE: &str = include_str!("../../../recipes/web.yaml");
const PARTITIONS: i32 = 6;
const PASSWORD: &str = "secret";

/// Where S3, ZooKeeper and Kafka listen.
fn host() -> Ipv4Addr {
    vp_testkit::address(0, 2)
}

/// Starts a Java server of the components and waits until it listens.
async fn start_java(
    directory: &Path,
    name: &str,
    main_class: &str,
    port: u16,
    settings: &str,
) -> Program {
    let file = directory.join(format!("{name}.cfg"));
    fs::write(&file, settings).unwrap();
    let mut command = Command::new("java");
    let classes = components().join(name).join("lib/*");
    // The optimising compiler would cost more than it saves in so short a run.
    command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
    command.args(["-Xmx320m", "-cp"]).arg(classes).arg(main_class).arg(file);

    let server = Program::start(command, &directory.join(format!("{name}.log"))).unwrap();
    let listens = async || TcpStream::connect((host(), port)).ok();
    wait_until(name, Duration::from_secs(90), listens).await;
    server
}

/// Starts S3, ZooKeeper and one Kafka broker, with their data in `directory`.
async fn start_servers(directory: &Path) -> [Program; 3] {
    let host = host();
    let data = directory.display();
    let s3 = s3::start((host, 7070).into(), directory, &[]).unwrap();

    let settings = format!(
        "dataDir={data}/zk\nclientPort=2181\nclientPortAddress={host}\nadmin.enableServer=false\n"
    );
    let main_class = "org.apache.zookeeper.server.quorum.QuorumPeerMain";
    let zookeeper = start_java(directory, "zookeeper", main_class, 2181, &settings).await;

    let settings = format!(
        "broker.id=1\nlisteners=SASL_PLAINTEXT://{host}:9092\nzookeeper.connect={host}:2181\n\
         log.dirs={data}/kafka\noffsets.topic.replication.factor=1\n\
         auto.create.topics.enable=false\nsasl.enabled.mechanisms=PLAIN\n\
         security.inter.broker.protocol=SASL_PLAINTEXT\n\
         sasl.mechanism.inter.broker.protocol=PLAIN\n\
         listener.name.sasl_plaintext.plain.sasl.jaas.config=\
         org.apache.kafka.common.security.plain.PlainLoginModule required \
         username=producer password={PASSWORD} user_producer={PASSWORD};\n"
    );
    let kafka = start_java(directory, "kafka", "kafka.Kafka", 9092, &settings).await;
    [s3, zookeeper, kafka]
}

/// Encodes 40 s of noise, which compresses so badly that it fills several blocks.
fn make_clip(directory: &Path) -> PathBuf {
    let path = directory.join("clip.mp4");
    let status = Command::new("ffmpeg")
        .args(["-nostdin", "-v", "error", "-y", "-f", "lavfi"])
        .args(["-i", "testsrc2=size=128x72:duration=40,noise=alls=99:allf=t"])
        .args(["-preset", "ultrafast", "-g", "50"])
        .arg(&path)
        .status()
        .unwrap();
    assert!(status.success());
    path
}

#[derive(PartialEq)]
struct Block {
    offset: u64,
    length: u64,
    payload: Vec<u8>,
}

#[derive(Default)]
struct Topic {
    /// The blocks of each job, by their numbers.
    blocks: BTreeMap<String, BTreeMap<u64, Block>>,
    /// This also counts duplicates.
    record_count: usize,
}

fn read_topic() -> Topic {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", format!("{}:9092", host()))
        .set("security.protocol", "SASL_PLAINTEXT")
        .set("sasl.mechanism", "PLAIN")
        .set("sasl.username", "producer")
        .set("sasl.password", PASSWORD)
        .set("group.id", "test")
        .set("enable.partition.eof", "true")
        .create()
        .unwrap();
    let mut partitions = TopicPartitionList::new();
    for partition in 0..PARTITIONS {
        partitions.add_partition_offset("video-blocks", partition, Offset::Beginning).unwrap();
    }
    consumer.assign(&partitions).unwrap();

    let mut topic = Topic::default();
    let mut finished_partitions = 0;
    while finished_partitions < PARTITIONS {
        let message = match consumer.poll(Duration::from_secs(90)).expect("Kafka responds") {
            Err(KafkaError::PartitionEOF(_)) => {
                finished_partitions += 1;
                continue;
            }
            message => message.unwrap(),
        };
        topic.record_count += 1;

        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let headers = message.headers().unwrap().iter();
        let headers: BTreeMap<_, u64> = headers
            .map(|header| (header.key, text(header.value.unwrap()).parse().unwrap()))
            .collect();
        let block = Block {
            offset: headers["offset"],
            length: headers["length"],
            payload: message.payload().unwrap().to_vec(),
        };
        let job = text(message.key().unwrap());
        topic.blocks.entry(job).or_default().insert(headers["block"], block);
    }
    topic
}

/// Calls the real handlers in place of Lambda.
#[derive(Clone)]
struct Handlers {
    sender: Rc<BlockSender>,
    /// The tenant and the URL of each invocation of `probe`.
    probed: Rc<RefCell<Vec<(String, PresignedGet)>>>,
    /// How often `produce` was invoked.
    produced: Rc<Cell<u32>>,
    /// What `probe` returns instead of its real response.
    forged: Option<Response>,
    /// How many of the next invocations are throttled.
    throttled: Cell<u32>,
}

#[async_trait(?Send)]
impl Invoke for Handlers {
    async fn invoke(
        &self,
        lambda: &str,
        tenant: Option<&str>,
        payload: Vec<u8>,
    ) -> Result<Response, CloudError> {
        if self.throttled.get() > 0 {
            self.throttled.update(|count| count - 1);
            let reason = "TooManyRequestsException".to_owned();
            return Err(CloudError::Unreachable { operation: "Invoke", reason });
        }
        if lambda == "produce" {
            self.produced.update(|count| count + 1);
            return Ok(match self.sender.handle(serde_json::from_slice(&payload).unwrap()).await {
                Ok(()) => Response::Returned(Vec::new()),
                Err(error) => Response::Failed(error.to_string()),
            });
        }

        let event: probe::Event = serde_json::from_slice(&payload).unwrap();
        self.probed.borrow_mut().push((tenant.unwrap().to_owned(), event.upload.clone()));
        let reply = serde_json::to_vec(&probe::handle(event).await.unwrap()).unwrap();
        Ok(self.forged.clone().unwrap_or(Response::Returned(reply)))
    }
}

#[derive(Clone)]
struct Uploads {
    store: ObjectStore,
    lambda: Handlers,
    settings: Settings,
}

impl Uploads {
    /// Uploads a file and registers it.
    async fn add(&self, key: &str, file: &Path) -> JobId {
        self.add_with_edits(key, file, "").await
    }

    async fn add_with_edits(&self, key: &str, file: &Path, edits: &str) -> JobId {
        let kind = "video/mp4";
        let metadata = BTreeMap::from([(keys::EDITS_METADATA.to_owned(), edits.to_owned())]);
        self.store.upload_file("uploads", key, file, kind, &metadata, &mut |_| {}).await.unwrap();

        let submitted = identify(&self.store, "uploads", key).await.unwrap().unwrap();
        let transcoder = create_transcoder(self.store.clone(), "results".into());
        transcoder.register(submitted).await.unwrap().job
    }

    async fn attempt(&self, number: u32, key: &str) -> anyhow::Result<Outcome> {
        self.attempt_in_bucket(number, "uploads", key).await
    }

    async fn attempt_in_bucket(
        &self,
        number: u32,
        bucket: &str,
        key: &str,
    ) -> anyhow::Result<Outcome> {
        let deadline = Instant::now() + Duration::from_secs(60);
        let lambda = Box::new(self.lambda.clone());
        let ingester = Ingester::new(self.store.clone(), lambda, self.settings.clone());
        ingester.ingest(number, bucket, key, deadline).await
    }

    async fn read<T: serde::de::DeserializeOwned>(&self, key: String) -> T {
        self.store.read("results", &key).await.unwrap().unwrap()
    }

    /// Returns the payloads of a job's blocks, and checks that their byte ranges cover the upload.
    async fn read_payloads(&self, job: &JobId) -> Vec<Vec<u8>> {
        let plan = self.read::<Plan>(keys::plan(job)).await;
        let upload = plan.upload().unwrap();
        let blocks = read_topic().blocks.remove(job.as_str()).unwrap();

        let mut end = 0;
        for block in blocks.values() {
            assert_eq!(block.offset, end);
            end += block.length;
        }
        assert_eq!(end, upload.object.size);
        assert_eq!(blocks.len() as u64, upload.block_count());
        blocks.into_values().map(|block| block.payload).collect()
    }
}

/// Kafka gets every byte, a repeated event changes nothing, and an ended job sends nothing.
async fn check_small_upload(uploads: &Uploads, clip: &Path) {
    let key = "a b/ä+%41 #?.mp4";
    let job = uploads.add(key, clip).await;
    assert_eq!(uploads.attempt(1, key).await.unwrap(), Outcome::Planned { job: job.clone() });
    let plan = uploads.read::<Plan>(keys::plan(&job)).await;
    let payloads = uploads.read_payloads(&job).await;
    assert!(payloads.len() > 2 && payloads.concat() == fs::read(clip).unwrap());
    let hashes: Vec<_> = payloads.iter().map(|payload| hash::digest(payload)).collect();
    assert_eq!(hashes, plan.upload().unwrap().block_sha256);

    let before_repeat = read_topic();
    uploads.attempt(1, key).await.unwrap();
    let after_repeat = read_topic();
    assert!(after_repeat.blocks == before_repeat.blocks);
    assert!(uploads.read::<Plan>(keys::plan(&job)).await == plan);

    let result = JobResult::before_plan(job.clone(), State::Done, String::new());
    uploads.store.write_once("results", &keys::result(&job), &result).await.unwrap();
    assert_eq!(uploads.attempt(1, key).await.unwrap(), Outcome::Closed { job });
    assert_eq!(read_topic().record_count, after_repeat.record_count);

    assert!(matches!(uploads.attempt(1, "nothing").await.unwrap(), Outcome::Gone));
}

/// Each owner is a tenant, and a URL reads only one version of one upload.
async fn check_what_probe_gets(uploads: &Uploads, clip: &Path) {
    uploads.lambda.probed.take();
    for key in ["eve/1.mp4", "eve/2.mp4", "ada/1.mp4"] {
        uploads.add(key, clip).await;
        uploads.attempt(1, key).await.unwrap();
    }
    let (tenants, urls): (Vec<_>, Vec<_>) = uploads.lambda.probed.take().into_iter().unzip();
    assert!(tenants[0] == tenants[1] && tenants[0] != tenants[2], "{tenants:?}");

    let read = async |url: &PresignedGet| PresignedReader::new(url.clone()).get_range(4..8).await;
    let mut own = urls[0].clone();
    assert_eq!(read(&own).await.unwrap(), "ftyp");
    let mut foreign = own.clone();
    foreign.url = own.url.replace("/eve/", "/ada/");
    assert!(matches!(read(&foreign).await, Err(StoreError::Denied { .. })));

    let replace = uploads.store.put("uploads", "eve/1.mp4", "another video".into(), "video/mp4");
    let new_etag = replace.await.unwrap();
    assert!(matches!(read(&own).await, Err(StoreError::PreconditionFailed { .. })));
    own.etag = new_etag;
    assert!(matches!(read(&own).await, Err(StoreError::Denied { .. })));
}

async fn check_packets_and_watermarks_are_probed(mut uploads: Uploads, clip: &Path) {
    let [unindexed, image] = ["ts", "png"].map(|extension| clip.with_extension(extension));
    let mut ffmpeg = Command::new("ffmpeg");
    ffmpeg.args(["-nostdin", "-v", "error", "-i"]).arg(clip);
    ffmpeg.args(["-c", "copy"]).arg(&unindexed).args(["-frames:v", "1"]).arg(&image);
    assert!(ffmpeg.status().unwrap().success());

    let png = fs::read(image).unwrap();
    let sha256 = hash::digest(&png);
    let key = keys::watermark("ada", &sha256);
    uploads.store.put("results", &key, png.into(), "image/png").await.unwrap();
    let edits = serde_json::json!({"watermark": {"image": sha256}}).to_string();

    for (key, kafka_bytes) in [("ada/small.ts", u64::MAX), ("ada/large.ts", 0)] {
        uploads.settings.planning.kafka_bytes = kafka_bytes;
        let job = uploads.add_with_edits(key, &unindexed, &edits).await;
        assert_eq!(uploads.attempt(1, key).await.unwrap(), Outcome::Planned { job: job.clone() });
        assert!(!uploads.read::<Tasks>(keys::tasks(&job)).await.chunks.is_empty());
        assert_eq!(uploads.lambda.probed.take().len(), 2, "the watermark and the video");
    }
}

/// A worker probes instead. The attempt must not fail, because SQS would hold back other uploads.
async fn check_useless_responses_of_probe(mut uploads: Uploads, clip: &Path) {
    let too_large = serde_json::to_vec(&Reply::TooLarge).unwrap();
    // After a crash the plan is made without reading the upload, so Kafka only announces it.
    for (key, response, payload) in [
        ("crashing.mp4", Response::Failed("ffprobe has crashed".into()), Vec::new()),
        ("forged.mp4", Response::Returned("nonsense".into()), Vec::new()),
        ("verbose.mp4", Response::Returned(too_large), fs::read(clip).unwrap()),
    ] {
        let job = uploads.add(key, clip).await;
        uploads.lambda.forged = Some(response);
        uploads.attempt(1, key).await.unwrap();

        assert_eq!(uploads.read::<Plan>(keys::plan(&job)).await.spec.source, None);
        assert!(uploads.read_payloads(&job).await.concat() == payload, "{key}");
    }
}

/// The container's index is enough to plan chunks. The last attempt does not read the upload.
async fn check_large_upload(uploads: &mut Uploads, clip: &Path) {
    uploads.settings.planning =
        planning::Settings { kafka_bytes: 1000, scan_bytes: 1000, ..Default::default() };
    for (key, attempt) in [("large.mp4", 1), ("slow.mp4", 3)] {
        let job = uploads.add(key, clip).await;
        uploads.attempt(attempt, key).await.unwrap();
        assert_eq!(uploads.read_payloads(&job).await, [b""]);
        assert_eq!(uploads.read::<Tasks>(keys::tasks(&job)).await.chunks.is_empty(), attempt == 3);
    }
    let outcome = uploads.attempt(4, "large.mp4").await.unwrap();
    assert!(matches!(outcome, Outcome::Planned { .. }), "a job with a plan failed: {outcome:?}");
}

async fn connect_to_s3(port: u16) -> ObjectStore {
    let endpoints = Endpoints {
        region: Some("us-east-1".into()),
        endpoint_url: None,
        s3_endpoint_url: Some(format!("http://{}:{port}", host())),
        credentials: Some((KEY.0.into(), KEY.1.into())),
    };
    ObjectStore::new(&Session::load(endpoints).await)
}

/// Neither an outage nor throttling may use up the attempts of an upload.
async fn check_outage_of_s3(uploads: &Uploads, clip: &Path) {
    let job = uploads.add("outage.mp4", clip).await;
    // The SDK's own retries would hide an outage that ends after one broken connection.
    let store = connect_to_s3(7071).await.without_retries();
    let cut_off = Uploads { store, ..uploads.clone() };
    cut_off.lambda.throttled.set(6);

    let broken_server = TcpListener::bind((host(), 7071)).await.unwrap();
    let outage = async {
        drop(broken_server.accept().await.unwrap());
        drop(broken_server);
        Proxy::start((host(), 7071).into(), (host(), 7070).into()).await.unwrap()
    };

    let (outcome, _proxy) = tokio::join!(cut_off.attempt(1, "outage.mp4"), outage);
    assert_eq!(outcome.unwrap(), Outcome::Planned { job });
}

async fn publish_broker(store: &ObjectStore, port: u16) {
    let brokers = format!(r#"{{"brokers":["{}:{port}"],"revision":1}}"#, host());
    store.put("cluster", "kafka/brokers.json", brokers.into(), "application/json").await.unwrap();
}

/// Stores a recipe under the default name, and returns its version.
async fn set_only_recipe(store: &ObjectStore, yaml: &str) -> String {
    let source = RecipeSource { name: "web".into(), yaml: yaml.into(), ..RecipeSource::default() };
    store.write_once("cluster", &keys::recipe(&source.version()), &source).await.unwrap();

    let mut catalog = Catalog::default();
    catalog.add(CatalogEntry::from_source(&source).unwrap());
    let json = serde_json::to_vec(&catalog).unwrap();
    store.put("cluster", keys::RECIPE_CATALOG, json.into(), "application/json").await.unwrap();
    source.version()
}

async fn check_recipe_versions(uploads: &Uploads, clip: &Path) {
    let store = &uploads.store;
    let old_version = set_only_recipe(store, &WEB_RECIPE.replace("video.mp4", "old.mp4")).await;
    set_only_recipe(store, WEB_RECIPE).await;

    for (key, name, version, expected) in [
        ("current", "web", None, "video.mp4"),
        ("pinned", "web", Some(old_version.clone()), "old.mp4"),
        ("unknown", "hls", None, "there are: web"),
        ("misnamed", "hls", Some(old_version), "has no version"),
        ("invented", "web", Some(hash::digest(b"")), "has no version"),
        ("path", "web", Some("../catalog.json".to_owned()), "has no version"),
    ] {
        let mut metadata = BTreeMap::from([(keys::RECIPE_METADATA.to_owned(), name.to_owned())]);
        metadata.extend(version.map(|version| (keys::RECIPE_VERSION_METADATA.to_owned(), version)));
        store.upload_file("uploads", key, clip, "video/mp4", &metadata, &mut |_| {}).await.unwrap();
        let submitted = identify(store, "uploads", key).await.unwrap().unwrap();
        let transcoder = create_transcoder(store.clone(), "results".into());
        let job = transcoder.register(submitted).await.unwrap().job;

        let reason_or_output = match uploads.attempt(1, key).await.unwrap() {
            Outcome::Refused { reason, .. } => reason,
            _ => uploads.read::<Plan>(keys::plan(&job)).await.outputs.remove(0).name,
        };
        assert!(reason_or_output.contains(expected), "{key}: {reason_or_output}");
    }
}

/// A refusal replaces the claim of a driver, which says what the job waits for.
async fn check_refusals(uploads: &mut Uploads, clip: &Path) {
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
        uploads.settings.cluster_bucket = if attempt == 3 { "missing" } else { "cluster" }.into();
        if attempt == 3 {
            assert!(uploads.attempt(2, key).await.is_err());
        }

        assert!(matches!(uploads.attempt(attempt, key).await.unwrap(), Outcome::Refused { .. }));
        uploads.store.head("results", &keys::refused(job.as_str())).await.unwrap();
        let JobResult { state, reason, reason_code, .. } = uploads.read(keys::result(&job)).await;
        let expected_code = if attempt == 1 { "bad_input" } else { "unavailable" };
        assert_eq!(serde_json::json!(reason_code), expected_code);
        assert!(
            state == State::Failed && reason.as_ref().unwrap().contains(sentence),
            "{reason:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ffmpeg, Kafka and the S3 server: run make e2e"]
async fn slow_uploads_become_plans_and_records_or_are_refused_with_a_reason() {
    let directory = tempfile::tempdir().unwrap();
    let _servers = start_servers(directory.path()).await;

    let store = connect_to_s3(7070).await;
    for bucket in ["uploads", "results", "cluster"] {
        store.create_bucket(bucket).await.unwrap();
    }
    set_only_recipe(&store, WEB_RECIPE).await;
    publish_broker(&store, 9092).await;

    let settings = produce::Settings {
        results_bucket: "results".into(),
        cluster_bucket: "cluster".into(),
        topic_replication: 1,
        kafka_password: PASSWORD.into(),
    };
    let sender = Rc::new(BlockSender::new(store.clone(), settings));
    let lambda = Handlers {
        sender,
        probed: Rc::default(),
        produced: Rc::default(),
        forged: None,
        throttled: Cell::new(0),
    };

    let settings = Settings {
        results_bucket: "results".into(),
        probe_lambda: "probe".into(),
        produce_lambda: "produce".into(),
        cluster_bucket: "cluster".into(),
        kafka_timeout: Duration::from_secs(60),
        planning: planning::Settings::default(),
    };
    let mut uploads = Uploads { store: store.clone(), lambda, settings };

    let clip = make_clip(directory.path());
    check_small_upload(&uploads, &clip).await;
    check_what_probe_gets(&uploads, &clip).await;
    check_packets_and_watermarks_are_probed(uploads.clone(), &clip).await;
    check_useless_responses_of_probe(uploads.clone(), &clip).await;
    batches::check_references(&uploads, &clip).await;
    outage::check_outage_of_kafka(uploads.clone(), &clip).await;
    check_large_upload(&mut uploads, &clip).await;
    check_outage_of_s3(&uploads, &clip).await;
    check_recipe_versions(&uploads, &clip).await;
    records::check_damage(&uploads, &clip).await;
    records::check_removed_function(&uploads, &clip).await;
    check_refusals(&mut uploads, &clip).await;
    check_conditional_writes(&store).await;
}

/// Only one of twenty writers with the same ETag wins. The driver's fencing depends on this.
async fn check_conditional_writes(store: &ObjectStore) {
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
