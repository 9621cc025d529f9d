//! The plan: what `ingest` has found out about an upload. It is written once.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vp_media::model::recipe::{Kind, Output};
use vp_media::plan::chunks::JobSpec;

use crate::ids::JobId;

/// `plan.json`. Its size does not grow with the video, because each task gets a copy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    pub job: JobId,
    pub owner: String,
    /// Bucket of the upload.
    pub bucket: String,
    /// Key of the upload: data, never a path.
    pub key: String,
    /// Entity tag of the upload, no quotes.
    pub etag: String,
    /// Size of the upload, bytes.
    pub size: u64,
    /// Each Kafka record stands for so many bytes of the upload. The last one may have fewer.
    pub block_bytes: u64,
    /// SHA-256 of each block. Empty if the records carry only ranges of the upload.
    pub block_sha256: Vec<String>,
    /// In the order of the recipe.
    pub outputs: Vec<PlannedOutput>,
    /// Unknown if the upload was not probed.
    pub duration_s: Option<f64>,
    /// Set for a broadcast, which has no upload: the number of its sizes.
    pub live_sizes: Option<usize>,
    /// Only Rust reads it.
    #[schemars(with = "serde_json::Value")]
    pub spec: JobSpec,
}

/// What the page must know of an output of the recipe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedOutput {
    pub name: String,
    /// As in the recipe, but `excerpt` for a part of the video.
    pub kind: String,
    /// Of a contact sheet.
    pub columns: Option<u32>,
    /// Of a contact sheet.
    pub rows: Option<u32>,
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

impl Plan {
    /// The number of Kafka records.
    pub fn blocks(&self) -> u64 {
        self.size.div_ceil(self.block_bytes)
    }

    /// The bytes of the upload that a block has.
    pub fn block(&self, number: u64) -> std::ops::Range<u64> {
        number * self.block_bytes..self.size.min((number + 1) * self.block_bytes)
    }
}
