//! Formats what the commands print, for people or as JSON.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use indicatif::DecimalBytes;
use serde_json::{Value, json};
use vp_jobs::Recipe;
use vp_jobs::tasks::Finished;
use vp_media::model::renditions::Renditions;
use vp_media::model::source::{Size, Source};
use vp_media::model::time::format_duration;
use vp_media::package::warnings::{list_source_warnings, list_tracks};
use vp_transcode::Failure;
use vp_transcode::local::{TaskDescription, describe_tasks};
use vp_transcode::planning::Job;

/// Unlike `eprintln!`, this does not panic if the pipe or the terminal is closed.
pub fn write_stderr(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

pub fn format_recipes(recipes: &[Recipe], as_json: bool) -> String {
    if as_json {
        let to_json = |recipe: &Recipe| json!({"name": recipe.name, "summary": recipe.summary});
        return format!("{:#}", recipes.iter().map(to_json).collect::<Value>());
    }

    let width = recipes.iter().map(|recipe| recipe.name.len()).max().unwrap_or(0);
    let to_line = |recipe: &Recipe| format!("{:width$}  {}", recipe.name, recipe.summary);
    recipes.iter().map(to_line).collect::<Vec<_>>().join("\n")
}

pub fn format_result(
    finished: &Finished,
    directory: &Path,
    elapsed: Duration,
    as_json: bool,
) -> String {
    if as_json {
        return format!("{:#}", convert_result_to_json(finished, directory));
    }

    let mut lines = Vec::new();
    for output in &finished.outputs {
        let size = DecimalBytes(output.bytes).to_string();
        lines.push(format!("{size:>10}  {}", directory.join(&output.name).display()));
    }
    for warning in &finished.warnings {
        lines.push(format!("Warning: {}", warning.message));
    }
    lines.push(format!("Done in {}.", format_duration(elapsed.as_secs_f64().ceil())));
    lines.join("\n")
}

fn convert_result_to_json(finished: &Finished, directory: &Path) -> Value {
    let outputs = finished.outputs.iter().map(|output| {
        json!({
            "name": output.name,
            "path": directory.join(&output.name).to_string_lossy(),
            "bytes": output.bytes,
            "sha256": output.sha256,
            "part_bytes": output.part_bytes,
            "content_type": output.content_type,
        })
    });
    json!({
        "outputs": outputs.collect::<Value>(),
        "video": finished.video,
        "audio": finished.audio,
        "warning": finished.reason(),
        "warnings": finished.warnings,
        "tracks": finished.tracks,
    })
}

pub fn format_plan(job: &Job, as_json: bool) -> Result<String, Failure> {
    let recipe = &job.plan.spec.recipe;
    let outputs: Vec<&str> = recipe.outputs.iter().map(|output| output.name.as_str()).collect();
    let tasks = describe_tasks(job)?;

    let mut renditions = Renditions::default();
    let mut tracks = Vec::new();
    let mut warnings = Vec::new();
    if let Some(source) = &job.plan.spec.source {
        renditions = Renditions::new(recipe, source)?;
        tracks = list_tracks(source, &renditions);
        warnings = list_source_warnings(source, &renditions);
    }

    if as_json {
        let plan = json!({
            "recipe": recipe.name,
            "duration_s": job.plan.duration_s,
            "tracks": tracks,
            "warnings": warnings,
            "outputs": outputs,
            "unchunked_reason": job.tasks.unchunked_reason,
            "tasks": tasks,
        });
        return Ok(format!("{plan:#}"));
    }

    let mut lines = vec![format!("Recipe   {}: {}", recipe.name, recipe.summary)];
    if let Some(source) = &job.plan.spec.source {
        lines.push(format!("Source   {}", describe_source(source)));
    }
    for track in &tracks {
        lines.push(format!("Track    {track}"));
        lines.extend(track.decisions.iter().map(|sentence| format!("         {sentence}")));
    }
    lines.extend(warnings.iter().map(|warning| format!("Warning  {}", warning.message)));
    lines.extend(describe_renditions(&renditions));
    lines.push(format!("Outputs  {}", outputs.join(", ")));
    lines.push(match &job.tasks.unchunked_reason {
        Some(reason) => format!("Chunks   none ({reason})"),
        None => format!("Chunks   {}", job.tasks.chunks.len()),
    });

    lines.push("\nEach task runs in a directory of its own, into which vp puts its input.".into());
    if recipe.edits.loudness_lufs.is_some() {
        lines.push("The commands lack the audio gains, because those are not measured yet.".into());
    }
    lines.extend(tasks.iter().map(format_task));
    Ok(lines.join("\n"))
}

fn describe_source(source: &Source) -> String {
    let duration = format_duration(source.duration_s);
    let video = match &source.video_track {
        Some(track) => format!("{} frames of {}", track.timing.frames, format_size(track.size)),
        None => "no video".to_owned(),
    };
    let audio = match source.audio_tracks.len() {
        0 => "no audio".to_owned(),
        1 => "1 audio track".to_owned(),
        count => format!("{count} audio tracks"),
    };
    format!("{duration}, {video}, {audio}")
}

/// Returns a line for each rendition.
fn describe_renditions(renditions: &Renditions) -> Vec<String> {
    let mut lines = Vec::new();
    for function in &renditions.functions {
        let entry_point = format!("{:?}", function.entry_point).to_lowercase();
        lines.push(format!("Function {entry_point}() of {}", function.name));
    }
    for video in &renditions.videos {
        let size = format_size(video.size);
        let codec = format!("{:?}", video.settings.codec).to_uppercase();
        let cap = video.max_kbps.map(|kbps| format!(", at most {kbps} kbit/s")).unwrap_or_default();
        let quality = format!("CRF {}{cap}", video.settings.crf);
        let quality = if video.is_copy { "copied" } else { &quality };
        lines.push(format!("Video    {size} {codec}, {quality}"));
    }
    for audio in &renditions.audios {
        let bitrate = format!("{} kbit/s", audio.settings.bitrate_kbps);
        lines.push(format!("Audio    AAC, {}", if audio.is_copy { "copied" } else { &bitrate }));
    }
    lines
}

fn format_size(size: Size) -> String {
    format!("{}x{}", size.width, size.height)
}

fn format_task(task: &TaskDescription) -> String {
    let mut text = format!("\n# {}", task.name);
    if task.start_s > 0.0 {
        text += &format!(", from {:.3} s", task.start_s);
    }
    for command in &task.commands {
        text += &format!("\n{}", shell_words::join(command));
    }
    text
}
