//! Schedules the tasks of a job on this machine, by the rules of `pipeline/driver`.
//!
//! ```text
//! measurements ──> chunks ──> assemble ──> the stages that outcomes add ──> finished
//!      │             │         │    ^
//!      └───failed────┴─────────┴─> unchunked
//! ```

use std::collections::VecDeque;
use std::convert::Infallible;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{slice, thread};

use futures::{StreamExt, stream};
use vp_jobs::records::Submitted;
use vp_jobs::tasks::{Finished, Outcome, Progress, RETRY_LIMITS, Request, Task, TaskState, Tasks};
use vp_jobs::{Plan, Recipe, hash, keys};
use vp_media::model::subtitle_bundle::SubtitleBundle;
use vp_media::model::warning::{Warning, WarningCode};

use super::directory_store::DirectoryStore;
use crate::archives::{PackedFunction, SpeechArchives};
use crate::failure::Failure;
use crate::ffprobe::LocalFfprobe;
use crate::planning::{Job, Settings};
use crate::runner::IdleRunners;
use crate::transcoder::Transcoder;

const OWNER: &str = keys::SHARED;
/// ffmpeg prints its progress this often.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// A task has ended without a result.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{task}: {reason}")]
pub struct TaskFailure {
    pub task: String,
    pub state: TaskState,
    pub reason: String,
    /// The traceback of a function's exception.
    pub traceback: Option<String>,
}

/// What a runner tells its observer.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// These tasks now run side by side.
    StageStarted(&'a [Task]),
    /// This share of the current stage is done, from 0 to 1.
    Progress(f64),
    /// A task has failed, and runs again.
    Retry(&'a TaskFailure),
    /// The chunks are discarded, and one task transcodes the entire file.
    Fallback(&'a TaskFailure),
}

/// Plans and runs jobs. Dropping one of its futures kills the ffmpegs that it has started.
pub struct Runner {
    pub transcoder: Transcoder,
    pub store: Arc<DirectoryStore>,
    /// How many tasks run at a time. The outputs do not depend on it.
    pub cores: NonZeroUsize,
    observer: Box<dyn Fn(Event<'_>)>,
}

impl Runner {
    /// Creates a runner that uses all cores, and keeps its objects in the existing `directory`.
    pub fn new(directory: &Path, observer: impl Fn(Event<'_>) + 'static) -> Self {
        let store = Arc::new(DirectoryStore::new(directory));
        let transcoder = Transcoder::new(store.clone());
        let cores = thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        Self {
            transcoder: Transcoder {
                progress_interval: PROGRESS_INTERVAL,
                cache: directory.join("cache"),
                idle_runners: IdleRunners::new(cores.get()),
                ..transcoder
            },
            store,
            cores,
            observer: Box::new(observer),
        }
    }

    /// Stores a PNG, and returns the hash by which edits name it as their watermark.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub async fn add_watermark(&self, png: Vec<u8>) -> Result<String, Failure> {
        let sha256 = hash::digest(&png);
        self.transcoder.store.write(&keys::watermark(OWNER, &sha256), png).await?;
        Ok(sha256)
    }

    /// Stores subtitle files, and returns the hash by which a job names them.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub async fn add_subtitles(&self, bundle: &SubtitleBundle) -> Result<String, Failure> {
        let json = serde_json::to_vec(bundle)?;
        let sha256 = hash::digest(&json);
        self.transcoder.store.write(&keys::subtitles(OWNER, &sha256), json).await?;
        Ok(sha256)
    }

    /// Gives the tasks a speech-to-text model, as `vpctl captions on` does for a cluster.
    ///
    /// # Errors
    /// An archive cannot be read, or the directory cannot be written.
    pub async fn enable_captions(
        &self,
        model: &str,
        archives: &SpeechArchives,
    ) -> Result<(), Failure> {
        let settings = archives.describe(model)?;
        self.store.link(&keys::speech_archive(&settings.model_sha256), &archives.model)?;
        self.store.link(&keys::speech_archive(&settings.runtime_sha256), &archives.runtime)?;
        self.transcoder.store.write(keys::CAPTIONS, serde_json::to_vec(&settings)?).await
    }

    /// Gives the tasks a function's archives, so `packed` must outlive them.
    ///
    /// # Errors
    /// An archive is gone, or the directory cannot be written.
    pub fn add_function(&self, packed: &PackedFunction) -> Result<(), Failure> {
        let PackedFunction { function, packages, code } = packed;
        self.store.link(&keys::function_archive(&function.packages_sha256), packages)?;
        Ok(self.store.link(&keys::function_archive(&function.code_sha256), code)?)
    }

    /// Registers and plans a new job. The video is read in place, so it must not change.
    ///
    /// # Errors
    /// The video cannot be read, or cannot be transcoded with this recipe and these edits.
    pub async fn plan(
        &self,
        video: &Path,
        recipe: Recipe,
        edits_json: Option<String>,
        subtitles: &SubtitleBundle,
        settings: Settings,
    ) -> Result<Job, Failure> {
        let upload = self.store.link_upload(video, OWNER)?;
        let mut submitted = Submitted::from_upload(upload, &recipe.name, edits_json);
        if !subtitles.files.is_empty() {
            submitted.subtitles = Some(self.add_subtitles(subtitles).await?);
        }
        let submitted = self.transcoder.register(submitted).await?;
        let ffprobe = LocalFfprobe(&self.transcoder.store);
        let planning = self.transcoder.plan_job(&submitted, recipe, settings, &ffprobe);
        let job = Box::pin(planning).await?;
        Box::pin(self.index(job)).await
    }

    /// Runs the tasks that complete a plan. If one fails, the job stays unchunked.
    async fn index(&self, job: Job) -> Result<Job, Failure> {
        let Some(planner) = job.tasks.indexing.iter().flatten().last() else { return Ok(job) };
        for stage in &job.tasks.indexing {
            if let Err(failure) = self.run_stage(&job.plan, stage).await {
                (self.observer)(Event::Fallback(&failure));
                return Ok(job);
            }
        }

        let store = &self.transcoder.store;
        let plan = store.require_json(&keys::report(&job.plan.job, &planner.name)).await?;
        let tasks = store.require_json(&keys::tasks(&job.plan.job)).await?;
        Ok(Job { plan, tasks })
    }

    /// Runs all tasks of a job. [`DirectoryStore::path`] finds the outputs by their keys.
    ///
    /// # Errors
    /// A task has failed, and neither retries nor the fallback have helped.
    pub async fn run(&self, job: &Job) -> Result<Finished, TaskFailure> {
        if !job.tasks.chunks.is_empty() {
            match self.run_chunked(job).await {
                Err(failure) if allows_fallback(&job.tasks, &failure) => {
                    (self.observer)(Event::Fallback(&failure))
                }
                result => return result,
            }
        }
        self.run_unchunked(job).await
    }

    /// Runs a job in chunks, without a fallback.
    pub async fn run_chunked(&self, job: &Job) -> Result<Finished, TaskFailure> {
        for stage in job.tasks.measurements.iter().chain([&job.tasks.chunks]) {
            self.run_stage(&job.plan, stage).await?;
        }
        self.assemble(&job.plan).await
    }

    /// Runs a job with one task for the entire file, even if it has chunks.
    pub async fn run_unchunked(&self, job: &Job) -> Result<Finished, TaskFailure> {
        let stage = slice::from_ref(&job.tasks.unchunked);
        tokio::select! {
            outcomes = self.run_stage(&job.plan, stage) => outcomes?,
            never = self.forward_progress(&job.plan) => match never {},
        };
        self.assemble(&job.plan).await
    }

    async fn forward_progress(&self, plan: &Plan) -> Infallible {
        let key = keys::progress(&plan.job);
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            if let Ok(Some(Progress { progress })) = self.transcoder.store.read_json(&key).await {
                (self.observer)(Event::Progress(progress));
            }
        }
    }

    /// Runs `assemble`, and all stages that follow from it. If only the captions fail, the other
    /// outputs are returned with a warning.
    pub async fn assemble(&self, plan: &Plan) -> Result<Finished, TaskFailure> {
        let mut stages = VecDeque::from([vec![Task::assemble()]]);
        let mut finished = Finished::default();
        while let Some(stage) = stages.pop_front() {
            let outcomes = match self.run_stage(plan, &stage).await {
                Ok(outcomes) => outcomes,
                Err(failure) if finished.outputs.is_empty() => return Err(failure),
                Err(failure) => {
                    let message = format!("There are no captions. {}", failure.reason);
                    finished.warnings.push(Warning::new(WarningCode::NoCaptions, message));
                    return Ok(finished);
                }
            };
            for outcome in outcomes {
                stages.extend(outcome.stages);
                finished = finished.merge(outcome.finished.unwrap_or_default());
            }
        }
        Ok(finished)
    }

    /// Runs independent tasks on all cores. The first task that fails for good stops the others.
    pub async fn run_stage(
        &self,
        plan: &Plan,
        tasks: &[Task],
    ) -> Result<Vec<Outcome>, TaskFailure> {
        (self.observer)(Event::StageStarted(tasks));
        let total_cost_s: f64 = tasks.iter().map(|task| task.cost_s).sum();
        let mut results = stream::iter(tasks)
            .map(async |task| (task, self.run_task(plan, task).await))
            .buffer_unordered(self.cores.get());

        let mut outcomes = Vec::new();
        let mut done_cost_s = 0.0;
        while let Some((task, result)) = results.next().await {
            outcomes.push(result?);
            done_cost_s += task.cost_s;
            (self.observer)(Event::Progress(done_cost_s / total_cost_s));
        }
        Ok(outcomes)
    }

    /// Runs a task until it is done, or has failed too often in the same way.
    pub async fn run_task(&self, plan: &Plan, task: &Task) -> Result<Outcome, TaskFailure> {
        let fail =
            |state, reason| TaskFailure { task: task.name.clone(), state, reason, traceback: None };
        let request = build_request(plan, task)
            .map_err(|error| fail(TaskState::Broken, error.to_string()))?;

        let mut failed_states = Vec::new();
        loop {
            let outcome = self.transcoder.run(&request).await;
            if outcome.state == TaskState::Done {
                return Ok(outcome);
            }

            let reason = outcome.reason.unwrap_or_default();
            let failure =
                TaskFailure { traceback: outcome.traceback, ..fail(outcome.state, reason) };
            failed_states.push(failure.state);
            let attempts = failed_states.iter().filter(|state| **state == failure.state).count();
            if attempts >= max_attempts(failure.state) {
                return Err(failure);
            }
            (self.observer)(Event::Retry(&failure));
        }
    }
}

/// The request passes through JSON as on its way to a worker, because parsing can change the last
/// bit of a floating-point number, and the outputs must equal those of a cluster.
fn build_request(plan: &Plan, task: &Task) -> serde_json::Result<Request> {
    serde_json::from_slice(&serde_json::to_vec(&Request::new(plan, task))?)
}

fn max_attempts(state: TaskState) -> usize {
    RETRY_LIMITS.iter().find(|limit| limit.state == state).map_or(1, |limit| limit.local)
}

/// Decides whether the unchunked task may succeed where the chunks have not. It needs no less
/// memory or disk space than a chunk, so it is no remedy for an exhausted machine.
fn allows_fallback(tasks: &Tasks, failure: &TaskFailure) -> bool {
    let mut chunk_tasks = tasks.measurements.iter().flatten().chain(&tasks.chunks);
    let is_chunk = chunk_tasks.any(|task| task.name == failure.task);
    let is_assemble = failure.task == tasks.assemble.name;
    match failure.state {
        TaskState::Failed | TaskState::Broken => is_chunk || is_assemble,
        TaskState::Crashed | TaskState::Hung => is_chunk,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(serde::Deserialize)]
    struct Case {
        state: TaskState,
        local_attempts: usize,
        falls_back_after: Vec<String>,
    }

    #[test]
    fn retries_and_the_fallback_follow_the_cases_that_the_driver_shares() {
        let build = |name: &str| Task { name: name.to_owned(), ..Task::unchunked() };
        let tasks = Tasks {
            indexing: Vec::new(),
            measurements: vec![vec![build("gain")]],
            chunks: vec![build("chunk-1")],
            unchunked: Task::unchunked(),
            unchunked_reason: None,
            assemble: Task::assemble(),
            has_preview: false,
        };

        let json = include_str!("../../../../tests/cases/retries.json");
        let cases: Vec<Case> = serde_json::from_str(json).unwrap();
        for Case { state, local_attempts, falls_back_after } in cases {
            assert_eq!(max_attempts(state), local_attempts, "{state:?}");
            for task in ["gain", "chunk-1", "assemble", "part-0"].map(str::to_owned) {
                let expected = falls_back_after.contains(&task);
                let failure = TaskFailure { task, state, reason: String::new(), traceback: None };
                assert_eq!(allows_fallback(&tasks, &failure), expected, "{failure:?}");
            }
        }
    }
}
