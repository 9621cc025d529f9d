//! Turns planned work into the task records that the driver schedules.

use std::ops::Range;

use vp_jobs::plan::PlannedUpload;
use vp_jobs::tasks::{PLAN_TASK, TRIAL_TASK, Task, Tasks};
use vp_media::model::task::{CaptionStep, IndexPart, UNCHUNKED_TASK, Work};
use vp_media::plan::chunks::{ChunkPlan, ChunkTask};
use vp_media::plan::trial::TrialPlan;

use crate::upload::find_blocks;

/// A task downloads and scans about this much in a second. It is an estimate.
const INDEXED_BYTES_PER_S: f64 = 50e6;

/// Lists the stages that probe and plan an upload. Without `parts`, one task may read all of it.
pub fn list_indexing_stages(
    upload: &PlannedUpload,
    parts: Vec<IndexPart>,
    is_small: bool,
) -> Vec<Vec<Task>> {
    let create_task = |name: &str, bytes: Range<u64>, work: Work| Task {
        blocks: find_blocks(&bytes, upload.block_bytes).collect(),
        ..Task::new(name, (bytes.end - bytes.start) as f64 / INDEXED_BYTES_PER_S, work)
    };
    let plan = Work::Plan { is_small };
    if parts.is_empty() {
        return vec![vec![create_task(PLAN_TASK, 0..upload.object.size, plan)]];
    }

    let index_tasks = parts.into_iter().enumerate().map(|(number, part)| {
        create_task(&format!("index-{number:05}"), part.fetched.clone(), Work::Index(part))
    });
    vec![index_tasks.collect(), vec![Task::new(PLAN_TASK, 0.0, plan)]]
}

/// Creates the task that runs a trial, and then plans the job.
pub fn create_trial_task(upload: &PlannedUpload, trial: &TrialPlan, is_small: bool) -> Task {
    let byte_ranges = trial.excerpts.iter().flat_map(|excerpt| &excerpt.slice.ranges);
    let task = Task::new(TRIAL_TASK, trial.estimate_cost_s(), Work::Plan { is_small });
    Task { blocks: list_blocks(byte_ranges, upload.block_bytes), ..task }
}

/// Lists the tasks that are known when an upload is planned. `chunks` may be empty.
pub fn list_tasks(
    upload: &PlannedUpload,
    chunks: &ChunkPlan,
    unchunked_cost_s: f64,
    has_preview: bool,
) -> Tasks {
    let create_stage = |tasks: &[ChunkTask]| -> Vec<Task> {
        tasks.iter().map(|task| create_chunk_task(task, upload.block_bytes)).collect()
    };

    let mut measurements = Vec::new();
    for (pass, tasks) in chunks.measurements.iter().enumerate() {
        if !tasks.is_empty() {
            measurements.push(create_stage(tasks));
            measurements.push(vec![Task::new(&name_gain_task(pass), 0.0, Work::Gain { pass })]);
        }
    }

    Tasks {
        indexing: Vec::new(),
        measurements,
        chunks: create_stage(&chunks.tasks),
        unchunked: Task {
            blocks: (0..upload.block_count()).collect(),
            ..Task::new(UNCHUNKED_TASK, unchunked_cost_s, Work::Unchunked)
        },
        unchunked_reason: None,
        assemble: Task::assemble(),
        has_preview,
    }
}

fn create_chunk_task(chunk: &ChunkTask, block_bytes: u64) -> Task {
    let byte_ranges = chunk.work.input().into_iter().flat_map(|input| &input.ranges);
    let task = Task::new(&chunk.name, chunk.cost_s, chunk.work.clone());
    Task { start_s: chunk.start_s, blocks: list_blocks(byte_ranges, block_bytes), ..task }
}

fn list_blocks<'a>(
    byte_ranges: impl Iterator<Item = &'a Range<u64>>,
    block_bytes: u64,
) -> Vec<u64> {
    let mut blocks: Vec<_> =
        byte_ranges.flat_map(|range| find_blocks(range, block_bytes)).collect();
    blocks.dedup();
    blocks
}

pub fn create_caption_task(step: CaptionStep, cost_s: f64) -> Task {
    Task::new(&name_caption_task(step), cost_s, Work::Captions(step))
}

pub fn name_caption_task(step: CaptionStep) -> String {
    match step {
        CaptionStep::Split => "captions-split".to_owned(),
        CaptionStep::Transcribe(number) => format!("captions-{number:05}"),
        CaptionStep::Join => "captions-join".to_owned(),
    }
}

/// Names the task that ends a pass of the loudness measurement.
pub fn name_gain_task(pass: usize) -> String {
    format!("gain-{pass}")
}
