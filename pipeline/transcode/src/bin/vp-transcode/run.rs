//! The command `run`.

use std::env;
use std::fs::File;
use std::path::Path;
use std::slice;
use std::time::Instant;

use vp_jobs::Recipe;
use vp_media::model::recipe::Kind;
use vp_media::model::subtitle_bundle::SubtitleBundle;
use vp_sandbox::Confinement;
use vp_transcode::archives::find_user_cache;
use vp_transcode::archives::{SpeechArchives, pack_speech};
use vp_transcode::cli::{LoadedEdits, RunArguments};
use vp_transcode::ffmpeg;
use vp_transcode::local::{Runner, check_commands};
use vp_transcode::planning::{Job, Settings};

use crate::destination::{Destination, choose_default_path, create_work_directory};
use crate::error::Error;
use crate::progress::Progress;
use crate::{functions, print};

/// Returns the text for the standard output.
pub async fn run(arguments: &RunArguments, as_json: bool) -> Result<String, Error> {
    let started_at = Instant::now();
    let video = &arguments.video;
    check_readable(video)?;
    check_sandbox()?;
    ffmpeg::inspect().await.map_err(|error| Error::Failed(error.to_string()))?;
    let functions = functions::pack(&arguments.functions).await?;
    let recipe = functions::build_recipe(arguments.recipe.as_deref(), &functions)?;
    let edits = arguments.edits.load().map_err(Error::usage)?;
    let loaded = arguments.subtitles.load(slice::from_ref(video)).map_err(Error::usage)?;
    let subtitles = loaded.into_iter().next().unwrap_or_default();
    subtitles.notes.iter().for_each(|note| print::write_stderr(note));

    if arguments.dry_run {
        let work_directory = create_work_directory(&env::temp_dir())?;
        let runner = create_runner(work_directory.path(), arguments, Progress::start());
        let job = plan(&runner, video, recipe, edits, &subtitles.bundle).await?;
        return Ok(print::format_plan(&job, as_json)?);
    }

    let path = arguments.output.clone().unwrap_or_else(|| choose_default_path(video, &recipe.name));
    let destination = Destination::create(path)?;

    // The store lies in the destination, so that the outputs can be moved instead of copied.
    let work_directory = create_work_directory(&destination.path)?;
    let progress = Progress::start();
    let runner = create_runner(work_directory.path(), arguments, progress.clone());
    for function in functions.values() {
        runner.add_function(function)?;
    }
    let job = plan(&runner, video, recipe, edits, &subtitles.bundle).await?;

    // The model is a large download, so it waits until the job is known to be possible.
    let speech = prepare_captions(&job.plan.spec.recipe, &arguments.model, &progress).await?;
    if let Some(archives) = &speech {
        runner.enable_captions(&arguments.model, archives).await?;
    }

    let finished = runner.run(&job).await?;
    for output in &finished.outputs {
        destination.move_in(runner.store.path(&output.key), &output.name)?;
    }
    Ok(print::format_result(&finished, &destination.path, started_at.elapsed(), as_json))
}

fn create_runner(directory: &Path, arguments: &RunArguments, progress: Progress) -> Runner {
    let mut runner = Runner::new(directory, move |event| progress.show(event));
    if let Some(cache) = find_user_cache() {
        runner.transcoder.cache = cache;
    }
    if let Some(cores) = arguments.cores {
        runner.cores = cores;
    }
    runner
}

async fn plan(
    runner: &Runner,
    video: &Path,
    recipe: Recipe,
    edits: LoadedEdits,
    subtitles: &SubtitleBundle,
) -> Result<Job, Error> {
    let edits_json = edits.to_json();
    if let Some(png) = edits.watermark {
        runner.add_watermark(png).await?;
    }
    // The settings decide how a file is probed and split, so they must be those of a cluster.
    let settings = Settings { has_kafka: false, ..Settings::default() };
    let planned = runner.plan(video, recipe, edits_json, subtitles, settings).await;
    if planned.is_err() {
        ffmpeg::check_ffprobe().await.map_err(|error| Error::Failed(error.to_string()))?;
    }
    let job = planned?;
    check_commands(&job)?;
    Ok(job)
}

fn check_readable(video: &Path) -> Result<(), Error> {
    let name = video.display();
    if video.exists() && !video.is_file() {
        return Err(Error::Usage(format!("{name} is not a regular file")));
    }
    File::open(video).map_err(|error| Error::Usage(format!("cannot read {name}: {error}")))?;
    Ok(())
}

/// Fetches the speech-to-text model, but only if the recipe has captions.
async fn prepare_captions(
    recipe: &Recipe,
    model: &str,
    progress: &Progress,
) -> Result<Option<SpeechArchives>, Error> {
    if !recipe.outputs.iter().any(|output| matches!(output.kind, Kind::Captions { .. })) {
        return Ok(None);
    }
    match progress.hide_during(pack_speech(model)).await {
        Ok(archives) => Ok(Some(archives)),
        Err(error) => Err(Error::Failed(error.to_string())),
    }
}

fn check_sandbox() -> Result<(), Error> {
    let confinement = Confinement::check().map_err(|error| Error::Failed(error.to_string()))?;
    if let Some(notice) = confinement.notice() {
        print::write_stderr(notice);
    }
    Ok(())
}
