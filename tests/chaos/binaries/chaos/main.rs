//! Injects faults into clusters of real coordinators and agents, and checks their guarantees
//! meanwhile. Exits with 0 if all guarantees held.

mod clients;
mod cluster;
mod faults;
mod host;
mod instances;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::{Parser, ValueEnum};
use tokio::task::JoinSet;
use vp_chaos::root::now_s;

use crate::cluster::Plan;
use crate::faults::Fault;
use crate::host::Preload;

/// A fault that was injected this often must have had a visible effect at least once.
const MIN_INJECTIONS: usize = 20;

#[derive(Parser)]
struct Arguments {
    /// How many clusters run at the same time.
    #[arg(long, default_value_t = 3)]
    clusters: u64,
    /// How long faults are injected.
    #[arg(long, default_value_t = 3300)]
    seconds: u64,
    /// Injects only these faults.
    #[arg(long, value_delimiter = ',', ignore_case = true)]
    only: Vec<Fault>,
    /// Repeats the faults of another run.
    #[arg(long)]
    seed: Option<u64>,
    /// The library built from `preload/faults.c`.
    #[arg(long)]
    preload: PathBuf,
    /// Where logs and disks are kept.
    #[arg(long)]
    directory: PathBuf,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    // Processes of slots are found by the absolute path of their directory.
    let directory = std::path::absolute(&arguments.directory)?;
    let seed = arguments.seed.unwrap_or_else(now_s);
    println!("chaos: seed {seed}, {} clusters, {} s", arguments.clusters, arguments.seconds);
    let program = std::env::current_exe()?;
    let chosen: &[Fault] =
        if arguments.only.is_empty() { Fault::value_variants() } else { &arguments.only };
    let plan = Plan {
        faults: chosen.iter().flat_map(|fault| vec![*fault; fault.weight()]).collect(),
        until: Instant::now() + Duration::from_secs(arguments.seconds),
        binaries: program.parent().context("this binary has no directory")?.to_owned(),
        preload: Preload { faults: arguments.preload, lossy: vp_testkit::lossy(&directory)? },
    };
    let mut clusters = JoinSet::new();
    for number in 0..arguments.clusters {
        let directory = directory.join(format!("cluster-{number}"));
        std::fs::create_dir_all(&directory)?;
        let seed = seed.wrapping_mul(37).wrapping_add(number);
        clusters.spawn(Box::pin(cluster::run(plan.clone(), directory, seed)));
    }

    let mut faults = Vec::new();
    let mut problems = Vec::new();
    let mut operations = 0;
    let mut observations = 0;
    let mut effects = 0;
    while let Some(ended) = clusters.join_next().await {
        match ended? {
            Ok(report) => {
                faults.extend(report.faults);
                operations += report.operations;
                observations += report.observations;
                effects += report.effects;
            }
            Err(error) => problems.push(format!("{error:#}")),
        }
    }
    println!("\n| fault | injected | with visible effect | longest recovery, ms |");
    println!("|---|---|---|---|");
    for kind in chosen {
        let injected: Vec<_> = faults.iter().filter(|(fault, ..)| fault == kind).collect();
        let effective = injected.iter().filter(|(_, effective, _)| *effective).count();
        let longest = injected.iter().map(|(.., recovery)| recovery.as_millis()).max().unwrap_or(0);
        println!("| {kind:?} | {} | {effective} | {longest} |", injected.len());
        if effective == 0 && injected.len() >= MIN_INJECTIONS {
            problems.push(format!("{kind:?} never had an effect"));
        }
    }
    println!(
        "\nchaos: checked {operations} operations of clients, {effects} effects of slots, \
         and the processes {observations} times"
    );
    if !problems.is_empty() {
        bail!("{}\n(seed {seed}; all logs are in {})", problems.join("\n"), directory.display());
    }
    println!("chaos: all guarantees held");
    Ok(())
}
