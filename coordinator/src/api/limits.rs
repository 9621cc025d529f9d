//! All limits on incoming traffic, each with its derivation. tonic's defaults limit almost nothing.
//!
//! | what | where it is enforced |
//! |---|---|
//! | connections, handshakes | `vp_pki::listener` |
//! | time to the first request | `vp_pki::listener`; `admission` reports the request |
//! | streams, resets, headers, keep-alive | HTTP/2, by [`bounded`] |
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

/// Port 7400. A handshake takes about 3 ms here and 100 ms on an overloaded machine; after half an
/// election timeout no client waits for it any more. 12,288 connections: 10,000 agents (target A2),
/// coordinators and people; at about 20 kB each they take a quarter of a gigabyte (target D2). 64
/// per address: an agent needs one, but people and tests share an address. 512 concurrent
/// handshakes at 3 ms are a second of work.
pub const MEMBERS: Bounds = Bounds {
    handshake: Duration::from_secs(2),
    first_request: Duration::from_secs(5),
    life: None,
    handshakes: 512,
    handshakes_per_address: 16,
    connections: 12_288,
    connections_per_address: 64,
};

/// Port 7401. One call per connection: 5 s cover EC2, the call back and the connection itself. 4
/// per address, since there is one instance at each. 1,000 instances that boot at once (target A7)
/// fit; a client that sends no valid request for its own address is disconnected after 2 s.
pub const ENROLMENT: Bounds = Bounds {
    handshake: Duration::from_secs(2),
    first_request: Duration::from_secs(2),
    life: Some(Duration::from_secs(10)),
    handshakes: 128,
    handshakes_per_address: 4,
    connections: 1024,
    connections_per_address: 4,
};

/// Concurrent enrolments: each costs a call to EC2 and a call back.
pub const ENROLMENTS_AT_ONCE: usize = 32;
/// Time for the call back: a running agent answers in milliseconds.
pub const CALL_BACK: Duration = Duration::from_secs(3);

/// Size limit of an agent's message, bytes: 256 slots with texts of maximum length take about 250
/// kB.
pub const AGENT_MESSAGE_BYTES: usize = 512 * 1024;
/// Size limit of an enrolment, bytes: the certificate request takes at most 4 kB.
pub const ENROLL_MESSAGE_BYTES: usize = 16 * 1024;
/// Size limit of an operator's request, bytes: it contains names and numbers.
pub const OPERATOR_MESSAGE_BYTES: usize = 64 * 1024;

/// A stream without a hello after this time is closed.
pub const HELLO_WITHIN: Duration = Duration::from_secs(5);
/// Slots in one heartbeat: far above what a node can hold.
pub const SLOTS: usize = 256;
/// Length limit of a slot's waiting or failure text, characters.
pub const TEXT_CHARACTERS: usize = 512;
/// Log lines that are kept of a process that has exited. Agents send as many.
pub const EXIT_LOG_LINES: usize = 15;
/// Facts per slot: a probe has a handful of named groups.
pub const FACTS: usize = 16;
/// Length limit of a fact's name, characters.
pub const FACT_NAME_CHARACTERS: usize = 128;
/// Length limit of a fact's value, characters: the driver lists 200 busy workers in one.
pub const FACT_VALUE_CHARACTERS: usize = 4096;

/// Messages from one agent: a heartbeat every quarter of a lease, and up to four more in that time
/// when something changes. With each it sends one message per released slot that is not confirmed
/// yet (a dozen on a drained node). At the shortest lease that is about 100 a second. The leader
/// can process more than that, so a flood hits this limit first.
pub const MESSAGES: Rate = Rate { per_hour: 128 * 3600, burst: 256 };
/// Hellos of one instance: each may cost a call to EC2 and a log entry. An agent without a leader
/// tries each coordinator a few times a second, but only the leader counts.
pub const HELLOS: Rate = Rate { per_hour: 3600, burst: 16 };
/// Batches of logs from one node. It normally sends 72 an hour, and its queue after an outage.
pub const LOG_BATCHES: Rate = Rate { per_hour: 240, burst: 120 };
/// Changes by one operator. More are refused, because 2,000 entries of at most 2 kB fill the audit
/// log's quota for a minute.
pub const AUDITED_CALLS: Rate = Rate { per_hour: 30 * 3600, burst: 200 };
/// Denied calls from one address that the audit log records, so that they cannot use up its quota.
pub const AUDITED_REFUSALS: Rate = Rate { per_hour: 360, burst: 30 };
/// Enrolments from one address, each a call to EC2. An agent retries a failed enrolment after 5 s
/// at most.
pub const ENROLMENTS: Rate = Rate { per_hour: 720, burst: 16 };
/// Refused enrolments recorded as events: enough to notice an attack.
pub const UNAUTHENTICATED_REFUSALS: Rate = Rate { per_hour: 6, burst: 5 };
/// How long answers of the other coordinators are reused for `status`: each is asked four times a
/// second at most, however many clients there are.
pub const ASKED_EVERY: Duration = Duration::from_millis(250);

/// Streams per connection: an agent has one, a coordinator three, other programs a few.
pub const STREAMS: u32 = 32;
/// Reset streams per connection that are still remembered (CVE-2023-44487, rapid reset); more close
/// the connection.
const RESET_STREAMS: usize = 20;
/// Size limit of a request's headers, bytes: ours take about 300.
const HEADERS_BYTES: u32 = 16 * 1024;
/// Flow-control window of one call, bytes: limits how much of a large message is read while
/// heartbeats wait. At HTTP/2's default of 64 kB a follower catches up at 64 MB/s over a 1 ms link,
/// which is enough.
const WINDOW_BYTES: u32 = 64 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 4 * WINDOW_BYTES;

/// The server sends a ping on a connection that has been silent for this time. It is longer than
/// the heartbeat interval of leases below 12 s: a ping costs as much as a heartbeat, and ten
/// thousand agents would need one each.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// A server with bounded HTTP/2 resources. A client that does not answer pings is disconnected,
/// even if it stopped in the middle of a frame.
pub fn bounded() -> Server {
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

/// Raises the limit of file descriptors to the hard limit: the default of 1,024 could be used up by
/// half-open connections before any limit here applies.
pub fn raise_descriptors() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "limit of file descriptors not raised");
    }
}

/// Average number per hour, and the burst allowed after silence.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    pub per_hour: u32,
    pub burst: u32,
}

/// A token bucket; the caller passes the time.
pub struct TokenBucket {
    rate: Rate,
    tokens: f64,
    last: Duration,
}

impl TokenBucket {
    /// A full bucket at `now`.
    pub fn new(rate: Rate, now: Duration) -> Self {
        Self { rate, tokens: f64::from(rate.burst), last: now }
    }

    /// Takes one token; false if there is none.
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

    /// Takes one token; false if the caller has used up its own.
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
        // A heartbeat every 125 ms with a dozen released slots, for a minute.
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
