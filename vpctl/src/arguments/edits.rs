//! The options of `submit` that edit the videos.

use std::path::PathBuf;

use clap::Args;
use vp_jobs::edits::{Position, Watermark, parse_time};

#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Edits")]
pub struct EditArguments {
    /// Begin with the frame at this time: 90, 1:30.5 or 1:02:03
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub start: Option<f64>,
    /// End at this time of the original
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub end: Option<f64>,
    /// Loudness by EBU R 128: -16 for the web, -23 for broadcast
    #[arg(long, value_name = "LUFS", allow_negative_numbers = true)]
    pub loudness: Option<f64>,
    /// Put this PNG on all pictures
    #[arg(long, value_name = "FILE")]
    pub watermark: Option<PathBuf>,
    /// A corner such as top-left, or center
    #[arg(
        long,
        value_name = "WHERE",
        requires = "watermark",
        default_value = "bottom-right",
        value_parser = parse_position
    )]
    pub watermark_position: Position,
    /// The most that it covers of the width and height
    #[arg(
        long,
        value_name = "PERCENT",
        requires = "watermark",
        default_value_t = Watermark::default_percent()
    )]
    pub watermark_size: u32,
}

fn parse_position(text: &str) -> Result<Position, &'static str> {
    serde_json::from_value(text.into())
        .map_err(|_| "allowed: top-left, top-right, bottom-left, bottom-right, center")
}
