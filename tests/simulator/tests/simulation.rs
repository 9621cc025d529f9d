//! The part of the simulation that runs with the other tests: the first seeds, and the replay.

use std::time::Duration;

use vp_sim::{run, run_large, run_seeds};

const FIRST_SEEDS: u64 = 12;
const SEEDS: u64 = 200;

#[test]
fn the_first_seeds_break_no_rule() {
    let total = run_seeds(0..FIRST_SEEDS, Duration::MAX, false);
    assert!(total.violations.is_empty(), "{total}");
    assert!(total.elections > FIRST_SEEDS, "{total}");
}

#[test]
#[ignore = "takes minutes without optimisation: run make e2e"]
fn slow_no_seed_breaks_a_rule() {
    let total = run_seeds(0..SEEDS, Duration::MAX, false);
    println!("{total}");
    assert!(total.violations.is_empty());
    assert_eq!(total.seeds, SEEDS);
    // A simulation in which nothing happens would not break a rule either.
    assert!(total.elections > SEEDS && total.moves > 0 && total.faults.len() > 10);
    assert!(total.leaves > 10 && total.resizes > 0 && total.repairs > 10 && total.successors > 10);
}

/// `make sim` does the same with 200.
#[test]
fn slow_many_workers_join_and_leave() {
    let (outcome, _) = run_large(1, 12, false);
    assert_eq!(outcome.violation, None);
    assert!(outcome.leaves >= 11);
}

#[test]
fn slow_the_same_seed_gives_the_same_run() {
    for seed in [1, 4, 8] {
        assert_eq!(run(seed, false), run(seed, false), "seed {seed}");
    }
    assert_ne!(run(4, false), run(8, false));
}
