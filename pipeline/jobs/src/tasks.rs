//! What the driver knows about tasks. The binary `vp-worker` runs them.
//!
//! ```text
//! indexing ──> measurements and chunks, or unchunked ──> assemble ──> its stages ──> `finished`
//! ```
//!
//! The unchunked task itself returns `finished`, unless the outputs need parts or captions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vp_media::model::task::{JobSpec, UNCHUNKED_TASK, Work};
use vp_media::plan::cost::TASK_OVERHEAD_S;

use crate::archive::{ArchivePosition, PackRange};
use crate::plan::{Joined, Plan};
pub use crate::records::Finished;

/// The name of the last task of [`Tasks::indexing`]. Its report is the completed plan.
pub const PLAN_TASK: &str = "plan";
/// It has this name instead if `ingest` has probed the upload, which only lacks its trial.
pub const TRIAL_TASK: &str = "trial";
/// The name of the task that joins the segments of all other tasks into the outputs.
pub const ASSEMBLE_TASK: &str = "assemble";

/// The record `tasks.json` of an upload. It is written before the plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Tasks {
    /// If `ingest` has not probed the upload, these stages do. The last one writes this record
    /// again, with the chunks. Their failure counts as a chunk's.
    #[serde(default)]
    pub indexing: Vec<Vec<Task>>,
    /// These stages measure the loudness before `chunks` run. Their failure counts as a chunk's.
    #[serde(default)]
    pub measurements: Vec<Vec<Task>>,
    /// The chunks are independent of each other, and ordered by `start_s`. There are none if the
    /// video cannot be split.
    pub chunks: Vec<Task>,
    /// This task does the work of all `chunks` if there are none, or if one of them fails.
    pub unchunked: Task,
    /// Why the video is not split into chunks, for example "it is short".
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchunked_reason: Option<String>,
    /// This task follows `chunks` or `unchunked`. It fails if the chunks do not fit together.
    pub assemble: Task,
    /// Whether `preview.m3u8` exists. It lists what `chunks` will write.
    pub has_preview: bool,
}

/// A unit of work for one core. It always writes the same bytes, so it may run several times, even
/// concurrently.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Task {
    /// The name is unique within the job.
    pub name: String,
    /// The video can be played up to this time without the task.
    pub start_s: f64,
    /// An estimate of its CPU time.
    pub cost_s: f64,
    /// The blocks that it reads. If one has not arrived, it reads the upload instead.
    pub blocks: Vec<u64>,
    /// What the task does is opaque outside Rust.
    #[schemars(with = "serde_json::Value")]
    pub work: Work,
}

impl Task {
    /// Creates a task that waits for no block. `work_s` is the estimated CPU time of its work, to
    /// which the overhead of any task is added.
    pub fn new(name: &str, work_s: f64, work: Work) -> Self {
        let cost_s = work_s + TASK_OVERHEAD_S;
        Self { name: name.to_owned(), start_s: 0.0, cost_s, blocks: Vec::new(), work }
    }

    /// Creates the task that assembles the outputs, which is the same for every job.
    pub fn assemble() -> Self {
        Self::new(ASSEMBLE_TASK, 0.0, Work::Assemble)
    }

    /// Creates the task that archives the segments in [`Request::pack`].
    pub fn pack() -> Self {
        Self::new("pack", 0.0, Work::Pack)
    }

    /// Creates an unchunked task without an estimate. It works for any upload, so the driver can
    /// use it if `tasks.json` is damaged.
    pub fn unchunked() -> Self {
        Self::new(UNCHUNKED_TASK, 0.0, Work::Unchunked)
    }
}

/// One line on the standard input of `vp-worker`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Request {
    pub plan: Plan,
    pub task: Task,
    /// The niceness of ffmpeg.
    pub nice: i32,
    /// A live task encodes the disposable renditions from this one on. Without it, it encodes none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_rendition: Option<usize>,
    /// Whether the task of a segment has failed too often, and must leave black frames or a gap.
    #[serde(default)]
    pub is_given_up: bool,
    /// Whether the task must fail instead of leaving out a track on which ffmpeg fails.
    #[serde(default)]
    pub needs_all_tracks: bool,
    /// Only the task `pack` has this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pack: Option<PackRange>,
}

impl Request {
    /// Creates the request for a first attempt at normal priority.
    pub fn new(plan: &Plan, task: &Task) -> Self {
        Self {
            plan: plan.clone(),
            task: task.clone(),
            nice: 0,
            first_rendition: None,
            is_given_up: false,
            needs_all_tracks: false,
            pack: None,
        }
    }
}

/// How an attempt has ended. The driver decides by this whether to try again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TaskState {
    #[default]
    Done,
    /// The video cannot be transcoded this way.
    Failed,
    /// The job's function has failed, so neither a retry nor the unchunked task would help.
    Fatal,
    /// The job is cancelled or over.
    Cancelled,
    /// ffmpeg has crashed, because of the video or the machine.
    Crashed,
    /// A process has stopped making progress, because of the video or the machine.
    Hung,
    /// ffmpeg was killed, or the machine lacks memory or disk space.
    Exhausted,
    /// S3 has failed.
    Interrupted,
    /// Its executor has died, because of the video or the machine. Only the driver reports this.
    Lost,
    /// vp has a bug.
    Broken,
}

/// How often a task may end in one state before it is given up.
pub struct RetryLimit {
    pub state: TaskState,
    /// The driver counts only the failures on healthy workers.
    pub cluster: usize,
    /// `vp-transcode` gives up sooner, because it has no other machine to try.
    pub local: usize,
}

/// The driver has rules of its own for interrupted and lost tasks, which a directory never causes.
pub const RETRY_LIMITS: [RetryLimit; 6] = [
    RetryLimit { state: TaskState::Fatal, cluster: 1, local: 1 },
    RetryLimit { state: TaskState::Failed, cluster: 3, local: 1 },
    RetryLimit { state: TaskState::Crashed, cluster: 3, local: 2 },
    RetryLimit { state: TaskState::Hung, cluster: 3, local: 2 },
    RetryLimit { state: TaskState::Broken, cluster: 3, local: 3 },
    RetryLimit { state: TaskState::Exhausted, cluster: 6, local: 6 },
];

/// The line with which `vp-worker` responds to a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Outcome {
    pub state: TaskState,
    /// Why the task is not done. For `failed`, `fatal`, `crashed` and `hung`, users read it. A
    /// live task that is done says here why its function has failed.
    pub reason: Option<String>,
    /// The traceback of a function's exception, for the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traceback: Option<String>,
    /// The driver adds the instance on which the task ran.
    pub worker: Option<String>,
    /// The wall-clock time that the task took.
    pub spent_s: f64,
    /// The CPU time of `vp-worker` and its children. A lost attempt has not reported any.
    pub cpu_s: Option<f64>,
    /// How many bytes the task has read directly from the upload instead of from blocks.
    pub upload_bytes: u64,
    /// Whether the task has succeeded only by leaving out a track.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_degraded: bool,
    /// Further tasks that the job needs. Each stage begins when the one before is done.
    pub stages: Vec<Vec<Task>>,
    /// The last task of the job sets this. If there are also `stages`, these outputs are ready,
    /// and the stages only add captions.
    pub finished: Option<Finished>,
    /// Where the archive ends after `pack`. Without this, its `stages` must run before it can.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchivePosition>,
    /// A recording or an export sets this instead of `finished` if its recipe has further outputs.
    /// It has then written `tasks.json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequel: Option<Sequel>,
}

/// The driver copies these fields into the plan, and then runs the job like that of an upload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Sequel {
    pub joined: Joined,
    #[schemars(with = "serde_json::Value")]
    pub spec: JobSpec,
}

/// The record `progress.json`, which the unchunked task updates while ffmpeg runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Progress {
    /// The fraction that is done, from 0 to 1.
    pub progress: f64,
}
