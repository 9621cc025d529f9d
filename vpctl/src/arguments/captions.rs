//! The options of `captions`.

use clap::{Args, Subcommand};
use vp_transcode::archives::DEFAULT_SPEECH_MODEL;

const EXAMPLES: &str = "\
Examples:
  vpctl captions on
  vpctl submit talk.mp4 --recipe captions --wait --output out";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct CaptionsArguments {
    #[command(subcommand)]
    pub command: CaptionsCommand,
}

#[derive(Debug, Subcommand)]
pub enum CaptionsCommand {
    /// Install the speech-to-text runtime and a model for the workers; needs Python
    On {
        /// A Whisper model: its name on Hugging Face, or a directory
        #[arg(long, default_value = DEFAULT_SPEECH_MODEL, value_name = "NAME|DIR")]
        model: String,
    },
    /// Stop making captions, and delete the speech-to-text runtime and the models from S3
    Off,
    /// Show whether captions are on, and with which model
    Show,
}
