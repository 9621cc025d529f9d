//! The command `run`.

use std::env;
use std::fs::File;
use std::path::Path;
use std::time::Instant;

use vp_common::process::find_binary;
use vp_jobs::Recipe;
use vp_media::model::recipe::Kind;
use vp_sandbox::Confinement;
use vp_transcode::archives::find_user_cache;
use vp_transcode::archives::{SpeechArchives, pack_speech};
use vp_transcode::cli::{LoadedEdits, RunArguments};
use vp_transcode::local::Runner;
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
    let functions = functions::pack(&arguments.functions).await?;
    let recipe = functions::build_recipe(arguments.recipe.as_deref(), &functions)?;
    let edits = arguments.edits.load().map_err(Error::usage)?;
    check_ffmpeg_is_installed()?;

    if arguments.dry_run {
        let work_directory = create_work_directory(&env::temp_dir())?;
        let runner = create_runner(work_directory.path(), arguments);
        let job = plan(&runner, video, recipe, edits).await?;
        return Ok(print::format_plan(&job, as_json)?);
    }

    let path = arguments.output.clone().unwrap_or_else(|| choose_default_path(video, &recipe.name));
    let destination = Destination::create(path)?;
    let speech_archives = prepare_captions(&recipe, &arguments.model).await?;

    // The store lies in the destination, so that the outputs can be moved instead of copied.
    let work_directory = create_work_directory(&destination.path)?;
    let runner = create_runner(work_directory.path(), arguments);
    if let Some(archives) = &speech_archives {
        runner.enable_captions(&arguments.model, archives).await?;
    }
    for function in functions.values() {
        runner.add_function(function)?;
    }

    let job = plan(&runner, video, recipe, edits).await?;
    let finished = runner.run(&job).await?;
    for output in &finished.outputs {
        destination.move_in(runner.store.path(&output.key), &output.name)?;
    }
    Ok(print::format_result(&finished, &destination.path, started_at.elapsed(), as_json))
}

fn create_runner(directory: &Path, arguments: &RunArguments) -> Runner {
    let progress = Progress::start();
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
) -> Result<Job, Error> {
    let edits_json = edits.to_json();
    if let Some(png) = edits.watermark {
        runner.add_watermark(png).await?;
    }
    // The settings decide how a file is probed and split, so they must be those of a cluster.
    Ok(runner.plan(video, recipe, edits_json, Settings::default()).await?)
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
async fn prepare_captions(recipe: &Recipe, model: &str) -> Result<Option<SpeechArchives>, Error> {
    if !recipe.outputs.iter().any(|output| matches!(output.kind, Kind::Captions { .. })) {
        return Ok(None);
    }
    match pack_speech(model).await {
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

fn check_ffmpeg_is_installed() -> Result<(), Error> {
    for binary in ["ffmpeg", "ffprobe"] {
        if find_binary(binary).is_none() {
            let advice = "On Debian or Ubuntu, install it with: sudo apt-get install ffmpeg";
            return Err(Error::Failed(format!("{binary} is not in PATH. {advice}")));
        }
    }
    Ok(())
}
