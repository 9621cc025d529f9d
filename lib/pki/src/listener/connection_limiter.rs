//! Limits the handshakes and connections of each address, and of all together.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::AbortHandle;

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub handshake: Duration,
    /// Maximum time from the handshake to the first authorized request. Closes connections that
    /// send nothing or only a part of a request.
    pub first_request: Duration,
    /// Maximum duration of a connection, for services with short calls.
    pub life: Option<Duration>,
    /// Concurrent handshakes. One more aborts the oldest, because a normal one takes milliseconds.
    pub handshakes: usize,
    pub handshakes_per_address: usize,
    /// Connections in total, handshakes included.
    pub connections: usize,
    pub connections_per_address: usize,
}

pub(super) struct ConnectionLimiter {
    bounds: Bounds,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    next: u64,
    total: usize,
    addresses: BTreeMap<IpAddr, Count>,
    /// Handshakes in progress, by number, so the oldest is first.
    waiting: VecDeque<(u64, AbortHandle)>,
    handshakes: usize,
}

#[derive(Clone, Copy, Default)]
struct Count {
    connections: usize,
    handshakes: usize,
}

/// Permits one connection until it is dropped.
pub(super) struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    address: IpAddr,
    number: u64,
    in_handshake: bool,
}

impl ConnectionLimiter {
    pub(super) fn new(bounds: Bounds) -> Self {
        Self { bounds, inner: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a permit for one more connection from `address`, if the limits allow it. If there
    /// are too many handshakes or connections in total, it aborts the oldest handshake.
    pub(super) fn enter(self: &Arc<Self>, address: IpAddr) -> Option<ConnectionPermit> {
        let address = rate_limit_prefix(address);
        let mut inner = self.lock();
        let count = inner.addresses.get(&address).copied().unwrap_or_default();
        if count.connections >= self.bounds.connections_per_address
            || count.handshakes >= self.bounds.handshakes_per_address
        {
            return None;
        }
        let full =
            inner.handshakes >= self.bounds.handshakes || inner.total >= self.bounds.connections;
        let oldest = if full { inner.waiting.pop_front() } else { None };
        if full && oldest.is_none() {
            return None;
        }
        inner.next += 1;
        inner.total += 1;
        inner.handshakes += 1;
        let number = inner.next;
        let entry = inner.addresses.entry(address).or_default();
        entry.connections += 1;
        entry.handshakes += 1;
        drop(inner);
        if let Some((_, oldest)) = oldest {
            // Its permit is released when its task ends.
            oldest.abort();
        }
        Some(ConnectionPermit { limiter: self.clone(), address, number, in_handshake: true })
    }
}

impl ConnectionPermit {
    /// Starts the handshake, and stores the handle to abort it.
    pub(super) fn during(self, start: impl FnOnce(ConnectionPermit) -> AbortHandle) {
        let limiter = self.limiter.clone();
        let number = self.number;
        let handle = start(self);
        let mut inner = limiter.lock();
        // It may have finished already.
        if !handle.is_finished() {
            inner.waiting.push_back((number, handle));
        }
    }

    /// Ends the handshake: from now on, new connections cannot abort this one.
    pub(super) fn handshake_done(mut self) -> Self {
        self.end_handshake();
        self
    }

    fn end_handshake(&mut self) {
        if !std::mem::take(&mut self.in_handshake) {
            return;
        }
        let mut inner = self.limiter.lock();
        inner.handshakes -= 1;
        if let Some(count) = inner.addresses.get_mut(&self.address) {
            count.handshakes -= 1;
        }
        if let Ok(at) = inner.waiting.binary_search_by_key(&self.number, |(number, _)| *number) {
            inner.waiting.remove(at);
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.end_handshake();
        let mut inner = self.limiter.lock();
        inner.total -= 1;
        if let Some(count) = inner.addresses.get_mut(&self.address) {
            count.connections -= 1;
            if count.connections == 0 {
                inner.addresses.remove(&self.address);
            }
        }
    }
}

/// The part of an address to which the limits apply. An IPv6 host can use all addresses of its /64.
fn rate_limit_prefix(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(six) => {
            let mut segments = six.segments();
            segments[4..].fill(0);
            IpAddr::from(segments)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const BOUNDS: Bounds = Bounds {
        handshake: Duration::from_secs(1),
        first_request: Duration::from_secs(1),
        life: None,
        handshakes: 4,
        handshakes_per_address: 2,
        connections: 6,
        connections_per_address: 3,
    };

    fn address(last: u8) -> IpAddr {
        IpAddr::from([127, 1, 1, last])
    }

    /// Starts a handshake that never ends; its permit is released when it is aborted.
    fn start_handshake(limiter: &Arc<ConnectionLimiter>, from: u8) -> Option<AbortHandle> {
        let mut handle = None;
        limiter.enter(address(from))?.during(|permit| {
            let task = tokio::spawn(async move {
                let _permit = permit;
                std::future::pending::<()>().await;
            });
            handle = Some(task.abort_handle());
            task.abort_handle()
        });
        handle
    }

    async fn settled(limiter: &ConnectionLimiter, total: usize) {
        for _ in 0..1000 {
            if limiter.lock().total == total {
                return;
            }
            tokio::task::yield_now().await;
        }
        panic!("{} connections, not {total}", limiter.lock().total);
    }

    #[tokio::test]
    async fn one_address_cannot_exceed_its_limits() {
        let limiter = Arc::new(ConnectionLimiter::new(BOUNDS));
        let first = limiter.enter(address(1)).unwrap();
        let second = limiter.enter(address(1)).unwrap();
        assert!(limiter.enter(address(1)).is_none(), "two handshakes are its limit");
        let first = first.handshake_done();
        let second = second.handshake_done();
        let third = limiter.enter(address(1)).unwrap().handshake_done();
        assert!(limiter.enter(address(1)).is_none(), "three connections are its limit");
        assert!(limiter.enter(address(2)).is_some(), "another address has its own");
        drop((first, second, third));
        assert!(limiter.lock().addresses.is_empty() && limiter.lock().total == 0);
    }

    #[tokio::test]
    async fn too_many_handshakes_abort_the_oldest() {
        let limiter = Arc::new(ConnectionLimiter::new(BOUNDS));
        let handles: Vec<_> =
            (1..=4).map(|from| start_handshake(&limiter, from).unwrap()).collect();
        let late = start_handshake(&limiter, 9).unwrap();
        settled(&limiter, 4).await;
        assert!(handles[0].is_finished() && !handles[1].is_finished() && !late.is_finished());
        assert_eq!(limiter.lock().waiting.len(), 4);
        for handle in handles.iter().chain([&late]) {
            handle.abort();
        }
        settled(&limiter, 0).await;
        let inner = limiter.lock();
        assert_eq!((inner.handshakes, inner.waiting.len()), (0, 0));
    }

    #[tokio::test]
    async fn a_new_connection_does_not_abort_an_established_one() {
        let limiter = Arc::new(ConnectionLimiter::new(BOUNDS));
        let established: Vec<_> =
            (1..=6).map(|from| limiter.enter(address(from)).unwrap().handshake_done()).collect();
        assert!(limiter.enter(address(9)).is_none());
        drop(established);
        assert!(limiter.enter(address(9)).is_some());
    }

    #[test]
    fn hosts_of_one_ipv6_network_share_the_limits_of_one_address() {
        let one: IpAddr = "fd00:1:2:3::5".parse().unwrap();
        let same: IpAddr = "fd00:1:2:3:ffff::6".parse().unwrap();
        let other: IpAddr = "fd00:1:2:4::5".parse().unwrap();
        assert_eq!(rate_limit_prefix(one), rate_limit_prefix(same));
        assert_ne!(rate_limit_prefix(one), rate_limit_prefix(other));
    }
}
