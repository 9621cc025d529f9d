//! The agent, its watchdogs and small roles as real processes: what runs, and for how long, when
//! one of them or the coordinator fails.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant, SystemTime},
};

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use rustix::process::{Pid, getpriority_process};
use vp_proto::v1::{Assignment, Phase};
use vp_testkit::processes::{Signal, alive, signal};

use crate::cluster::{CLUSTER, INSTANCE, LEASE_AND_MARGIN, Node, SOLID, assignment, quorum};

const STUBBORN: &str = r#"summary: Ignores its stop signal.
fencing: quorum
command: [sh, -c, "trap '' TERM; while :; do echo beat=1 > {{ run_dir }}/beat; sleep 0.1; done"]
stop: {signal: TERM, timeout_ms: 300}
probe: {every_ms: 50, file: {path: "{{ run_dir }}/beat", max_age_ms: 3000, expect: "beat"}}
"#;

/// It logs what an earlier process has left: a temporary file, and the file that its probe reads.
const CRASHING: &str = r#"summary: Ends at once.
fencing: quorum
command: [sh, -c, "{ ls -A \"$TMPDIR\"; cat {{ run_dir }}/beat; echo run; }
  >> {{ log_dir }}/found 2> /dev/null; mktemp; echo beat > {{ run_dir }}/beat; exit 3"]
probe: {every_ms: 50, file: {path: "{{ run_dir }}/beat", max_age_ms: 600000, expect: "beat"}}
"#;

fn both() -> Vec<Assignment> {
    vec![assignment("solid", 7, "exclusive"), assignment("calm", 8, "quorum")]
}

/// An exclusive role, and the pid of its watchdog.
fn start_exclusive() -> (Node, i32) {
    let mut node = Node::new(&[("solid", SOLID)]);
    node.want(vec![assignment("solid", 7, "exclusive")]);
    let report = node.reported("solid-1", Phase::Healthy);
    assert_eq!(report.facts["beat"], "7");
    (node, report.pid)
}

/// Installs the agent's binary as a new file with the same content and an old date.
fn install(at: &Path) {
    let new = at.with_extension("new");
    fs::copy(env!("CARGO_BIN_EXE_vp-agent"), &new).unwrap();
    let yesterday = SystemTime::now() - Duration::from_secs(24 * 3600);
    fs::File::options().write(true).open(&new).unwrap().set_modified(yesterday).unwrap();
    fs::rename(&new, at).unwrap();
}

#[test]
fn an_agent_adopts_the_roles_of_one_that_was_killed_or_whose_program_was_replaced() {
    let calm = quorum();
    let mut node = Node::without_agent(&[("solid", SOLID), ("calm", &calm)]);
    node.program = node.path("vp-agent");
    install(&node.program);
    node.start_agent();
    node.want(both());
    let healthy = |node: &Node| {
        ["solid-1", "calm-1"].map(|slot| node.reported(slot, Phase::Healthy)).map(|report| {
            assert!(alive(report.pid) && report.restarts == 0);
            report.pid
        })
    };
    let before = healthy(&node);
    for is_replaced in [false, true] {
        let sessions = node.sessions();
        if is_replaced {
            install(&node.program);
            node.stop_agent();
        } else {
            node.kill_agent();
        }
        node.start_agent();
        node.eventually("another session", || (node.sessions() > sessions).then_some(()));
        // The new agent renews the lease.
        node.outlive_a_lease();
        assert_eq!(healthy(&node), before);
    }
    let program = |pid| fs::read_link(format!("/proc/{pid}/exe")).unwrap();
    assert_eq!(program(node.agent_pid()), node.program.canonicalize().unwrap());
    let of_watchdog = program(before[0]);
    assert!(of_watchdog.to_string_lossy().ends_with(" (deleted)"), "{of_watchdog:?}");
    node.stop_coordinator();
    node.dies_by_its_lease("solid-1", Instant::now());
}

/// The value of a line `NAME: VALUE` in a process's status.
fn status(pid: i32, name: &str) -> String {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap().trim().to_owned()
}

/// Without the capabilities the agent keeps the values that it has inherited.
#[test]
fn agent_watchdog_and_reaper_have_priority_over_roles() {
    let calm = quorum();
    let mut node = Node::new(&[("solid", SOLID), ("calm", &calm)]);
    node.want(both());
    let [watchdog, calm] =
        ["solid-1", "calm-1"].map(|slot| node.reported(slot, Phase::Healthy).pid);
    let solid = node.shell_under("solid-1", watchdog);
    let reaper = node.processes("solid-1", "reaper")[0];
    let pids = [node.agent_pid(), watchdog, reaper, solid, calm];

    let own = std::process::id() as i32;
    let capabilities = u64::from_str_radix(&status(own, "CapEff"), 16).unwrap();
    let [may_nice, may_raise_limits] = [23, 24].map(|number| capabilities >> number & 1 == 1);
    let oom_score = |pid| {
        let text = fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap();
        text.trim().parse::<i32>().unwrap()
    };
    let spared = if may_raise_limits { -900 } else { oom_score(own) };
    assert!(spared < 200, "{spared}");
    node.eventually("the watchdog has set the score", || (oom_score(solid) == 200).then_some(()));
    assert_eq!(pids.map(oom_score), [spared, spared, spared, 200, 200]);

    let niceness = |pid| getpriority_process(Pid::from_raw(pid)).unwrap();
    let inherited = niceness(own);
    let raised = if may_nice { 0 } else { inherited };
    assert_eq!(pids.map(niceness), [inherited, raised, raised, 10, 10]);

    let (_, limit) = getrlimit(Resource::RLIMIT_MEMLOCK).unwrap();
    let is_locked = [pids[0], watchdog, reaper].map(|pid| status(pid, "VmLck") != "0 kB");
    assert_eq!(is_locked, [may_raise_limits || limit == RLIM_INFINITY; 3]);
}

#[test]
fn an_exclusive_role_ends_with_its_lease_when_its_agent_is_killed() {
    let (mut node, watchdog) = start_exclusive();
    assert!(!node.processes("solid-1", "4002").is_empty(), "a child in a session of its own runs");
    node.kill_agent();
    let killed = Instant::now();
    assert!(alive(watchdog));
    node.dies_by_its_lease("solid-1", killed);
}

#[test]
fn an_exclusive_role_ends_with_its_lease_when_its_agent_is_paused() {
    let (node, watchdog) = start_exclusive();
    signal(node.agent_pid(), Signal::SIGSTOP);
    node.dies_by_its_lease("solid-1", Instant::now());
    signal(node.agent_pid(), Signal::SIGCONT);
    node.restarted("solid-1", watchdog);
}

#[test]
fn without_a_coordinator_an_exclusive_role_ends_and_a_quorum_role_is_still_restarted() {
    let calm = quorum();
    let mut node = Node::new(&[("solid", SOLID), ("calm", &calm)]);
    node.want(both());
    let [solid, calm] = ["solid-1", "calm-1"].map(|slot| node.reported(slot, Phase::Healthy).pid);
    node.stop_coordinator();
    node.dies_by_its_lease("solid-1", Instant::now());
    assert!(alive(calm));
    signal(calm, Signal::SIGKILL);
    node.eventually("the quorum role runs again", || {
        node.processes("calm-1", "beat").into_iter().find(|pid| *pid != calm)
    });
    assert!(node.processes("solid-1", "").is_empty());
    node.start_coordinator();
    node.restarted("solid-1", solid);
}

/// The agent is paused, so only the reaper can kill the role's children. One of them has a session
/// of its own.
fn check_death_with_watchdog(limit: Duration) {
    let (node, mut watchdog) = start_exclusive();
    for (restarts, is_group) in [(1, false), (2, true)] {
        signal(node.agent_pid(), Signal::SIGSTOP);
        signal(if is_group { -watchdog } else { watchdog }, Signal::SIGKILL);
        node.within(limit, "all have died", || {
            node.processes("solid-1", "").is_empty().then_some(())
        });
        signal(node.agent_pid(), Signal::SIGCONT);
        let again = node.restarted("solid-1", watchdog);
        assert_eq!(again.restarts, restarts);
        watchdog = again.pid;
    }
}

fn check_death_with_reaper(limit: Duration) {
    let (node, watchdog) = start_exclusive();
    let pids = node.processes("solid-1", "");
    let reapers = node.processes("solid-1", "reaper");
    assert_eq!(reapers.len(), 1, "{reapers:?} of {pids:?}");
    signal(reapers[0], Signal::SIGKILL);
    node.within(limit, "all have died", || pids.iter().all(|pid| !alive(*pid)).then_some(()));
    assert_eq!(node.restarted("solid-1", watchdog).restarts, 1);
}

#[test]
fn a_role_and_its_children_die_with_their_watchdog_and_with_their_process_group() {
    check_death_with_watchdog(LEASE_AND_MARGIN);
}

#[test]
fn a_role_dies_with_the_reaper_of_its_watchdog_and_is_restarted() {
    check_death_with_reaper(LEASE_AND_MARGIN);
}

#[test]
#[ignore = "needs an idle machine: run make bench"]
fn bench_a_role_dies_at_once_with_its_watchdog_or_its_reaper() {
    check_death_with_watchdog(Duration::from_secs(1));
    check_death_with_reaper(Duration::from_secs(2));
}

#[test]
fn an_exclusive_role_is_not_started_before_an_acknowledgement_names_it() {
    let mut node = Node::new(&[("solid", SOLID)]);
    node.coordinator.acknowledge(false);
    node.want(vec![assignment("solid", 7, "exclusive")]);
    let report = node.reported("solid-1", Phase::Waiting);
    assert!(report.message.contains("lease"), "{}", report.message);
    assert!(node.processes("solid-1", "").is_empty());
    node.coordinator.acknowledge(true);
    node.reported("solid-1", Phase::Healthy);
}

#[test]
fn an_unknown_key_in_the_user_data_is_logged() {
    let node = Node::new(&[("calm", &quorum())]);
    node.eventually("the key is logged", || {
        node.log().contains("trust.from_next_release").then_some(())
    });
}

#[test]
fn an_older_generation_and_an_older_desired_set_are_refused_after_a_restart() {
    let calm = quorum();
    let mut node = Node::new(&[("calm", &calm)]);
    node.want_at(5, vec![assignment("calm", 8, "quorum")]);
    let before = node.reported("calm-1", Phase::Healthy);
    node.kill_agent();
    node.want_at(4, Vec::new());
    node.start_agent();
    node.eventually("the older set is ignored", || {
        node.log().contains("older desired set ignored").then_some(())
    });
    // Each child of the shell has the shell's command line for a moment.
    node.eventually("only the first process runs", || {
        (node.processes("calm-1", "while") == [before.pid]).then_some(())
    });
    // The set is newer, but its generation is older.
    node.want_at(6, vec![assignment("calm", 7, "quorum")]);
    node.eventually("the set is stored", || {
        let stored = fs::read_to_string(node.path("root/agent/generations.json")).ok()?;
        stored.contains("\"revision\": 6").then_some(())
    });
    let report = node.reported("calm-1", Phase::Healthy);
    assert_eq!((report.pid, report.generation), (before.pid, 8));
}

#[test]
fn what_the_agent_has_accepted_survives_a_power_cut() {
    let calm = quorum();
    let mut node = Node::without_agent(&[("calm", &calm)]);
    node.environment = vec![
        ("LD_PRELOAD", vp_testkit::lossy(&node.path("")).unwrap()),
        ("VP_LOSSY_TOO", "root/agent/generations.json".into()),
    ];
    node.start_agent();
    node.want_at(5, vec![assignment("calm", 8, "quorum")]);
    node.reported("calm-1", Phase::Healthy);
    node.kill_agent();
    let stored = fs::read_to_string(node.path("root/agent/generations.json")).unwrap();
    assert!(stored.contains("\"revision\": 5") && stored.contains("calm-1"), "{stored:?}");
}

#[test]
fn a_slot_with_a_volume_is_not_started_before_the_volume_is_attached() {
    let calm = quorum().replace("fencing: quorum", "fencing: quorum\nvolume: true");
    let mut node = Node::new(&[("calm", &calm)]);
    node.want(vec![Assignment { volume_id: "vol-1".into(), ..assignment("calm", 8, "quorum") }]);
    let report = node.reported("calm-1", Phase::Waiting);
    assert!(report.message.contains("vol-1"), "{}", report.message);
    assert!(node.processes("calm-1", "").is_empty());
    fs::create_dir(node.path("volumes/vol-1")).unwrap();
    node.reported("calm-1", Phase::Healthy);
    assert!(node.path("volumes/vol-1/data").is_dir());
}

#[test]
fn a_slot_that_is_to_stop_is_reported_as_released_until_it_is_no_longer_assigned() {
    let mut node = Node::new(&[("stubborn", STUBBORN)]);
    node.want(vec![assignment("stubborn", 8, "quorum")]);
    let pid = node.reported("stubborn-1", Phase::Healthy).pid;
    node.want(vec![Assignment { stop: true, ..assignment("stubborn", 8, "quorum") }]);
    let released = node.eventually("released three times", || {
        Some(node.coordinator.reports().released.clone()).filter(|released| released.len() >= 3)
    });
    assert!(released.iter().all(|pair| *pair == ("stubborn-1".to_owned(), 8)));
    assert!(!alive(pid));
    node.reported("stubborn-1", Phase::Stopped);
    // Only a later generation is started again.
    node.want(vec![assignment("stubborn", 8, "quorum")]);
    let refused = node.reported("stubborn-1", Phase::Waiting);
    assert!(refused.message.contains("refused"), "{}", refused.message);
    node.want(vec![assignment("stubborn", 9, "quorum")]);
    node.reported("stubborn-1", Phase::Healthy);
    node.want(Vec::new());
    node.eventually("no report", || node.observation("stubborn-1").is_none().then_some(()));
    assert!(node.processes("stubborn-1", "").is_empty());
}

#[test]
fn a_role_that_ends_is_restarted_after_growing_pauses_and_without_its_old_files() {
    let mut node = Node::new(&[("crashing", CRASHING)]);
    let begun = Instant::now();
    node.want(vec![assignment("crashing", 8, "quorum")]);
    let report = node.reported("crashing-1", Phase::Backoff);
    assert!(report.message.contains("code 3"), "{}", report.message);
    let log = node.path("root/slots/crashing-1/log/found");
    let text = node.eventually("four runs", || {
        fs::read_to_string(&log).ok().filter(|text| text.matches("run").count() >= 4)
    });
    // The pauses between them take 0.5, 1 and 2 s.
    assert!(begun.elapsed() >= Duration::from_millis(3400), "{:?}", begun.elapsed());
    assert!(text.lines().all(|line| line == "run"), "{text}");
    node.eventually("the restarts are counted", || {
        let report = node.observation("crashing-1")?;
        (report.restarts >= 3 && report.consecutive_exits >= 4).then_some(())
    });
}

#[test]
fn new_parameters_do_not_restart_a_role_and_a_new_generation_does() {
    let calm = quorum();
    let mut node = Node::new(&[("calm", &calm)]);
    node.want(vec![assignment("calm", 8, "quorum")]);
    let first = node.reported("calm-1", Phase::Healthy).pid;
    let params = [("ensemble".to_owned(), "other".to_owned())].into();
    let changed = Assignment { params, start: false, ..assignment("calm", 8, "quorum") };
    node.want(vec![changed, assignment("other", 9, "quorum")]);
    node.eventually("the hosts file names the new member", || {
        let hosts = fs::read_to_string(node.path("root/agent/hosts")).ok()?;
        hosts.contains("other-1").then_some(())
    });
    let unknown = node.reported("other-1", Phase::Waiting);
    assert!(unknown.message.contains("no such role"), "{}", unknown.message);
    assert_eq!(node.reported("calm-1", Phase::Healthy).pid, first);
    node.want(vec![assignment("calm", 10, "quorum")]);
    assert_eq!(node.restarted("calm-1", first).generation, 10);
    assert!(!alive(first));
}

#[test]
fn an_agent_follows_the_hint_of_a_follower_and_describes_its_instance_to_the_leader() {
    let mut node = Node::without_agent(&[]);
    let followers = node.start_followers();
    node.start_agent();
    node.eventually("a heartbeat with measures", || {
        (node.coordinator.reports().measures.memory_total_bytes > 0).then_some(())
    });
    let hello = node.coordinator.reports().hellos[0].clone();
    assert_eq!((&*hello.cluster, &*hello.instance_id, hello.memory_mib), (CLUSTER, INSTANCE, 2048));
    let asked = followers.map(|follower| follower.reports().hellos.len());
    assert_eq!(asked, [1, 0], "the second follower is skipped");
}
