//! The records of a broadcast's archive (`docs/internals/live.md`). The archive consists of
//! *parts* of about a minute, which are numbered from 0 and never change.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Video and rows have separate parts, because rows can lag behind and can be kept longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Series {
    Video,
    Rows,
}

impl Series {
    pub fn name(self) -> &'static str {
        match self {
            Self::Video => "video",
            Self::Rows => "rows",
        }
    }
}

/// Where each series ends. Live ingest can have written further parts of the video.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveEnds {
    pub video: ArchivePosition,
    pub rows: ArchivePosition,
}

/// The boundary before a part, with the running totals of all earlier parts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ArchivePosition {
    pub part: u64,
    /// The number of the part's first segment.
    pub segment: u64,
    /// Where the earlier parts end on the timeline.
    pub time_s: f64,
    /// When their last frame has ended.
    pub unix_ms: u64,
    /// Video has one entry, and rows have one for each of the plan's `rows` outputs. There are none
    /// before the first part.
    pub bytes: Vec<u64>,
}

impl ArchivePosition {
    /// Returns this entry of `bytes`.
    pub fn count_bytes(&self, index: usize) -> u64 {
        self.bytes.get(index).copied().unwrap_or(0)
    }
}

/// The index of a part. It is written last, and only once.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ArchivePart {
    pub start: ArchivePosition,
    pub end: ArchivePosition,
    pub start_unix_ms: u64,
    /// The names of its files begin with this: its number, and a hash of its content.
    pub stem: String,
    /// The `format` of all its segments.
    #[serde(default)]
    pub format: u64,
    /// The rendition `v0`, if the part has recorded video.
    pub video: Option<ArchivedTrack>,
    pub audio: Option<ArchivedTrack>,
}

/// In format version 0 a track is one file, in which the media segments follow an initialization
/// segment. Since then, each segment has a `place`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ArchivedTrack {
    /// The initialization segment precedes the first media segment.
    pub init_bytes: u64,
    /// The name in HLS's `CODECS`, if vp knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub codec: Option<String>,
    pub segments: Vec<ArchivedSegment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ArchivedSegment {
    /// When its video has begun.
    pub unix_ms: u64,
    pub duration_s: f64,
    pub bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<SegmentPlace>,
}

/// Where a media segment is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SegmentPlace {
    /// The number of its `Segment`.
    pub number: u64,
    /// Where it begins in that object.
    pub offset: u64,
    /// Whether playback can begin with it, which it cannot within a long GOP.
    pub is_independent: bool,
}

/// The next part begins at `start`, and ends when it is full or at `end_segment`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PackRange {
    pub series: Series,
    pub start: ArchivePosition,
    /// This is exclusive.
    pub end_segment: u64,
    /// Where that segment begins on the timeline.
    pub end_s: f64,
}

/// For how long a stream keeps its archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Retention {
    /// Video is deleted after so many seconds. Without this, it stays until it is deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub keep_s: Option<u64>,
    /// Rows are deleted after so many seconds. They stay at least as long as their video.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub keep_rows_s: Option<u64>,
}

impl Retention {
    /// Returns `None` if rows never expire.
    pub fn resolve_rows_s(self) -> Option<u64> {
        Some(self.keep_s?.max(self.keep_rows_s.unwrap_or(0)))
    }
}

/// Finds the first part from `first` on for which `is_before` is false, as it must be for a part
/// that does not exist. The number of calls grows with the logarithm of the distance.
///
/// # Errors
/// `is_before` has failed.
pub async fn search_parts<E, Answer: Future<Output = Result<bool, E>>>(
    first: u64,
    is_before: impl Fn(u64) -> Answer,
) -> Result<u64, E> {
    let mut low = first;
    let mut step = 1;
    while is_before(low + step - 1).await? {
        low += step;
        step *= 2;
    }

    let mut high = low + step - 1;
    while low < high {
        let middle = low.midpoint(high);
        if is_before(middle).await? {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Ok(low)
}

/// Formats the number of a part or a segment, so that keys sort by it.
pub fn format_part(number: u64) -> String {
    format!("{number:09}")
}

/// Returns the number in the key of a segment, or of a part's index or file.
pub fn parse_part(key: &str) -> Option<u64> {
    key.rsplit('/').next()?.split('-').next()?.parse().ok()
}
