//! The S3 server of local regions, for tests of single binaries.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::Path,
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::ensure;

use crate::{components, program::Program};

/// Its access key id and secret access key.
pub const KEY: (&str, &str) = ("test", "testtest");

/// Starts it with more options and waits until it serves. It keeps the buckets in `s3` below
/// `directory`.
///
/// # Errors
/// The components are missing, or it does not serve within a minute.
pub fn start(address: SocketAddr, directory: &Path, options: &[&str]) -> anyhow::Result<Program> {
    let buckets = directory.join("s3");
    fs::create_dir_all(&buckets)?;
    let mut command = Command::new(components().join("bin/versitygw"));
    command
        .args(["--port", &address.to_string()])
        .args(options)
        .arg("posix")
        .arg(buckets)
        .env("ROOT_ACCESS_KEY", KEY.0)
        .env("ROOT_SECRET_KEY", KEY.1);
    let log = directory.join("s3.log");
    let mut server = Program::start(command, &log)?;
    let begun = Instant::now();
    while TcpStream::connect(address).is_err() {
        let waits = server.runs() && begun.elapsed() < Duration::from_secs(60);
        ensure!(waits, "versitygw does not serve: {}", fs::read_to_string(&log)?);
        sleep(Duration::from_millis(20));
    }
    Ok(server)
}
