//! Fixtures for tests of the whole system: a local region, and observations that do not rely on the
//! cluster's own reports.
//!
//! ```text
//! test ── Region ── vpctl ───────────> the region
//!             ├──── vp-aws ──────────> EC2, S3
//!             └──── writers, topics ─> ZooKeeper, Kafka
//! ```
//!
//! `Region` blocks, for plain `#[test]`s. Async clients run in [`Region::block_on`].

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

// Cargo.toml says why this crate depends on it.
use proptest as _;

pub mod alarms;
pub mod api;
pub mod barrier;
pub mod batches;
pub mod broadcasts;
pub mod busy_host;
pub mod cluster;
pub mod counted;
pub mod damage;
pub mod example;
pub mod faulty_s3;
pub mod features;
pub mod fixture;
pub mod functions;
pub mod groups;
pub mod hostile;
pub mod jobs;
pub mod kubernetes;
mod logs;
pub mod machine;
pub mod operator;
mod progress;
pub mod prometheus;
pub mod reach;
pub mod region;
pub mod slots;
pub mod speed;
pub mod strict;
pub mod topics;
pub mod writers;

pub use region::Region;
pub use vp_chaos::{observer, wait_until};

/// The body of an HTTP answer with status 200.
pub fn get(address: &str, path: &str) -> anyhow::Result<String> {
    request("GET", address, path)
}

fn request(method: &str, address: &str, path: &str) -> anyhow::Result<String> {
    const TIMEOUT: Duration = Duration::from_secs(10);
    let mut connection = TcpStream::connect_timeout(&address.parse()?, TIMEOUT)?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    write!(connection, "{method} {path} HTTP/1.0\r\nHost: {address}\r\n\r\n")?;
    let mut answer = String::new();
    connection.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    anyhow::ensure!(head.split(' ').nth(1) == Some("200"), "{answer}");
    Ok(body.to_owned())
}
