//! Estimates CPU time, which scheduling and autoscaling need before any task has run.

use crate::model::recipe::Codec;
use crate::model::renditions::Renditions;
use crate::model::source::Source;
use crate::model::video_rendition::VideoRendition;

/// The time that each task spends on starting ffmpeg and on requests to S3.
pub const TASK_OVERHEAD_S: f64 = 0.3;
/// Measuring the loudness of audio takes this share of the time for encoding it.
pub(super) const LOUDNESS_PASS_SHARE: f64 = 0.3;
/// Copied audio is only decoded, to check it for damage. That takes this share.
const AUDIO_DECODING_SHARE: f64 = 0.1;

// These are the speeds of one core in the benchmarks of the recipes `web` and `av1`.
const DECODED_PIXELS_PER_S: f64 = 200e6;
const H264_PIXELS_PER_S: f64 = 50e6;
const AV1_PIXELS_PER_S: f64 = 18e6;
const AUDIO_SECONDS_PER_S: f64 = 35.0;
/// This is a guess for a simple function. A model can take a hundred times as long.
const FUNCTION_PIXELS_PER_S: f64 = 50e6;

// These are the CPU times of the presets as multiples of the default's. They were measured on real
// footage, with x264 0.164, with SVT-AV1 2.3 for its presets 8 to 10, and otherwise with 1.4.
const H264_PRESET_FACTORS: &[(&str, f64)] = &[
    ("ultrafast", 0.3),
    ("superfast", 0.5),
    ("veryfast", 1.0),
    ("faster", 1.5),
    ("fast", 2.1),
    ("medium", 2.8),
    ("slow", 4.1),
];
const AV1_PRESET_FACTORS: &[(&str, f64)] = &[
    ("4", 11.0),
    ("5", 6.0),
    ("6", 2.7),
    ("7", 2.1),
    ("8", 1.4),
    ("9", 1.0),
    ("10", 0.6),
    ("11", 0.5),
    ("12", 0.3),
];

/// The CPU seconds that transcoding a source takes, without [`TASK_OVERHEAD_S`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cost {
    pub video_s: f64,
    pub audio_s: f64,
}

impl Cost {
    pub fn estimate(source: &Source, renditions: &Renditions) -> Self {
        let audios = renditions.audios.iter();
        let audio_share: f64 =
            audios.map(|audio| if audio.is_copy { AUDIO_DECODING_SHARE } else { 1.0 }).sum();
        Self {
            video_s: estimate_video_s(source, renditions),
            audio_s: audio_share * source.duration_s / AUDIO_SECONDS_PER_S,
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
    let encoded = renditions.videos.iter().filter(|video| !video.is_copy);
    let encode_frame_s: f64 = encoded.map(estimate_encode_frame_s).sum();
    let function_pixels: u64 =
        renditions.functions.iter().map(|function| function.size(track).pixels()).sum();
    let function_frame_s = function_pixels as f64 / FUNCTION_PIXELS_PER_S;
    track.timing.frames as f64 * (decode_frame_s + encode_frame_s + function_frame_s)
}

fn estimate_encode_frame_s(video: &VideoRendition) -> f64 {
    let (default_pixels_per_s, factors) = match video.settings.codec {
        Codec::H264 => (H264_PIXELS_PER_S, H264_PRESET_FACTORS),
        Codec::Av1 => (AV1_PIXELS_PER_S, AV1_PRESET_FACTORS),
    };
    let entry = factors.iter().find(|(preset, _)| *preset == video.settings.preset);
    let factor = entry.map_or(1.0, |(_, factor)| *factor);

    factor * video.size.pixels() as f64 / default_pixels_per_s / f64::from(video.frame_step)
}
