//! The records of a broadcast, which is the job of a live stream (`docs/internals/live.md`).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use vp_media::live::RECIPE;

/// A media playlist has so many segments. A player that pauses for longer jumps to the live edge.
pub const WINDOW_SEGMENTS: usize = 30;
/// A broadcast is registered at most this long after its first frame.
pub const MAX_REGISTRATION_DELAY_MS: u64 = 600_000;

/// A rendition that is encoded only for live viewers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Variant {
    pub width: u32,
    pub height: u32,
    pub max_kbps: u32,
}

/// The segments whose tasks the driver has done or skipped. The record `window.json` follows each
/// segment, whereas `result.json` gets a copy only about once a minute.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Live {
    /// The number of the first segment.
    pub first: u64,
    /// Where the window ends on the timeline.
    #[serde(default)]
    pub end_s: f64,
    /// The newest segments, oldest first.
    pub segments: Vec<WindowSegment>,
    /// How many of the larger renditions are left out, because the workers cannot keep up.
    pub dropped_renditions: usize,
    /// Sentences for the user.
    pub notes: Vec<String>,
    /// Only a broadcast whose recipe has rows has this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rows: Option<RowsProgress>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WindowSegment {
    /// This is the `duration_s` of its `Segment`.
    pub video_s: f64,
    #[serde(default)]
    pub format: u64,
    /// The disposable renditions from this one on exist, and so does the result of any transform.
    /// Without this, its task was skipped or it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_rendition: Option<usize>,
}

impl Live {
    /// Returns the number of all segments, once the last one is in the window.
    pub fn count_if_ended(&self) -> Option<u64> {
        let has_ended = self.segments.last()?.video_s == 0.0;
        has_ended.then_some(self.first + self.segments.len() as u64)
    }
}

/// How far the rows of a broadcast are.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RowsProgress {
    /// All segments before the one with this number have their rows, or have lost their input.
    pub end: u64,
    /// Where those segments end on the timeline.
    pub end_s: f64,
    /// How much more video has arrived.
    pub lag_s: f64,
}
