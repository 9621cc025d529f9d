//! The options of `submit` and `jobs`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use vp_input::time::parse_whole_seconds;
use vp_store::search::{Filter, parse_entry};
use vp_transcode::cli::{EditArguments, SubtitleArguments, SubtitlePath};

use super::logs::{parse_end, parse_start};

#[derive(Debug, Args)]
pub struct SubmitArguments {
    /// Video files, and any subtitle files for them
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Which outputs to make; see `vpctl recipes list`
    #[arg(short, long, default_value = "web", value_name = "NAME")]
    pub recipe: String,
    /// Owner of the videos [default: the region's first user]
    #[arg(long, value_name = "NAME")]
    pub owner: Option<String>,
    /// Your own label, for `jobs list`; can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_entry)]
    pub metadata: Vec<(String, String)>,
    /// Wait for the results
    #[arg(short, long)]
    pub wait: bool,
    /// Download here (several videos: subdirectories); replaces no file
    #[arg(long, value_name = "DIR", requires = "wait")]
    pub output: Option<PathBuf>,
    /// Stop waiting after this many seconds (the jobs continue)
    #[arg(long, value_name = "SECONDS", requires = "wait")]
    #[arg(value_parser = parse_whole_seconds)]
    pub timeout: Option<u64>,
    #[command(flatten)]
    pub edits: EditArguments,
    #[command(flatten)]
    pub subtitles: SubtitleArguments,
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

#[derive(Debug, Args)]
pub struct JobsListArguments {
    /// Number of newest jobs
    #[arg(short = 'n', long, default_value_t = 20)]
    pub limit: usize,
    #[command(flatten)]
    pub filter: Filter,
    /// Only jobs submitted from this time on: 2h, yesterday, or "2026-11-23 20:15" in UTC
    #[arg(long, value_name = "TIME", value_parser = parse_start)]
    pub since: Option<u64>,
    /// Only jobs submitted before this time
    #[arg(long, value_name = "TIME", value_parser = parse_end)]
    pub until: Option<u64>,
}

#[derive(Debug, Args)]
pub struct RetryArguments {
    /// Job id (or an unambiguous prefix)
    pub job: String,
    /// Which outputs to make [default: those of the job]
    #[arg(short, long, value_name = "NAME")]
    pub recipe: Option<String>,
    /// Drop the job's edits; otherwise those stay that you do not replace
    #[arg(long)]
    pub clear_edits: bool,
    /// Wait for the results
    #[arg(short, long)]
    pub wait: bool,
    #[command(flatten)]
    pub edits: EditArguments,
}

#[derive(Debug, Subcommand)]
pub enum JobsCommand {
    /// List the newest jobs and older unfinished ones, or the newest that match
    List(JobsListArguments),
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
    /// Delete finished jobs: the uploaded videos, the results and the records
    Delete {
        /// Job ids (or unambiguous prefixes)
        #[arg(id = "job", value_name = "JOB", required = true)]
        jobs: Vec<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Make a new job from a finished one's original, also with another recipe or edits
    Retry(RetryArguments),
    /// Add or replace subtitles in a copy of a finished job, without encoding it again
    Subtitles {
        /// Job id (or an unambiguous prefix)
        job: String,
        /// Subtitle files, such as talk.de.srt or de=final.vtt
        #[arg(required = true, value_name = "[LANGUAGE=]FILE")]
        files: Vec<SubtitlePath>,
        /// Wait for the results
        #[arg(short, long)]
        wait: bool,
    },
}
