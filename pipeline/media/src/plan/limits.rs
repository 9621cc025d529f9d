//! Refuses a video that would cause too much work, before the work starts. The size of a file says
//! little about this: 13 kB can last a year.

use serde::{Deserialize, Serialize};

use crate::model::renditions::Renditions;
use crate::model::source::Source;
use crate::{BadVideo, bad, in_words};

/// What H.264 needs for ordinary video at the default quality: 6 Mbit/s for 1080p30.
const VIDEO_BITS_PER_PIXEL: f64 = 0.1;
/// What JPEG needs at the quality of the stills.
const STILL_BITS_PER_PIXEL: f64 = 2.0;

/// The most work that one job may cause. Tasks also check what only the transcode shows: a picture
/// that grows midway, and the real size of the outputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Length of the longest video or audio stream.
    pub duration_s: u64,
    /// Width times height of a picture of the source.
    pub pixels: u64,
    /// Size of all outputs together.
    pub output_bytes: u64,
    /// Time for one pass of ffprobe over the file.
    pub probe_s: u64,
}

impl Default for Limits {
    /// Two days of 1080p30 fit, and so does the picture of a 12K camera.
    fn default() -> Self {
        Self {
            duration_s: 48 * 3600,
            pixels: 100_000_000,
            output_bytes: 300_000_000_000,
            probe_s: 300,
        }
    }
}

impl Limits {
    /// # Errors
    /// A sentence that names the limit.
    pub fn check(&self, source: &Source, renditions: &Renditions) -> Result<(), BadVideo> {
        let length_s = source.length_s.max(source.duration_s());
        if length_s > self.duration_s as f64 {
            return bad(format!(
                "The video is too long: it lasts {}, and the limit is {}. Upload it in parts.",
                in_words(length_s),
                in_words(self.duration_s as f64)
            ));
        }
        let size = source.video_track.as_ref().map(|video_track| video_track.size);
        if let Some(size) = size.filter(|size| size.pixels() > self.pixels) {
            return bad(format!(
                "The picture is too large: it has {} × {} pixels, and the limit is {} pixels. \
                 Export the video in a smaller size.",
                size.width, size.height, self.pixels
            ));
        }
        let bytes = estimate_bytes(source, renditions);
        if bytes > self.output_bytes as f64 {
            return bad(format!(
                "The result would be too large: about {:.0} MB, and the limit is {} MB. Choose a \
                 recipe with a smaller picture, or upload the video in parts.",
                bytes / 1e6,
                self.output_bytes / 1_000_000
            ));
        }
        Ok(())
    }

    /// # Errors
    /// So many bytes of results exceed the limit.
    pub fn check_output(&self, bytes: u64) -> Result<(), BadVideo> {
        if bytes <= self.output_bytes {
            return Ok(());
        }
        bad(format!(
            "The result is too large: the limit is {} MB. Choose a recipe with a smaller picture, \
             or upload the video in parts.",
            self.output_bytes as f64 / 1e6
        ))
    }
}

/// The value of ffmpeg's `-max_pixels` that allows frames of this many pixels. Decoders compare it
/// with the size of their buffers, whose sides are rounded up.
pub(crate) fn pad_pixel_limit(pixels: u64) -> u64 {
    const PADDING_PIXELS: u64 = 1 << 20;
    pixels.saturating_add(PADDING_PIXELS).min(i32::MAX as u64)
}

/// The size of all renditions for ordinary content.
fn estimate_bytes(source: &Source, renditions: &Renditions) -> f64 {
    let frames =
        source.video_track.as_ref().map_or(0.0, |video_track| video_track.timing.frames as f64);
    let videos = renditions.videos.iter().map(|video| {
        let shown_s = video.excerpt.as_ref().map(|span| span.end - span.start);
        let share = shown_s.map_or(1.0, |shown_s| shown_s / source.duration_s());
        share * frames * video.size.pixels() as f64 * VIDEO_BITS_PER_PIXEL
    });
    let kbps = renditions.audios.iter().map(|audio| f64::from(audio.settings.bitrate_kbps));
    let pixels = renditions.stills.iter().map(|one| one.count as f64 * one.size.pixels() as f64);
    let bits = videos.sum::<f64>()
        + kbps.sum::<f64>() * 1e3 * source.length_s
        + pixels.sum::<f64>() * STILL_BITS_PER_PIXEL;
    bits / 8.0
}
