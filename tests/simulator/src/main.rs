//! `vp-sim`: many seeds, or one seed with its trace.

use std::{process::ExitCode, time::Duration};

use clap::Parser;
use vp_sim::scenario::scaling_seed;

/// The simulator allocates and frees many small objects.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulate whole clusters and check every step
#[derive(Parser)]
#[command(version, about)]
struct Arguments {
    /// Replay one seed
    #[arg(long)]
    seed: Option<u64>,
    /// With --seed: print every event
    #[arg(long, requires = "seed")]
    trace: bool,
    /// With --seed: this many workers join and leave; prints the longest pass of the leader
    #[arg(long, requires = "seed")]
    workers: Option<u32>,
    /// Only the seeds with node groups
    #[arg(long, conflicts_with = "seed")]
    scaling: bool,
    /// Number of seeds
    #[arg(long, default_value_t = 20_000)]
    seeds: u64,
    /// Start no seed after this many seconds
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Stop at the first violation
    #[arg(long)]
    until_violation: bool,
}

fn main() -> ExitCode {
    let Arguments { seed, trace, workers, scaling, seeds, seconds, until_violation } =
        Arguments::parse();
    let is_violated = if let (Some(seed), Some(workers)) = (seed, workers) {
        let (outcome, longest) = vp_sim::run_large(seed, workers, trace);
        println!("seed {seed}: {outcome:?}");
        let ms = longest.as_secs_f64() * 1000.0;
        println!("{workers} workers: the longest pass of the leader took {ms:.1} ms of CPU time");
        outcome.violation.is_some()
    } else if let Some(seed) = seed {
        let outcome = vp_sim::run(seed, trace);
        println!("seed {seed}: {outcome:?}");
        outcome.violation.is_some()
    } else {
        // A panic is a result, which the summary shows.
        std::panic::set_hook(Box::new(|_| {}));
        let seeds = (0..seeds).map(|number| if scaling { scaling_seed(number) } else { number });
        let total = vp_sim::run_seeds(seeds, Duration::from_secs(seconds), until_violation);
        print!("{total}");
        !total.violations.is_empty()
    };
    ExitCode::from(u8::from(is_violated))
}
