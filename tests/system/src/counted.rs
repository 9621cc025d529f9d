//! A network namespace that counts the packets that would leave the machine.

use std::{fs::File, net::UdpSocket, process::Command};

use anyhow::{Context, ensure};
use nix::{
    errno::Errno,
    sched::{CloneFlags, setns, unshare},
};
use serde_json::Value;

/// Packets for other machines go to the interface `out0`. The kernel sends only IPv6 packets by
/// itself.
const SETUP: &str = "set -e
    for ipv6 in /proc/sys/net/ipv6/conf/*/disable_ipv6; do [ ! -e $ipv6 ] || echo 1 >$ipv6; done
    ip link set lo up
    ip link add out0 type veth peer in0
    ip link set in0 up
    ip link set out0 arp off up
    ip addr add 10.255.0.1/24 dev out0
    ip route add default dev out0";

pub struct CountedNetwork {
    namespace: File,
    /// The counter of the interface after its setup.
    baseline: u64,
}

impl CountedNetwork {
    /// Moves this thread, and all that it starts from now on, into a new network namespace. Returns
    /// `None` without `CAP_SYS_ADMIN`.
    pub fn create() -> anyhow::Result<Option<Self>> {
        match unshare(CloneFlags::CLONE_NEWNET) {
            Err(Errno::EPERM) => return Ok(None),
            other => other.context("making a network namespace")?,
        }
        ensure!(Command::new("sh").args(["-c", SETUP]).status()?.success(), "{SETUP}");

        let before = count_sent()?;
        UdpSocket::bind("0.0.0.0:0")?.send_to(b"x", "169.254.10.1:80")?;
        let baseline = count_sent()?;
        ensure!(baseline == before + 1, "the interface does not count");

        Ok(Some(Self { namespace: File::open("/proc/thread-self/ns/net")?, baseline }))
    }

    /// Moves this thread into the namespace.
    pub fn enter(&self) -> anyhow::Result<()> {
        setns(&self.namespace, CloneFlags::CLONE_NEWNET).context("entering the network namespace")
    }

    /// The calling thread must be in the namespace.
    pub fn ensure_nothing_sent(&self) -> anyhow::Result<()> {
        let packets = count_sent()? - self.baseline;
        ensure!(packets == 0, "{packets} packets were sent to other machines");
        Ok(())
    }
}

fn count_sent() -> anyhow::Result<u64> {
    let answer = Command::new("ip").args(["-s", "-j", "link", "show", "out0"]).output()?;
    let parsed: Value = serde_json::from_slice(&answer.stdout)?;
    parsed[0]["stats64"]["tx"]["packets"].as_u64().context("ip counts no packets")
}
