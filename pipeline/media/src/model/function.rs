//! A *function* is an operator's Python code that a task calls for each frame. Its `rows` describes
//! the frame, and its `transform` replaces the frame's pixels.

use std::ops::Range;

use num_rational::Rational64;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::live_chunk::{CLOCK, Surroundings};
use crate::model::source::{Size, VideoTrack, round_to_even};
use crate::model::time::to_f64;

/// No output is higher, so `transform` never needs larger frames.
const MAX_HEIGHT: u32 = 4320;
/// A sparse stream widens the reach of a function's neighbours up to this time.
const MAX_SPARSE_REACH_S: f64 = 60.0;
/// This describes [`is_function_name`] in error messages.
pub const FUNCTION_NAME_RULE: &str = "up to 40 lowercase letters, digits and dashes";

pub fn is_function_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=40).contains(&name.len()) && !name.starts_with('-') && name.bytes().all(is_allowed)
}

/// One version of a function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Function {
    /// The hash of the archive with the function's directory.
    pub code_sha256: String,
    /// The hash of the archive with its Python packages.
    pub packages_sha256: String,
    pub interface: Interface,
}

/// What a `function.py` defines, and what its constants ask for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Interface {
    pub has_rows: bool,
    pub has_transform: bool,
    /// `rows` gets frames that fit a 16:9 box of this height.
    pub height: Option<u32>,
    /// `rows` gets only the first frame of each such interval of the timeline.
    pub every_ms: Option<u32>,
    pub frames_before: u32,
    pub frames_after: u32,
    /// The CPU time that one call may take.
    pub timeout_s: u32,
    pub memory_mb: u32,
}

/// Which of its two Python functions is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EntryPoint {
    Rows,
    Transform,
}

/// A function, as a job applies it to its video.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedFunction {
    pub name: String,
    pub function: Function,
    pub entry_point: EntryPoint,
}

impl AppliedFunction {
    /// Returns the size of the frames that the function gets. Only `rows` gets square pixels,
    /// because scaling back and forth would blur the outputs of `transform`.
    pub(crate) fn size(&self, track: &VideoTrack) -> Size {
        if self.entry_point == EntryPoint::Transform {
            return track.fit(Some(MAX_HEIGHT));
        }
        let width = round_to_even(f64::from(track.size.width) * to_f64(track.pixel_aspect));
        let displayed = VideoTrack { size: Size { width, ..track.size }, ..track.clone() };
        displayed.fit(self.function.interface.height)
    }

    /// The timeline is divided into intervals of this many ticks of the source, and the function
    /// gets the first frame of each. With one tick, it gets all frames.
    pub(crate) fn interval_ticks(&self, track: &VideoTrack) -> Rational64 {
        let every_ms = match self.entry_point {
            EntryPoint::Rows => self.function.interface.every_ms.unwrap_or(0),
            EntryPoint::Transform => 0,
        };
        (Rational64::new(every_ms.into(), 1000) / track.stream.time_base.0).max(Rational64::ONE)
    }

    /// Returns what the function sees of a broadcast in the task of one chunk.
    pub(crate) fn find_live_window(&self, track: &VideoTrack, around: &Surroundings<'_>) -> Window {
        let sent = &around.chunk.sent;
        let interval = self.interval_ticks(track);
        let find_interval = |tick: i64| (Rational64::from(tick) / interval).floor();

        // The interval of the previous frame has had its call.
        let first_free_tick = sent.previous_tick.map_or(0, |previous_tick| {
            ((find_interval(previous_tick) + 1) * interval).ceil().to_integer()
        });
        let called = match self.entry_point {
            EntryPoint::Rows => first_free_tick.max(sent.ticks.start)..sent.ticks.end,
            EntryPoint::Transform => sent.ticks.clone(),
        };

        let Interface { frames_before, frames_after, .. } = self.function.interface;
        let chunks = around.neighbours.iter().chain([around.chunk]);
        let longest_ticks = chunks.map(|chunk| chunk.sent.longest_interval).max().unwrap_or(0);
        let measure_reach = |frames| self.measure_reach(track, frames, longest_ticks);

        let mut decoded = called.start..called.end + measure_reach(frames_after);
        if frames_before > 0 {
            let earliest = called.start - measure_reach(frames_before);
            decoded.start = (find_interval(earliest) * interval).ceil().to_integer();
        }
        Window { called, decoded }
    }

    /// Returns how much of a broadcast must follow a chunk, so that it has all later neighbours
    /// unless its frames are sparse.
    pub(crate) fn count_lookahead_ticks(&self, track: &VideoTrack) -> i64 {
        self.measure_reach(track, self.function.interface.frames_after, 0)
    }

    /// Returns the time within which a frame has so many neighbours on one side, if no two frames
    /// are further apart than usual or than `longest_ticks`.
    fn measure_reach(&self, track: &VideoTrack, frames: u32, longest_ticks: i64) -> i64 {
        let frames = i64::from(frames);
        if frames == 0 {
            return 0;
        }
        let sparse_ticks = longest_ticks.min(CLOCK.ticks(MAX_SPARSE_REACH_S) / frames);
        let frame_ticks = count_frame_ticks(track).max(sparse_ticks);
        let step_ticks = self.interval_ticks(track).ceil().to_integer().max(frame_ticks);
        frames * step_ticks + frame_ticks
    }
}

/// Returns how long a frame of a broadcast usually lasts, rounded up.
fn count_frame_ticks(track: &VideoTrack) -> i64 {
    CLOCK.ticks(1.0 / to_f64(track.timing.rate)) + 1
}

/// The part of the timeline that a function sees in one task, in ticks of the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    /// The function is called for these frames.
    pub called: Range<i64>,
    /// These frames include the neighbours.
    pub decoded: Range<i64>,
}
