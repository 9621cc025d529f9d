//! All limits on incoming traffic, each with its derivation. tonic's defaults limit almost nothing.
//!
//! | what | where it is enforced |
//! |---|---|
//! | connections, handshakes | `vp_pki::listener` |
//! | time to the first request | `vp_pki::listener`; `admission` reports the request |
//! | streams, resets, headers, keep-alive | HTTP/2, by [`build_server`] |
//! | message sizes | each service, by these constants |
//! | heartbeats and hellos, slots, lengths of texts | `agents` |
//! | enrolments, refusals recorded as events | `enrolment` |

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use tonic::transport::Server;
use vp_pki::Bounds;

/// The limits of port 7400. A handshake takes about 3 ms, or 100 ms on an overloaded machine, so
/// 512 of them are about a second of work. No client waits for one longer than half an election
/// timeout. The connections allow for 10,000 agents plus coordinators and people, and at 20 kB each
/// take a quarter of a gigabyte. An agent needs only one, but people and tests share an address.
pub const MEMBERS: Bounds = Bounds {
    handshake: Duration::from_secs(2),
    first_request: Duration::from_secs(5),
    life: None,
    handshakes: 512,
    handshakes_per_address: 16,
    connections: 12_288,
    connections_per_address: 64,
};

/// The limits of port 7401. A connection carries one call, and an address has one instance. There
/// is room for 1,000 instances that boot at once, because a client that sends no valid request for
/// its own address is disconnected after 2 s.
pub const ENROLMENT: Bounds = Bounds {
    handshake: Duration::from_secs(2),
    first_request: Duration::from_secs(2),
    life: Some(Duration::from_secs(10)),
    handshakes: 128,
    handshakes_per_address: 4,
    connections: 1024,
    connections_per_address: 4,
};

/// Each enrolment costs a call to EC2 and a call back.
pub const ENROLMENTS_AT_ONCE: usize = 32;
/// A running agent answers the call back in milliseconds.
pub const CALL_BACK: Duration = Duration::from_secs(3);

/// A heartbeat with 256 slots and texts of maximum length takes about 250 kB.
pub const AGENT_MESSAGE_BYTES: usize = 512 * 1024;
/// The certificate request takes at most 4 kB.
pub const ENROLL_MESSAGE_BYTES: usize = 16 * 1024;
/// An operator's request contains only names and numbers.
pub const OPERATOR_MESSAGE_BYTES: usize = 64 * 1024;

/// A stream without a hello after this time is closed.
pub const HELLO_WITHIN: Duration = Duration::from_secs(5);
/// A heartbeat may list so many slots, which is far more than a node can hold.
pub const SLOTS: usize = 256;
/// This limits the text that says why a slot waits or has failed.
pub const TEXT_CHARACTERS: usize = 512;
/// So many log lines of an exit are kept. Agents send as many.
pub const EXIT_LOG_LINES: usize = 15;
/// A slot may report so many facts. A probe has only a handful of named groups.
pub const FACTS: usize = 16;
pub const FACT_NAME_CHARACTERS: usize = 128;
/// The driver lists 200 busy workers in one fact.
pub const FACT_VALUE_CHARACTERS: usize = 4096;

/// An agent sends a heartbeat every quarter of a lease, and up to four more in that time when
/// something changes. With each it sends one message per released slot that is not confirmed yet (a
/// dozen on a drained node). At the shortest lease that is about 100 a second. The leader can
/// process more than that, so a flood hits this limit first.
pub const MESSAGES: Rate = Rate { per_hour: 128 * 3600, burst: 256 };
/// Each hello of an instance may cost a call to EC2 and a log entry. An agent without a leader
/// tries each coordinator a few times a second, but only the leader counts.
pub const HELLOS: Rate = Rate { per_hour: 3600, burst: 16 };
/// A node normally sends 72 batches an hour, and its whole queue after an outage.
pub const LOG_BATCHES: Rate = Rate { per_hour: 240, burst: 120 };
/// Further changes by one operator are refused, because 2,000 entries of at most 2 kB fill the
/// audit log's quota for a minute.
pub const AUDITED_CALLS: Rate = Rate { per_hour: 30 * 3600, burst: 200 };
/// Further denied calls from one address are not recorded, to protect the audit log's quota.
pub const AUDITED_REFUSALS: Rate = Rate { per_hour: 360, burst: 30 };
/// Each enrolment from an address costs a call to EC2. An agent retries within 5 s.
pub const ENROLMENTS: Rate = Rate { per_hour: 720, burst: 16 };
/// So many refused enrolments become events, which is enough to notice an attack.
pub const UNAUTHENTICATED_REFUSALS: Rate = Rate { per_hour: 6, burst: 5 };
/// `status` reuses the other coordinators' answers for this long, however many clients call it.
pub const ASKED_EVERY: Duration = Duration::from_millis(250);

/// An agent has one stream on its connection, a coordinator three, and other programs a few.
pub const STREAMS: u32 = 32;
/// A connection with more pending reset streams is closed (CVE-2023-44487, rapid reset).
const RESET_STREAMS: usize = 20;
/// The headers of vp's requests take about 300 bytes.
const HEADERS_BYTES: u32 = 16 * 1024;
/// The flow-control window of a call limits how much of a large message is read while heartbeats
/// wait. At HTTP/2's default of 64 kB a follower catches up at 64 MB/s over a 1 ms link, which is
/// enough.
const WINDOW_BYTES: u32 = 64 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 4 * WINDOW_BYTES;

/// The server sends a ping on a connection that has been silent for this time. It is longer than
/// the heartbeat interval of leases below 12 s, because a ping costs as much as a heartbeat, and
/// ten thousand agents would need one each.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Builds a server with bounded HTTP/2 resources. A client that does not answer pings is
/// disconnected, even if it stopped in the middle of a frame.
pub fn build_server() -> Server {
    Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .max_concurrent_streams(STREAMS)
        .http2_max_pending_accept_reset_streams(Some(RESET_STREAMS))
        .http2_max_local_error_reset_streams(Some(RESET_STREAMS))
        .http2_max_header_list_size(HEADERS_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES)
}

/// Raises the limit of file descriptors to the hard limit, because the default of 1,024 could be
/// used up by half-open connections before any limit here applies.
pub fn raise_descriptors() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "limit of file descriptors not raised");
    }
}

/// The average number per hour, and the burst allowed after silence.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    pub per_hour: u32,
    pub burst: u32,
}

/// The caller passes the time, so that tests need no clock.
pub struct TokenBucket {
    rate: Rate,
    tokens: f64,
    last: Duration,
}

impl TokenBucket {
    pub fn new(rate: Rate, now: Duration) -> Self {
        Self { rate, tokens: f64::from(rate.burst), last: now }
    }

    /// Takes one token, or returns false if there is none.
    pub fn take(&mut self, now: Duration) -> bool {
        let grown =
            now.saturating_sub(self.last).as_secs_f64() * f64::from(self.rate.per_hour) / 3600.0;
        self.last = self.last.max(now);
        self.tokens = (self.tokens + grown).min(f64::from(self.rate.burst));
        if self.tokens < 1.0 {
            return false;
        }
        self.tokens -= 1.0;
        true
    }
}

/// A token bucket for each caller, whom a `K` identifies.
pub struct RateLimiter<K> {
    rate: Rate,
    since: Instant,
    buckets: Mutex<BTreeMap<K, TokenBucket>>,
}

impl<K: Ord + Clone> RateLimiter<K> {
    pub fn new(rate: Rate) -> Self {
        Self { rate, since: Instant::now(), buckets: Mutex::default() }
    }

    /// Takes one token, or returns false if the caller has used up its own.
    pub fn take(&self, caller: &K) -> bool {
        self.take_at(caller, self.since.elapsed())
    }

    fn take_at(&self, caller: &K, now: Duration) -> bool {
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        // After an hour a bucket is full again, like a new one.
        buckets.retain(|_, bucket| now.saturating_sub(bucket.last) < Duration::from_secs(3600));
        buckets.entry(caller.clone()).or_insert_with(|| TokenBucket::new(self.rate, now)).take(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_allowance_is_used_up_by_a_burst_and_grows_back_with_time_only() {
        let mut bucket = TokenBucket::new(MESSAGES, Duration::ZERO);
        let taken = (0..1000).filter(|_| bucket.take(Duration::ZERO)).count();
        assert_eq!(taken, MESSAGES.burst as usize);
        assert!(!bucket.take(Duration::from_millis(2)));
        assert!(bucket.take(Duration::from_millis(100)));
        // A clock that goes back adds no tokens.
        let mut bucket = TokenBucket::new(MESSAGES, Duration::from_secs(10));
        let taken = (0..1000).filter(|_| bucket.take(Duration::from_secs(5))).count();
        assert_eq!(taken, MESSAGES.burst as usize);
    }

    #[test]
    fn an_honest_agent_at_the_shortest_lease_never_runs_out() {
        let mut bucket = TokenBucket::new(MESSAGES, Duration::ZERO);
        // The agent sends a heartbeat every 125 ms with a dozen released slots, for a minute.
        for beat in 0..480_u64 {
            let now = Duration::from_millis(beat * 125);
            assert!((0..13).all(|_| bucket.take(now)));
        }
    }

    #[test]
    fn an_instance_that_says_hello_without_end_is_refused_and_no_other_is() {
        let hellos = RateLimiter::<String>::new(HELLOS);
        let now = Duration::from_secs(1);
        let taken = (0..100).filter(|_| hellos.take_at(&"i-1".into(), now)).count();
        assert_eq!(taken, HELLOS.burst as usize);
        assert!(hellos.take_at(&"i-2".into(), now));
        assert!(!hellos.take_at(&"i-1".into(), now + Duration::from_millis(500)));
        assert!(hellos.take_at(&"i-1".into(), now + Duration::from_millis(1500)));
        assert!(hellos.take_at(&"i-3".into(), now + Duration::from_secs(3601)));
        assert_eq!(hellos.buckets.lock().unwrap().len(), 2, "i-2 has been quiet for an hour");
    }
}
