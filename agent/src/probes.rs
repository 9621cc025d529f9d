//! Probes in the role's own protocol: bytes over TCP, a page over HTTP, or a file that the role
//! writes regularly. An open port alone does not count. Named groups of the pattern become facts.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use prometheus_client::metrics::counter::Counter;
use regex::Regex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use vp_common::role::{self, Role};
use vp_pki::dial::connect;

use crate::catalogue;
use crate::clock::Instant;
use crate::durable::{self, FileError};
use crate::render::{RenderError, Renderer};
use crate::shared::Shared;

const MAX_ANSWER_BYTES: usize = 1024 * 1024;

fn invalid_probe(reason: impl ToString) -> RenderError {
    RenderError { what: "probe".to_owned(), reason: reason.to_string() }
}

enum Question {
    Tcp { port: u16, send: Vec<u8>, hang_up: bool },
    Http { client: reqwest::Client, url: String },
    File { path: PathBuf, max_age: Duration },
}

/// The pattern of a good answer.
pub struct Expect(Regex);

impl Expect {
    pub fn new(pattern: &str) -> Result<Self, RenderError> {
        Regex::new(pattern).map(Self).map_err(invalid_probe)
    }

    /// Returns the values of the named groups, or `None` if the answer does not match.
    pub fn facts(&self, answer: &str) -> Option<BTreeMap<String, String>> {
        let captures = self.0.captures(answer)?;
        let fact = |name: &str| Some((name.to_owned(), captures.name(name)?.as_str().to_owned()));
        Some(self.0.capture_names().flatten().filter_map(fact).collect())
    }
}

/// Decodes each byte as one character, so that patterns can match binary protocols.
pub fn latin1(bytes: &[u8]) -> impl Iterator<Item = char> {
    bytes.iter().map(|byte| char::from(*byte))
}

pub struct Probe {
    address: IpAddr,
    every: Duration,
    timeout: Duration,
    question: Question,
    expect: Expect,
}

/// A summary of the answers so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// At least one answer was good.
    pub ever_good: bool,
    /// The number of failures in a row.
    pub failures: u32,
    /// The time without a good answer while the probe was running. Time in which the agent was
    /// paused does not count.
    pub unanswered: Duration,
    /// The last failure, for people.
    pub message: String,
    /// The facts of the last good answer.
    pub facts: BTreeMap<String, String>,
}

impl Health {
    /// `waited` is the time since the previous answer, or since the first request.
    fn take(&mut self, answer: Result<BTreeMap<String, String>, String>, waited: Duration) {
        match answer {
            Ok(facts) => *self = Self { ever_good: true, facts, ..Self::default() },
            Err(message) => {
                self.failures = self.failures.saturating_add(1);
                self.unanswered = self.unanswered.saturating_add(waited);
                self.message = message;
            }
        }
    }
}

impl Probe {
    /// Renders a role's probe for a slot on the node with `address`.
    pub fn new(
        probe: &role::Probe,
        renderer: &Renderer,
        address: IpAddr,
    ) -> Result<Self, RenderError> {
        let timeout = Duration::from_millis(probe.timeout_ms);
        let (question, expect) = if let Some(tcp) = &probe.tcp {
            let send = match (&tcp.send, &tcp.send_hex) {
                (Some(text), _) => renderer.text("probe", text)?.into_bytes(),
                (None, Some(digits)) => catalogue::decode_hex(digits).map_err(invalid_probe)?,
                (None, None) => Vec::new(),
            };
            (Question::Tcp { port: tcp.port, send, hang_up: tcp.hang_up }, &tcp.expect)
        } else if let Some(http) = &probe.http {
            let client = vp_pki::http::client_builder()
                .no_proxy()
                .local_address(address)
                .timeout(timeout)
                .pool_max_idle_per_host(0)
                .build()
                .map_err(|error| invalid_probe(vp_common::with_causes(&error)))?;
            let path = renderer.text("probe", &http.path)?;
            let server = SocketAddr::new(address, http.port);
            let url = format!("http://{server}/{}", path.trim_start_matches('/'));
            (Question::Http { client, url }, &http.expect)
        } else if let Some(file) = &probe.file {
            let path = PathBuf::from(renderer.text("probe", &file.path)?);
            (Question::File { path, max_age: Duration::from_millis(file.max_age_ms) }, &file.expect)
        } else {
            return Err(invalid_probe("no question"));
        };
        let expect = Expect::new(&renderer.text("probe", expect)?)?;
        let every = Duration::from_millis(probe.every_ms);
        Ok(Self { address, every, timeout, question, expect })
    }

    /// Runs the probe once.
    pub async fn ask(&self) -> Result<BTreeMap<String, String>, String> {
        let answer = tokio::time::timeout(self.timeout, async {
            match &self.question {
                Question::Tcp { port, send, hang_up } => {
                    self.exchange_bytes(*port, send, *hang_up).await
                }
                Question::Http { client, url } => fetch_page(client, url).await,
                Question::File { path, max_age } => read_file(path, *max_age),
            }
        });
        let text = answer
            .await
            .map_err(|_| format!("no answer within {} ms", self.timeout.as_millis()))??;
        self.expect.facts(&text).ok_or_else(|| {
            let excerpt: String = text.chars().take(80).collect();
            let pattern: String = self.expect.0.as_str().chars().take(80).collect();
            format!("the answer {excerpt:?} does not match {pattern:?}")
        })
    }

    async fn exchange_bytes(
        &self,
        port: u16,
        send: &[u8],
        hang_up: bool,
    ) -> Result<String, String> {
        let server = SocketAddr::new(self.address, port);
        let failed = |error: std::io::Error| format!("{server}: {error}");
        let mut stream = connect(server, Some(self.address)).await.map_err(failed)?;
        stream.write_all(send).await.map_err(failed)?;
        if hang_up {
            stream.shutdown().await.map_err(failed)?;
        }
        let mut text = String::new();
        let mut buffer = [0; 4096];
        loop {
            let length = stream.read(&mut buffer).await.map_err(failed)?;
            text.extend(latin1(&buffer[..length]));
            if length == 0 || text.len() > MAX_ANSWER_BYTES || self.expect.0.is_match(&text) {
                return Ok(text);
            }
        }
    }
}

async fn fetch_page(client: &reqwest::Client, url: &str) -> Result<String, String> {
    let failed = |error: reqwest::Error| format!("{url}: {}", error.source().unwrap_or(&error));
    let mut response = client.get(url).send().await.map_err(failed)?;
    if response.status() != reqwest::StatusCode::OK {
        return Err(format!("{url} answers {}", response.status()));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_ANSWER_BYTES {
            return Err(format!("{url} answers more than {MAX_ANSWER_BYTES} bytes"));
        }
    }
    Ok(String::from_utf8_lossy(&body).into_owned())
}

fn read_file(path: &PathBuf, max_age: Duration) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", path.display());
    // The role could put a link here to a file of the agent, or a pipe that blocks it.
    let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
    let file =
        std::fs::File::options().read(true).custom_flags(flags).open(path).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    if !metadata.is_file() {
        return Err(format!("{} is not a regular file", path.display()));
    }
    let age =
        SystemTime::now().duration_since(metadata.modified().map_err(failed)?).unwrap_or_default();
    if age > max_age {
        // The whole path would push the age out of its column in `vpctl status`.
        let name = path.file_name().unwrap_or_default();
        return Err(format!("{} was last written {:.1} s ago", name.display(), age.as_secs_f64()));
    }
    if metadata.len() > MAX_ANSWER_BYTES as u64 {
        return Err(format!("{} is larger than {MAX_ANSWER_BYTES} bytes", path.display()));
    }
    let mut content = Vec::new();
    file.take(MAX_ANSWER_BYTES as u64).read_to_end(&mut content).map_err(failed)?;
    Ok(String::from_utf8_lossy(&content).into_owned())
}

/// Runs a probe regularly until dropped.
pub struct Watch {
    health: watch::Receiver<Health>,
    task: JoinHandle<()>,
}

impl Watch {
    /// Starts at once, and notifies `wake` whenever the result changes.
    pub fn begin(probe: Probe, wake: Arc<Notify>, failures: Counter) -> Self {
        let (results, health) = watch::channel(Health::default());
        let task = tokio::spawn(async move {
            let mut answered = Instant::now();
            loop {
                let answer = probe.ask().await;
                if answer.is_err() {
                    failures.inc();
                }
                let before = std::mem::replace(&mut answered, Instant::now());
                let waited = answered.since(before).min(probe.every + probe.timeout);
                let before = results.borrow().clone();
                results.send_modify(|health| health.take(answer, waited));
                if *results.borrow() != before {
                    wake.notify_one();
                }
                tokio::time::sleep(probe.every).await;
            }
        });
        Self { health, task }
    }

    pub fn health(&self) -> Health {
        self.health.borrow().clone()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub struct Probes {
    readiness: Probe,
    liveness: Option<Probe>,
}

impl Probes {
    /// Renders a role's probes for a slot on the node with `address`.
    pub fn new(role: &Role, renderer: &Renderer, address: IpAddr) -> Result<Self, RenderError> {
        let render = |probe| Probe::new(probe, renderer, address);
        let liveness = role.liveness.as_ref().map(|liveness| render(&liveness.probe));
        Ok(Self { readiness: render(&role.probe)?, liveness: liveness.transpose()? })
    }

    /// Before a start, removes the files that an earlier process wrote.
    pub fn forget_answers(&self) -> Result<(), FileError> {
        for probe in self.liveness.iter().chain([&self.readiness]) {
            if let Question::File { path, .. } = &probe.question {
                durable::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Runs the probes regularly until the result is dropped.
    pub fn begin(self, shared: &Shared) -> Watches {
        let watch = |probe, failures| Watch::begin(probe, shared.wake.clone(), failures);
        let liveness =
            self.liveness.map(|probe| watch(probe, shared.failed_liveness_probes.clone()));
        // Failed readiness probes are not counted, because every role fails them while it starts.
        Watches { readiness: watch(self.readiness, Counter::default()), liveness }
    }
}

pub struct Watches {
    pub readiness: Watch,
    /// This tells whether the process responds, if the role has a liveness check.
    pub liveness: Option<Watch>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    const ME: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 35, 9, 1));

    fn probe(yaml: &str) -> Probe {
        let probe: role::Probe = vp_common::parse_yaml(yaml).unwrap();
        let renderer = Renderer::new(&crate::render::tests::context(), &BTreeMap::new());
        Probe::new(&probe, &renderer, ME).unwrap()
    }

    /// Answers one connection after reading something; returns where it came from.
    async fn answering(answer: &'static [u8]) -> (u16, JoinHandle<SocketAddr>) {
        let listener = TcpListener::bind((ME, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let task = tokio::spawn(async move {
            let (mut stream, from) = listener.accept().await.unwrap();
            let mut buffer = [0; 1024];
            assert!(stream.read(&mut buffer).await.unwrap() > 0);
            stream.write_all(answer).await.unwrap();
            from
        });
        (port, task)
    }

    #[tokio::test]
    async fn named_groups_become_facts_and_the_question_comes_from_the_nodes_address() {
        let (port, server) = answering(b"Zookeeper version: 3\nMode: leader\n").await;
        let probe = probe(&format!(
            "{{timeout_ms: 60000, tcp: {{port: {port}, send: \"srvr\\n\", \
             expect: \"Mode: (?<mode>leader|follower)\"}}}}"
        ));
        assert_eq!(probe.ask().await, Ok(BTreeMap::from([("mode".into(), "leader".into())])));
        assert_eq!(server.await.unwrap().ip(), ME);
    }

    #[tokio::test]
    async fn binary_answers_match_byte_by_byte() {
        let (port, _server) = answering(&[0, 0, 0xff, 0x80]).await;
        let probe = probe(&format!(
            "{{timeout_ms: 60000, \
             tcp: {{port: {port}, send_hex: \"00 ff\", expect: '\\xff\\x80'}}}}"
        ));
        assert!(probe.ask().await.is_ok());
    }

    #[tokio::test]
    async fn a_port_that_is_open_and_says_nothing_is_not_healthy() {
        let listener = TcpListener::bind((ME, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let probe =
            probe(&format!("{{timeout_ms: 100, tcp: {{port: {port}, send: x, expect: y}}}}"));
        assert!(probe.ask().await.unwrap_err().contains("no answer within 100 ms"));
    }

    #[tokio::test]
    async fn only_a_process_that_closes_the_connection_after_us_counts_as_responding() {
        let listener = TcpListener::bind((ME, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let check = format!("tcp: {{port: {port}, hang_up: true, expect: '^$'}}");
        let impatient = probe(&format!("{{timeout_ms: 300, {check}}}"));
        let patient = probe(&format!("{{timeout_ms: 60000, {check}}}"));
        assert!(
            impatient.ask().await.unwrap_err().contains("no answer"),
            "only the kernel accepted the connection"
        );
        let process = async {
            for _ in 0..2 {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert_eq!(stream.read(&mut [0; 9]).await.unwrap(), 0);
            }
        };
        assert!(tokio::join!(patient.ask(), process).0.is_ok());
    }

    #[tokio::test]
    async fn a_page_with_another_status_than_200_is_not_healthy() {
        for (answer, good) in [
            (&b"HTTP/1.1 200 OK\r\nContent-Length: 17\r\n\r\n{\"status\":\"ALIVE\"}"[..], true),
            (&b"HTTP/1.1 503 No\r\nContent-Length: 17\r\n\r\n{\"status\":\"ALIVE\"}"[..], false),
            (&b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nNOPE"[..], false),
        ] {
            let (port, _server) = answering(answer).await;
            let probe = probe(&format!(
                "{{timeout_ms: 60000, \
                 http: {{port: {port}, path: /json/, expect: 'status\":\"(?<mode>ALIVE)'}}}}"
            ));
            assert_eq!(probe.ask().await.is_ok(), good);
        }
    }

    #[test]
    fn a_link_or_a_pipe_is_not_read() {
        let directory = tempfile::tempdir().unwrap();
        let [key, link, pipe] = ["key", "link", "pipe"].map(|name| directory.path().join(name));
        std::fs::write(&key, "secret").unwrap();
        std::os::unix::fs::symlink(&key, &link).unwrap();
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let is_read = [key, link, pipe].map(|path| read_file(&path, Duration::MAX).is_ok());
        assert_eq!(is_read, [true, false, false]);
    }

    #[tokio::test]
    async fn a_file_written_too_long_ago_is_not_healthy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("progress.json");
        let probe = probe(&format!(
            "{{file: {{path: {}, max_age_ms: 60000, expect: 'batch\": (?<batch>[0-9]+)'}}}}",
            path.display()
        ));
        assert!(probe.ask().await.is_err());
        std::fs::write(&path, "{\"batch\": 12}").unwrap();
        assert_eq!(probe.ask().await, Ok(BTreeMap::from([("batch".into(), "12".into())])));
        let old = SystemTime::now() - Duration::from_secs(65);
        std::fs::File::options().write(true).open(&path).unwrap().set_modified(old).unwrap();
        assert!(probe.ask().await.unwrap_err().contains("was last written"));
    }
}
