//! The options of `streams`.

use clap::{Args, Subcommand};
use vp_store::archive::Cursor;
use vp_store::web::streams::{StreamOptions, parse_seconds};

use super::logs::{parse_end, parse_start};

const EXAMPLES: &str = "\
Examples:
  url=$(vpctl streams create talk)
  ffmpeg -re -i video.mp4 -c:v libx264 -preset veryfast -g 50 -c:a aac -f flv \"$url\"
  vpctl streams create door --keep 7d --recipe watch
  vpctl streams set door --keep 30d
  vpctl streams rows door --since 10m --follow
  vpctl streams export door --from 2h --to 1h --wait
Each broadcast is a job. It plays in the web app, and ends a minute after its publisher stops.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct StreamsArguments {
    /// Owner of the streams [default: the region's first user]
    #[arg(long, global = true, value_name = "NAME")]
    pub owner: Option<String>,
    #[command(subcommand)]
    pub command: StreamsCommand,
}

#[derive(Debug, Subcommand)]
pub enum StreamsCommand {
    /// Create a stream; prints its address with the secret key
    Create(StreamOptions),
    /// List the streams, and what last happened to their publishers
    List,
    /// Change the retention or the recipe; the key stays
    Set(StreamChanges),
    /// Print the rows of a stream's functions, across its broadcasts
    Rows(StreamRowsArguments),
    /// Make a video from a stream's archive; prints the id of its job
    Export(ExportArguments),
    /// Replace the key; a running broadcast ends, and its recording stays
    ReplaceKey {
        /// Id or name of the stream
        stream: String,
    },
    /// Delete a stream; a running broadcast ends, and its recordings and archive stay
    Delete {
        /// Id or name of the stream
        stream: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub struct StreamChanges {
    /// Id or name of the stream
    pub stream: String,
    /// Recipe of its broadcasts; a running one ends, and the next begins at once
    #[arg(short, long, value_name = "NAME", group = "change")]
    pub recipe: Option<String>,
    /// Use the default recipe again
    #[arg(long, group = "change", conflicts_with = "recipe")]
    pub default_recipe: bool,
    /// Delete video after this time, such as 7d, also what is already archived
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds, group = "change")]
    pub keep: Option<u64>,
    /// Keep rows for this long, if that is longer than their video
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds, group = "change")]
    pub keep_rows: Option<u64>,
    /// Keep everything until it is deleted
    #[arg(long, group = "change", conflicts_with_all = ["keep", "keep_rows"])]
    pub keep_all: bool,
    /// Do not ask before the retention is shortened
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct StreamRowsArguments {
    /// Id or name of the stream
    pub stream: String,
    /// Name of the output, if the recipe has several with rows
    pub name: Option<String>,
    /// Keep printing new rows, also those of later broadcasts
    #[arg(short, long)]
    pub follow: bool,
    /// Begin at this age, such as 10m, or at this time in UTC [default: the oldest row]
    #[arg(long, value_name = "TIME", value_parser = parse_start)]
    pub since: Option<u64>,
    /// Stop before this age or time
    #[arg(long, value_name = "TIME", value_parser = parse_end, conflicts_with = "follow")]
    pub until: Option<u64>,
    /// Continue after the row that has this `vp_cursor`
    #[arg(long, value_name = "CURSOR", conflicts_with = "since")]
    pub after: Option<Cursor>,
}

#[derive(Debug, Args)]
pub struct ExportArguments {
    /// Id or name of the stream
    pub stream: String,
    /// Begin at this age, such as 10m, or at this time in UTC, such as "2026-11-23 20:15:00"
    #[arg(long, value_name = "TIME", value_parser = parse_start)]
    pub from: u64,
    /// End at this age or time [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_start)]
    pub to: Option<u64>,
    /// Apply this recipe [default: copy the video as it was archived]
    #[arg(short, long, value_name = "NAME")]
    pub recipe: Option<String>,
    /// Wait until the video is done
    #[arg(short, long)]
    pub wait: bool,
}
