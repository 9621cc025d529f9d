//! Liveness probes: a process that does not respond is killed and restarted, but not while it
//! starts or because the agent was paused.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use vp_common::ports::METRICS_PORT;
use vp_proto::v1::{Assignment, Phase, exit::End};
use vp_testkit::processes::{Signal, alive, signal};

use crate::cluster::{Node, assignment};

/// Answers on a port after `DELAY` seconds. While it is stopped, the kernel still accepts
/// connections. It is ready only after a liveness probe, which ends its startup deadline.
const SERVER: &str = r#"summary: Speaks a line protocol.
fencing: quorum
ports: {line: 2181}
command:
  - python3
  - -uc
  - |
    import socket, time
    print('before it serves')
    time.sleep(DELAY)
    s = socket.create_server(('{{ node.address }}', {{ ports.line }}))
    is_live = False
    while 1:
        c, _ = s.accept()
        is_live |= c.recv(99) == b'ruok'
        c.sendall(b'imok' if is_live else b'no')
        c.close()
probe: {every_ms: 100, timeout_ms: 300, tcp: {port: 2181, send: "srvr", expect: "imok"}}
liveness:
  startup_deadline_ms: STARTUP
  deadline_ms: 1000
  probe: {every_ms: 100, timeout_ms: 300, tcp: {port: 2181, send: "ruok", expect: "imok"}}
"#;

/// It has a watchdog, and its probe reads a file.
const WRITER: &str = r#"summary: Keeps a file fresh.
fencing: exclusive
command: [sh, -c, "while :; do echo alive >> {{ run_dir }}/beat; sleep 0.1; done"]
probe: {every_ms: 100, file: {path: "{{ run_dir }}/beat", max_age_ms: 600000, expect: alive}}
liveness:
  startup_deadline_ms: 60000
  deadline_ms: 1000
  probe:
    every_ms: 100
    timeout_ms: 300
    file: {path: "{{ run_dir }}/beat", max_age_ms: 2000, expect: alive}
"#;

/// A node on which a server is wanted.
fn start_server(delay_s: &str, startup_deadline_ms: &str) -> Node {
    let server = SERVER.replace("DELAY", delay_s).replace("STARTUP", startup_deadline_ms);
    let mut node = Node::new(&[("server", &server), ("writer", WRITER)]);
    node.want(vec![assignment("server", 7, "quorum")]);
    node
}

#[test]
#[ignore = "needs Python: run make test"]
fn a_stopped_process_is_killed_and_restarted() {
    let mut node = start_server("0", "60000");
    node.want(vec![assignment("server", 7, "quorum"), assignment("writer", 8, "exclusive")]);
    let stopped = ["server-1", "writer-1"].map(|slot| {
        let report = node.reported(slot, Phase::Healthy);
        assert_eq!(report.recent_hangs, 0);
        // The process of an exclusive role is a child of its watchdog.
        let role = if slot == "writer-1" { node.shell_under(slot, report.pid) } else { report.pid };
        signal(role, Signal::SIGSTOP);
        (slot, report.pid, role)
    });
    for (slot, before, role) in stopped {
        let again = node.restarted(slot, before);
        assert!(!alive(role), "{slot}");
        assert_eq!(again.restarts, 1, "{slot}");
        assert_eq!(again.recent_hangs, 1, "{slot}");
        assert_eq!(again.last_exit.unwrap().end, Some(End::Hung(true)), "{slot}");
    }
    assert_eq!(node.observation("server-1").unwrap().last_exit.unwrap().log, "before it serves");

    let scrape = || vp_testkit::scrape(SocketAddr::from((node.address(), METRICS_PORT))).unwrap();
    let served = scrape();
    let counts = [
        "vp_agent_running_slots",
        r#"vp_agent_restarts_total{role="server"}"#,
        r#"vp_agent_restarts_total{role="writer"}"#,
    ];
    assert_eq!(counts.map(|name| served[name]), [2.0, 1.0, 1.0], "{served:?}");
    assert!(served["vp_agent_failed_liveness_probes_total"] >= 2.0, "{served:?}");
    assert!(served["vp_agent_resident_memory_bytes"] > 1e6, "{served:?}");
    let heartbeat_age = || scrape()["vp_agent_heartbeat_age_seconds"];
    node.eventually("a heartbeat was acknowledged", || (heartbeat_age() < 1.0).then_some(()));
    node.coordinator.acknowledge(false);
    node.eventually("no heartbeat is acknowledged", || (heartbeat_age() > 2.0).then_some(()));
}

#[test]
#[ignore = "needs Python: run make test"]
fn a_process_without_a_stop_timeout_is_killed_only_when_it_hangs() {
    let role = WRITER.replace("exclusive", "disposable").replace("while", "trap : PWR; while")
        + "stop: {signal: PWR, timeout_ms: null}\n";
    let mut node = Node::new(&[("writer", &role)]);
    node.want(vec![assignment("writer", 7, "disposable")]);
    let pid = node.reported("writer-1", Phase::Healthy).pid;
    node.want(vec![Assignment { stop: true, ..assignment("writer", 7, "disposable") }]);
    node.reported("writer-1", Phase::Stopping);
    let asked = Instant::now();
    node.eventually("longer than the default timeout", || {
        (asked.elapsed() > Duration::from_millis(5500)).then_some(())
    });
    assert!(alive(pid));
    signal(pid, Signal::SIGSTOP);
    node.reported("writer-1", Phase::Stopped);
    assert!(!alive(pid));
}

#[test]
#[ignore = "needs Python: run make test"]
fn a_process_that_starts_slowly_is_not_killed() {
    let node = start_server("4", "60000");
    let report = node.reported("server-1", Phase::Healthy);
    assert_eq!(
        (report.restarts, report.recent_hangs),
        (0, 0),
        "it took four times its liveness deadline"
    );
}

#[test]
#[ignore = "needs Python: run make test"]
fn a_process_that_never_responds_is_killed_after_its_startup_deadline() {
    let begun = Instant::now();
    let node = start_server("1000", "2000");
    node.eventually("it is killed", || {
        (node.observation("server-1")?.recent_hangs > 0).then_some(())
    });
    assert!(begun.elapsed() >= Duration::from_millis(1900), "{:?}", begun.elapsed());
}

#[test]
#[ignore = "needs Python: run make test"]
fn an_agent_that_was_paused_does_not_kill_a_process_that_responds() {
    let node = start_server("0", "60000");
    let before = node.reported("server-1", Phase::Healthy);
    signal(node.agent_pid(), Signal::SIGSTOP);
    let stopped = Instant::now();
    node.eventually("longer than the liveness deadline", || {
        (stopped.elapsed() > Duration::from_millis(2500)).then_some(())
    });
    let heartbeats = || node.coordinator.reports().heartbeats;
    let already = heartbeats();
    signal(node.agent_pid(), Signal::SIGCONT);
    // Long enough to kill a process and to report it.
    node.eventually("more heartbeats", || (heartbeats() > already + 4).then_some(()));
    let after = node.reported("server-1", Phase::Healthy);
    assert_eq!((after.pid, after.restarts, after.recent_hangs), (before.pid, 0, 0));
}
