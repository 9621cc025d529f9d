//! The options of `streams`.

use clap::{Args, Subcommand};
use vp_store::web::streams::StreamOptions;

const EXAMPLES: &str = "\
Examples:
  url=$(vpctl streams create talk)
  ffmpeg -re -i video.mp4 -c:v libx264 -preset veryfast -g 50 -c:a aac -f flv \"$url\"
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
    /// Replace the key; a running broadcast ends, and its recording stays
    ReplaceKey {
        /// Id or name of the stream
        stream: String,
    },
    /// Delete a stream; a running broadcast ends, and all recordings stay
    Delete {
        /// Id or name of the stream
        stream: String,
    },
}
