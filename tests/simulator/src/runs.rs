//! Runs many seeds on all cores.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::catch_unwind,
    sync::{Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use crate::{
    scenario::Fault,
    world::{Outcome, run},
};

/// The results of many seeds.
#[derive(Debug, Default)]
pub struct Total {
    pub seeds: u64,
    pub elections: u64,
    pub moves: u64,
    pub leaves: u64,
    pub resizes: u64,
    pub repairs: u64,
    pub successors: u64,
    pub faults: BTreeSet<Fault>,
    /// By seed.
    pub violations: BTreeMap<u64, String>,
}

/// Runs one seed. A panic counts as a violation.
fn run_caught(seed: u64) -> Outcome {
    catch_unwind(|| run(seed, false)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        Outcome { violation: Some(format!("a panic: {text}")), ..Outcome::default() }
    })
}

/// Starts no seed after the time limit. With `until_violation`, also starts none after the first
/// violation.
pub fn run_seeds(
    seeds: impl Iterator<Item = u64> + Send,
    limit: Duration,
    until_violation: bool,
) -> Total {
    let begin = Instant::now();
    let seeds = Mutex::new(seeds);
    let total = Mutex::new(Total::default());
    let lock = || total.lock().unwrap_or_else(PoisonError::into_inner);
    let work = || {
        while begin.elapsed() < limit && (!until_violation || lock().violations.is_empty()) {
            let next = seeds.lock().unwrap_or_else(PoisonError::into_inner).next();
            let Some(seed) = next else { return };
            let outcome = run_caught(seed);
            let mut total = lock();
            total.seeds += 1;
            total.elections += outcome.elections;
            total.moves += outcome.moves;
            total.leaves += outcome.leaves;
            total.resizes += outcome.resizes;
            total.repairs += outcome.repairs;
            total.successors += outcome.successors;
            total.faults.extend(outcome.faults);
            total.violations.extend(outcome.violation.map(|violation| (seed, violation)));
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    total.into_inner().unwrap_or_else(PoisonError::into_inner)
}

impl std::fmt::Display for Total {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            seeds,
            elections,
            moves,
            leaves,
            resizes,
            repairs,
            successors,
            faults,
            violations,
        } = self;
        let faults = faults.len();
        let broken = violations.len();
        writeln!(
            f,
            "{seeds} seeds: {elections} elections, {moves} moves, {faults} kinds of faults"
        )?;
        writeln!(
            f,
            "{leaves} nodes left their group, {repairs} more as faulty, {resizes} resizes"
        )?;
        writeln!(f, "{successors} coordinators joined as successors")?;
        writeln!(f, "{broken} violations")?;

        // A frequent violation must not hide a rare one.
        let mut seeds_by_rule: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for (seed, violation) in violations {
            let rule = violation.split(':').next().unwrap_or_default();
            seeds_by_rule.entry(rule).or_default().push(*seed);
        }
        for (rule, seeds) in seeds_by_rule {
            writeln!(f, "{} times: {rule}", seeds.len())?;
            for seed in seeds.iter().take(5) {
                writeln!(f, "  seed {seed}: {}", violations[seed])?;
                writeln!(f, "    replay: tests/simulator/run --seed {seed} --trace")?;
            }
        }
        Ok(())
    }
}
