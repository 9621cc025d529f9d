//! The options of `functions`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

const EXAMPLES: &str = "\
Examples:
  vpctl functions add examples/cuts
  vpctl recipes add cuts.yaml
  vpctl submit talk.mp4 --recipe cuts --wait --output out";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct FunctionsArguments {
    #[command(subcommand)]
    pub command: FunctionsCommand,
}

#[derive(Debug, Subcommand)]
pub enum FunctionsCommand {
    /// List the functions, and the recipes that name them
    List,
    /// Check a function, and store it with its packages and models; needs Python
    Add {
        /// Directory with function.py; all of it is uploaded, except hidden files
        directory: PathBuf,
        /// Name by which recipes use the function; by default that of the directory
        #[arg(long)]
        name: Option<String>,
        /// Replace a function of the same name; running jobs and batches keep the old one
        #[arg(long)]
        replace: bool,
    },
    /// Remove a function that no recipe names
    Remove {
        /// Name of the function
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}
