//! The record of one segment of a broadcast (`docs/internals/live.md`).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vp_media::model::live_chunk::LiveChunk;

use crate::tasks::Task;

/// The first line of a segment's object is shorter than this, so one request reads it.
pub const MAX_SEGMENT_RECORD_BYTES: u64 = 8192;

/// One segment of a broadcast. Its object consists of this record as one line of JSON, a line that
/// describes its samples, and its tracks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Segment {
    pub number: u64,
    /// Where it begins on the timeline.
    pub start_s: f64,
    /// This is 0 in the last segment of a broadcast, which has no tracks.
    pub duration_s: f64,
    /// When its first frame has arrived.
    pub unix_ms: u64,
    /// How often the format has changed so far, which is its discontinuity sequence number.
    pub format: u64,
    /// How many frames the publisher has sent for it.
    pub frames: u64,
    /// It has none if no frame begins during it.
    pub video: Option<SegmentTrack>,
    /// It has none until the publisher has sent audio.
    pub audio: Option<SegmentTrack>,
    /// The length of the second line, with its newline.
    pub report_bytes: u64,
    /// Whether viewers get its video as the rendition `v0`.
    pub is_playable: bool,
    /// Whether the video has had CEA-608 captions in this format.
    pub has_closed_captions: bool,
    /// The largest disposable rendition that viewers need. Larger ones would only repeat `v0`.
    pub first_rendition: usize,
    /// This task encodes the transform and the disposable renditions, if it needs any.
    pub task: Option<Task>,
    /// This task makes its rows, if the recipe has any and it is not the last segment.
    pub rows: Option<Task>,
    /// Whether it stays in the archive. That can be false only if the stream has no retention.
    pub is_recorded: bool,
    /// Whether the owner's quota is about to stop the recording, or has done so.
    pub is_quota_low: bool,
    /// Sentences for the user about what the publisher sends.
    pub notes: Vec<String>,
    /// This is opaque outside Rust.
    #[schemars(with = "serde_json::Value")]
    pub chunk: LiveChunk,
}

impl AsRef<Self> for Segment {
    fn as_ref(&self) -> &Self {
        self
    }
}

/// An initialization segment, which a media segment follows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SegmentTrack {
    /// Where it begins, counted from the end of the object's first line.
    pub offset: u64,
    pub init_bytes: u64,
    /// The size of the media segment.
    pub bytes: u64,
    /// The name in HLS's `CODECS`, if vp knows it.
    pub codec: Option<String>,
    /// Only video has a size.
    pub width: Option<u32>,
    pub height: Option<u32>,
}
