//! Limits the handshakes and connections of each address, and of all together.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::task::AbortHandle;

use super::{Bounds, rate_limit_prefix};

pub(super) struct ConnectionLimiter {
    bounds: Bounds,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    next: u64,
    total: usize,
    /// Connections of each address, handshakes included.
    addresses: BTreeMap<IpAddr, usize>,
    /// Handshakes in progress by number, so the oldest is first. An aborted one has no handle.
    handshakes: BTreeMap<u64, (IpAddr, Option<AbortHandle>)>,
}

/// Permits one connection until it is dropped.
pub(super) struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    address: IpAddr,
    number: u64,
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
        let connections = inner.addresses.get(&address).copied().unwrap_or(0);
        // The limit of handshakes bounds this search: some hundred entries.
        let handshakes = inner.handshakes.values().filter(|(from, _)| *from == address).count();
        if connections >= self.bounds.connections_per_address
            || handshakes >= self.bounds.handshakes_per_address
        {
            return None;
        }
        let mut oldest = None;
        if inner.handshakes.len() >= self.bounds.handshakes
            || inner.total >= self.bounds.connections
        {
            // If no handshake can be aborted, the new connection is refused.
            let handle = inner.handshakes.values_mut().find_map(|(_, handle)| handle.take())?;
            oldest = Some(handle);
        }
        inner.next += 1;
        inner.total += 1;
        let number = inner.next;
        inner.addresses.insert(address, connections + 1);
        inner.handshakes.insert(number, (address, None));
        drop(inner);
        if let Some(oldest) = oldest {
            // Its permit is released when its task ends.
            oldest.abort();
        }
        Some(ConnectionPermit { limiter: self.clone(), address, number })
    }
}

impl ConnectionPermit {
    /// Starts the handshake, and stores the handle to abort it.
    pub(super) fn during(self, start: impl FnOnce(ConnectionPermit) -> AbortHandle) {
        let (limiter, number) = (self.limiter.clone(), self.number);
        let started = start(self);
        // It may have finished already.
        if let Some((_, handle)) = limiter.lock().handshakes.get_mut(&number) {
            *handle = Some(started);
        }
    }

    /// Ends the handshake: from now on, new connections cannot abort this one.
    pub(super) fn handshake_done(self) -> Self {
        self.limiter.lock().handshakes.remove(&self.number);
        self
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut inner = self.limiter.lock();
        inner.handshakes.remove(&self.number);
        inner.total -= 1;
        let connections = inner.addresses.remove(&self.address).unwrap_or(0);
        if connections > 1 {
            inner.addresses.insert(self.address, connections - 1);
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
        let (first, second) = (first.handshake_done(), second.handshake_done());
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
        assert_eq!(limiter.lock().handshakes.len(), 4);
        for handle in handles.iter().chain([&late]) {
            handle.abort();
        }
        settled(&limiter, 0).await;
        assert!(limiter.lock().handshakes.is_empty());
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
