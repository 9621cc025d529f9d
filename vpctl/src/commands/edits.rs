//! The edits of `submit`. All are checked before anything is uploaded.

use std::fs::File;
use std::path::{Path, PathBuf};

use vp_jobs::edits::{Watermark, check_image};
use vp_jobs::{Edits, hash, keys};
use vp_media::container::mp4::Movie;
use vp_media::plan::trim::check_start;

use crate::arguments::EditArguments;
use crate::context::Pipeline;
use crate::failure::Failure;

pub struct Checked {
    edits: Edits,
    image: Option<Vec<u8>>,
}

impl Checked {
    pub fn new(options: &EditArguments, videos: &[PathBuf]) -> Result<Self, Failure> {
        let image = options.watermark.as_deref().map(read_image).transpose()?;
        let watermark = image.as_ref().map(|image| Watermark {
            image: hash::of_bytes(image),
            position: options.watermark_position,
            size_percent: options.watermark_size,
        });
        let start_s = options.start;
        let end_s = options.end;
        let loudness_lufs = options.loudness;
        let edits = Edits { start_s, end_s, loudness_lufs, watermark };
        edits.check().map_err(Failure::Usage)?;
        for video in videos {
            if let Some((start_s, length_s)) = start_s.and_then(|at| Some((at, length_s(video)?))) {
                let named = |error| Failure::Usage(format!("{}: {error}", video.display()));
                check_start(start_s, length_s).map_err(named)?;
            }
        }
        Ok(Self { edits, image })
    }

    /// Stores the watermark. Returns the edits for the metadata of an upload, if there are any.
    pub async fn store(self, pipeline: &Pipeline, owner: &str) -> Result<Option<String>, Failure> {
        if let Some(image) = self.image {
            let key = keys::watermark(owner, &hash::of_bytes(&image));
            pipeline.store.put(&pipeline.results, &key, image.into(), "image/png").await?;
        }
        Ok((self.edits != Edits::default()).then(|| serde_json::json!(self.edits).to_string()))
    }
}

fn read_image(path: &Path) -> Result<Vec<u8>, Failure> {
    let image = std::fs::read(path).map_err(Failure::file(path))?;
    check_image(&image)
        .map_err(|problem| Failure::Usage(format!("{}: {problem}", path.display())))?;
    Ok(image)
}

/// Known only of an MP4. Other formats need ffprobe, so the cluster checks them.
fn length_s(video: &Path) -> Option<f64> {
    let movie = Movie::read(&mut File::open(video).ok()?).ok()?;
    Some(movie.longest_s()).filter(|length_s| *length_s > 0.0)
}
