//! The unit of work of a broadcast.

use std::ops::Range;

use num_rational::Rational64;
use serde::{Deserialize, Serialize};

use crate::model::aac::{AAC_FRAME, OVERLAP_AFTER, OVERLAP_BEFORE};
use crate::model::losses::Losses;
use crate::model::time::{TimeBase, to_f64};

/// The output sample rate of every broadcast, in Hz.
pub const AUDIO_RATE: i64 = 48_000;
/// A frame whose nearest slot is taken gets one that is at most this much later.
pub(crate) const MAX_LAG_SLOTS: u64 = 2;

/// Returns the duration of a *slot*, which is one frame interval at a constant rate.
pub(crate) fn count_slot_ticks(rate: Rational64) -> f64 {
    to_f64((CLOCK.0 * rate).recip())
}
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
    /// Whether that frame is still shown when the chunk begins, and is in its input.
    pub shows_previous: bool,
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
            shows_previous: false,
            longest_interval: intervals.max().unwrap_or(0),
        }
    }

    /// Returns the time of the last frame so far, even if an earlier chunk has it.
    pub(crate) fn last_tick(&self) -> Option<i64> {
        (self.ticks.end > 0).then(|| self.ticks.end - 1)
    }

    /// Returns the times of the frames that the chunk shows.
    pub(crate) fn shown_ticks(&self) -> Range<i64> {
        let previous_tick = self.previous_tick.filter(|_| self.shows_previous);
        previous_tick.unwrap_or(self.ticks.start)..self.ticks.end
    }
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
    /// The constant frame rate of its encoded video, which can differ from chunk to chunk.
    pub rate: Rational64,
    /// The number of frames at that rate. Those that the publisher has not sent are repetitions.
    pub frame_count: u64,
    /// So many frames at its start are black, because the audio began before the video.
    pub black_frames: u64,
    pub sent: SentFrames,
    /// Copied video has had the same decoder configuration since the chunk with this number.
    pub format: u64,
    /// The numbers of its AAC frames on the timeline. There is at least one.
    pub audio_frames: Range<i64>,
    /// The input is an MP4 of this size with the video, followed by one with the audio, if any.
    pub video_bytes: u64,
    /// The time on the timeline that corresponds to 0 in the MP4 with the audio.
    pub audio_origin_s: i64,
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

    /// Live ingest ends a broadcast with a chunk that has no video.
    pub fn is_end_marker(&self) -> bool {
        self.ticks.is_empty()
    }

    /// Returns the chunks that take the place of lost ones between two others. Without a
    /// `previous` one, they begin the broadcast.
    pub fn fill_gap(previous: Option<&Self>, next: &Self) -> Vec<Self> {
        let first_number = previous.map_or(0, |previous| previous.number + 1);
        let count = (next.number - first_number).cast_signed();
        let divide = |whole: Range<i64>, index: i64| {
            let boundary = |index| whole.start + (whole.end - whole.start) * index / count;
            boundary(index)..boundary(index + 1)
        };
        let all_ticks = previous.map_or(0, |previous| previous.ticks.end)..next.ticks.start;
        let all_audio =
            previous.map_or(0, |previous| previous.audio_frames.end)..next.audio_frames.start;

        let create = |index| {
            let ticks = divide(all_ticks.clone(), index);
            let frames = CLOCK.seconds(ticks.end - ticks.start) * to_f64(next.rate);
            Self {
                number: first_number + index.cast_unsigned(),
                frame_count: (frames.round() as u64).max(1),
                black_frames: 0,
                sent: SentFrames { ticks: ticks.clone(), ..SentFrames::default() },
                ticks,
                audio_frames: divide(all_audio.clone(), index),
                video_bytes: 0,
                ..previous.unwrap_or(next).clone()
            }
        };
        (0..count).map(create).collect()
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
