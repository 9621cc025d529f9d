//! Turns planned work into the task records that the driver schedules.

use vp_jobs::plan::PlannedUpload;
use vp_jobs::tasks::{Task, Tasks};
use vp_media::model::task::{CaptionStep, UNCHUNKED_TASK, Work};
use vp_media::plan::chunks::{ChunkPlan, ChunkTask};

use crate::upload::find_blocks;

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
        measurements,
        chunks: create_stage(&chunks.tasks),
        unchunked: Task {
            blocks: (0..upload.block_count()).collect(),
            ..Task::new(UNCHUNKED_TASK, unchunked_cost_s, Work::Unchunked)
        },
        assemble: Task::assemble(),
        has_preview,
    }
}

fn create_chunk_task(chunk: &ChunkTask, block_bytes: u64) -> Task {
    let byte_ranges = chunk.work.input().into_iter().flat_map(|input| &input.ranges);
    let mut blocks: Vec<_> =
        byte_ranges.flat_map(|range| find_blocks(range, block_bytes)).collect();
    blocks.dedup();

    let task = Task::new(&chunk.name, chunk.cost_s, chunk.work.clone());
    Task { start_s: chunk.start_s, blocks, ..task }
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
