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
}

/// The sliding window of a broadcast, from which the web app writes its media playlists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Live {
    /// The media sequence number of the first segment.
    pub first: u64,
    /// The newest transcoded segments, oldest first.
    pub segments: Vec<Durations>,
    /// How many of the largest renditions are left out, because the workers cannot keep up.
    pub dropped_renditions: usize,
    /// Sentences for the user.
    pub notes: Vec<String>,
}
