//! Renders plans, commands and playlists as text whose diffs are easy to review.

use vp_media::model::task::Work;
use vp_media::plan::chunks::{ChunkPlan, ChunkTask};

/// Lists each task with its boundaries, its estimated cost and the bytes that it reads.
pub fn render_plan(plan: &ChunkPlan) -> String {
    let measurements = plan.measurements.iter().flatten();
    measurements.chain(&plan.tasks).map(render_task).collect()
}

fn render_task(task: &ChunkTask) -> String {
    let boundaries = match &task.work {
        Work::Video(chunk) => format!("ticks {}..{}", chunk.start.ticks, chunk.end.ticks),
        Work::Audio(chunk) | Work::Measure { chunk, .. } => {
            format!("segments {:?}", chunk.segments)
        }
        other => panic!("a chunk plan has the task {other:?}"),
    };
    let byte_ranges = &task.work.input().unwrap().ranges;
    let first_byte = byte_ranges[0].start;
    let byte_count: u64 = byte_ranges.iter().map(|range| range.end - range.start).sum();
    let input = format!("{byte_count} bytes from {first_byte}");

    format!(
        "{:<16} at {:>6.3} s  {boundaries:<22} cost {:.2} s  {input}\n",
        task.name, task.start_s, task.cost_s,
    )
}

/// Puts each option and each filter chain on a line of its own. An argument that is empty or has a
/// space is quoted, so that the boundaries between arguments show.
pub fn render_command(title: &str, arguments: &[String]) -> String {
    let mut text = format!("# {title}");
    for argument in arguments {
        let is_option = argument.starts_with('-') && argument.parse::<f64>().is_err();
        text.push(if is_option { '\n' } else { ' ' });

        if argument.is_empty() || argument.contains(' ') {
            text += &format!("{argument:?}");
        } else {
            text += &argument.replace(';', ";\n    ");
        }
    }
    text + "\n\n"
}

pub fn render_text_file(name: &str, content: &[u8]) -> String {
    format!("==> {name} <==\n{}\n", str::from_utf8(content).unwrap())
}
