//! Checks the edits of `submit` and `jobs retry` before anything is uploaded.

use std::fs::File;
use std::path::{Path, PathBuf};

use vp_jobs::{hash, keys};
use vp_media::container::mp4::Movie;
use vp_media::model::trim::{check_poster, check_start};
use vp_store::Store;
use vp_transcode::cli::{EditArguments, EditError, LoadedEdits};

use crate::failure::Failure;

/// Edits that are valid for all videos, as far as `vpctl` can tell.
pub struct CheckedEdits(LoadedEdits);

impl CheckedEdits {
    pub fn new(options: &EditArguments, videos: &[PathBuf]) -> Result<Self, Failure> {
        let edits = options.load().map_err(|error| match error {
            EditError::Invalid(problem) => Failure::Usage(problem),
            EditError::Unreadable { path, source } => Failure::file(&path)(source),
        })?;

        for video in videos {
            let has_times = options.start.is_some() || options.poster.is_some();
            if has_times && let Some(duration_s) = read_duration_s(video) {
                let refuse = |error| Failure::Usage(format!("{}: {error}", video.display()));
                check_start(options.start.unwrap_or(0.0), duration_s).map_err(refuse)?;
                check_poster(options.poster.unwrap_or(0.0), duration_s).map_err(refuse)?;
            }
        }
        Ok(Self(edits))
    }

    /// Stores the watermark. Returns the edits for the metadata of an upload, if there are any.
    pub async fn store(self, store: &Store, owner: &str) -> Result<Option<String>, Failure> {
        let json = self.0.to_json();
        if let Some(png) = self.0.watermark {
            let key = keys::watermark(owner, &hash::digest(&png));
            store.objects.put(&store.results, &key, png.into(), "image/png").await?;
        }
        Ok(json)
    }
}

/// Reads the duration of an MP4. Other formats need ffprobe, so the cluster checks them.
fn read_duration_s(video: &Path) -> Option<f64> {
    let movie = Movie::read(&mut File::open(video).ok()?).ok()?;
    Some(movie.longest_track_s()).filter(|duration_s| *duration_s > 0.0)
}
