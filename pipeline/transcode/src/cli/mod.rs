//! The command line of `vp-transcode`. It is in the library because the reference in the book is
//! generated from it, and because `vpctl` shares the flags for edits.

mod edits;
mod subtitles;

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, CommandFactory, Parser, Subcommand};
use vp_jobs::edits::parse_time;

pub use self::edits::{EditArguments, EditError, LoadedEdits};
pub use self::subtitles::{LoadedSubtitles, SubtitleArguments, SubtitleError, SubtitlePath};

const AFTER_HELP: &str = "\
Examples:
  vp-transcode run talk.mov                              An MP4 for the web, in talk-web/
  vp-transcode run talk.mov --recipe hls --output site   An HLS ladder, in site/
  vp-transcode run talk.mov --start 1:30 --loudness -16  Trim it, and normalize its loudness
  vp-transcode run talk.mov --recipe my.yaml --dry-run   See what your own recipe would run
  vp-transcode run talk.mov --function blur --end 5      Try blur/function.py on five seconds
  vp-transcode subtitles talk-web talk.de.srt            Add subtitles to finished outputs

Exit codes: 0 done, 1 failed, 64 wrong arguments or recipe, 130 interrupted.";

/// Transcode a video on this computer, without a cluster
///
/// It runs the same plan, tasks and sandbox as a cluster, so with the same ffmpeg it writes the
/// same bytes. It needs ffmpeg and ffprobe 5.1 or newer, and a kernel with Landlock. Captions and
/// functions also need Python.
#[derive(Debug, Parser)]
#[command(name = "vp-transcode", version, after_help = AFTER_HELP)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Command,
    /// Print the result as JSON
    #[arg(long, global = true, display_order = 10)]
    pub json: bool,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Split a video into chunks, transcode them on all cores, and write a recipe's outputs
    #[command(after_help = AFTER_HELP)]
    Run(Box<RunArguments>),
    /// Add or replace subtitles in the outputs of `run`, in place and without encoding
    Subtitles(SubtitlesArguments),
    /// List the recipes that come with vp, or those in the directory $VP_RECIPES
    Recipes,
}

#[derive(Debug, Args)]
pub struct RunArguments {
    /// A video or audio file that ffmpeg can read
    pub video: PathBuf,
    /// A name from `vp-transcode recipes`, or a YAML file [default: web, or only a function's rows]
    #[arg(short, long, value_name = "NAME|FILE")]
    pub recipe: Option<String>,
    /// A directory with a function.py, added to the recipe unless that names it; may be repeated
    #[arg(long = "function", value_name = "DIR")]
    pub functions: Vec<PathBuf>,
    /// A new or empty directory for the outputs [default: VIDEO-RECIPE]
    #[arg(long, value_name = "DIR")]
    pub output: Option<PathBuf>,
    /// Only print the plan and the ffmpeg commands
    #[arg(long)]
    pub dry_run: bool,
    /// How many tasks run at a time [default: the number of cores]
    #[arg(long, value_name = "N")]
    pub cores: Option<NonZeroUsize>,
    /// The Whisper model for captions: its name on Hugging Face, or a directory
    #[arg(long, value_name = "NAME|DIR", default_value = crate::archives::DEFAULT_SPEECH_MODEL)]
    pub model: String,
    #[command(flatten)]
    pub edits: EditArguments,
    #[command(flatten)]
    pub subtitles: SubtitleArguments,
}

#[derive(Debug, Args)]
pub struct SubtitlesArguments {
    /// The directory with the outputs, or one MP4 or master playlist in it
    pub output: PathBuf,
    /// Subtitle files, such as talk.de.srt or de=final.vtt
    #[arg(required = true, value_name = "[LANGUAGE=]FILE")]
    pub files: Vec<SubtitlePath>,
    /// Where the outputs begin in the files' times, if they were trimmed
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub start: Option<f64>,
}

/// Returns the definition of all commands and flags.
pub fn command() -> clap::Command {
    Arguments::command()
}
