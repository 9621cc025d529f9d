//! Records that the driver writes and that no Rust code reads.

use schemars::JsonSchema;
use vp_jobs::tasks::TaskState;

/// The record `fallback.json`, which says why the chunks were given up.
#[derive(JsonSchema)]
pub struct Fallback {
    pub task: String,
    pub state: TaskState,
    pub cause: Option<String>,
}

/// The record `owner.json` in the directory by which a generation fences earlier ones.
#[derive(JsonSchema)]
pub struct CheckpointOwner {
    pub generation: u64,
    pub holder: String,
}

/// The record `driver/offsets.json`, from which a new driver goes on reading Kafka.
#[derive(JsonSchema)]
pub struct KafkaOffsets {
    /// All earlier records are on S3. There is one offset for each partition.
    pub offsets: Vec<u64>,
}
