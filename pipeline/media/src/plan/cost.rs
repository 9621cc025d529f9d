//! Estimates CPU time, which scheduling and autoscaling need before any task has run.

use crate::model::recipe::Codec;
use crate::model::renditions::Renditions;
use crate::model::source::Source;

/// The time that each task spends on starting ffmpeg and on requests to S3.
pub const TASK_OVERHEAD_S: f64 = 0.3;
/// Measuring the loudness of audio takes this share of the time for encoding it.
pub(super) const LOUDNESS_PASS_SHARE: f64 = 0.3;

// These are the speeds of one core in the benchmarks of the recipes `web` and `av1`.
const DECODED_PIXELS_PER_S: f64 = 200e6;
const H264_PIXELS_PER_S: f64 = 50e6;
const AV1_PIXELS_PER_S: f64 = 8e6;
const AUDIO_SECONDS_PER_S: f64 = 35.0;
/// This is a guess for a simple function. A model can take a hundred times as long.
const FUNCTION_PIXELS_PER_S: f64 = 50e6;

/// The CPU seconds that transcoding a source takes, without [`TASK_OVERHEAD_S`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cost {
    pub video_s: f64,
    pub audio_s: f64,
}

impl Cost {
    pub fn estimate(source: &Source, renditions: &Renditions) -> Self {
        Self {
            video_s: estimate_video_s(source, renditions),
            audio_s: renditions.audios.len() as f64 * source.duration_s / AUDIO_SECONDS_PER_S,
        }
    }

    pub fn total_s(self) -> f64 {
        self.video_s + self.audio_s
    }
}

fn estimate_video_s(source: &Source, renditions: &Renditions) -> f64 {
    let Some(track) = &source.video_track else { return 0.0 };
    if !renditions.has_images() && renditions.functions.is_empty() {
        return 0.0;
    }

    let decode_frame_s = track.size.pixels() as f64 / DECODED_PIXELS_PER_S;
    let encode_frame_s: f64 = renditions
        .videos
        .iter()
        .map(|video| match video.settings.codec {
            Codec::H264 => video.size.pixels() as f64 / H264_PIXELS_PER_S,
            Codec::Av1 => video.size.pixels() as f64 / AV1_PIXELS_PER_S,
        })
        .sum();
    let function_pixels: u64 =
        renditions.functions.iter().map(|function| function.size(track).pixels()).sum();
    let function_frame_s = function_pixels as f64 / FUNCTION_PIXELS_PER_S;
    track.timing.frames as f64 * (decode_frame_s + encode_frame_s + function_frame_s)
}
