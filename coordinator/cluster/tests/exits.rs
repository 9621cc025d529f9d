//! Exits of processes become events, and a crash loop fills neither the log nor the history.
use crate::fixture::{Fixture, slot};
use vp_cluster::{
    Command, EXIT_EVENTS, End, EventKind, Exit, ExternalText,
    exits::{BURST, ExitLimits, INTERVAL_MS, new_exits},
};

/// The agent of spark-driver-1 reports an exit with code 3.
fn report(s: &mut Fixture, number: u32) -> Exit {
    let exit = Exit {
        node: s.holder("spark-driver-1"),
        generation: s.slot("spark-driver-1").generation,
        number,
        unix_ms: s.obs.now_ms,
        end: End::Code(3),
        log: vec![ExternalText::new("the last line")],
    };
    s.observed_slot("spark-driver-1").last_exit = Some(exit.clone());
    exit
}

/// The leader records what is new. Returns the number of entries.
fn record(s: &mut Fixture, limits: &mut ExitLimits) -> u64 {
    let commands = new_exits(&s.state, &s.obs, limits);
    commands.iter().for_each(|command| s.ok(command.clone()));
    commands.len() as u64
}

/// For each event, the number of exits that it stands for.
fn counted(s: &Fixture) -> Vec<u32> {
    let counts = s.state.events.iter().filter_map(|event| match event.kind {
        EventKind::SlotExited { skipped, .. } => Some(skipped + 1),
        _ => None,
    });
    counts.collect()
}

#[test]
fn an_exit_is_one_event_also_after_a_change_of_leader() {
    let mut s = Fixture::healthy();
    let mut limits = ExitLimits::new();
    let exit = report(&mut s, 1);
    assert_eq!(record(&mut s, &mut limits), 1);
    assert_eq!(record(&mut s, &mut limits), 0);
    assert_eq!(record(&mut s, &mut ExitLimits::new()), 0, "a new leader");
    s.ok(Command::SlotExited { slot: slot("spark-driver-1"), exit: exit.clone() });
    assert_eq!(counted(&s), [1], "a repeated proposal");
    let text = format!("its process on {} exited with code 3", exit.node);
    assert_eq!(s.state.events.back().map(|event| event.kind.to_string()), Some(text));
    assert_eq!(s.slot("spark-driver-1").last_exit, Some(exit));

    // A restarted agent counts from 1 again.
    s.wait(1);
    report(&mut s, 1);
    record(&mut s, &mut limits);
    assert_eq!(counted(&s), [1, 1]);
}

#[test]
fn a_crash_loop_of_an_hour_has_few_events_that_count_all_its_exits() {
    let mut s = Fixture::healthy();
    let mut limits = ExitLimits::new();
    let mut entries = 0;
    for number in 1..=240 {
        s.wait(15_000);
        report(&mut s, number);
        entries += record(&mut s, &mut limits);
    }
    s.wait(INTERVAL_MS);
    entries += record(&mut s, &mut limits);
    assert_eq!(entries, BURST + 3_600_000 / INTERVAL_MS);
    assert_eq!(counted(&s)[..BURST as usize], [1; BURST as usize]);
    assert_eq!(counted(&s).iter().sum::<u32>(), 240);
}

#[test]
fn new_exits_replace_old_exits_in_the_history_and_no_other_events() {
    let mut s = Fixture::healthy();
    let others = s.state.events.clone();
    for number in 1..=1000 {
        report(&mut s, number);
        record(&mut s, &mut ExitLimits::new());
    }
    assert_eq!(counted(&s).len(), EXIT_EVENTS);
    assert!(others.iter().all(|event| s.state.events.contains(event)));
    assert_eq!(s.state.events.back().map(|event| event.revision), Some(s.state.revision));
}
