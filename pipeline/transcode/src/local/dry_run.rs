//! Shows what the tasks of a job would run, without running them.

use serde::Serialize;
use vp_jobs::tasks::Task;
use vp_media::encode::command::{Commands, tile_sheets};
use vp_media::encode::passes::Pass;
use vp_media::model::renditions::Renditions;
use vp_media::model::task::{JobSpec, Work};

use crate::failure::Failure;
use crate::ffmpeg;
use crate::planning::Job;
use crate::upload::choose_file_name;

/// A planned task with its commands.
#[derive(Debug, Serialize)]
pub struct TaskDescription {
    pub name: String,
    /// Where its chunk begins in the output.
    pub start_s: f64,
    /// An estimate of its CPU time.
    pub cost_s: f64,
    /// Each command is a list of words, without the options that only control ffmpeg's log.
    pub commands: Vec<Vec<String>>,
}

/// Lists the tasks that run if none fails, in their order. The commands lack what only a run can
/// find out: the gains for the loudness, and repetitions with a lower bitrate or peak. Those for
/// JPEGs are listed under `assemble`, although an unchunked task with small outputs runs them.
///
/// # Errors
/// Fails if the job's plan is damaged.
pub fn describe_tasks(job: &Job) -> Result<Vec<TaskDescription>, Failure> {
    let JobSpec { recipe, limits, source } = &job.plan.spec;
    let file = choose_file_name(&job.plan.upload()?.object.key);
    let renditions = match source {
        Some(source) => Renditions::new(recipe, source)?,
        None => Renditions::default(),
    };
    let commands =
        source.as_ref().map(|source| Commands { source, renditions: &renditions, limits });

    let mut tasks: Vec<&Task> =
        job.tasks.measurements.iter().flatten().chain(&job.tasks.chunks).collect();
    if tasks.is_empty() {
        tasks.push(&job.tasks.unchunked);
    }
    tasks.push(&job.tasks.assemble);

    let describe = |task: &Task| TaskDescription {
        name: task.name.clone(),
        start_s: task.start_s,
        cost_s: task.cost_s,
        commands: commands
            .iter()
            .flat_map(|commands| list_ffmpeg_runs(commands, &task.work, &file))
            .map(|arguments| [vec!["ffmpeg".to_owned()], ffmpeg::adapt(arguments)].concat())
            .collect(),
    };
    Ok(tasks.into_iter().map(describe).collect())
}

/// Checks in advance that the build that [`ffmpeg::inspect`] has found can run a job.
///
/// # Errors
/// It lacks a filter or an encoder, or the job's plan is damaged.
pub fn check_commands(job: &Job) -> Result<(), Failure> {
    let tasks = describe_tasks(job)?;
    Ok(ffmpeg::require_components(tasks.iter().flat_map(|task| &task.commands))?)
}

/// Returns the arguments of each ffmpeg that a task starts.
fn list_ffmpeg_runs(commands: &Commands<'_>, work: &Work, file: &str) -> Vec<Vec<String>> {
    let mut runs = Vec::new();
    match work {
        Work::Video(chunk) => {
            if let Some(track) = &commands.source.video_track {
                add_passes(&mut runs, commands.list_chunk_passes(track, chunk));
            }
        }
        Work::Audio(chunk) => runs.push(commands.encode_audio_chunk(chunk, &[])),
        Work::Measure { chunk, .. } => runs.push(commands.measure_chunk(chunk, &[])),
        Work::Unchunked => {
            runs.extend(commands.extract_amr(file));
            if commands.renditions.loudness_lufs.is_some() {
                runs.push(commands.measure_unchunked(file, &[]));
            }
            add_passes(&mut runs, commands.list_unchunked_passes(file, &[]));
        }
        Work::Assemble if commands.renditions.stills.is_empty() => {}
        Work::Assemble => runs.push(tile_sheets(&commands.renditions.stills)),
        // These start no ffmpeg, or are not planned in advance.
        Work::Index(_)
        | Work::Plan { .. }
        | Work::Gain { .. }
        | Work::Part(_)
        | Work::Complete
        | Work::Deliver
        | Work::Captions(_)
        | Work::Pack
        | Work::Live { .. }
        | Work::LiveRows { .. } => {}
    }
    runs
}

fn add_passes(runs: &mut Vec<Vec<String>>, passes: Vec<Pass>) {
    for pass in passes {
        runs.push(pass.ffmpeg);
        runs.extend(pass.function.and_then(|step| step.encoder));
    }
}
