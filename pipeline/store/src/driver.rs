//! Records that the driver writes for an operator's eyes. Programs ask only whether they exist.

use schemars::JsonSchema;
use vp_jobs::tasks::TaskState;

/// The record `fallback.json`, which says why the chunks were given up.
#[derive(JsonSchema)]
pub struct Fallback {
    pub task: String,
    pub state: TaskState,
    pub cause: Option<String>,
}

/// The record `owner.json` in a generation's directory of checkpoints.
#[derive(JsonSchema)]
pub struct CheckpointOwner {
    pub generation: u64,
    pub holder: String,
}

/// The record `seeded.json` in the same directory.
#[derive(JsonSchema)]
pub struct CheckpointSeed {
    /// The generation whose checkpoint was copied, or 0.
    pub source: u64,
}
