//! Leases while the disk is full, memory runs out, or the network is cut in one direction. `roles`
//! tests agents that are killed, paused or restarted, the simulator clocks that jump.

use std::time::Instant;

use vp_proto::v1::{Assignment, Phase, SlotObservation};
use vp_testkit::{processes::alive, proxy::Flow};

use crate::cluster::{
    Node, SOLID, assignment,
    hardship::{Memory, small_disk},
    quorum,
};

/// Takes memory in children of 8 MiB, each smaller than an agent, until one of them was killed.
/// Then it reports the signal.
const HOG: &str = r#"summary: Takes all memory.
fencing: quorum
command:
  - python3
  - -c
  - |
    import os, time
    gone = 0
    while not gone:
        r, w = os.pipe()
        if os.fork() == 0:
            much = b'x' * (8 << 20)
            os.write(w, b'.')
            while 1: time.sleep(9)
        os.close(w)
        os.read(r, 1)
        os.close(r)
        gone, how = os.waitpid(-1, os.WNOHANG)
    while 1:
        open('beat', 'w').write('killed=' + str(how))
        time.sleep(0.1)
probe:
  every_ms: 50
  file: {path: "{{ run_dir }}/beat", max_age_ms: 3000, expect: "killed=(?<killed>[0-9]+)"}
"#;

fn start_exclusive(node: &mut Node) -> SlotObservation {
    node.want(vec![assignment("solid", 7, "exclusive")]);
    node.reported("solid-1", Phase::Healthy)
}

fn full_disk_reported(node: &Node, slot: &str) -> SlotObservation {
    let full = "cannot be stored: No space left on device";
    node.eventually("the full disk is reported", || {
        node.observation(slot).filter(|report| report.message.contains(full))
    })
}

#[test]
#[ignore = "needs root: run make test"]
fn as_root_on_a_full_disk_an_exclusive_role_keeps_its_lease_and_no_new_desired_set_is_used() {
    let calm = quorum();
    let mut node = Node::without_agent(&[("solid", SOLID), ("calm", &calm)]);
    let disk = small_disk(&node.path("root/agent"));
    node.start_agent();
    let before = start_exclusive(&mut node);
    disk.fill().unwrap();
    node.want(vec![assignment("solid", 7, "exclusive"), assignment("calm", 8, "quorum")]);
    assert_eq!(full_disk_reported(&node, "calm-1").phase(), Phase::Waiting);
    assert_eq!(full_disk_reported(&node, "solid-1").phase(), Phase::Healthy);
    node.outlive_a_lease();
    assert!(alive(before.pid) && alive(node.agent_pid()));
    assert!(node.processes("calm-1", "").is_empty());
    node.stop_coordinator();
    node.dies_by_its_lease("solid-1", Instant::now());
    assert!(alive(node.agent_pid()));
    disk.empty().unwrap();
    node.start_coordinator();
    assert_eq!(node.reported("calm-1", Phase::Healthy).message, "");
    node.restarted("solid-1", before.pid);
    let warning = "the agent continues with the state it has stored before";
    assert_eq!(node.log().matches(warning).count(), 1, "not at every attempt");
}

#[test]
#[ignore = "needs root: run make test"]
fn as_root_on_a_full_disk_an_exclusive_role_is_neither_stopped_nor_reported_as_released() {
    let mut node = Node::without_agent(&[("solid", SOLID)]);
    let disk = small_disk(&node.path("root/agent"));
    node.start_agent();
    let before = start_exclusive(&mut node);
    disk.fill().unwrap();
    node.want(vec![Assignment { stop: true, ..assignment("solid", 7, "exclusive") }]);
    full_disk_reported(&node, "solid-1");
    node.outlive_a_lease();
    assert!(alive(before.pid) && node.coordinator.reports().released.is_empty());
    disk.empty().unwrap();
    let released =
        node.eventually("it is released", || node.coordinator.reports().released.first().cloned());
    assert_eq!(released, ("solid-1".to_owned(), 7));
    assert!(node.processes("solid-1", "").is_empty());
}

#[test]
#[ignore = "needs root: run make test"]
fn as_root_when_memory_runs_out_a_role_is_killed_before_the_agent_and_leases_still_work() {
    let memory = Memory::of(192 << 20);
    let mut node = Node::new(&[("solid", SOLID), ("hog", HOG)]);
    memory.take(node.agent_pid());
    let before = start_exclusive(&mut node);
    node.want(vec![assignment("solid", 7, "exclusive"), assignment("hog", 8, "quorum")]);
    let hog = node.reported("hog-1", Phase::Healthy);
    assert_eq!(hog.facts["killed"], "9");
    node.outlive_a_lease();
    let after = node.reported("solid-1", Phase::Healthy);
    assert_eq!((after.pid, after.restarts), (before.pid, 0));
    assert!(alive(node.agent_pid()) && alive(before.pid));
    node.stop_coordinator();
    node.dies_by_its_lease("solid-1", Instant::now());
}

/// Cuts the agent off from the leader until its role has ended. `is_expected` checks how many
/// heartbeats have arrived meanwhile.
fn cut_off(forth: Flow, back: Flow, is_expected: impl Fn(u64) -> bool) {
    let mut node = Node::new(&[("solid", SOLID)]);
    let before = start_exclusive(&mut node);
    let heartbeats = || node.coordinator.reports().heartbeats;
    node.proxy.set(forth, back);
    let cut = Instant::now();
    let known = heartbeats();
    node.dies_by_its_lease("solid-1", cut);
    node.eventually("the expected heartbeats have arrived", || {
        is_expected(heartbeats() - known).then_some(())
    });
    node.proxy.set(Flow::Open, Flow::Open);
    node.restarted("solid-1", before.pid);
}

#[test]
fn a_lease_ends_when_heartbeats_arrive_and_their_acknowledgements_do_not() {
    cut_off(Flow::Open, Flow::Cut, |count| count > 0);
}

#[test]
fn a_lease_ends_when_heartbeats_do_not_arrive() {
    // One may have been in transit.
    cut_off(Flow::Cut, Flow::Open, |count| count <= 1);
}
