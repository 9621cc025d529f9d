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

/// Where each series ends. The rows are never ahead of the video.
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
    /// The largest rendition, if the part has recorded video.
    pub video: Option<ArchivedTrack>,
    pub audio: Option<ArchivedTrack>,
}

/// One file, which has an initialization segment and then the media segments.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ArchivedTrack {
    pub init_bytes: u64,
    pub segments: Vec<ArchivedSegment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ArchivedSegment {
    /// When its video has begun.
    pub unix_ms: u64,
    pub duration_s: f64,
    pub bytes: u64,
}

/// The segments from which a `pack` task makes the next part. The driver is done with all of them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PackRange {
    pub series: Series,
    pub start: ArchivePosition,
    /// This is exclusive.
    pub end_segment: u64,
    /// Whether the broadcast has no further segment.
    pub is_last: bool,
    /// Whether a segment that was left empty gets another attempt, as each does once.
    #[serde(default)]
    pub repairs_empty: bool,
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

/// Formats a part's number, so that keys sort by it.
pub fn format_part(number: u64) -> String {
    format!("{number:09}")
}

/// Returns the number of the part to which an index or a file belongs.
pub fn parse_part(key: &str) -> Option<u64> {
    key.rsplit('/').next()?.split('-').next()?.parse().ok()
}
