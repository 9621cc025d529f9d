//! Loopback networks 127.N.0.0/16. A test binary locks the number it uses, so that binaries which
//! run at the same time never listen on the same address. The Python tests take the same locks.

use std::{
    env, fs, io,
    net::Ipv4Addr,
    sync::{
        LazyLock,
        atomic::{AtomicU8, Ordering},
    },
};

/// The regions that people start begin at 20.
const FIRST: u8 = 60;
const LAST: u8 = 254;

/// A network that no other test uses, until this is dropped.
#[derive(Debug)]
pub struct Network {
    number: u8,
    _lock: fs::File,
}

impl Network {
    /// Takes the first free network.
    ///
    /// # Errors
    /// None is free.
    pub fn take() -> io::Result<Self> {
        let free = (FIRST..=LAST).find_map(Self::lock);
        free.ok_or_else(|| io::Error::new(io::ErrorKind::AddrInUse, "no test network is free"))
    }

    fn lock(number: u8) -> Option<Self> {
        let path = env::temp_dir().join(format!("vp-test-network-{number}.lock"));
        let lock = fs::File::create(path).ok()?;
        lock.try_lock().ok()?;
        // Processes of a test that was killed may still listen there.
        (!has_listener(number)).then_some(Self { number, _lock: lock })
    }

    /// N of 127.N.0.0/16.
    pub fn number(&self) -> u8 {
        self.number
    }

    /// 127.N.`subnet`.`host`.
    pub fn address(&self, subnet: u8, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self.number, subnet, host)
    }
}

/// An address in the network of this binary, which all its tests share.
///
/// # Panics
/// No network is free.
pub fn address(subnet: u8, host: u8) -> Ipv4Addr {
    static NETWORK: LazyLock<Network> =
        LazyLock::new(|| Network::take().unwrap_or_else(|error| panic!("{error}")));
    NETWORK.address(subnet, host)
}

/// A subnet of this binary's network that no other test of the binary has.
pub fn next_subnet() -> u8 {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn has_listener(network: u8) -> bool {
    let sockets = fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    sockets.lines().any(|line| is_listener(line, network))
}

/// A line of /proc/net/tcp: number, local address in reversed bytes, remote address, state
/// (0A listens).
fn is_listener(line: &str, network: u8) -> bool {
    let mut fields = line.split_whitespace().skip(1);
    let local = fields.next().unwrap_or_default();
    let state = fields.nth(1);
    let address = local.split(':').next().unwrap_or_default();
    state == Some("0A") && address.ends_with(&format!("{network:02X}7F"))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_network_that_is_in_use_is_not_given_to_another() {
        let one = Network::take().unwrap();
        let two = Network::take().unwrap();
        assert_ne!(one.number(), two.number());
        assert!(Network::lock(one.number()).is_none());
    }

    #[test]
    fn a_network_in_which_somebody_listens_is_not_free() {
        let network = Network::take().unwrap();
        let number = network.number();
        let listener = TcpListener::bind((network.address(3, 4), 0)).unwrap();
        assert!(has_listener(number));
        drop(listener);
        assert!(!has_listener(number));
    }
}
