//! Joins a range of an archive into files: the recording of a broadcast that has ended, or an
//! export. If the recipe asks for more, one of the files becomes the input of the rest of the job.

use std::collections::BTreeMap;
use std::ops::Range;

use vp_jobs::archive::Series;
use vp_jobs::input::Upload;
use vp_jobs::live::MAX_REGISTRATION_DELAY_MS;
use vp_jobs::plan::{PlannedExport, PlannedUpload};
use vp_jobs::tasks::Tasks;
use vp_jobs::{JobId, Recipe, keys};
use vp_media::live;
use vp_media::model::losses::{Loss, Losses};
use vp_media::model::task::JobSpec;
use vp_media::model::time::format_duration;
use vp_media::model::warning::{Warning, WarningCode};
use vp_media::package::archive::{self, Joining, Recording};
use vp_media::package::assemble::Assembly;
use vp_media::package::file::File;
use vp_media::package::report::Report;
use vp_media::package::warnings::list_live_warnings;
use vp_media::plan::chunks::ChunkPlan;
use vp_media::plan::job::{JobPlan, scale_limits};

use super::attempt::Attempt;
use super::layout::Layout;
use super::live::name_failure_key;
use super::live_rows::list_rows_outputs;
use crate::archive::Archive;
use crate::excerpt::{Excerpt, Lack};
use crate::failure::Failure;
use crate::task_list::{list_indexing_stages, list_tasks};

/// An export that begins later than this says so.
const MAX_LATE_START_MS: u64 = 60_000;
const ALL_TIME: Range<u64> = 0..u64::MAX;

pub async fn lay_out_recording(attempt: &Attempt<'_>) -> Result<Layout, Failure> {
    let planned = attempt.broadcast()?;
    let rows_archive = Archive { store: &**attempt.store, job: attempt.job, series: Series::Rows };
    let series = if planned.renditions == 0 { Series::Rows } else { Series::Video };
    let main_archive = Archive { series, ..rows_archive };

    let duration_s = main_archive.find_end().await?.time_s;
    if duration_s == 0.0 {
        return Ok(explain_absence("Live ingest was interrupted before it had stored any video."));
    }
    if duration_s > planned.max_recording_s {
        return Ok(explain_absence(&format!(
            "It has lasted longer than {}, so it is no single recording. It stays in the stream's \
             archive, from which you can export videos.",
            format_duration(planned.max_recording_s)
        )));
    }

    let mut excerpt = Excerpt::read(main_archive, ALL_TIME).await?;
    if let Some((number, first)) = excerpt.find_function_failure() {
        let key = name_failure_key(attempt.job, number);
        *first = attempt.store.read_intact(&key).await?.unwrap_or(first.clone());
    }
    let mut losses = excerpt.count_ingest_losses();
    // If live ingest never returns, the driver ends the broadcast without its last segment.
    losses.add(Loss::IngestFailures, (!excerpt.has_ended).into());
    for key in attempt.store.list(&keys::dropped(attempt.job, "")).await? {
        losses.merge(&attempt.store.read_intact(&key).await?.unwrap_or_default());
    }

    let rows = Excerpt::read(rows_archive, ALL_TIME).await?;
    let excerpts = if series == Series::Video { vec![excerpt] } else { Vec::new() };
    let recipe = live::find_recording_recipe(&attempt.plan.spec.recipe);
    let mut layout = lay_out(attempt, &excerpts, true, recipe).await?;

    let warnings = &mut layout.assembly.warnings;
    warnings.splice(0..0, losses.explain());
    warnings.extend(list_live_warnings(&[], &Vec::from_iter(&rows.rows_reports)));
    for (name, function) in list_rows_outputs(&attempt.plan_live_renditions()?) {
        let extents = rows.rows_reports.iter().filter_map(|report| report.rows.get(&function));
        let extents = extents.cloned().collect();
        layout.assembly.files.push(File { name: name.to_owned(), header: Vec::new(), extents });
    }
    Ok(layout)
}

pub async fn lay_out_export(
    attempt: &Attempt<'_>,
    export: &PlannedExport,
) -> Result<Layout, Failure> {
    let mut excerpts = Vec::new();
    for job in list_broadcasts(attempt, export).await? {
        let archive = Archive { store: &**attempt.store, job: &job, series: Series::Video };
        excerpts.push(Excerpt::read(archive, export.from_unix_ms..export.to_unix_ms).await?);
    }

    let recipe = &attempt.plan.spec.recipe;
    let is_plain = recipe.name == live::RECIPE;
    // A recipe may hide what the plain copy would show.
    let mut layout =
        lay_out(attempt, &excerpts, is_plain, (!is_plain).then(|| recipe.clone())).await?;
    if layout.assembly.files.is_empty() {
        let causes = layout.assembly.warnings.iter().map(|warning| warning.message.as_str());
        let sentences = ["The stream's archive has no video from this time."].into_iter();
        return Err(Failure::bad_video(Vec::from_iter(sentences.chain(causes)).join(" ")));
    }

    layout.assembly.warnings.extend(explain_late_start(&excerpts, export));
    let mut losses = Losses::default();
    let shown = excerpts.iter().filter(|excerpt| !excerpt.select().shown.is_empty());
    losses.add(Loss::Reconnects, shown.clone().count() as u64 - 1);
    shown.for_each(|excerpt| losses.merge(&excerpt.count_ingest_losses()));
    layout.assembly.warnings.splice(0..0, losses.explain());
    Ok(layout)
}

/// Lists the broadcasts that may overlap an export, oldest first.
async fn list_broadcasts(
    attempt: &Attempt<'_>,
    export: &PlannedExport,
) -> Result<Vec<JobId>, Failure> {
    let markers =
        attempt.store.list(&keys::broadcasts(&attempt.plan.owner, &export.stream)).await?;
    let mut jobs = Vec::new();
    for (job, submitted_unix_ms) in markers.iter().filter_map(|key| keys::parse_ranked_marker(key))
    {
        if submitted_unix_ms < export.to_unix_ms + MAX_REGISTRATION_DELAY_MS {
            jobs.push(job);
        }
        if submitted_unix_ms < export.from_unix_ms {
            break;
        }
    }
    jobs.reverse();
    Ok(jobs)
}

/// Lays out the plain copies if they are wanted, and the input of any recipe.
async fn lay_out(
    attempt: &Attempt<'_>,
    excerpts: &[Excerpt],
    has_copies: bool,
    recipe: Option<Recipe>,
) -> Result<Layout, Failure> {
    let selections: Vec<_> = excerpts.iter().map(Excerpt::select).collect();
    let chunks = selections.iter().flat_map(|own| &own.chunks[own.shown.clone()]);
    let shown = chunks.filter(|(chunk, _)| chunk.sent.count > 0);
    let reports: Vec<&Report> = shown.map(|(_, report)| *report).collect();

    let mut layout = Layout::default();
    layout.assembly.warnings = list_live_warnings(&reports, &[]);
    let mut messages = explain_lacks(excerpts);

    if has_copies {
        let recordings = archive::lay_out(live::MP4_STEM, &selections, Joining::ForPlayers);
        if recordings.len() > 1 {
            let count = recordings.len();
            messages.push(format!("The format has changed, so there are {count} files."));
        }
        for Recording { file, frames, duration_s, has_audio } in recordings {
            layout.assembly.files.push(file);
            layout.assembly.frames += frames;
            layout.duration_s += duration_s;
            layout.has_audio |= has_audio;
        }
    }

    if let Some(recipe) = recipe {
        let mut inputs = archive::lay_out(live::MP4_STEM, &selections, Joining::ForFfmpeg);
        inputs.sort_by(|one, other| one.duration_s.total_cmp(&other.duration_s));
        if let Some(Recording { file, .. }) = inputs.pop() {
            layout.sequel = Some(plan_sequel(attempt, recipe, file.bytes()).await?);
            layout.assembly.files.push(File { name: keys::JOINED_NAME.to_owned(), ..file });
        }
        if !inputs.is_empty() {
            messages.push(format!(
                "The codec or the audio format has changed, so the recipe's outputs have only the \
                 longest part, and lack {}.",
                format_duration(inputs.iter().map(|input| input.duration_s).sum())
            ));
        }
    }

    let warn = |message| Warning::new(WarningCode::NotRecorded, message);
    layout.assembly.warnings.extend(messages.into_iter().map(warn));
    Ok(layout)
}

/// Stores the tasks with which the job goes on as that of an upload does, and returns its spec.
async fn plan_sequel(
    attempt: &Attempt<'_>,
    recipe: Recipe,
    bytes: u64,
) -> Result<JobSpec, Failure> {
    let upload = describe_joined(attempt.job, bytes);
    let unchunked_cost_s = JobPlan::from_file_size(bytes).unchunked_cost_s;
    let tasks = Tasks {
        indexing: list_indexing_stages(&upload, Vec::new(), false),
        ..list_tasks(&upload, &ChunkPlan::default(), unchunked_cost_s, false)
    };
    // A late attempt must not replace the tasks that the sequel has planned since.
    attempt.store.get_or_insert(&keys::tasks(attempt.job), tasks).await?;

    let limits = attempt.plan.spec.limits;
    Ok(JobSpec { recipe, limits: scale_limits(limits, bytes).unwrap_or(limits), source: None })
}

pub fn describe_joined(job: &JobId, bytes: u64) -> PlannedUpload {
    let object = Upload::from_joined(job, bytes);
    PlannedUpload { object, block_bytes: bytes, block_sha256: Vec::new() }
}

fn explain_lacks(excerpts: &[Excerpt]) -> Vec<String> {
    let mut totals_s: BTreeMap<Lack, f64> = BTreeMap::new();
    for (lack, duration_s) in excerpts.iter().flat_map(|excerpt| &excerpt.lacks_s) {
        *totals_s.entry(*lack).or_default() += duration_s;
    }
    let explain = |(lack, duration_s): (Lack, f64)| {
        format!("The recording lacks {}, because {}.", format_duration(duration_s), lack.explain())
    };
    totals_s.into_iter().map(explain).collect()
}

/// A broadcast that has expired entirely leaves no trace, so this cannot name the cause.
fn explain_late_start(excerpts: &[Excerpt], export: &PlannedExport) -> Option<Warning> {
    let mut selections = excerpts.iter().map(Excerpt::select);
    let first = selections.find_map(|own| Some(own.chunks[own.shown].first()?.0))?;
    let delay_ms = first.span_unix_ms().start.saturating_sub(export.from_unix_ms);
    let message = format!(
        "It begins {} late, because nothing was sent before, or that has expired.",
        format_duration(delay_ms as f64 / 1000.0)
    );
    let is_explained =
        excerpts.iter().flat_map(|own| &own.lacks_s).any(|own| own.0 == Lack::Expired);
    let is_late = delay_ms > MAX_LATE_START_MS && !is_explained;
    is_late.then(|| Warning::new(WarningCode::NotRecorded, message))
}

fn explain_absence(message: &str) -> Layout {
    let warnings = vec![Warning::new(WarningCode::NotRecorded, message)];
    Layout { assembly: Assembly { warnings, ..Assembly::default() }, ..Layout::default() }
}
