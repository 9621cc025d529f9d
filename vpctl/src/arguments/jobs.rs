//! The options of `submit` and `jobs`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use vp_transcode::cli::EditArguments;

#[derive(Debug, Args)]
pub struct SubmitArguments {
    /// Video files
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Which outputs to make; see `vpctl recipes list`
    #[arg(short, long, default_value = "web", value_name = "NAME")]
    pub recipe: String,
    /// Owner of the videos [default: the region's first user]
    #[arg(long, value_name = "NAME")]
    pub owner: Option<String>,
    /// Wait for the results
    #[arg(short, long)]
    pub wait: bool,
    /// Download results here (several videos: subdirectories); replaces no file
    #[arg(long, value_name = "DIR", requires = "wait")]
    pub output: Option<PathBuf>,
    /// Stop waiting after this many seconds (the jobs continue)
    #[arg(long, value_name = "SECONDS", requires = "wait")]
    pub timeout: Option<u64>,
    #[command(flatten)]
    pub edits: EditArguments,
}

const ROWS_EXAMPLES: &str = "\
Examples:
  vpctl jobs rows JOB --follow
  touch rows.jsonl; vpctl jobs rows JOB --follow --after $(wc -c <rows.jsonl) >>rows.jsonl
The second command can be repeated after any interruption, and gets each row exactly once.";

#[derive(Debug, Args)]
pub struct RowsArguments {
    /// Job id (or an unambiguous prefix)
    pub job: String,
    /// Output to print, if the recipe has several with rows
    pub name: Option<String>,
    /// Wait for further rows until the job has ended
    #[arg(short, long)]
    pub follow: bool,
    /// Resume after this many bytes of an earlier output
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    pub after: u64,
}

#[derive(Debug, Subcommand)]
pub enum JobsCommand {
    /// List the newest jobs, and older ones that are unfinished
    List {
        /// Number of newest jobs
        #[arg(short = 'n', long, default_value_t = 20)]
        limit: usize,
    },
    /// Show one job with all details
    Show {
        /// Job id (or an unambiguous prefix)
        job: String,
    },
    /// Draw a job's timeline: its waits, its tasks and the cluster's events
    Trace {
        /// Job id (or an unambiguous prefix)
        job: String,
        /// Print OTLP JSON for an OpenTelemetry collector instead
        #[arg(long)]
        otlp: bool,
    },
    /// Download a finished job's results and verify them
    Fetch {
        /// Job id (or an unambiguous prefix)
        job: String,
        /// Directory to write to; replaces no file
        #[arg(long, value_name = "DIR", default_value = ".")]
        output: PathBuf,
    },
    /// Print the rows of a job's function as JSON Lines, also while its broadcast runs
    #[command(after_help = ROWS_EXAMPLES)]
    Rows(RowsArguments),
    /// Cancel a job
    Cancel {
        /// Job id (or an unambiguous prefix)
        job: String,
    },
    /// Delete a finished job: the uploaded video, the results and the records
    Delete {
        /// Job id (or an unambiguous prefix)
        job: String,
    },
    /// Submit a finished job's video again, as a new job
    Retry {
        /// Job id (or an unambiguous prefix)
        job: String,
        /// Wait for the results
        #[arg(short, long)]
        wait: bool,
    },
}
