//! Limits the connections that wait for their admission. Anybody can open one, and each costs a
//! process.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use tokio::task::AbortHandle;

const MAX_WAITING: usize = 64;
/// For this long, a connection is displaced only by an address that has fewer. That limits the rate
/// of new processes, even if the addresses of SRT's datagrams are forged.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

struct Waiting {
    address: SocketAddr,
    since: Instant,
    task: AbortHandle,
}

/// The waiting connections of one protocol, oldest first.
#[derive(Default)]
pub struct Lobby(Vec<Waiting>);

impl Lobby {
    /// Runs the admission of a connection, unless that address is already waiting or there is no
    /// room. That can end the admission of another one.
    pub fn enter(
        &mut self,
        address: SocketAddr,
        admission: impl Future<Output = ()> + Send + 'static,
    ) {
        self.0.retain(|waiting| !waiting.task.is_finished());
        if self.0.iter().any(|waiting| waiting.address == address) {
            return;
        }

        if self.0.len() >= MAX_WAITING {
            let describe = |waiting: &Waiting| (waiting.address.ip(), waiting.since.elapsed());
            let ages: Vec<_> = self.0.iter().map(describe).collect();
            let Some(index) = choose_victim(&ages, address.ip()) else { return };
            self.0.remove(index).task.abort();
        }
        let task = tokio::spawn(admission).abort_handle();
        self.0.push(Waiting { address, since: Instant::now(), task });
    }
}

/// Chooses the oldest connection of the IP address that has the most, so that a client that opens
/// many displaces only its own. Returns `None` if the newcomer is refused instead.
fn choose_victim(ages: &[(IpAddr, Duration)], newcomer: IpAddr) -> Option<usize> {
    let mut counts = BTreeMap::from([(newcomer, 1)]);
    for (address, _) in ages {
        *counts.entry(*address).or_default() += 1;
    }

    let most = ages.iter().map(|(address, _)| counts[address]).max()?;
    let index = ages.iter().position(|(address, _)| counts[address] == most)?;
    let (_, age) = ages[index];
    (most > counts[&newcomer] || age >= GRACE_PERIOD).then_some(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_connections_displaces_its_own_and_only_slowly() {
        // Each waiting connection is given by its host and its age in seconds.
        let cases: [(&[(u8, u64)], u8, _); 6] = [
            (&[(1, 9), (2, 0), (2, 0)], 3, Some(1)),
            (&[(1, 9), (2, 2), (2, 0)], 2, Some(1)),
            (&[(1, 9), (2, 1), (2, 0)], 2, None),
            (&[(1, 9), (2, 0), (3, 0)], 4, Some(0)),
            (&[(1, 9), (2, 0), (3, 0)], 3, None),
            (&[(1, 1), (2, 0), (3, 0)], 4, None),
        ];
        let to_address = |host| IpAddr::from([10, 0, 0, host]);
        for (waiting, newcomer, expected) in cases {
            let describe = |&(host, age_s)| (to_address(host), Duration::from_secs(age_s));
            let ages: Vec<_> = waiting.iter().map(describe).collect();
            assert_eq!(choose_victim(&ages, to_address(newcomer)), expected, "{waiting:?}");
        }
    }
}
