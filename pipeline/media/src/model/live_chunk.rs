//! The unit of work of a broadcast.

use std::ops::Range;

use num_rational::Rational64;
use serde::{Deserialize, Serialize};

use crate::model::aac::{AAC_FRAME, OVERLAP_AFTER, OVERLAP_BEFORE};
use crate::model::losses::Losses;
use crate::model::time::{TimeBase, to_f64};

/// The output sample rate of every broadcast, in Hz.
pub const AUDIO_RATE: i64 = 48_000;
/// The time base of a broadcast's timeline, as of every output with a variable frame rate.
pub(crate) const CLOCK: TimeBase = TimeBase(Rational64::new_raw(1, 90_000));

/// Says when the frames of a chunk have arrived, in Unix time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WallClock {
    /// The time that corresponds to 0 on the timeline, if the frames have arrived in real time.
    origin_ms: i64,
    /// No frame has arrived before this, so the time does not run backwards in a burst.
    earliest_ms: i64,
}

impl WallClock {
    pub(crate) fn new(origin_s: f64, earliest_s: f64) -> Self {
        Self { origin_ms: to_ms(origin_s), earliest_ms: to_ms(earliest_s) }
    }

    /// Converts a time on the timeline, as `describe_time` in a function's runner does.
    pub(crate) fn to_unix_ms(self, time_s: f64) -> i64 {
        self.earliest_ms.max(self.origin_ms + to_ms(time_s))
    }
}

fn to_ms(seconds: f64) -> i64 {
    (seconds * 1000.0).round() as i64
}

/// An interval of a broadcast that becomes one segment of each rendition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveChunk {
    /// Chunks are numbered from 0.
    pub number: u64,
    /// The interval of its video on the timeline, at 90 kHz. It is empty in the last chunk, which
    /// only has the rest of the audio.
    pub ticks: Range<i64>,
    #[serde(default)]
    pub wall_clock: WallClock,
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

    /// Names the task that makes the rows of a chunk.
    pub fn rows_task_name(number: u64) -> String {
        format!("rows-{number}")
    }

    pub fn frame_count(&self) -> u64 {
        self.frames.end - self.frames.start
    }

    pub fn start_s(&self) -> f64 {
        CLOCK.seconds(self.ticks.start)
    }

    /// Returns the time of its last frame on the timeline.
    pub(crate) fn last_frame_tick(&self) -> i64 {
        let earlier_frames = self.frame_count().saturating_sub(1);
        self.ticks.start + CLOCK.ticks(earlier_frames as f64 / to_f64(self.rate))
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

/// A live chunk, with the chunks that a function needs to see around it.
#[derive(Clone, Debug)]
pub struct Surroundings<'a> {
    pub chunk: &'a LiveChunk,
    /// This decides whether the chunk's first frame begins an interval of `EVERY_S`.
    pub previous: Option<LiveChunk>,
    /// The other chunks whose video is at hand, in the order of the timeline.
    pub neighbours: Vec<LiveChunk>,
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
