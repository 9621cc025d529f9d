//! The options of `batch`.

use std::time::Duration;

use clap::{Args, Subcommand};
use glob::Pattern;
use vp_jobs::location::Location;

/// A batch is shown with this many failures and warnings, unless the user asks for more.
pub const DEFAULT_FAILURES: usize = 20;

#[derive(Debug, Subcommand)]
pub enum BatchCommand {
    /// Transcode the videos under a prefix, except those that are done
    Start(BatchStartArguments),
    /// List the batches, newest first
    List,
    /// Show a batch's progress, rate, time left, failures and warnings
    Show {
        /// Batch id (or an unambiguous prefix)
        batch: String,
        /// Wait until the batch has ended
        #[arg(short, long)]
        wait: bool,
        /// Number of failures, and of videos with warnings, to list
        #[arg(long, value_name = "N", default_value_t = DEFAULT_FAILURES)]
        failures: usize,
    },
    /// Print CSV with one line for each file under a batch's source
    Report {
        /// Batch id (or an unambiguous prefix)
        batch: String,
    },
    /// Stop a batch; what it has delivered stays
    Cancel {
        /// Batch id (or an unambiguous prefix)
        batch: String,
    },
    /// Forget a batch that has ended, even a damaged one; its results stay
    Delete {
        /// Batch id (or an unambiguous prefix)
        batch: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Delete delivered media that no manifest refers to any more
    Prune {
        /// Where the results are, as s3://BUCKET/PREFIX/
        destination: Location,
        /// Spare the videos that were replaced this recently, because people may still watch them
        #[arg(long, value_name = "DURATION", default_value = "1d")]
        #[arg(value_parser = vp_input::time::parse_duration)]
        older_than: Duration,
        /// Only list what would be deleted
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
pub struct BatchStartArguments {
    /// Where the videos are, as s3://BUCKET/PREFIX/
    pub source: Location,
    /// Where the results go, as s3://BUCKET/PREFIX/
    #[arg(long = "to", value_name = "DESTINATION")]
    pub destination: Location,
    /// Recipe that says which outputs to make
    #[arg(short, long, default_value = "web", value_name = "NAME")]
    pub recipe: String,
    /// Take only what matches, such as '*.mov'; can be repeated
    #[arg(long, value_name = "GLOB")]
    pub include: Vec<Pattern>,
    /// Ignore what matches, such as 'raw/'; can be repeated
    #[arg(long, value_name = "GLOB")]
    pub exclude: Vec<Pattern>,
    /// Start without an estimate, and without asking
    #[arg(short, long)]
    pub yes: bool,
    /// Only transcode a sample, and print the estimated CPU time and price
    #[arg(long, conflicts_with_all = ["yes", "wait"])]
    pub dry_run: bool,
    /// Number of files to measure for the estimate
    #[arg(long, value_name = "N", default_value_t = 40, conflicts_with = "yes")]
    #[arg(value_parser = clap::value_parser!(u16).range(2..=1000))]
    pub sample: u16,
    /// Wait until the batch has ended
    #[arg(short, long)]
    pub wait: bool,
}
