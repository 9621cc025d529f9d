//! One encoding of the video: its size, its frames and its bitrate cap.

use std::ops::Range;

use num_rational::Rational64;

use crate::model::colours::Matrix;
use crate::model::recipe::{Codec, Excerpt, VideoSettings};
use crate::model::source::{Size, Timing, VideoTrack};
use crate::model::time::to_f64;

/// A 1080p HLS variant is capped a little above Apple's authoring specification (7,800 kbit/s).
const MAX_KBPS_AT_1080P: f64 = 8000.0;
/// The cap grows with this power of the pixel count, because larger frames compress better.
const PIXEL_EXPONENT: f64 = 0.8;
/// Video with more frames per second has a high frame rate.
pub(crate) const MAX_ORDINARY_RATE: f64 = 31.0;
/// The cap is multiplied by this for a high frame rate.
const HIGH_FRAME_RATE_FACTOR: f64 = 1.5;
/// AV1 gets this fraction of the bitrate of H.264.
const AV1_BITRATE_FACTOR: f64 = 0.7;
/// Caps are rounded coarsely, so that the last digit of `powf` cannot change the output.
const CAP_STEP_KBPS: u32 = 50;
const MIN_CAP_KBPS: u32 = 200;
/// SVT-AV1 refuses frames with a shorter side.
const AV1_MIN_SIDE: f64 = 64.0;
/// The average rate of a phone's video can be this much above the rate that it was set to.
const RATE_TOLERANCE: f64 = 1.02;

#[derive(Clone, Debug, PartialEq)]
pub struct VideoRendition {
    pub size: Size,
    pub matrix: Matrix,
    pub settings: VideoSettings,
    /// The part of the timeline that is encoded, in seconds, or `None` for all of it.
    pub excerpt: Option<Range<f64>>,
    /// The rendition shows a frame at fixed intervals, because the source has pauses, and a plain
    /// selection could miss the frame that stays on screen during one.
    pub repeats_frames: bool,
    /// The source's frame rate is divided by this. A whole number keeps motion even.
    pub frame_step: u32,
    /// The recipe's `max_fps` has raised `frame_step`.
    pub is_rate_limited: bool,
    /// The bitrate cap. Only HLS variants have one, and their keyframes are aligned.
    pub max_kbps: Option<u32>,
    /// The ladder has a larger variant, so only viewers with a slow connection get this one.
    pub is_lower_variant: bool,
    /// The rendition has the packets of the source.
    pub is_copy: bool,
}

impl VideoRendition {
    /// Describes the video of an MP4.
    pub(super) fn new(
        track: &VideoTrack,
        height: Option<u32>,
        excerpt: Option<Excerpt>,
        settings: &VideoSettings,
    ) -> Self {
        let timing = &track.timing;
        let size = choose_size(track, height, settings.codec);
        let frame_step = settings.max_fps.map_or(1, |max_fps| {
            (to_f64(timing.rate) / (f64::from(max_fps) * RATE_TOLERANCE)).ceil() as u32
        });
        let is_rate_limited = frame_step > 1;
        Self {
            size,
            // A player that ignores the tags guesses the matrix from the size.
            matrix: size.guess_matrix(),
            settings: settings.clone(),
            excerpt: excerpt.map(|excerpt| locate_excerpt(timing, excerpt)),
            repeats_frames: (excerpt.is_some() && timing.has_long_frames())
                || (is_rate_limited && timing.has_pauses()),
            frame_step,
            is_rate_limited,
            max_kbps: None,
            is_lower_variant: false,
            is_copy: false,
        }
    }

    /// Turns the rendition into an HLS variant, once its frames are chosen.
    pub(super) fn into_variant(self, track: &VideoTrack) -> Self {
        let max_kbps = choose_max_kbps(self.size, self.rate(&track.timing), self.settings.codec);
        // With one matrix for the ladder, colours do not change when a player switches.
        Self { matrix: track.size.guess_matrix(), max_kbps: Some(max_kbps), ..self }
    }

    /// Returns the frames per second, without regard to repeats that are dropped.
    pub fn rate(&self, timing: &Timing) -> Rational64 {
        timing.rate / i64::from(self.frame_step)
    }

    /// Returns the frame rate that the encoder is configured with.
    pub fn encoder_rate(&self, timing: &Timing) -> Rational64 {
        self.divide(timing).encoder_rate()
    }

    /// Returns whether decode order can differ from presentation order. It never does for AV1,
    /// which hides the reordering inside its samples.
    pub fn has_b_frames(&self, timing: &Timing) -> bool {
        self.settings.codec == Codec::H264 && self.divide(timing).allows_b_frames()
    }

    /// Returns whether the rendition covers any of this interval of the timeline.
    pub fn overlaps(&self, span_s: &Range<f64>) -> bool {
        let Some(excerpt) = &self.excerpt else { return true };
        excerpt.start < span_s.end && span_s.start < excerpt.end
    }

    /// Names the rendition in the stored result of a trial.
    pub(crate) fn trial_key(&self) -> String {
        let VideoSettings { codec, effect, preset, crf, .. } = &self.settings;
        let Size { width, height } = self.size;
        format!("{codec:?} {width}x{height} {preset} {crf} {effect:?}")
    }

    fn divide(&self, timing: &Timing) -> Timing {
        let frames = timing.frames.div_ceil(self.frame_step.into());
        Timing { rate: self.rate(timing), frames, ..timing.clone() }
    }
}

/// Fits the video to `height`, but upscales it if it would be too small for the encoder.
fn choose_size(track: &VideoTrack, height: Option<u32>, codec: Codec) -> Size {
    let size = track.fit(height);
    match codec {
        Codec::H264 => size,
        Codec::Av1 => size.scale((AV1_MIN_SIDE / f64::from(size.lines())).max(1.0)),
    }
}

/// Places an excerpt on the timeline. It starts earlier than requested if it would not fit.
fn locate_excerpt(timing: &Timing, excerpt: Excerpt) -> Range<f64> {
    let excerpt_s = f64::from(excerpt.seconds);
    let requested_start_s = timing.duration_s * f64::from(excerpt.start_percent) / 100.0;
    let start_s = requested_start_s.min(timing.duration_s - excerpt_s).max(0.0);
    let end_s = timing.duration_s.min(start_s + excerpt_s);
    timing.start_s + start_s..timing.start_s + end_s
}

pub(crate) fn choose_max_kbps(size: Size, rate: Rational64, codec: Codec) -> u32 {
    let size_factor = (size.pixels() as f64 / (1920.0 * 1080.0)).powf(PIXEL_EXPONENT);
    let rate_factor = if to_f64(rate) > MAX_ORDINARY_RATE { HIGH_FRAME_RATE_FACTOR } else { 1.0 };
    let codec_factor = if codec == Codec::Av1 { AV1_BITRATE_FACTOR } else { 1.0 };

    let kbps = MAX_KBPS_AT_1080P * size_factor * (rate_factor * codec_factor);
    let steps = (kbps / f64::from(CAP_STEP_KBPS)).round() as u32;
    (steps * CAP_STEP_KBPS).max(MIN_CAP_KBPS)
}
