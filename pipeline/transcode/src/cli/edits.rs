//! The flags that edit a video. `vp-transcode run` and `vpctl submit` share them.

use std::path::{Path, PathBuf};

use clap::Args;
use vp_jobs::edits::{MAX_IMAGE_BYTES, Position, Watermark, check_image, parse_time};
use vp_jobs::{Edits, hash};

#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Edits")]
pub struct EditArguments {
    /// Begin with the frame at this time: 90, 1:30.5 or 1:02:03
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub start: Option<f64>,
    /// End at this time of the original
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub end: Option<f64>,
    /// Take the poster at this time of the original
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub poster: Option<f64>,
    /// Loudness by EBU R 128: -16 for the web, -23 for broadcast
    #[arg(long, value_name = "LUFS", allow_negative_numbers = true)]
    pub loudness: Option<f64>,
    /// Put this PNG on all videos and images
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

#[derive(Debug, thiserror::Error)]
pub enum EditError {
    /// The text says what is wrong and what is allowed.
    #[error("{0}")]
    Invalid(String),
    #[error("cannot read the watermark {}", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
}

/// Valid edits, ready to be submitted with a video.
pub struct LoadedEdits {
    edits: Edits,
    /// The edits name this PNG by its hash, so it must be stored before the job is planned.
    pub watermark: Option<Vec<u8>>,
}

impl LoadedEdits {
    /// Returns the edits as a job's record has them, or `None` if there are none.
    pub fn to_json(&self) -> Option<String> {
        (self.edits != Edits::default()).then(|| serde_json::json!(self.edits).to_string())
    }
}

impl EditArguments {
    /// Reads the watermark, and checks all that can be checked without the video.
    ///
    /// # Errors
    /// A value is out of range, or the watermark is not a readable PNG.
    pub fn load(&self) -> Result<LoadedEdits, EditError> {
        let watermark = self.watermark.as_deref().map(read_watermark).transpose()?;
        let edits = Edits {
            start_s: self.start,
            end_s: self.end,
            poster_s: self.poster,
            loudness_lufs: self.loudness,
            watermark: watermark.as_ref().map(|png| Watermark {
                image: hash::digest(png),
                position: self.watermark_position,
                size_percent: self.watermark_size,
            }),
        };

        edits.check().map_err(EditError::Invalid)?;
        Ok(LoadedEdits { edits, watermark })
    }
}

fn read_watermark(path: &Path) -> Result<Vec<u8>, EditError> {
    let png = vp_input::file::read(path, MAX_IMAGE_BYTES)
        .map_err(|source| EditError::Unreadable { path: path.to_owned(), source })?;
    check_image(&png)
        .map_err(|problem| EditError::Invalid(format!("{}: {problem}", path.display())))?;
    Ok(png)
}

fn parse_position(text: &str) -> Result<Position, &'static str> {
    serde_json::from_value(text.into())
        .map_err(|_| "allowed: top-left, top-right, bottom-left, bottom-right, center")
}
