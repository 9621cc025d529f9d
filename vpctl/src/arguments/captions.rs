//! Options of `captions`.

use clap::{Args, Subcommand};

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
    /// Fetch the recognizer and a model, and give both to the workers; needs Python
    On {
        /// A Whisper model: its name on Hugging Face, or a directory
        #[arg(long, default_value = "openai/whisper-small", value_name = "NAME|DIR")]
        model: String,
    },
    /// Make no more captions, and delete the recognizer and the models from S3
    Off,
    /// Show whether captions are on, and with which model
    Show,
}
