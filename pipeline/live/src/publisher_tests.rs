//! ffmpeg publishes to the real receivers, at the addresses of the shipped role.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minijinja::value::Serde;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::process::{Child, Command};
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::task::LocalSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::{ServerConfig, pki_types::PrivateKeyDer};
use vp_common::role::Role;
use vp_jobs::archive::Retention;
use vp_jobs::records::Submitted;
use vp_jobs::{hash, input};
use vp_media::live::{self, AudioMode, Recording, Timeline};
use vp_media::model::losses::Losses;
use vp_receiver::report::Report;
use vp_sandbox::ReadOnly;
use vp_store::transcoder::create_transcoder;
use vp_store::web::keys;
use vp_testkit::processes::{self, Signal};
use vp_testkit::wait_until;
use vp_transcode::live::Archiving;

use crate::access::Access;
use crate::access::tests::{BUCKET, Fixture, ID, PASSPHRASE};
use crate::admission::{Admission, Admitted};
use crate::camera;
use crate::connection::{Closed, Connection};
use crate::listeners;
use crate::recorder::Recorder;
use crate::services::Addresses;

const DEADLINE: Duration = Duration::from_secs(60);
const KEY: &str = "the-key-for-rtmp";
const CLIP: [&str; 2] = ["-t", "3"];
const CLIP_FRAMES: usize = 75;

struct Ingest {
    fixture: Fixture,
    addresses: Addresses,
    admissions: UnboundedReceiver<Admitted>,
}

impl Ingest {
    async fn start() -> Self {
        let fixture = Fixture::start().await;
        fixture.set_key(&hash::digest(KEY.as_bytes()), json!({"epoch": 0})).await;

        let yaml = fs::read_to_string(vp_testkit::repository().join("roles/live/role.yaml"));
        let role: Role = vp_common::parse_yaml(&yaml.unwrap()).unwrap();
        let variables = json!({"node": {"address": fixture.ip}, "ports": role.ports});
        let render = |name: &str| {
            Ok(minijinja::Environment::new()
                .render_str(&role.environment[name], Serde(&variables))?)
        };
        let addresses = Addresses::read(render).unwrap();

        let binary = ReadOnly::open(&vp_testkit::binaries().join("vp-receiver")).unwrap();
        let (sender, admissions) = mpsc::unbounded_channel();
        let admission = Admission::new(binary, Access::new(fixture.quota()), sender);
        listeners::start(addresses, admission).await.unwrap();
        Self { fixture, addresses, admissions }
    }

    fn rtmp_url(&self) -> String {
        format!("rtmp://{}/ada/{ID}?key={KEY}", self.addresses.rtmp)
    }

    /// Counts the frames that ffmpeg finds in what a receiver has passed on.
    async fn count_frames(&self, media: Vec<u8>) -> usize {
        let path = self.path("received");
        fs::write(&path, media).unwrap();
        let mut ffprobe = Command::new("ffprobe");
        ffprobe.args(["-v", "error", "-show_entries", "frame=pts", "-of", "default=nw=1"]);
        let output = ffprobe.arg(path).output().await.unwrap();
        String::from_utf8_lossy(&output.stdout).matches("pts=").count()
    }

    /// Relays one publisher of SRT, and drops the data packets for which `is_lost` returns true. It
    /// gets their numbers, counted from 0. The response that concludes the handshake is lost once.
    async fn start_lossy_network(&self, is_lost: fn(u32) -> bool) -> SocketAddr {
        let socket = UdpSocket::bind((self.fixture.ip, 0)).await.unwrap();
        let address = socket.local_addr().unwrap();
        let server = self.addresses.srt;
        tokio::spawn(async move {
            let mut publisher = server;
            let mut first_sequence = None;
            let mut has_lost_conclusion = false;
            let mut buffer = [0; 1500];
            while let Ok((size, source)) = socket.recv_from(&mut buffer).await {
                let sequence = u32::from_be_bytes(buffer[..4].try_into().unwrap());
                let is_data = sequence >> 31 == 0;
                if is_data && is_lost(sequence - *first_sequence.get_or_insert(sequence)) {
                    continue;
                }
                if source == server && !has_lost_conclusion && is_conclusion(&buffer) {
                    has_lost_conclusion = true;
                    continue;
                }
                if source != server {
                    publisher = source;
                }
                let destination = if source == server { publisher } else { server };
                let _ = socket.send_to(&buffer[..size], destination).await;
            }
        });
        address
    }

    fn path(&self, name: &str) -> PathBuf {
        self.fixture.directory.path().join(name)
    }

    fn srt_url(&self, options: &str) -> String {
        format!("srt://{}?streamid=ada/{ID}&pkt_size=1316&linger=10&{options}", self.addresses.srt)
    }

    async fn admit(&mut self) -> Admitted {
        timeout(DEADLINE, self.admissions.recv()).await.unwrap().unwrap()
    }

    /// Records a connection until it ends.
    async fn record(&self, connection: Connection) -> Recorder {
        let record = async {
            let mut recorder = Recorder::start(connection, &self.path("recordings")).unwrap();
            wait_until("the recorder has ended", DEADLINE, async || {
                if let Some(notice) = recorder.poll().await {
                    panic!("{notice}");
                }
                recorder.has_ended().then_some(())
            })
            .await;
            recorder
        };
        LocalSet::new().run_until(record).await
    }

    /// Plans a broadcast, and returns its empty timeline.
    async fn begin_broadcast(&self, first_recording: &[u8]) -> Timeline {
        let submitted = Submitted::from_broadcast(input::Broadcast {
            owner: "ada".into(),
            stream: ID.into(),
            title: "camera".into(),
            started_unix_ms: 0,
            export: None,
        });
        let transcoder = create_transcoder(self.fixture.store.clone(), BUCKET.to_owned());
        let archiving =
            Archiving { part_s: 60.0, max_recording_s: 60.0, retention: Retention::default() };
        let begin =
            transcoder.begin_broadcast(submitted, live::recipe(), archiving, first_recording);
        let plan = Box::pin(begin).await.unwrap();
        transcoder.resume_broadcast(&plan).await.unwrap().timeline.unwrap()
    }

    /// Terminates TLS for one connection, as the load balancer does. It writes `certificate.pem`.
    async fn start_balancer(&self) -> SocketAddr {
        let issued = rcgen::generate_simple_self_signed([self.fixture.ip.to_string()]).unwrap();
        fs::write(self.path("certificate.pem"), issued.cert.pem()).unwrap();
        let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
        let chain = vec![issued.cert.der().clone()];
        #[expect(deprecated, reason = "the other builder needs vp-pki's provider")]
        let config = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key);
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));

        let listener = TcpListener::bind((self.fixture.ip, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let target = self.addresses.rtmp;
        tokio::spawn(async move {
            let mut publisher = acceptor.accept(listener.accept().await?.0).await?;
            let mut server = TcpStream::connect(target).await?;
            tokio::io::copy_bidirectional(&mut publisher, &mut server).await
        });
        address
    }
}

/// Whether a packet of SRT belongs to the second of the handshake's two exchanges.
fn is_conclusion(packet: &[u8]) -> bool {
    let is_handshake = packet[..2] == [0x80, 0];
    is_handshake && packet[36..40] == [0xFF; 4]
}

/// Starts ffmpeg with an endless video in real time.
fn publish(url: &str, options: &[&str]) -> Child {
    let format = if url.starts_with("rtmp") { "flv" } else { "mpegts" };
    let mut command = Command::new("ffmpeg");
    command.args(["-v", "error", "-re", "-f", "lavfi", "-i", "testsrc2=size=160x90"]);
    command.args(["-c:v", "libx264", "-preset", "ultrafast", "-threads", "1"]);
    command.args(options).args(["-f", format, url]);
    command.stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap()
}

/// Starts the command that the documentation gives for an RTSP camera, without its restart loop.
fn relay(camera_url: &str, stream_url: &str) -> Child {
    const LAST_ARGUMENT: &str = "\"$srt_url\"";
    let page = fs::read_to_string(vp_testkit::repository().join("docs/using/live.md")).unwrap();
    let page = page.replace("\\\n", " ");
    let line = page.lines().find(|line| line.contains("-i \"$camera\""));
    let (_, rest) = line.expect("the page has the command").split_once("ffmpeg ").unwrap();
    let (arguments, _) = rest.split_once(LAST_ARGUMENT).unwrap();

    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("exec ffmpeg -v error {arguments}{LAST_ARGUMENT}"));
    shell.env("camera", camera_url).env("srt_url", stream_url);
    shell.stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap()
}

async fn succeeds(mut ffmpeg: Child) -> bool {
    timeout(DEADLINE, ffmpeg.wait()).await.unwrap().unwrap().success()
}

async fn read_media(admitted: &mut Admitted) -> Vec<u8> {
    let mut media = Vec::new();
    while let Some(report) = timeout(DEADLINE, admitted.connection.reports.recv()).await.unwrap() {
        if let Report::Media(bytes) = report {
            media.extend(bytes);
        }
    }
    media
}

fn read_closed(admitted: &Admitted) -> Closed {
    admitted.connection.status.closed.get().unwrap().0
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn srt_is_decrypted_with_each_key_size_and_across_new_keys() {
    let mut ingest = Ingest::start().await;
    let file = ingest.path("expected.ts");
    let reference = publish(&file.to_string_lossy(), &CLIP);

    let url = ingest.srt_url(&format!("passphrase={PASSPHRASE}"));
    let publishers = ["16", "24", "32"].map(|key_bytes| {
        let encryption = ["-pbkeylen", key_bytes, "-kmrefreshrate", "40", "-kmpreannounce", "15"];
        publish(&url, &[&CLIP[..], &encryption].concat())
    });

    assert!(succeeds(reference).await);
    let expected = fs::read(file).unwrap();
    for publisher in publishers {
        let mut admitted = ingest.admit().await;
        assert_eq!(admitted.key_sha256, hash::digest(KEY.as_bytes()));
        let media = read_media(&mut admitted).await;
        assert!(media == expected, "{} bytes for {}", media.len(), expected.len());
        assert_eq!(read_closed(&admitted), Closed::ByPublisher);
        assert!(succeeds(publisher).await);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn srt_is_refused_without_the_current_passphrase() {
    let mut ingest = Ingest::start().await;
    for options in [
        String::new(),
        format!("passphrase={KEY}"),
        "passphrase=something-else&enforced_encryption=0".to_owned(),
    ] {
        assert!(!succeeds(publish(&ingest.srt_url(&options), &CLIP)).await, "{options}");
    }
    // The publisher learns of its refusal a second before live ingest does.
    let notice = keys::notice("ada", ID);
    wait_until("the stream has a notice", DEADLINE, async || {
        ingest.fixture.store.find(BUCKET, &notice).await.unwrap()
    })
    .await;

    let url = ingest.srt_url(&format!("passphrase={PASSPHRASE}"));
    assert!(succeeds(publish(&url, &["-t", "0.2"])).await);
    ingest.admit().await;
    ingest.fixture.put(&keys::user("ada"), json!({"epoch": 1})).await;
    assert!(!succeeds(publish(&url, &CLIP)).await);
    assert!(ingest.admissions.is_empty());
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn rtmps_arrives_through_a_balancer_that_terminates_tls() {
    let mut ingest = Ingest::start().await;
    let url = format!("rtmps://{}/ada/{ID}?key={KEY}", ingest.start_balancer().await);
    let certificate = ingest.path("certificate.pem");
    let verification = ["-tls_verify", "1", "-ca_file", certificate.to_str().unwrap()];
    let publisher = publish(&url, &[&CLIP[..], &verification].concat());

    let mut admitted = ingest.admit().await;
    let media = read_media(&mut admitted).await;
    assert_eq!(ingest.count_frames(media).await, CLIP_FRAMES);
    assert!(succeeds(publisher).await);
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn the_server_can_disconnect_a_publisher() {
    let mut ingest = Ingest::start().await;
    for url in [ingest.srt_url(&format!("passphrase={PASSPHRASE}")), ingest.rtmp_url()] {
        let publisher = publish(&url, &[]);
        let mut admitted = ingest.admit().await;
        assert_eq!(
            admitted.connection.reports.recv().await,
            Some(Report::NewFile(AudioMode::Copy))
        );

        admitted.connection.status.publisher.disconnect();
        read_media(&mut admitted).await;
        assert_eq!(read_closed(&admitted), Closed::ByServer);
        assert!(!succeeds(publisher).await, "{url}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn rtmp_is_refused_without_the_key_and_a_short_stream_arrives() {
    let mut ingest = Ingest::start().await;
    assert!(!succeeds(publish(&ingest.rtmp_url().replace(KEY, "wrong"), &CLIP)).await);
    ingest.fixture.store.head(BUCKET, &keys::notice("ada", ID)).await.unwrap();
    assert!(ingest.admissions.is_empty());

    assert!(succeeds(publish(&ingest.rtmp_url(), &["-t", "0.2"])).await);
    let media = read_media(&mut ingest.admit().await).await;
    assert_eq!(ingest.count_frames(media).await, 5);
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn srt_counts_the_packets_that_no_retransmission_delivers() {
    let mut ingest = Ingest::start().await;
    let network = ingest.start_lossy_network(|number| (20..23).contains(&number)).await;
    let url = ingest.srt_url(&format!("passphrase={PASSPHRASE}"));
    let url = url.replace(&ingest.addresses.srt.to_string(), &network.to_string());
    let _publisher = publish(&url, &CLIP);

    let mut admitted = ingest.admit().await;
    read_media(&mut admitted).await;
    assert_eq!(admitted.connection.status.lost_packets.load(Ordering::Relaxed), 3);
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn srt_reports_a_damaged_packet_and_follows_a_change_of_the_sample_rate() {
    let mut ingest = Ingest::start().await;
    let mut sent = Vec::new();
    for rate in [48_000, 44_100] {
        let arguments = format!(
            "-v error -f lavfi -i testsrc2=size=160x90 -f lavfi -i sine=r={rate} -t 3 \
             -c:v libx264 -preset ultrafast -g 25 -c:a aac -f mpegts -"
        );
        sent.extend(
            Command::new("ffmpeg").args(arguments.split(' ')).output().await.unwrap().stdout,
        );
    }
    fs::write(ingest.path("sent.ts"), [&sent[..10 * 188], &sent[11 * 188..]].concat()).unwrap();

    let mut ffmpeg = Command::new("ffmpeg");
    ffmpeg.args(["-v", "error", "-f", "data", "-raw_packet_size", "1316", "-i"]);
    ffmpeg.arg(ingest.path("sent.ts")).args(["-map", "0", "-c", "copy", "-f", "data"]);
    ffmpeg.arg(ingest.srt_url(&format!("passphrase={PASSPHRASE}")));
    let _publisher = ffmpeg.stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let connection = ingest.admit().await.connection;
    let mut recorder = ingest.record(connection).await;

    let files = recorder.list_files().unwrap();
    let mut timeline = ingest.begin_broadcast(&fs::read(&files[1]).unwrap()).await;
    let arrival = live::Arrival { connected_unix_s: 0.0, completed_unix_s: 6.0 };
    let mut chunks = Vec::new();
    for file in files {
        if live::is_first_of_run(file.to_str().unwrap()) {
            chunks.extend(timeline.interrupt());
        }
        // The frames between the change and the next keyframe are of no use.
        if let Ok(recording) = Recording::parse(&fs::read(file).unwrap()) {
            chunks.extend(timeline.append(recording, arrival));
        }
    }
    chunks.extend(timeline.end());
    assert_eq!(chunks.last().unwrap().chunk.format, 1);
    assert!(
        chunks.iter().map(|packed| packed.chunk.sent.count).sum::<u64>() >= 125,
        "at most one GOP is lost"
    );

    let reasons = format!("{:?}", recorder.take_losses().explain());
    assert!(reasons.contains("arrived damaged"), "{reasons}");
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_hostile_connection_or_a_crashed_receiver_ends_only_itself() {
    let mut ingest = Ingest::start().await;
    let victim = publish(&ingest.rtmp_url(), &[]);
    let mut crashed = ingest.admit().await;
    let bystander = publish(&ingest.rtmp_url(), &CLIP);
    let mut unharmed = ingest.admit().await;

    let arguments = format!("vp-receiver\0rtmp\0{}\0", crashed.connection.status.publisher.address);
    let receiver = processes::all().find(|pid| processes::command_line(*pid) == arguments);
    processes::signal(receiver.unwrap(), Signal::SIGKILL);
    let mut hostile = TcpStream::connect(ingest.addresses.rtmp).await.unwrap();
    let _ = hostile.write_all(&[3; 1 << 20]).await;
    let _ = timeout(DEADLINE, hostile.read_to_end(&mut Vec::new())).await.unwrap();

    read_media(&mut crashed).await;
    assert_eq!(read_closed(&crashed), Closed::ByServer);
    assert!(!succeeds(victim).await);

    let media = read_media(&mut unharmed).await;
    assert_eq!(ingest.count_frames(media).await, CLIP_FRAMES);
    assert!(succeeds(bystander).await);
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn g711_is_recorded_although_the_video_begins_long_after_it() {
    let mut ingest = Ingest::start().await;
    let mut ffmpeg = Command::new("ffmpeg");
    ffmpeg.args(["-v", "error", "-f", "lavfi", "-i", "sine=r=8000:d=33"]);
    ffmpeg.args(["-itsoffset", "30", "-f", "lavfi", "-i", "testsrc2=size=160x90:d=3"]);
    ffmpeg.args(["-c:a", "pcm_alaw", "-c:v", "libx264", "-preset", "ultrafast"]);
    ffmpeg.args(["-fps_mode", "passthrough", "-f", "flv", &ingest.rtmp_url()]);
    let _publisher = ffmpeg.stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap();

    let connection = ingest.admit().await.connection;
    let recorder = ingest.record(connection).await;
    let recording = fs::read(recorder.find_oldest_file().unwrap()).unwrap();
    let mut timeline = ingest.begin_broadcast(&recording).await;
    let arrival = live::Arrival { connected_unix_s: 0.0, completed_unix_s: 33.0 };
    let chunks = timeline.append(Recording::parse(&recording).unwrap(), arrival);

    assert!(chunks.iter().all(|packed| packed.notes.is_empty() && packed.audio.is_some()));
    assert_eq!(chunks.last().unwrap().chunk.totals.losses, Losses::default());
    assert_eq!(chunks.iter().map(|packed| packed.chunk.sent.count).sum::<u64>(), 75);
    assert_eq!(timeline.duration_s().round(), 33.0);
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_publisher_is_silent_only_once_it_has_stopped_sending() {
    let mut ingest = Ingest::start().await;
    let publisher = publish(&ingest.rtmp_url(), &[]);
    let connection = ingest.admit().await.connection;

    let observe = async {
        let recorder = Recorder::start(connection, &ingest.path("recordings")).unwrap();
        let is = async |is_silent| (recorder.is_silent().await == is_silent).then_some(());
        wait_until("it sends", DEADLINE, async || is(false).await).await;

        processes::signal(publisher.id().unwrap().cast_signed(), Signal::SIGSTOP);
        wait_until("it is silent", DEADLINE, async || is(true).await).await;
        assert_eq!(recorder.closed(), None);
    };
    LocalSet::new().run_until(observe).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_camera_that_is_relayed_as_documented_loses_nothing() {
    let mut ingest = Ingest::start().await;
    let camera_url = camera::start((ingest.fixture.ip, 0).into()).await;
    let publisher = relay(&camera_url, &ingest.srt_url(&format!("passphrase={PASSPHRASE}")));
    let connection = ingest.admit().await.connection;
    let recorder = ingest.record(connection).await;
    assert!(succeeds(publisher).await);

    let paths = recorder.list_files().unwrap();
    let mut timeline = ingest.begin_broadcast(&fs::read(&paths[0]).unwrap()).await;
    let mut packed_chunks = Vec::new();
    let mut lead_s = 0.0_f64;
    for path in paths {
        let arrival = recorder.describe_arrival(path.metadata().unwrap().modified().unwrap());
        let recording = Recording::parse(&fs::read(path).unwrap()).unwrap();
        packed_chunks.extend(timeline.append(recording, arrival));

        let connected_s = arrival.completed_unix_s - arrival.connected_unix_s;
        lead_s = lead_s.max(timeline.duration_s() - connected_s);
    }
    packed_chunks.extend(timeline.disconnect());
    packed_chunks.extend(timeline.end());

    let chunks: Vec<_> = packed_chunks.iter().map(|packed| &packed.chunk).collect();
    assert_eq!(chunks.last().unwrap().totals.losses, Losses::default());
    assert_eq!(chunks.iter().map(|chunk| chunk.sent.count).sum::<u64>(), camera::FRAMES);
    // There would be a note if the audio were missing.
    assert_eq!(packed_chunks.iter().find_map(|packed| packed.notes.first()), None);
    assert!(lead_s > 3.0, "the test has lost its burst: the lead is only {lead_s} s");
}
