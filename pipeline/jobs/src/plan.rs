//! The plan describes a video and lists its segments in order. Ingest writes it once. The streaming
//! job joins exactly these segments.

use serde::{Deserialize, Serialize};

use crate::{ids::JobId, recipe::Recipe};

/// Version of the plan's format.
pub const VERSION: u32 = 1;

/// A job's plan (`plan.json`). Times are in units of `video.time_base`, or in seconds if the name
/// ends in `_s`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// Always [`VERSION`].
    pub version: u32,
    pub job: JobId,
    /// Bucket of the source.
    pub bucket: String,
    /// Key of the source: data, never a path.
    pub key: String,
    /// Entity tag of the source, no quotes.
    pub etag: String,
    pub recipe: Recipe,
    /// The source's container format, as ffprobe names it, or all allowed ones if ingest has not
    /// examined the source. Workers allow ffmpeg to read the source only in such a format.
    pub format: String,
    /// The video stream; `None` if the source has only sound, or was not examined.
    pub video: Option<Video>,
    /// Why the video is converted as a whole and not in segments.
    pub whole: Option<String>,
    /// The video's segments in order. Their frames sum to `video.frames`. Empty if `whole` is set.
    pub segments: Vec<Segment>,
    /// What the user must know about the result: a sentence. It becomes the result's `reason`.
    pub warning: Option<String>,
    /// Set if ffmpeg can read the source only without its incomplete end: the bytes before that.
    pub readable_bytes: Option<u64>,
    pub limits: Limits,
}

/// The most work that one job may cause. Ingest checks the source. Workers check what only the
/// conversion shows: a picture that grows midway, and the real length and size of the outputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// Length of the longest video or audio stream.
    pub duration_s: u64,
    /// Width times height of a picture of the source.
    pub pixels: u64,
    /// Size of all outputs together.
    pub output_bytes: u64,
    /// Time for one pass of ffprobe over the file.
    pub probe_s: u64,
}

impl Default for Limits {
    /// Two days of 1080p30 fit, and so does the picture of a 12K camera.
    fn default() -> Self {
        Self {
            duration_s: 48 * 3600,
            pixels: 100_000_000,
            output_bytes: 300_000_000_000,
            probe_s: 300,
        }
    }
}

/// The source's video stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Video {
    /// Number of frames (packets) of the whole video.
    pub frames: u64,
    /// Unit of all pts, as `num/den` seconds.
    pub time_base: String,
    /// Presentation time of the earliest frame.
    pub start_pts: i64,
    /// Time from the beginning of the file to the earliest frame.
    pub delay_s: f64,
    /// From the earliest frame to the end of the latest, seconds.
    pub duration_s: f64,
    /// Frames per second, as `num/den`.
    pub average_frame_rate: String,
    /// True if the frame rate is not constant.
    pub variable: bool,
    /// The stream as `ffprobe -show_streams -of json` describes it: size, rotation, colours,
    /// pixel aspect, field order and so on.
    pub stream: serde_json::Value,
}

/// One segment of the video. It begins with a key frame and can be decoded without the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Segment {
    /// Index in the video, from 0.
    pub index: u32,
    /// SHA-256 of the whole segment, hex.
    pub sha256: String,
    pub bytes: u64,
    /// Number of its Kafka records. A large segment has 1, which refers to an object in S3.
    pub parts: u32,
    pub frames: u64,
    /// Presentation time of its earliest frame.
    pub first_pts: i64,
    /// Presentation time of its latest frame.
    pub last_pts: i64,
    /// The next segment's `first_pts`; for the last segment, the end of its latest frame.
    pub end_pts: i64,
}

impl Plan {
    /// The JSON that is stored and hashed. Equal plans give equal bytes.
    pub fn to_bytes(&self) -> Result<Vec<u8>, serde_json::Error> {
        serde_json::to_vec(self)
    }

    /// Parses a stored plan.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        let plan: Self = serde_json::from_slice(bytes)?;
        if plan.version == VERSION {
            Ok(plan)
        } else {
            Err(serde::de::Error::custom(format_args!(
                "plan version is {}; supported: {VERSION}",
                plan.version
            )))
        }
    }
}
