//! The agent reports how a process ended, with and without a watchdog.

use std::time::Instant;

use vp_proto::v1::{Exit, Phase, exit::End};

use crate::cluster::{Node, SOLID, assignment};

const ENDING: &str = r#"summary: Logs two lines and ends.
fencing: FENCING
command: [sh, -c, "echo first; echo last >&2; END"]
probe: {file: {path: "{{ run_dir }}/never", max_age_ms: 1000, expect: "x"}}
"#;

fn last_exit(node: &Node, slot: &str) -> Exit {
    node.eventually("an exit is reported", || node.observation(slot)?.last_exit)
}

/// 124 and SIGALRM are how watchdogs report the end of a lease.
#[test]
fn every_exit_is_reported_with_its_code_and_log_and_counts_as_a_crash() {
    let signal = |name: &str| End::Signal(name.to_owned());
    let cases = [
        ("a", "quorum", "exit 124", End::Code(124)),
        ("b", "exclusive", "exit 124", End::Code(124)),
        ("c", "quorum", "exit 0", End::Code(0)),
        ("d", "quorum", "kill -ALRM $$", signal("SIGALRM")),
        ("e", "exclusive", "kill -ALRM $$", End::Code(142)),
        ("f", "exclusive", "kill -TERM $$", signal("SIGTERM")),
    ];
    let files = cases.each_ref().map(|(role, fencing, end, _)| {
        (*role, ENDING.replace("FENCING", fencing).replace("END", end))
    });
    let mut node = Node::new(&files.each_ref().map(|(role, yaml)| (*role, yaml.as_str())));
    node.want(cases.iter().map(|(role, fencing, ..)| assignment(role, 7, fencing)).collect());
    for (role, _, _, end) in cases {
        let report = node.eventually("the backoff after a second exit", || {
            let report = node.observation(&format!("{role}-1"))?;
            (report.phase() == Phase::Backoff && report.consecutive_exits >= 2).then_some(report)
        });
        let exit = report.last_exit.unwrap();
        assert_eq!((exit.end, exit.number), (Some(end), report.consecutive_exits), "{role}");
        assert_eq!(exit.log, "first\nlast", "{role}: only the last run counts");
    }
}

#[test]
fn an_error_is_reported_although_many_lines_follow_it() {
    let role = ENDING.replace("FENCING", "quorum").replace("END", "echo KeyError; seq 99; exit 1");
    let mut node = Node::new(&[("noisy", &role)]);
    node.want(vec![assignment("noisy", 7, "quorum")]);
    let log = last_exit(&node, "noisy-1").log;
    assert!(log.starts_with("KeyError\n") && log.ends_with("99"), "{log}");
}

/// The threads of a JVM end one after another, and the first one is not the last.
#[test]
#[ignore = "needs Python: run make test"]
fn the_exit_code_is_known_if_the_first_thread_ends_before_the_others() {
    let script = "import ctypes, os, threading; threading.Timer(1.5, os._exit, [7]).start(); \
                  ctypes.CDLL(None).pthread_exit(0)";
    let role =
        ENDING.replace("FENCING", "quorum").replace("END", &format!("exec python3 -c '{script}'"));
    let mut node = Node::new(&[("threads", &role)]);
    node.want(vec![assignment("threads", 7, "quorum")]);
    assert_eq!(last_exit(&node, "threads-1").end, Some(End::Code(7)));
}

#[test]
fn a_program_that_cannot_be_started_is_reported_with_the_error() {
    let missing = ENDING.replace("FENCING", "quorum").replace("[sh,", "[/nowhere,");
    let mut node = Node::new(&[("missing", &missing)]);
    node.want(vec![assignment("missing", 7, "quorum")]);
    let end = last_exit(&node, "missing-1").end;
    assert!(matches!(&end, Some(End::NotStarted(error)) if error.contains("/nowhere")), "{end:?}");
}

#[test]
fn the_end_of_a_lease_is_reported_and_is_no_crash() {
    let mut node = Node::new(&[("solid", SOLID)]);
    node.want(vec![assignment("solid", 7, "exclusive")]);
    node.reported("solid-1", Phase::Healthy);
    node.coordinator.acknowledge(false);
    node.dies_by_its_lease("solid-1", Instant::now());
    let exit = last_exit(&node, "solid-1");
    assert_eq!((exit.end, exit.number), (Some(End::LeaseExpired(true)), 1));
    assert_eq!(node.observation("solid-1").unwrap().consecutive_exits, 0);
}
