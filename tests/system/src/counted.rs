//! A network namespace that counts the packets that would leave the machine.

use std::{net::UdpSocket, process::Command, thread};

use anyhow::{Context, ensure};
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

/// Runs `work` in a new network namespace. Returns its result, and how many packets it sent
/// to other machines. Needs root.
pub fn count_packets<T: Send>(work: impl FnOnce() -> T + Send) -> anyhow::Result<(T, u64)> {
    thread::scope(|scope| {
        let inside = scope.spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)
                .context("a network namespace needs root")?;
            ensure!(Command::new("sh").args(["-c", SETUP]).status()?.success(), "{SETUP}");
            let before = sent()?;
            let result = work();
            let packets = sent()? - before;
            UdpSocket::bind("0.0.0.0:0")?.send_to(b"x", "169.254.10.1:80")?;
            ensure!(sent()? == before + packets + 1, "the interface does not count");
            Ok((result, packets))
        });
        inside.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn sent() -> anyhow::Result<u64> {
    let answer = Command::new("ip").args(["-s", "-j", "link", "show", "out0"]).output()?;
    let parsed: Value = serde_json::from_slice(&answer.stdout)?;
    parsed[0]["stats64"]["tx"]["packets"].as_u64().context("ip counts no packets")
}
