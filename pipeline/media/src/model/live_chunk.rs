//! The unit of work of a broadcast.

use std::ops::Range;

use num_rational::Rational64;
use serde::{Deserialize, Serialize};

use crate::model::aac::{AAC_FRAME, OVERLAP_AFTER, OVERLAP_BEFORE};
use crate::model::losses::Losses;
use crate::model::time::TimeBase;

/// The output sample rate of every broadcast, in Hz.
pub const AUDIO_RATE: i64 = 48_000;
/// The time base of a broadcast's timeline, as of every output with a variable frame rate.
pub(crate) const CLOCK: TimeBase = TimeBase(Rational64::new_raw(1, 90_000));

/// An interval of a broadcast that becomes one segment of each rendition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveChunk {
    /// Chunks are numbered from 0.
    pub number: u64,
    /// The interval of its video on the timeline, at 90 kHz. It is empty in the last chunk, which
    /// only has the rest of the audio.
    pub ticks: Range<i64>,
    /// The frame rate, which can differ from chunk to chunk.
    pub rate: Rational64,
    /// The numbers that its frames have when its input is played at `rate`.
    pub frames: Range<u64>,
    /// How many of the frames come from the publisher. The others are duplicates.
    pub received_frames: u64,
    /// The frames before this number are black, because the audio began before the video.
    pub black_until: u64,
    /// The numbers of its AAC frames on the timeline. There is at least one.
    pub audio_frames: Range<i64>,
    /// The input is an MP4 of this size with the video, followed by one with the audio, if any.
    pub video_bytes: u64,
    /// The time on the timeline that corresponds to 0 in the MP4 with the audio.
    pub audio_origin_s: i64,
    pub totals: Totals,
}

impl LiveChunk {
    /// The time of frame 0 in the input. It is late enough that no decoding time is negative.
    pub(crate) const VIDEO_ORIGIN_S: f64 = 100.0;

    pub fn task_name(number: u64) -> String {
        format!("live-{number}")
    }

    pub fn frame_count(&self) -> u64 {
        self.frames.end - self.frames.start
    }

    pub fn start_s(&self) -> f64 {
        CLOCK.seconds(self.ticks.start)
    }

    /// Returns the duration of the chunk's video.
    pub fn video_s(&self) -> f64 {
        CLOCK.seconds(self.ticks.end - self.ticks.start)
    }

    /// Returns the duration of the chunk's audio.
    pub fn audio_s(&self) -> f64 {
        aac_frames_to_s(self.audio_frames.end - self.audio_frames.start)
    }

    /// Returns the AAC frames to encode: the chunk's own, and the overlap with its neighbours.
    pub(crate) fn audio_frames_with_overlap(&self) -> Range<i64> {
        (self.audio_frames.start - OVERLAP_BEFORE).max(0)..self.audio_frames.end + OVERLAP_AFTER
    }
}

/// The running totals of a broadcast, up to the end of a chunk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    pub frames: u64,
    /// The highest frame rate of any chunk so far.
    pub highest_rate: Rational64,
    pub losses: Losses,
}

/// Converts a number of AAC frames at [`AUDIO_RATE`] to seconds.
pub(crate) fn aac_frames_to_s(frames: i64) -> f64 {
    (frames * AAC_FRAME) as f64 / AUDIO_RATE as f64
}
