//! ffmpeg publishes through the relay to MediaMTX, with the settings of the shipped roles.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::{ServerConfig, pki_types::PrivateKeyDer};
use vp_common::role::Role;
use vp_jobs::hash;
use vp_live::rtmp;
use vp_store::web::keys;
use vp_testkit::program::Program;

use crate::access::Access;
use crate::access::tests::{BUCKET, Fixture, ID, PASSPHRASE};
use crate::admission::{self, Admitted};
use crate::relay::Closed;
use crate::services::Addresses;

const DEADLINE: Duration = Duration::from_secs(60);
const KEY: &str = "the-key-for-rtmp";
/// This is longer than the 2 s that MediaMTX reads before it asks about a key.
const CLIP: [&str; 2] = ["-t", "3"];
const CLIP_FRAMES: usize = 75;

struct Ingest {
    _mediamtx: Program,
    fixture: Fixture,
    addresses: Addresses,
    admissions: UnboundedReceiver<Admitted>,
}

impl Ingest {
    async fn start() -> Self {
        let fixture = Fixture::start().await;
        fixture.set_key(&hash::digest(KEY.as_bytes()), json!({"epoch": 0})).await;

        let read = |path| fs::read_to_string(vp_testkit::repository().join(path)).unwrap();
        let live: Role = vp_common::parse_yaml(&read("roles/live/role.yaml")).unwrap();
        let mediamtx: Role = vp_common::parse_yaml(&read("roles/mediamtx/role.yaml")).unwrap();
        let render = |role: &Role, template: &str| {
            let variables = json!({"node": {"address": fixture.ip}, "ports": role.ports});
            minijinja::Environment::new().render_str(template, variables).unwrap()
        };

        let directory = fixture.directory.path();
        let config = directory.join("mediamtx.yml");
        fs::write(&config, render(&mediamtx, &read("roles/mediamtx/mediamtx.yml.j2"))).unwrap();
        let binary = vp_testkit::components().join("mediamtx/bin/mediamtx");
        let mut command = std::process::Command::new(binary);
        command.arg(config);
        let mediamtx = Program::start(command, &directory.join("mediamtx.log")).unwrap();

        let addresses = Addresses::read(|name| Ok(render(&live, &live.environment[name]))).unwrap();
        let (sender, admissions) = mpsc::unbounded_channel();
        let access = Access::new(fixture.quota());
        tokio::spawn(admission::start(addresses, access, sender).await.unwrap());

        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let readiness = format!("http://{}/readyz", addresses.admission);
        let is_ready = async || client.get(&readiness).send().await.ok()?.error_for_status().ok();
        vp_testkit::wait_until("MediaMTX serves", DEADLINE, is_ready).await;
        Self { _mediamtx: mediamtx, fixture, addresses, admissions }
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

    /// Terminates TLS for one connection, as the load balancer does. It writes `certificate.pem`.
    async fn start_balancer(&self) -> SocketAddr {
        let issued = rcgen::generate_simple_self_signed([self.fixture.ip.to_string()]).unwrap();
        fs::write(self.path("certificate.pem"), issued.cert.pem()).unwrap();
        let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
        let chain = vec![issued.cert.der().clone()];
        let config = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key);
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));

        let listener = TcpListener::bind((self.fixture.ip, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let target = self.addresses.rtmp;
        tokio::spawn(async move {
            let mut publisher = acceptor.accept(listener.accept().await?.0).await?;
            let mut relay = TcpStream::connect(target).await?;
            tokio::io::copy_bidirectional(&mut publisher, &mut relay).await
        });
        address
    }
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

async fn succeeds(mut ffmpeg: Child) -> bool {
    timeout(DEADLINE, ffmpeg.wait()).await.unwrap().unwrap().success()
}

async fn read_copy(admitted: &mut Admitted) -> Vec<u8> {
    let mut bytes = Vec::new();
    timeout(DEADLINE, admitted.connection.copy.read_to_end(&mut bytes)).await.unwrap().unwrap();
    bytes
}

#[tokio::test]
#[ignore = "needs ffmpeg, MediaMTX and the S3 server: run make test"]
async fn with_mediamtx_srt_is_decrypted_with_each_key_size_and_across_new_keys() {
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
        let copy = read_copy(&mut admitted).await;
        assert!(copy == expected, "{} bytes for {}", copy.len(), expected.len());
        assert!(succeeds(publisher).await);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg, MediaMTX and the S3 server: run make test"]
async fn with_mediamtx_srt_is_refused_without_the_current_passphrase() {
    let mut ingest = Ingest::start().await;
    for options in [
        String::new(),
        format!("passphrase={KEY}"),
        "passphrase=something-else&enforced_encryption=0".to_owned(),
    ] {
        assert!(!succeeds(publish(&ingest.srt_url(&options), &CLIP)).await, "{options}");
    }
    ingest.fixture.store.head(BUCKET, &keys::notice("ada", ID)).await.unwrap();

    let url = ingest.srt_url(&format!("passphrase={PASSPHRASE}"));
    assert!(succeeds(publish(&url, &["-t", "0.2"])).await);
    ingest.admit().await;
    ingest.fixture.put(&keys::user("ada"), json!({"epoch": 1})).await;
    assert!(!succeeds(publish(&url, &CLIP)).await);
    assert!(ingest.admissions.is_empty());
}

#[tokio::test]
#[ignore = "needs ffmpeg, MediaMTX and the S3 server: run make test"]
async fn with_mediamtx_rtmps_arrives_through_a_balancer_that_terminates_tls() {
    let mut ingest = Ingest::start().await;
    let url = format!("rtmps://{}/ada/{ID}?key={KEY}", ingest.start_balancer().await);
    let certificate = ingest.path("certificate.pem");
    let verification = ["-tls_verify", "1", "-ca_file", certificate.to_str().unwrap()];
    let publisher = publish(&url, &[&CLIP[..], &verification].concat());

    let mut admitted = ingest.admit().await;
    assert!(admitted.publisher.is_some(), "MediaMTX has not asked about the key");
    let mut messages = rtmp::Parser::default().push(&read_copy(&mut admitted).await).unwrap();
    // The second byte tells a frame from the start and the end of the sequence.
    messages.retain(|message| message.kind == rtmp::VIDEO && message.body[1] == 1);
    assert_eq!(messages.len(), CLIP_FRAMES);
    assert!(succeeds(publisher).await);
}

#[tokio::test]
#[ignore = "needs ffmpeg, MediaMTX and the S3 server: run make test"]
async fn with_mediamtx_the_relay_itself_disconnects_a_publisher() {
    let mut ingest = Ingest::start().await;
    let srt_url = ingest.srt_url(&format!("passphrase={PASSPHRASE}"));
    let rtmp_url = format!("rtmp://{}/ada/{ID}?key={KEY}", ingest.addresses.rtmp);
    for url in [srt_url, rtmp_url] {
        let publisher = publish(&url, &[]);
        let mut admitted = ingest.admit().await;
        admitted.connection.copy.read_u8().await.unwrap();

        admitted.publisher.take().unwrap().disconnect();
        read_copy(&mut admitted).await;
        assert_eq!(admitted.connection.status.closed.get().unwrap().0, Closed::ByServer);
        assert!(!succeeds(publisher).await, "{url}");
    }
}
