//! What the driver knows about tasks. The program `vp-worker` runs them.
//!
//! ```text
//! measurements and ranges, or whole ──> assemble ──> the stages in its outcome ──> `finished`
//! ```

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vp_media::plan::chunks::Work;

use crate::plan::Plan;
use crate::records::{AudioFacts, Output, VideoFacts};

/// `tasks.json`. It is written before the plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Tasks {
    /// Stages that run before `ranges`, and fail as they do. They measure the loudness.
    #[serde(default)]
    pub measurements: Vec<Vec<Task>>,
    /// Independent of each other, and ordered by `start_s`. Empty if the video cannot be divided.
    pub ranges: Vec<Task>,
    /// Does the work of all `ranges`. It runs if there are none, or if one of them fails.
    pub whole: Task,
    /// Runs when `ranges` or `whole` are done. It fails if the ranges do not fit together.
    pub assemble: Task,
    /// Whether `preview.m3u8` exists. It lists what `ranges` will write.
    pub has_preview: bool,
}

/// A task can run several times, also at once: it always writes the same bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Task {
    /// Unique in its job.
    pub name: String,
    /// Nothing before this time of the video depends on it.
    pub start_s: f64,
    /// An estimate of its CPU time.
    pub cost_s: f64,
    /// The blocks that it reads. If one has not arrived, it reads the upload instead.
    pub blocks: Vec<u64>,
    /// Only Rust reads it.
    #[schemars(with = "serde_json::Value")]
    pub work: Work,
}

/// One line on the standard input of `vp-worker`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Request {
    pub plan: Plan,
    pub task: Task,
    /// The niceness of ffmpeg.
    pub nice: i32,
    /// A live task leaves out so many of the largest sizes.
    #[serde(default)]
    pub dropped: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TaskState {
    #[default]
    Done,
    // The video cannot be transcoded this way.
    Failed,
    // The job is cancelled or over.
    Cancelled,
    // ffmpeg has crashed, most likely because of the video.
    Crashed,
    // ffmpeg was killed, or the machine lacks memory or disk space.
    Exhausted,
    // S3 has failed.
    Interrupted,
    // A defect of vp.
    Broken,
}

/// The line with which `vp-worker` answers a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Outcome {
    pub state: TaskState,
    /// Why it is not done. For `failed` and `crashed` it is a sentence for the user.
    pub reason: Option<String>,
    /// Where it ran. The driver adds this.
    pub worker: Option<String>,
    /// How long it ran.
    pub spent_s: f64,
    /// Bytes that it has read from the upload, and not from blocks.
    pub upload_bytes: u64,
    /// More tasks of the job. Each stage begins when the one before is done.
    pub stages: Vec<Vec<Task>>,
    /// Set by the last task of the job. With `stages`, these outputs are ready, and the stages
    /// can only add captions.
    pub finished: Option<Finished>,
}

/// The fields of the `JobResult` of a job that is done.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Finished {
    /// A warning for the user.
    pub reason: Option<String>,
    pub outputs: Vec<Output>,
    pub video: Option<VideoFacts>,
    pub audio: Option<AudioFacts>,
}

/// `progress.json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Progress {
    /// From 0 to 1.
    pub progress: f64,
}
