//! The options of `recipes`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

const EXAMPLES: &str = "\
Examples:
  vpctl recipes show hls > lecture.yaml
  vpctl recipes add lecture.yaml
  vpctl submit talk.mp4 --recipe lecture";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct RecipesArguments {
    #[command(subcommand)]
    pub command: RecipesCommand,
}

#[derive(Debug, Subcommand)]
pub enum RecipesCommand {
    /// List the recipes that new jobs can use
    List,
    /// Print a recipe's YAML
    Show {
        /// Name of the recipe
        name: String,
    },
    /// Check a recipe, and store it with its watermark
    Add {
        /// YAML file, whose name without the extension becomes that of the recipe
        file: PathBuf,
        /// Replace a recipe of the same name; running jobs and batches keep the old one
        #[arg(long)]
        replace: bool,
    },
    /// Remove an added recipe; a shipped one of the same name applies again
    Remove {
        /// Name of the recipe
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Delete the catalog of recipes, only if it is damaged
    DeleteDamaged,
    /// Print the JSON Schema of recipes, for editors; needs no cluster
    Schema,
}
