//! Real coordinators in a simulated region, for `make chaos` and for tests that need all three
//! daemons. The faults of `make chaos` are in `binaries/chaos/`.
//!
//! ```text
//! coordinators ──> three or more `vp-coordinator` processes
//! region ────────> EC2, S3 and instance metadata, answered from memory
//! root ──────────> certificates
//! observer ──────> which processes run a slot
//! ```

pub mod coordinators;
pub mod observer;
pub mod region;
pub mod root;

use std::{
    net::SocketAddr,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::bail;
use rustls::ClientConfig;
use tonic::transport::{Channel, Endpoint};
use vp_pki::{DialError, DialOptions};

/// The number of coordinators of a new cluster.
pub const MEMBERS: usize = 3;

/// Interval of checking a condition.
const INTERVAL: Duration = Duration::from_millis(150);

/// Connects to a coordinator with a certificate of its cluster, within a second.
pub async fn connect(to: SocketAddr, tls: &Arc<ClientConfig>) -> Result<Channel, DialError> {
    let way = DialOptions { to, from: None, tls: tls.clone(), within: Duration::from_secs(1) };
    Box::pin(vp_pki::dial(Endpoint::from_static("http://coordinator"), &way)).await
}

/// Waits until the condition returns a value. Blocks the thread: for plain `#[test]`s.
pub fn wait_until<T>(
    what: &str,
    deadline: Duration,
    mut condition: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let begun = Instant::now();
    loop {
        let last = match condition() {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => String::new(),
            Err(error) => format!("; last error: {error:#}"),
        };
        if begun.elapsed() >= deadline {
            bail!("not within {} s: {what}{last}", deadline.as_secs());
        }
        thread::sleep(INTERVAL);
    }
}
