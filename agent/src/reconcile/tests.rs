//! Situations and their expected steps.

use super::*;

const NOW: Instant = Instant(1_000_000_000_000);
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

fn slot() -> Slot {
    Slot::new("thing", 1).unwrap()
}

fn before(ms: u64) -> Instant {
    Instant(NOW.0 - ms * 1_000_000)
}

fn later(ms: u64) -> Instant {
    NOW.after(Duration::from_millis(ms))
}

fn quorum(generation: u64) -> Assignment {
    Assignment {
        generation,
        fencing: Fencing::Quorum,
        volume: None,
        start: true,
        waiting_on: String::new(),
        stop: false,
        is_obstructed: false,
    }
}

fn exclusive(generation: u64) -> Assignment {
    Assignment { fencing: Fencing::Exclusive, ..quorum(generation) }
}

fn idle(accepted: u64) -> Observed {
    Observed {
        process: Process::None,
        accepted,
        released: 0,
        lease: None,
        has_volume: false,
        known_role: true,
        crashed: None,
        hung: false,
        hang_pause_ends: None,
        stop_timeout: Some(STOP_TIMEOUT),
    }
}

fn running(generation: u64) -> Observed {
    Observed { process: Process::Running { generation }, ..idle(generation) }
}

fn stopping(generation: u64, ms_ago: u64) -> Observed {
    Observed {
        process: Process::Stopping { generation, since: before(ms_ago) },
        ..idle(generation)
    }
}

fn action(assignment: Option<Assignment>, observed: Observed) -> Option<Action> {
    let desired = assignment.map(|assignment| (slot(), assignment)).into_iter().collect();
    let steps = reconcile(&desired, &BTreeMap::from([(slot(), observed)]), NOW);
    assert!(steps.len() <= 1, "one step per slot: {steps:?}");
    steps.into_iter().next().map(|step| step.action)
}

fn started(generation: u64) -> Option<Action> {
    Some(Action::Start { generation, deadline: None })
}

fn waiting(on: Waiting) -> Option<Action> {
    Some(Action::Wait(on))
}

/// Each row has a situation, its assignment, the observed state and the expected step.
#[test]
fn each_situation_has_its_step() {
    let gated = || Assignment { start: false, waiting_on: "zookeeper".into(), ..quorum(7) };
    let at_the_gate = || waiting(Waiting::Gate("zookeeper".into()));
    let with_volume = || Assignment { volume: Some("vol-1".into()), ..quorum(7) };
    let to_stop = |generation| Assignment { stop: true, ..quorum(generation) };
    let refused = |generation| waiting(Waiting::Refused { generation, known: 7 });
    let leased = |until, observed| Observed { lease: Some(until), ..observed };
    let crashed = |ms| Observed { crashed: Some((before(ms), 1)), ..idle(7) };
    let paused = |until| Observed { hang_pause_ends: Some(until), ..idle(7) };
    let hung = || Observed { hung: true, ..leased(later(1), running(7)) };
    let finishing = |hung| Observed { stop_timeout: None, hung, ..stopping(7, 900_000) };
    let orphans = || Observed { process: Process::Orphans, ..idle(7) };
    let released = |accepted| Observed { released: 7, ..idle(accepted) };
    let start_leased = Some(Action::Start { generation: 7, deadline: Some(later(3000)) });
    let stop = Some(Action::Stop);
    let kill = Some(Action::Kill);
    let kill_hung = Some(Action::KillHung);
    let release = Some(Action::Release { generation: 7 });
    let no_lease = waiting(Waiting::Lease);
    let backoff = waiting(Waiting::Backoff(later(1)));
    let disposable = Assignment { fencing: Fencing::Disposable, ..quorum(7) };
    let rows = [
        ("a quorum slot needs no lease", Some(quorum(7)), idle(7), started(7)),
        ("a disposable slot needs no lease", Some(disposable), idle(7), started(7)),
        ("it runs as wanted", Some(quorum(7)), running(7), None),
        ("quorum, past its lease", Some(quorum(7)), leased(before(60_000), running(7)), None),
        ("exclusive, never acknowledged", Some(exclusive(7)), idle(7), no_lease.clone()),
        ("exclusive, leased", Some(exclusive(7)), leased(later(3000), idle(7)), start_leased),
        ("exclusive, just over", Some(exclusive(7)), leased(NOW, idle(7)), no_lease.clone()),
        ("runs past its lease", Some(exclusive(7)), leased(before(1), running(7)), kill.clone()),
        ("adopted, left to its watchdog", Some(exclusive(7)), running(7), None),
        ("runs under its lease", Some(exclusive(7)), leased(later(1), running(7)), None),
        ("a closed gate holds back a start", Some(gated()), idle(7), at_the_gate()),
        ("a closed gate stops nothing", Some(gated()), running(7), None),
        ("no volume", Some(with_volume()), idle(7), waiting(Waiting::Volume("vol-1".into()))),
        ("volume", Some(with_volume()), Observed { has_volume: true, ..idle(7) }, started(7)),
        (
            "the image lacks the role",
            Some(quorum(7)),
            Observed { known_role: false, ..idle(7) },
            waiting(Waiting::Role),
        ),
        ("a crash is followed by a pause", Some(quorum(7)), crashed(499), backoff.clone()),
        ("after the pause it starts", Some(quorum(7)), crashed(500), started(7)),
        ("a quorum process hangs", Some(quorum(7)), hung(), kill_hung.clone()),
        ("an exclusive process hangs", Some(exclusive(7)), hung(), kill_hung),
        ("the lease counts first", Some(exclusive(7)), leased(before(1), hung()), kill.clone()),
        ("a pause after a hang", Some(quorum(7)), paused(later(1)), backoff),
        ("its pause is over", Some(quorum(7)), paused(NOW), started(7)),
        ("its pause is over, no lease", Some(exclusive(7)), paused(NOW), no_lease),
        ("its pause is over, closed gate", Some(gated()), paused(NOW), at_the_gate()),
        ("a crash left processes behind", Some(quorum(7)), orphans(), kill.clone()),
        (
            "a new generation stops the old process",
            Some(quorum(8)),
            Observed { accepted: 8, ..running(7) },
            stop.clone(),
        ),
        ("the old process has ended", Some(quorum(8)), idle(8), started(8)),
        ("stopping, within its timeout", None, stopping(7, 4999), None),
        ("stopping, past its timeout", None, stopping(7, 5000), kill.clone()),
        ("stopping without a timeout", Some(to_stop(7)), finishing(false), None),
        ("it hangs while it stops", Some(to_stop(7)), finishing(true), kill.clone()),
        (
            "assigned again while it stops",
            Some(quorum(8)),
            Observed { accepted: 8, ..stopping(7, 10) },
            None,
        ),
        ("not assigned any more", None, running(7), stop.clone()),
        ("not assigned, and stopped", None, idle(7), None),
        ("asked to stop", Some(to_stop(7)), running(7), stop.clone()),
        ("stopping", Some(to_stop(7)), stopping(7, 10), None),
        ("stopped", Some(to_stop(7)), idle(7), release),
        ("released already", Some(to_stop(7)), released(7), None),
        ("leftovers are no release", Some(to_stop(7)), orphans(), kill),
        (
            "a stop ends an older generation too",
            Some(to_stop(9)),
            Observed { accepted: 9, ..running(7) },
            stop,
        ),
        ("older than accepted", Some(quorum(6)), idle(7), refused(6)),
        ("older than what runs", Some(quorum(6)), running(7), refused(6)),
        ("an old stop", Some(to_stop(6)), running(7), refused(6)),
        ("a released slot never starts again", Some(quorum(7)), released(7), refused(7)),
        ("a newer generation starts", Some(quorum(8)), released(8), started(8)),
    ];
    for (situation, assignment, observed, step) in rows {
        assert_eq!(action(assignment, observed), step, "{situation}");
    }
}

#[test]
fn the_pause_doubles_from_half_a_second_to_fifteen() {
    let pauses: Vec<u128> =
        [1, 2, 3, 5, 6, 7, 1000, u32::MAX].map(|n| compute_backoff(n).as_millis()).into();
    assert_eq!(pauses, [500, 1000, 2000, 8000, 15000, 15000, 15000, 15000]);
}

#[test]
fn steps_of_several_slots_do_not_disturb_each_other() {
    let other = Slot::new("other", 1).unwrap();
    let desired = BTreeMap::from([(slot(), quorum(7)), (other.clone(), quorum(3))]);
    let observed = BTreeMap::from([(slot(), running(7)), (other.clone(), idle(3))]);
    let steps = reconcile(&desired, &observed, NOW);
    assert_eq!(
        steps,
        vec![Step { slot: other, action: Action::Start { generation: 3, deadline: None } }]
    );
}
