//! Refuses a video that would cause too much work, before the work starts. The size of a file says
//! little about this: 13 kB can last a year.

use vp_jobs::{Recipe, plan::Limits, recipe::Output};

use crate::{
    error::{IngestError, bad},
    length::in_words,
    probe::Source,
};

/// What H.264 needs for ordinary video at the default quality: 6 Mbit/s for 1080p30.
const VIDEO_BITS_PER_PIXEL: f64 = 0.1;
/// What JPEG needs at the quality of the stills.
const STILL_BITS_PER_PIXEL: f64 = 2.0;

/// # Errors
/// `BadInput`, with a sentence that names the limit.
pub fn check(source: &Source, recipe: &Recipe, limits: &Limits) -> Result<(), IngestError> {
    if source.length_s > limits.duration_s as f64 {
        return bad(format!(
            "The video is too long: it lasts {}, and the limit is {}. Upload it in parts.",
            in_words(source.length_s),
            in_words(limits.duration_s as f64)
        ));
    }
    let side = |name| source.video.as_ref().and_then(|video| video.stream[name].as_u64());
    let (width, height) = (side("width").unwrap_or(0), side("height").unwrap_or(0));
    let pixels = width.saturating_mul(height);
    if pixels > limits.pixels {
        return bad(format!(
            "The picture is too large: it has {width} × {height} pixels, and the limit is {} \
             pixels. Export the video in a smaller size.",
            limits.pixels
        ));
    }
    let frames = source.video.as_ref().map_or(0, |video| video.frames);
    let estimate = |output| estimate_bytes(output, pixels as f64, frames as f64, source.length_s);
    let bytes: f64 = recipe.outputs.iter().map(estimate).sum();
    if bytes > limits.output_bytes as f64 {
        return bad(format!(
            "The result would be too large: about {:.0} MB, and the limit is {} MB. Choose a \
             recipe with a smaller picture, or upload the video in parts.",
            bytes / 1e6,
            limits.output_bytes / 1_000_000
        ));
    }
    Ok(())
}

/// The size of an output for ordinary content. Workers enforce the limit on the real size.
fn estimate_bytes(output: &Output, source_pixels: f64, frames: f64, length_s: f64) -> f64 {
    let fitted = |height: &u32| source_pixels.min(f64::from(*height).powi(2) * 16.0 / 9.0);
    let pixels = match output.heights.as_slice() {
        [] => output.height.as_ref().map_or(source_pixels, fitted),
        heights => heights.iter().map(fitted).sum(),
    };
    let share = output.seconds.map_or(1.0, |seconds| (f64::from(seconds) / length_s).min(1.0));
    let video = output.video.as_ref().map(|_| share * frames * pixels * VIDEO_BITS_PER_PIXEL);
    let audio = output.audio.as_ref().map(|audio| length_s * f64::from(audio.bitrate_kbps) * 1e3);
    let stills = output.every_s.zip(output.tile_width).map(|(every_s, width)| {
        length_s / f64::from(every_s) * f64::from(width).powi(2) * 9.0 / 16.0 * STILL_BITS_PER_PIXEL
    });
    [video, audio, stills].into_iter().flatten().sum::<f64>() / 8.0
}
