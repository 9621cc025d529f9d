//! The records of a broadcast, which is the job of a live stream (`docs/internals/live.md`).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use vp_media::live::RECIPE;

/// The durations of a segment's tracks, which differ because video and audio frames do not align.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Durations {
    /// This is 0 in the last segment of a broadcast, which has only audio.
    pub video_s: f64,
    pub audio_s: f64,
    /// Copied video has needed the same initialization segment since the segment with this number.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub format: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The sliding window of a broadcast, from which the web app writes its media playlists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Live {
    /// The media sequence number of the first segment.
    pub first: u64,
    /// Where the window ends on the timeline.
    #[serde(default)]
    pub end_s: f64,
    /// The newest transcoded segments, oldest first.
    pub segments: Vec<Durations>,
    /// How many of the largest renditions are left out, because the workers cannot keep up.
    pub dropped_renditions: usize,
    /// Sentences for the user.
    pub notes: Vec<String>,
    /// Only a broadcast whose recipe has rows has this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rows: Option<RowsProgress>,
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
    /// All segments before the one with this number have their rows.
    pub end: u64,
    /// Where those segments end on the timeline.
    pub end_s: f64,
    /// How much more video has arrived.
    pub lag_s: f64,
}
