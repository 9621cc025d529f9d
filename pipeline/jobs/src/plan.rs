//! The plan of a job: what probing has found out about its input. It is written once, and
//! the driver completes it if the workers have probed the input.

use std::ops::Range;

use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use vp_media::model::recipe::{Kind, Output};
use vp_media::model::task::JobSpec;

use crate::archive::Retention;
use crate::ids::JobId;
use crate::input::{BatchItem, Upload};
use crate::live::Variant;
use crate::location::Location;
use crate::records::Finished;
use crate::trace::Period;

/// The record `plan.json`. Each task gets a copy, so its size must not grow with the video.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(bound = "")]
pub struct Plan<Spec = JobSpec> {
    pub job: JobId,
    pub owner: String,
    pub input: PlannedInput,
    /// Only the job of a batch's item has this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch: Option<PlannedBatch>,
    /// The input is a single object in an operator's own bucket.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_import: bool,
    /// The directory to which the outputs of a batch's item or an import are delivered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub destination: Option<Location>,
    /// The job of a sample transcodes only an excerpt, and delivers nothing. The entire file
    /// should take this many times its CPU time. It is 1 until the file is probed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sample_factor: Option<f64>,
    /// The outputs are in the order of the recipe.
    pub outputs: Vec<PlannedOutput>,
    /// The duration is unknown for a broadcast, and for an upload that is not probed yet.
    pub duration_s: Option<f64>,
    /// When an upload was probed and planned. Only the job's trace uses this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub planning: Option<Period>,
    /// A recording or an export gets this once its segments are joined, if it has further outputs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joined: Option<Joined>,
    /// Whether planning has stored subtitle files as an artifact.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_subtitle_files: bool,
    /// With this, the job encodes nothing, and adds these files to a copy of that job's outputs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub media_of: Option<JobId>,
    /// The recipe, limits and probed source are opaque outside Rust.
    #[schemars(with = "serde_json::Value")]
    pub spec: Spec,
}

/// A plan without the `spec`, which only tasks need. Whoever reads a job that may be finished uses
/// this, so that no change of the media model can make its plan unreadable.
pub type PlanOutline = Plan<IgnoredAny>;

/// What joining a range of an archive has made.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Joined {
    /// The intermediate file to which the recipe is applied.
    pub upload: PlannedUpload,
    /// The plain copies and the rows, which belong to the result however the recipe ends.
    pub finished: Finished,
}

/// What the driver needs to know to schedule a job of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedBatch {
    pub id: String,
    /// About how many more items will take this job's place in the batch's window.
    pub following: u64,
}

impl From<&BatchItem> for PlannedBatch {
    fn from(item: &BatchItem) -> Self {
        Self { id: item.batch.clone(), following: item.following }
    }
}

/// Where tasks get their input. Each variant has fields of its own, so its JSON needs no tag.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum PlannedInput {
    Upload(PlannedUpload),
    Broadcast(PlannedBroadcast),
    Export(PlannedExport),
}

/// An upload, divided into blocks. Kafka has one record for each block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedUpload {
    pub object: Upload,
    /// The size of each block but the last, which may be smaller.
    pub block_bytes: u64,
    /// The SHA-256 of each block. It is empty for a large upload, which is a single block whose
    /// Kafka record does not carry the bytes.
    pub block_sha256: Vec<String>,
}

/// A broadcast, whose tasks arrive one by one in `Segment` records.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedBroadcast {
    /// The id of the owner's stream.
    pub stream: String,
    /// The number of video renditions, which is 0 if it keeps no video. `v0` is the archived one.
    pub renditions: usize,
    /// The disposable renditions, from `v1` on.
    #[serde(default)]
    pub variants: Vec<Variant>,
    /// The `EXT-X-TARGETDURATION` of its live playlists. It is 0 in format version 0.
    #[serde(default)]
    pub target_s: u32,
    /// Whether what was sent must not be served or kept, so that its segments are originals.
    #[serde(default)]
    pub hides_original: bool,
    /// With rows, this much video must follow a segment before their task can run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rows_lookahead_s: Option<f64>,
    /// With a transform, this much video must follow a segment before it can be encoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transform_lookahead_s: Option<f64>,
    /// That video must also have so many frames, which takes longer if they are sparse.
    #[serde(default)]
    pub rows_lookahead_frames: u32,
    #[serde(default)]
    pub transform_lookahead_frames: u32,
    /// A part of its archive lasts about this long.
    #[serde(default)]
    pub part_s: f64,
    /// Up to this duration it becomes a recording at its end. It is 0 with a retention.
    #[serde(default)]
    pub max_recording_s: f64,
    /// This applies unless the stream's retention has been changed since it was created.
    #[serde(default)]
    pub retention: Retention,
}

/// An interval of a stream's archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedExport {
    pub stream: String,
    pub from_unix_ms: u64,
    pub to_unix_ms: u64,
}

/// The error for work that needs an upload but was given a broadcast, which is a bug in vp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the job is a broadcast, and has no upload")]
pub struct NoUpload;

impl<Spec> Plan<Spec> {
    /// Returns the upload that the job transcodes.
    ///
    /// # Errors
    /// The job is a broadcast or an export whose segments are not joined.
    pub fn upload(&self) -> Result<&PlannedUpload, NoUpload> {
        match (&self.input, &self.joined) {
            (PlannedInput::Upload(upload), _) | (_, Some(Joined { upload, .. })) => Ok(upload),
            _ => Err(NoUpload),
        }
    }

    /// Whether the job reads from or delivers to an operator's own bucket.
    pub fn is_foreign(&self) -> bool {
        self.is_import || self.destination.is_some()
    }

    pub fn broadcast(&self) -> Option<&PlannedBroadcast> {
        match &self.input {
            PlannedInput::Upload(_) | PlannedInput::Export(_) => None,
            PlannedInput::Broadcast(broadcast) => Some(broadcast),
        }
    }
}

impl PlannedUpload {
    pub fn block_count(&self) -> u64 {
        self.object.size.div_ceil(self.block_bytes)
    }

    /// Returns the byte range of the upload that a block covers. Blocks are numbered from 0.
    pub fn block_range(&self, number: u64) -> Range<u64> {
        let start = number * self.block_bytes;
        let end = self.object.size.min(start + self.block_bytes);
        start..end
    }
}

/// What the web app needs to know to present an output of the recipe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedOutput {
    pub name: String,
    /// The kind is that of the recipe, except that a part of the video is an `excerpt`.
    pub kind: String,
    /// Only a contact sheet has columns and rows.
    pub columns: Option<u32>,
    pub rows: Option<u32>,
}

impl PlannedOutput {
    /// Describes the MP4 of a broadcast or an export.
    pub fn recording() -> Self {
        let name = vp_media::live::MP4.to_owned();
        Self { name, kind: "transcode".to_owned(), columns: None, rows: None }
    }
}

impl From<&Output> for PlannedOutput {
    fn from(Output { name, kind }: &Output) -> Self {
        let grid = if let Kind::ContactSheet { grid } = kind { Some(grid) } else { None };
        let is_excerpt = matches!(kind, Kind::Transcode { excerpt: Some(_), .. });
        Self {
            name: name.clone(),
            kind: if is_excerpt { "excerpt" } else { kind.name() }.to_owned(),
            columns: grid.map(|grid| grid.columns),
            rows: grid.map(|grid| grid.rows),
        }
    }
}
