//! The unit of work of a broadcast.

use std::ops::Range;

use num_rational::Rational64;
use serde::{Deserialize, Serialize};

use crate::model::losses::Losses;
use crate::model::time::TimeBase;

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
    pub fn to_unix_ms(self, time_s: f64) -> i64 {
        self.earliest_ms.max(self.origin_ms + to_ms(time_s))
    }
}

fn to_ms(seconds: f64) -> i64 {
    (seconds * 1000.0).round() as i64
}

/// The frames that a publisher has sent for one chunk. Their own times are in ticks of the
/// timeline, and can lie a little before the chunk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentFrames {
    pub count: u64,
    /// This begins with the first frame, and ends one tick after the last. If there is none, it is
    /// empty and follows the previous frame.
    pub ticks: Range<i64>,
    /// The time of the last frame before them.
    pub previous_tick: Option<i64>,
    /// The longest time between one of them and its predecessor.
    pub longest_interval: i64,
}

impl SentFrames {
    /// Describes the frames with these ascending times.
    pub(crate) fn new(ticks: &[i64], previous_tick: Option<i64>) -> Self {
        let start = ticks.first().copied().unwrap_or(previous_tick.map_or(0, |tick| tick + 1));
        let predecessors = previous_tick.into_iter().chain(ticks.iter().copied());
        let intervals = predecessors.clone().zip(predecessors.skip(1)).map(|(a, b)| b - a);
        Self {
            count: ticks.len() as u64,
            ticks: start..ticks.last().map_or(start, |last| last + 1),
            previous_tick,
            longest_interval: intervals.max().unwrap_or(0),
        }
    }

    /// Returns the time of the last frame so far, even if an earlier chunk has it.
    pub(crate) fn last_tick(&self) -> Option<i64> {
        (self.ticks.end > 0).then(|| self.ticks.end - 1)
    }
}

/// An interval of a broadcast that becomes one segment of each rendition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveChunk {
    /// Chunks are numbered from 0.
    pub number: u64,
    /// The interval of its video on the timeline, at 90 kHz. It is empty in the last chunk, which
    /// ends the broadcast.
    pub ticks: Range<i64>,
    #[serde(default)]
    pub wall_clock: WallClock,
    pub sent: SentFrames,
    /// The interval that its frames fill, which is longer than `ticks` if they are sparse.
    #[serde(default)]
    pub shown_ticks: Range<i64>,
    /// How often the format has changed before it.
    pub format: u64,
    /// Whether its first frame is no keyframe.
    #[serde(default)]
    pub is_dependent: bool,
    /// Decoding all its frames takes the chunks from this number on.
    #[serde(default)]
    pub first_input: u64,
    /// Whether each of its keyframes has the parameter sets that it needs.
    #[serde(default)]
    pub has_parameter_sets: bool,
    pub totals: Totals,
}

impl LiveChunk {
    /// The video in the input is this much later than the timeline, so that no decoding time is
    /// negative.
    pub(crate) const VIDEO_OFFSET_TICKS: i64 = 200 * 90_000;

    pub fn task_name(number: u64) -> String {
        format!("live-{number}")
    }

    /// Names the task that makes the rows of a chunk.
    pub fn rows_task_name(number: u64) -> String {
        format!("rows-{number}")
    }

    /// Live ingest ends a broadcast with a chunk that has no duration.
    pub fn is_end_marker(&self) -> bool {
        self.ticks.is_empty()
    }

    /// Returns when its video has begun and ended, in Unix time.
    pub fn span_unix_ms(&self) -> Range<u64> {
        let to_unix_ms = |tick| self.wall_clock.to_unix_ms(CLOCK.seconds(tick)).cast_unsigned();
        to_unix_ms(self.ticks.start)..to_unix_ms(self.ticks.end)
    }

    pub fn start_s(&self) -> f64 {
        CLOCK.seconds(self.ticks.start)
    }

    /// Returns the duration of the chunk's video.
    pub fn video_s(&self) -> f64 {
        CLOCK.seconds(self.ticks.end - self.ticks.start)
    }
}

/// A live chunk, with the chunks that a function needs to see around it.
#[derive(Clone, Debug)]
pub struct Surroundings<'a> {
    pub chunk: &'a LiveChunk,
    /// The other chunks whose video is at hand, in the order of the timeline.
    pub neighbours: Vec<LiveChunk>,
}

/// The running totals of a broadcast, up to the end of a chunk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    pub losses: Losses,
}
