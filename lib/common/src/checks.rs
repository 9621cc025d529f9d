//! The checks that every agent and coordinator runs on its own instance
//! (docs/operating/repair.md). They only report, because only the leader can tell a faulty instance
//! from an outage.
//!
//! Failures are counted in rounds and not by a clock, so a pause of the machine costs at most one.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The names of the checks. That of a volume is its id.
pub const ROOT_DISK: &str = "root_disk";
pub const S3: &str = "s3";
pub const KAFKA: &str = "kafka";

/// A disk is checked by writing to the file with this name.
pub const FILE_NAME: &str = "disk-check";

const ROUND: Duration = Duration::from_secs(2);
/// A check is reported for this many rounds after a failure, so that the leader does not blame the
/// last instance that an outage leaves, or the unluckiest one in a partial outage.
const REMEMBERED_ROUNDS: u32 = 15;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const HTTP_TIMEOUT: Duration = Duration::from_secs(4);

/// What a check tries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A synchronous write in this directory succeeds.
    Disk(PathBuf),
    /// This URL answers without a server error.
    Http(String),
    /// One of these addresses accepts a connection.
    AnyOf(Vec<SocketAddr>),
}

impl Target {
    /// The request names no bucket and has no credentials, so it needs no TLS and is not billed.
    pub fn for_s3(region: &str, endpoint_url: Option<&str>) -> Self {
        let on_aws = || format!("http://s3.{region}.amazonaws.com");
        Self::Http(endpoint_url.map_or_else(on_aws, str::to_owned))
    }

    fn attempt(&self) -> Result<(), String> {
        match self {
            Self::Disk(directory) => write_block(directory),
            Self::Http(url) => request_head(url),
            Self::AnyOf(addresses) => connect_to_any(addresses),
        }
    }
}

fn write_block(directory: &Path) -> Result<(), String> {
    let write = || -> io::Result<()> {
        let path = directory.join(FILE_NAME);
        // Overwriting in place needs no commit of the journal, which is slow on a busy disk.
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        file.write_all_at(&[1; 4096], 0)?;
        file.sync_data()
    };

    // A volume may not be mounted yet, and a full disk has a rule of its own.
    let harmless = [ErrorKind::NotFound, ErrorKind::PermissionDenied, ErrorKind::StorageFull];
    match write() {
        Err(error) if !harmless.contains(&error.kind()) => Err(error.to_string()),
        _ => Ok(()),
    }
}

fn request_head(url: &str) -> Result<(), String> {
    let config = ureq::Agent::config_builder().proxy(None).max_redirects(0);
    let client: ureq::Agent = config.timeout_global(Some(HTTP_TIMEOUT)).build().into();
    match client.head(url).call() {
        Ok(_) | Err(ureq::Error::StatusCode(..500)) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

fn connect_to_any(addresses: &[SocketAddr]) -> Result<(), String> {
    let mut result = Ok(());
    for address in addresses {
        match TcpStream::connect_timeout(address, CONNECT_TIMEOUT) {
            Ok(_) => return Ok(()),
            Err(error) => result = Err(format!("{address}: {error}")),
        }
    }
    result
}

/// A check that fails, has failed lately, or has no result yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Doubt {
    /// The number of rounds in a row in which it has not passed, up to now.
    pub failures: u32,
    /// Whether it has ever passed in this process.
    pub has_passed: bool,
    pub error: String,
}

struct Check {
    target: Target,
    attempt: Option<JoinHandle<Result<(), String>>>,
    doubt: Doubt,
    rounds_until_trusted: u32,
}

impl Check {
    fn new(target: Target) -> Self {
        Self { target, attempt: None, doubt: Doubt::default(), rounds_until_trusted: 1 }
    }

    /// A write to a disk that hangs cannot be cancelled, so each attempt has a thread of its own.
    fn run_round(&mut self) {
        if let Some(attempt) = self.attempt.take_if(|attempt| attempt.is_finished()) {
            self.record(attempt.join().unwrap_or(Ok(())));
        } else if self.attempt.is_some() {
            return self.record(Err("no answer".to_owned()));
        }

        let target = self.target.clone();
        self.attempt = thread::Builder::new().spawn(move || target.attempt()).ok();
    }

    fn record(&mut self, result: Result<(), String>) {
        match result {
            Ok(()) => {
                self.doubt.failures = 0;
                self.doubt.has_passed = true;
                self.rounds_until_trusted = self.rounds_until_trusted.saturating_sub(1);
            }
            Err(error) => {
                self.doubt.failures = self.doubt.failures.saturating_add(1);
                self.doubt.error = error;
                self.rounds_until_trusted = REMEMBERED_ROUNDS;
            }
        }
    }
}

/// The checks of one instance, by name. Clones share them.
#[derive(Clone, Default)]
pub struct Checks(Arc<Mutex<BTreeMap<String, Check>>>);

impl Checks {
    /// Runs a round every two seconds, until the process ends.
    pub fn start(&self) -> io::Result<()> {
        let checks = self.clone();
        let builder = thread::Builder::new().name("checks".to_owned());
        let run = move || {
            loop {
                checks.run_round();
                thread::sleep(ROUND);
            }
        };
        builder.spawn(run).map(drop)
    }

    fn run_round(&self) {
        self.lock().values_mut().for_each(Check::run_round);
    }

    /// Replaces the set of checks. One that keeps its name keeps its results.
    pub fn set_targets(&self, targets: BTreeMap<String, Target>) {
        let mut checks = self.lock();
        checks.retain(|name, _| targets.contains_key(name));
        for (name, target) in targets {
            let check = checks.entry(name).or_insert_with(|| Check::new(target.clone()));
            check.target = target;
        }
    }

    /// Lists all checks but those that have been passing for a while.
    pub fn list_doubts(&self) -> Vec<(String, Doubt)> {
        let checks = self.lock();
        let doubtful = checks.iter().filter(|(_, check)| check.rounds_until_trusted > 0);
        doubtful.map(|(name, check)| (name.clone(), check.doubt.clone())).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Check>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_write_that_hangs_fails_in_each_round_and_has_only_one_thread() {
        let directory = tempfile::tempdir().unwrap();
        // Opening a pipe blocks until it has a reader.
        let pipe = directory.path().join(FILE_NAME);
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();

        let mut check = Check::new(Target::Disk(directory.path().to_owned()));
        check.run_round();
        let thread = check.attempt.as_ref().unwrap().thread().id();
        (0..3).for_each(|_| check.run_round());

        assert_eq!(check.doubt.failures, 3);
        assert_eq!(check.attempt.as_ref().unwrap().thread().id(), thread);
        File::open(pipe).unwrap();
    }

    #[test]
    fn a_disk_passes_unless_it_refuses_the_write() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(write_block(directory.path()), Ok(()));
        assert_eq!(write_block(&directory.path().join("not-mounted")), Ok(()));
        assert!(write_block(&directory.path().join(FILE_NAME)).is_err());
    }

    #[test]
    fn s3_passes_with_any_answer_but_a_server_error() {
        for (status, passes) in [(307, true), (403, true), (405, true), (503, false)] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            let server = thread::spawn(move || {
                let (mut stream, _) = listener.accept().unwrap();
                assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
                let headers = "Location: https://elsewhere.invalid\r\nContent-Length: 0";
                stream.write_all(format!("HTTP/1.1 {status} X\r\n{headers}\r\n\r\n").as_bytes())
            });
            assert_eq!(request_head(&url).is_ok(), passes, "{status}");
            server.join().unwrap().unwrap();
        }
    }

    #[test]
    fn a_check_is_in_doubt_until_it_first_passes_and_for_a_while_after_a_failure() {
        let checks = Checks::default();
        checks.set_targets([(KAFKA.to_owned(), Target::AnyOf(Vec::new()))].into());
        let record = |result| checks.lock().get_mut(KAFKA).unwrap().record(result);
        assert_eq!(checks.list_doubts().len(), 1);
        record(Ok(()));
        assert_eq!(checks.list_doubts(), []);

        record(Err("refused".to_owned()));
        (1..REMEMBERED_ROUNDS).for_each(|_| record(Ok(())));
        let doubt = Doubt { failures: 0, has_passed: true, error: "refused".to_owned() };
        assert_eq!(checks.list_doubts(), [(KAFKA.to_owned(), doubt)]);
        record(Ok(()));
        assert_eq!(checks.list_doubts(), []);
    }
}
