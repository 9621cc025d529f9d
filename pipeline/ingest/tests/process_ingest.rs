//! Ingest with a real S3 server, ZooKeeper and Kafka: the segments on the topic have every frame of
//! the uploaded video.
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
use sha2::{Digest, Sha256};
use vp_cloud::{Endpoints, Session, s3::ObjectStore};
use vp_ingest::{
    intake::{Ingest, Outcome},
    settings::Settings,
};
use vp_jobs::{
    JobId, Plan, SegmentId, keys,
    plan::Limits,
    records::{JobResult, State},
};
use vp_testkit::{
    components,
    processes::all,
    program::Program,
    s3::{self, KEY},
    wait_until,
};

/// Where S3, ZooKeeper and Kafka listen.
fn host() -> Ipv4Addr {
    vp_testkit::address(0, 2)
}

/// Starts a Java server of the components and waits until it listens.
async fn java(folder: &Path, name: &str, main: &str, port: u16, settings: &str) -> Program {
    let file = folder.join(format!("{name}.cfg"));
    fs::write(&file, settings).unwrap();
    let mut command = Command::new("java");
    let classes = components().join(name).join("lib/*");
    command.args(["-Xmx320m", "-cp"]).arg(classes).arg(main).arg(file);
    let program = Program::start(command, &folder.join(format!("{name}.log"))).unwrap();
    let listens = async || TcpStream::connect((host(), port)).ok();
    wait_until(name, Duration::from_secs(90), listens).await;
    program
}

/// S3, ZooKeeper and one Kafka broker, with their data in `folder`.
async fn start(folder: &Path) -> [Program; 3] {
    let (host, data) = (host(), folder.display());
    let s3 = s3::start((host, 7070).into(), folder, &[]).unwrap();
    let settings = format!(
        "dataDir={data}/zk\nclientPort=2181\nclientPortAddress={host}\nadmin.enableServer=false\n"
    );
    let main = "org.apache.zookeeper.server.quorum.QuorumPeerMain";
    let zookeeper = java(folder, "zookeeper", main, 2181, &settings).await;
    let settings = format!(
        "broker.id=1\nlisteners=PLAINTEXT://{host}:9092\nzookeeper.connect={host}:2181\n\
         log.dirs={data}/kafka\noffsets.topic.replication.factor=1\n\
         auto.create.topics.enable=false\n"
    );
    let kafka = java(folder, "kafka", "kafka.Kafka", 9092, &settings).await;
    [s3, zookeeper, kafka]
}

/// Makes the file `name` in `folder`.
fn ffmpeg(folder: &Path, arguments: &str, name: &str) -> PathBuf {
    let mut command = Command::new("ffmpeg");
    command.args(["-nostdin", "-v", "error", "-y"]).args(arguments.split(' ')).arg(name);
    assert!(command.current_dir(folder).status().unwrap().success(), "ffmpeg {arguments}");
    folder.join(name)
}

fn decoded_frames(path: &Path) -> u64 {
    let mut command = Command::new("ffprobe");
    command
        .args(["-v", "error", "-select_streams", "v:0", "-count_frames"])
        .args(["-show_entries", "stream=nb_read_frames", "-of", "csv=p=0"])
        .arg(path);
    let output = command.output().unwrap();
    assert!(output.stderr.is_empty(), "{}: {output:?}", path.display());
    let text = String::from_utf8(output.stdout).unwrap();
    text.split([',', '\n']).next().unwrap().parse().unwrap()
}

/// Records by key (`JOB/SEGMENT`) and part: each has its value and its headers.
type Topic = BTreeMap<String, BTreeMap<u32, (Vec<u8>, BTreeMap<String, String>)>>;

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
        partitions.add_partition_offset("video-segments", partition, Offset::Beginning).unwrap();
    }
    consumer.assign(&partitions).unwrap();
    let (mut ends, mut records, mut found) = (0, 0, Topic::new());
    while ends < 6 {
        let message = match consumer.poll(Duration::from_secs(20)).expect("Kafka answers") {
            Err(KafkaError::PartitionEOF(_)) => {
                ends += 1;
                continue;
            }
            message => message.unwrap(),
        };
        records += 1;
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let headers = message.headers().unwrap().iter();
        let headers: BTreeMap<_, _> =
            headers.map(|header| (header.key.to_owned(), text(header.value.unwrap()))).collect();
        let value = message.payload().unwrap().to_vec();
        assert_eq!(headers["version"], "1");
        assert!(value.len() <= 1_000_000);
        let key = text(message.key().unwrap());
        assert_eq!(key, format!("{}/{}", headers["job"], headers["segment"]));
        found.entry(key).or_default().insert(headers["part"].parse().unwrap(), (value, headers));
    }
    (found, records)
}

/// Puts a job's segments together from the topic, checks every hash, and decodes each on its own.
fn check_segments(folder: &Path, plan: &Plan, topic: &Topic) {
    let mut frames = 0;
    for segment in &plan.segments {
        let key = format!("{}/{}", plan.job, SegmentId(segment.index));
        let parts = &topic[&key];
        assert_eq!(parts.len(), segment.parts as usize);
        let bytes: Vec<u8> = parts.values().flat_map(|(value, _)| value.clone()).collect();
        assert_eq!(hex::encode(Sha256::digest(&bytes)), segment.sha256);
        let path = folder.join("segment.mp4");
        fs::write(&path, bytes).unwrap();
        assert_eq!(decoded_frames(&path), segment.frames, "segment {key} of {}", plan.key);
        frames += segment.frames;
    }
    assert!(plan.whole.is_some() || frames == plan.video.as_ref().unwrap().frames);
    for pair in plan.segments.windows(2) {
        assert!(pair[0].last_pts < pair[1].first_pts && pair[0].end_pts == pair[1].first_pts);
    }
    let (_, end) = &topic[&format!("{}/end", plan.job)][&0];
    assert_eq!(end["sha256"], hex::encode(Sha256::digest(plan.to_bytes().unwrap())));
}

async fn plan_of(store: &ObjectStore, job: &JobId) -> Plan {
    Plan::from_bytes(&store.get("results", &keys::plan(job)).await.unwrap().0).unwrap()
}

async fn upload(store: &ObjectStore, key: &str, file: &Path) {
    let (kind, metadata) = ("video/mp4", BTreeMap::new());
    store.upload_file("uploads", key, file, kind, &metadata, &mut |_| {}).await.unwrap();
}

/// Each copy becomes a segment of noise, larger than what travels in records, and one below.
fn large_file(folder: &Path, copies: usize) -> PathBuf {
    let noise = "-f lavfi -i testsrc2=size=1280x720:rate=5:duration=16,noise=alls=100:allf=t:\
                 enable='lt(t,8)' -force_key_frames 8 -c:v libx264 -preset ultrafast -qp 8 -g 9999 \
                 -sc_threshold 0";
    ffmpeg(folder, noise, "noise.mp4");
    fs::write(folder.join("list"), "file 'noise.mp4'\n".repeat(copies)).unwrap();
    ffmpeg(folder, "-f concat -safe 0 -i list -c copy", "large.mp4")
}

/// A number in the status of a process. `VmRSS` is the memory that it uses now, `VmHWM` the most
/// that it ever used, KiB.
fn status(pid: i32, name: &str) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// The most memory that a running ffmpeg or ffprobe of this process has used.
fn memory_of_tools() -> Option<u64> {
    let is_tool = |pid: &i32| {
        let name = fs::read_to_string(format!("/proc/{pid}/comm"));
        name.is_ok_and(|name| name.starts_with("ff"))
            && status(*pid, "PPid") == Some(std::process::id().into())
    };
    all().filter(is_tool).filter_map(|pid| status(pid, "VmHWM")).max()
}

async fn check_that_a_large_file_needs_little_memory(
    folder: &Path,
    store: &ObjectStore,
    ingest: &Ingest,
) {
    let large = large_file(folder, 6);
    let bytes = fs::metadata(&large).unwrap().len();
    assert!(bytes > 256 << 20, "{bytes} bytes are not large");
    upload(store, "large.mp4", &large).await;
    let own = std::process::id().cast_signed();
    let (before, mut tools) = (status(own, "VmRSS").unwrap(), None);
    let deadline = Instant::now() + Duration::from_secs(180);
    let mut ingesting = Box::pin(ingest.object("uploads", "large.mp4", deadline));
    let outcome = loop {
        match tokio::time::timeout(Duration::from_millis(50), &mut ingesting).await {
            Ok(outcome) => break outcome.unwrap(),
            Err(_) => tools = tools.max(memory_of_tools()),
        }
    };
    let used = status(own, "VmHWM").unwrap() - before;
    let tools = tools.expect("ffmpeg or ffprobe has run");
    let Outcome::Planned { job, .. } = outcome else { panic!("{outcome:?}") };
    let plan = plan_of(store, &job).await;
    let in_records: Vec<bool> = plan.segments.iter().map(|segment| segment.parts > 1).collect();
    assert_eq!(in_records, [false, true].repeat(6), "some by reference, some in records");
    let most = used.max(tools) << 10;
    assert!(most < bytes / 2, "{used} KiB more, ffmpeg {tools} KiB, for a file of {bytes} bytes");
}

/// Each limit refuses `gops.mp4` if it is low enough, also after the driver has claimed the job.
async fn check_limits(folder: &Path, store: &ObjectStore, settings: &Settings) {
    let default = Limits::default();
    for (limits, sentence) in [
        (Limits { duration_s: 39, ..default }, "it lasts 40 s, and the limit is 39 s"),
        (Limits { pixels: 3000, ..default }, "it has 64 × 48 pixels"),
        (Limits { output_bytes: 100_000, ..default }, "The result would be too large"),
        (Limits { probe_s: 0, ..default }, "cannot be examined within the limit of 0 s"),
    ] {
        let ingest = Ingest::new(store.clone(), Settings { limits, ..settings.clone() });
        upload(store, sentence, &folder.join("gops.mp4")).await;
        let registered = vp_ingest::register::submit(store, "results", "uploads", sentence).await;
        let job = registered.unwrap().unwrap().job;
        let claim = JobResult::before_plan(job.clone(), State::Processing, "waiting".to_owned());
        store.write_once("results", &keys::result(&job), &claim).await.unwrap();
        ingest.object("uploads", sentence, Instant::now()).await.unwrap();
        let result = store.read::<JobResult>("results", &keys::result(&job)).await.unwrap();
        let JobResult { state, reason, .. } = result.unwrap();
        assert!(
            state == State::Failed && reason.as_ref().unwrap().contains(sentence),
            "{reason:?}"
        );
    }
}

/// An upload gets a plan without being read if it is too large, and in the last attempt.
async fn check_large_uploads(folder: &Path, store: &ObjectStore, settings: &Settings) {
    for (key, attempt, download_bytes) in [("large.mp4", 1, 1000), ("slow.mp4", 3, 1 << 30)] {
        // A pass of ffprobe would fail the job.
        let limits = Limits { probe_s: 0, ..settings.limits };
        let settings = Settings { download_bytes, limits, ..settings.clone() };
        upload(store, key, &folder.join("gops.mp4")).await;
        let deadline = Instant::now() + Duration::from_secs(60);
        let ingest = Ingest::new(store.clone(), settings);
        let outcome = ingest.attempt(attempt, "uploads", key, deadline).await.unwrap();
        let Outcome::Planned { job, segments: 0 } = outcome else { panic!("{key}: {outcome:?}") };
        let formats = plan_of(store, &job).await.format;
        let allows = |name| formats.split(',').any(|format| format == name);
        assert!(allows("mp4") && allows("mpegts") && !allows("hls") && !allows("concat"));
    }
}

/// A file is planned with a warning if its end is missing, and without one if it is complete.
async fn check_truncated_files(folder: &Path, store: &ObjectStore, ingest: &Ingest) {
    let declared = "it should last 40 s, but only";
    for (name, arguments, sentence) in [
        ("index-first.mp4", "-c copy -movflags +faststart", declared),
        ("fragments.mp4", "-c copy -movflags +frag_keyframe+empty_moov", "cut off"),
        ("clip.mkv", "-c copy", declared),
        ("clip.webm", "-c:v libvpx -deadline realtime -cpu-used 8 -an", declared),
        ("clip.avi", "-c copy", declared),
        ("clip.flv", "-c copy", declared),
        ("song.flac", "-vn", declared),
    ] {
        let bytes = fs::read(ffmpeg(folder, &format!("-i gops.mp4 {arguments}"), name)).unwrap();
        let mut parts = vec![(&bytes[..], None), (&bytes[..bytes.len() * 6 / 10], Some(true))];
        // Inside the index of a fragment, and inside its data.
        if let Some(at) = bytes.windows(4).rposition(|name| name == b"moof") {
            parts.extend([(&bytes[..at + 90], Some(true)), (&bytes[..at + 9000], Some(true))]);
        }
        for (part, wanted) in parts {
            store.put("uploads", name, part.to_vec().into(), "video/mp4").await.unwrap();
            let deadline = Instant::now() + Duration::from_secs(60);
            let outcome = ingest.object("uploads", name, deadline).await.unwrap();
            let Outcome::Planned { job, .. } = outcome else { panic!("{name}: {outcome:?}") };
            let warning = plan_of(store, &job).await.warning;
            let found = warning.as_ref().map(|warning| warning.contains(sentence));
            assert_eq!(found, wanted, "{name}: {warning:?}");
        }
    }
}

/// Each upload's key, the arguments with which ffmpeg makes it, and why it is converted as a whole.
/// `LONG` and `SOUND` stand for inputs of 40 s.
const CASES: &[(&str, &str, Option<&str>)] = &[
    ("gops.mp4", "LONG SOUND -c:v libx264 -g 48 -bf 2 -c:a aac", None),
    (
        "a b/ä+%41 #?.mp4",
        "LONG -c:v libx264 -x264-params open-gop=1:keyint=48:min-keyint=48:bframes=3",
        Some("it has too few key frames to cut at"),
    ),
    ("rotated.mov", "-i gops.mp4 -c copy -metadata:s:v rotate=90", None),
    (
        "variable.mkv",
        "LONG -vf select=not(mod(n\\,3))+lt(mod(n\\,10)\\,5) -vsync vfr -c:v libx264 -g 24",
        None,
    ),
    ("ten-bit.mp4", "LONG -c:v libx264 -pix_fmt yuv420p10le -g 48", None),
    (
        "hevc.mp4",
        "LONG -c:v libx265 -preset ultrafast -x265-params keyint=48:open-gop=0:log-level=none",
        None,
    ),
    ("late.ts", "LONG SOUND -c:v libx264 -g 48 -c:a aac -output_ts_offset 10", None),
    ("browser.webm", "LONG -c:v libvpx-vp9 -deadline realtime -cpu-used 8 -g 48", None),
    ("trimmed.mp4", "-ss 1.5 -i gops.mp4 -c copy", Some("an edit list hides some of its frames")),
    (
        "joined.ts",
        "LONG -vf setpts=PTS+gte(N\\,480)*40/TB -vsync vfr -c:v libx264 -g 48",
        Some("its clock jumps"),
    ),
    ("old.avi", "LONG -c:v mpeg4 -g 24", None),
    ("tape.mpg", "LONG -c:v mpeg2video -flags +ildct+ilme -top 1", Some("it is interlaced")),
    (
        "slides.mp4",
        "-f lavfi -i testsrc2=size=64x48:rate=1:duration=40 -c:v libx264",
        Some("its pictures change slowly"),
    ),
    ("one.mp4", "LONG -frames:v 1 -c:v libx264", Some("it is short")),
    ("song.mp3", "SOUND", Some("it has sound but no pictures")),
];

fn make(folder: &Path, key: &str, arguments: &str) -> PathBuf {
    let long = "-f lavfi -i testsrc2=size=64x48:rate=24:duration=40,format=yuv420p";
    let arguments =
        arguments.replace("LONG", long).replace("SOUND", "-f lavfi -i sine=duration=40");
    ffmpeg(folder, &arguments, key.rsplit('/').next().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ffmpeg, Kafka and the S3 server: run make test"]
async fn segments_have_every_frame_and_files_that_are_no_videos_are_refused_with_a_reason() {
    let folder = tempfile::tempdir().unwrap();
    let at = folder.path();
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
        reference_bytes: 32 << 20,
        download_bytes: 1 << 30,
        topic_replication: 1,
        limits: Limits::default(),
    };
    let ingest = Ingest::new(store.clone(), settings.clone());

    let deadline = || Instant::now() + Duration::from_secs(60);
    let mut plans = Vec::new();
    for &(key, arguments, whole) in CASES {
        upload(&store, key, &make(at, key, arguments)).await;
        let outcome = ingest.object("uploads", key, deadline()).await.unwrap();
        let Outcome::Planned { job, segments } = outcome else { panic!("{key}: {outcome:?}") };
        let plan = plan_of(&store, &job).await;
        assert_eq!((plan.segments.len(), plan.whole.as_deref()), (segments, whole), "{key}");
        let fits = if whole.is_some() { segments == 0 } else { segments >= 4 };
        assert!(fits, "{key}: {segments} segments");
        assert_eq!(plan.warning, None, "{key}");
        plans.push(plan);
    }
    let (first, _) = topic();
    for plan in &plans {
        check_segments(at, plan, &first);
    }

    // The same event again, before the stream has kept a segment: the same cuts, the same bytes,
    // and the plan does not change.
    let job = &plans[0].job;
    ingest.object("uploads", "gops.mp4", deadline()).await.unwrap();
    assert_eq!(plan_of(&store, job).await, plans[0]);
    let (again, sent) = topic();
    assert_eq!(again, first);

    // When the stream has kept every segment, only the end is sent again. After the end of the job
    // nothing is.
    for segment in &plans[0].segments {
        let key = keys::segment(job, SegmentId(segment.index));
        store.put("results", &key, "kept".into(), "video/mp4").await.unwrap();
    }
    ingest.object("uploads", "gops.mp4", deadline()).await.unwrap();
    assert_eq!(topic().1, sent + 1);
    store.put("results", &keys::closed(job), "{}".into(), "application/json").await.unwrap();
    let outcome = ingest.object("uploads", "gops.mp4", deadline()).await.unwrap();
    assert_eq!((outcome, topic().1), (Outcome::Closed { job: job.clone() }, sent + 1));

    // Without readable recipes, each attempt fails. The third one fails the job.
    let broken = Settings { recipes: at.join("gops.mp4"), ..settings.clone() };
    let broken = Ingest::new(store.clone(), broken);
    for (key, last) in [("third.mp4", 3), ("crashed.mp4", 4)] {
        upload(&store, key, &at.join("gops.mp4")).await;
        assert!(broken.attempt(2, "uploads", key, deadline()).await.is_err());
        let ingest = if last == 3 { &broken } else { &ingest };
        let outcome = ingest.attempt(last, "uploads", key, deadline()).await.unwrap();
        let Outcome::Refused { job, .. } = outcome else { panic!("{key}: {outcome:?}") };
        let (result, _) = store.get("results", &keys::result(&job)).await.unwrap();
        let result = String::from_utf8_lossy(&result);
        assert!(result.contains(r#""failed""#) && result.contains("in 3 attempts"), "{result}");
    }

    let outcome = ingest.attempt(4, "uploads", "old.avi", deadline()).await.unwrap();
    assert!(matches!(outcome, Outcome::Planned { .. }), "a job with a plan failed: {outcome:?}");

    let text = b"this is not a video at all".repeat(100);
    let slow = fs::read(at.join("gops.mp4")).unwrap();
    let year = "-f lavfi -i color=size=64x36:rate=1:duration=365 \
                -vf settb=1/1000,setpts=N*86400/TB -fps_mode passthrough -enc_time_base 1:1000";
    let year = fs::read(ffmpeg(at, year, "year.mkv")).unwrap();
    // ffmpeg would fill the gaps in the sound with silence.
    let gaps = "-f lavfi -i color=size=64x36:duration=1 -f lavfi -i sine=duration=1 \
                -af asetpts=PTS+gt(T\\,0.5)*10000/TB -c:a pcm_s16le -max_interleave_delta 0";
    let gaps = fs::read(ffmpeg(at, gaps, "gaps.mkv")).unwrap();
    let refused: [(&str, &[u8], &str); 5] = [
        ("empty.mp4", b"", "The file is empty."),
        ("text.mp4", &text, "not a video that can be read"),
        ("cut-off.mp4", &slow[..slow.len() / 2], "index is missing"),
        ("year.mkv", &year, "it lasts 364 days, and the limit is 48 h"),
        ("gaps.mkv", &gaps, "a gap of 2 h 46 min"),
    ];
    for (key, bytes, sentence) in refused {
        store.put("uploads", key, bytes.to_vec().into(), "video/mp4").await.unwrap();
        let outcome = ingest.object("uploads", key, deadline()).await.unwrap();
        let Outcome::Refused { job, reason } = outcome else { panic!("{key}: {outcome:?}") };
        assert!(reason.contains(sentence), "{key}: {reason}");
        let result = store.read::<JobResult>("results", &keys::result(&job)).await.unwrap();
        let JobResult { state, generation, reason: stored, .. } = result.unwrap();
        assert_eq!((state, generation, stored), (State::Failed, 0, Some(reason)));
        let again = ingest.object("uploads", key, deadline()).await.unwrap();
        assert_eq!(again, Outcome::Closed { job });
    }
    assert_eq!(ingest.object("uploads", "nothing", deadline()).await.unwrap(), Outcome::Gone);
    check_limits(at, &store, &settings).await;
    check_large_uploads(at, &store, &settings).await;
    check_truncated_files(at, &store, &ingest).await;

    // Twenty writers with one entity tag: one wins. The stream's fence depends on this.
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

    check_that_a_large_file_needs_little_memory(at, &store, &ingest).await;
}
