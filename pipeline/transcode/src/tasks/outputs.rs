//! The tasks that join the artifacts of all other tasks into a job's output files. An *artifact*
//! is an intermediate file, such as a media segment, and an *extent* is a byte range of one.
//!
//! ```text
//! assemble ─┬─ small files ───────────────────────────────────────> finished
//!           └─ large files ─> a task for each part ─> complete ───> finished
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::slice;

use bytes::Bytes;
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use vp_jobs::plan::{Joined, PlannedInput};
use vp_jobs::records::{AudioSummary, Output, VideoSummary};
use vp_jobs::tasks::{ASSEMBLE_TASK, Finished, Outcome, Sequel, Task, Tasks};
use vp_jobs::{JobId, hash, keys};
use vp_media::encode::command::tile_sheets;
use vp_media::encode::files::{sheet_file, stills_file};
use vp_media::model::renditions::Renditions;
use vp_media::model::stills::Purpose;
use vp_media::model::task::{CaptionStep, Extent, JobSpec, Part, UNCHUNKED_TASK, Work};
use vp_media::package::assemble::{self, Sheets, Speech};
use vp_media::package::collect::Artifact;
use vp_media::package::file::File;
use vp_media::package::padding::find_gaps;
use vp_media::package::presentation::Presentation;
use vp_media::package::report::Report;
use vp_media::package::stills::choose_poster;

use super::attempt::Attempt;
use super::layout::Layout;
use super::padding;
use super::recording;
use super::repackage;
use crate::failure::Failure;
use crate::scratch::Scratch;
use crate::task_list::create_caption_task;

/// This estimate is high because a machine's first caption task also fetches the model.
const CAPTION_SPLIT_COST_S: f64 = 20.0;

/// A recording or an export assembles twice, so the first report has this name.
const JOIN_REPORT: &str = "join";

#[derive(Serialize, Deserialize)]
pub struct AssembleReport {
    /// The outputs that are written in parts have no hashes yet.
    finished: Finished,
    /// The parts that remain to be written.
    parts: Vec<Part>,
    /// The audio from which captions are to be made.
    pub speech: Option<Speech>,
    /// The HLS outputs to which these captions are added.
    pub presentations: Vec<Presentation>,
    sequel: Option<JobSpec>,
}

impl AssembleReport {
    pub fn has_output(&self, name: &str) -> bool {
        self.finished.outputs.iter().any(|output| output.name == name)
    }

    /// Says what comes next: the parts, the sequel, or the end of the job and perhaps captions.
    fn into_outcome(mut self, job: &JobId) -> Outcome {
        if !self.parts.is_empty() {
            let create = |part| Task::new(&name_part_task(&part), 0.0, Work::Part(part));
            let parts = self.parts.into_iter().map(create).collect();
            let complete = Task::new("complete", 0.0, Work::Complete);
            return Outcome { stages: vec![parts, vec![complete]], ..Outcome::default() };
        }

        if let Some(spec) = self.sequel {
            let joined =
                self.finished.outputs.extract_if(.., |output| output.name == keys::JOINED_NAME);
            let upload = recording::describe_joined(job, joined.map(|file| file.bytes).sum());
            let sequel = Sequel { joined: Joined { upload, finished: self.finished }, spec };
            return Outcome { sequel: Some(sequel), ..Outcome::default() };
        }

        let mut stages = Vec::new();
        if self.speech.is_some() {
            stages.push(vec![create_caption_task(CaptionStep::Split, CAPTION_SPLIT_COST_S)]);
        }
        Outcome { finished: Some(self.finished), stages, ..Outcome::default() }
    }
}

#[derive(Serialize, Deserialize)]
struct PartReport {
    etag: String,
    sha256: String,
}

fn name_part_task(part: &Part) -> String {
    format!("part-{}-{:05}", part.file, part.index)
}

/// Ends the unchunked task. If no later task needs its artifacts, it writes the outputs itself,
/// which saves a task and three requests for each artifact.
pub async fn finish_unchunked(
    attempt: &Attempt<'_>,
    report: Report,
    artifacts: Vec<Artifact>,
) -> Result<Outcome, Failure> {
    let source = report.source.as_ref().ok_or_else(|| Failure::missing("the probed source"))?;
    let renditions = Renditions::new(&attempt.plan.spec.recipe, source)?;
    let reports = slice::from_ref(&report);

    let subtitles = attempt.read_file_tracks().await?;
    let assembly = assemble::assemble(source, &renditions, reports, &[], &subtitles)?;
    let has_parts = assembly.files.iter().any(|file| file.bytes() > attempt.transcoder.part_bytes);
    let has_gaps = !find_gaps(&attempt.commands(source, &renditions), reports)?.is_empty();
    // With a function, two attempts could overwrite each other's outputs with different bytes.
    if has_parts || has_gaps || assembly.speech.is_some() || !renditions.functions.is_empty() {
        attempt.store_video_results(&renditions, report, artifacts).await?;
        return Ok(Outcome::default());
    }

    // A late attempt must neither replace outputs, nor leave some behind for a job that is over.
    let earlier = attempt.find_report::<AssembleReport>(ASSEMBLE_TASK).await?;
    attempt.ensure_open().await?;
    let assembled = match earlier {
        Some(assembled) => assembled,
        None => {
            attempt.keep_artifacts(artifacts);
            let assembled =
                write_outputs(attempt, Layout::new(source, &renditions, assembly)).await?;
            let key = keys::report(attempt.job, ASSEMBLE_TASK);
            attempt.store.get_or_insert(&key, assembled).await?
        }
    };

    // This report comes last. A new driver that sees it runs `assemble`, which must then find its
    // own report, because the store has no artifacts.
    attempt.store_report(&report).await?;

    // A huge JPEG can still need parts, and the driver expects such stages from `assemble`.
    Ok(if assembled.parts.is_empty() {
        assembled.into_outcome(attempt.job)
    } else {
        Outcome::default()
    })
}

/// Writes the small outputs, and divides the large ones into parts.
pub async fn assemble(attempt: &Attempt<'_>) -> Result<Outcome, Failure> {
    if let Some(report) = attempt.find_report::<AssembleReport>(name_report(attempt)).await? {
        return Ok(report.into_outcome(attempt.job));
    }

    let report = match &attempt.plan.media_of {
        Some(earlier) => copy_with_subtitles(attempt, earlier).await?,
        None => write_outputs(attempt, lay_out(attempt).await?).await?,
    };

    // All parts must go to the same multipart uploads, so the first attempt's report counts.
    let key = keys::report(attempt.job, name_report(attempt));
    Ok(attempt.store.get_or_insert(&key, report).await?.into_outcome(attempt.job))
}

async fn lay_out(attempt: &Attempt<'_>) -> Result<Layout, Failure> {
    match &attempt.plan.input {
        _ if !attempt.is_joining() => lay_out_upload(attempt).await,
        PlannedInput::Export(export) => recording::lay_out_export(attempt, export).await,
        _ => recording::lay_out_recording(attempt).await,
    }
}

async fn copy_with_subtitles(
    attempt: &Attempt<'_>,
    earlier: &JobId,
) -> Result<AssembleReport, Failure> {
    let result = repackage::read_result(attempt, earlier).await?;
    let mut report = write_outputs(attempt, repackage::lay_out(attempt, &result).await?).await?;
    for output in &mut report.finished.outputs {
        let original = result.outputs.iter().find(|original| original.name == output.name);
        output.language = original.and_then(|original| original.language.clone());
    }
    Ok(report)
}

fn name_report(attempt: &Attempt<'_>) -> &'static str {
    if attempt.is_joining() { JOIN_REPORT } else { ASSEMBLE_TASK }
}

async fn lay_out_upload(attempt: &Attempt<'_>) -> Result<Layout, Failure> {
    let reports = match attempt.find_report::<Report>(UNCHUNKED_TASK).await? {
        Some(report) => vec![report],
        None => {
            let tasks: Tasks = attempt.store.require_json(&keys::tasks(attempt.job)).await?;
            attempt.read_reports(tasks.chunks.into_iter().map(|task| task.name)).await?
        }
    };

    // The unchunked task probes the file itself, and its source replaces that of the plan.
    let source = match reports.first().and_then(|report| report.source.as_ref()) {
        Some(source) => source,
        None => attempt.source()?,
    };
    let renditions = Renditions::new(&attempt.plan.spec.recipe, source)?;
    let commands = attempt.commands(source, &renditions);
    let paddings = padding::fill_gaps(attempt, &commands, &reports).await?;
    let subtitles = attempt.read_file_tracks().await?;
    let assembly = assemble::assemble(source, &renditions, &reports, &paddings, &subtitles)?;
    Ok(Layout::new(source, &renditions, assembly))
}

async fn write_outputs(attempt: &Attempt<'_>, layout: Layout) -> Result<AssembleReport, Failure> {
    let Layout { assembly, duration_s, has_audio, sequel } = layout;
    if !attempt.is_joining() {
        attempt.tools.limits.check_output(assembly.files.iter().map(File::bytes).sum())?;
    }

    let mut outputs = Vec::new();
    let mut parts = Vec::new();
    let scratch = encode_sheets(attempt, &assembly.sheets).await?;
    for (series, sheets) in assembly.sheets.iter().enumerate() {
        for number in 0..sheets.stills.sheets() {
            let jpeg = fs::read(scratch.path(&sheet_file(series, number)))?;
            let file = File::from_bytes(sheets.stills.sheet_name(&sheets.name, number), jpeg);
            outputs.push(write_or_split(attempt, &file, &mut parts).await?);
        }
    }
    for file in &assembly.files {
        outputs.push(write_or_split(attempt, file, &mut parts).await?);
    }
    outputs.sort_by(|left, right| left.name.cmp(&right.name));

    let frames = assembly.frames;
    let duration_s = (duration_s * 1e6).round() / 1e6;
    let finished = Finished {
        warnings: assembly.warnings,
        tracks: assembly.tracks,
        outputs,
        video: (frames > 0).then_some(VideoSummary { frames, duration_s }),
        audio: has_audio.then_some(AudioSummary { duration_s }),
    };
    let presentations = if assembly.speech.is_some() { assembly.presentations } else { Vec::new() };
    Ok(AssembleReport { finished, parts, speech: assembly.speech, presentations, sequel })
}

/// Turns raw frames into JPEGs in a new scratch directory: posters, and sheets of tiles.
async fn encode_sheets(attempt: &Attempt<'_>, all_sheets: &[Sheets]) -> Result<Scratch, Failure> {
    let tools = attempt.create_tools()?;
    for (series, sheets) in all_sheets.iter().enumerate() {
        let mut input = fs::File::create(tools.scratch.path(&stills_file(series)))?;
        let mut frames = attempt.read_artifacts(&sheets.artifacts);
        if sheets.stills.purpose == Purpose::Poster {
            let candidates: Vec<_> = frames.try_collect().await?;
            input.write_all(&candidates[choose_poster(&candidates)])?;
        } else {
            while let Some(frame) = frames.try_next().await? {
                input.write_all(&frame)?;
            }
        }
    }

    if !all_sheets.is_empty() {
        tools.run_ffmpeg(tile_sheets(all_sheets.iter().map(|sheets| &sheets.stills))).await?;
    }
    Ok(tools.scratch)
}

/// Writes a small file. For a large one it begins a multipart upload, and adds to `parts`.
async fn write_or_split(
    attempt: &Attempt<'_>,
    file: &File,
    parts: &mut Vec<Part>,
) -> Result<Output, Failure> {
    if file.bytes() <= attempt.transcoder.part_bytes {
        return write_small_output(attempt, file).await;
    }

    // The header becomes an artifact, so that parts consist of nothing but extents of artifacts.
    let header_name = format!("header-{}", file.name);
    attempt.store.write(&keys::artifact(attempt.job, &header_name), file.header.clone()).await?;

    let output = describe_without_hash(attempt, file);
    let upload_id = attempt.store.begin_multipart(&output.key, file.content_type()).await?;
    let (part_bytes, extents_by_part) =
        file.split_into_parts(&header_name, attempt.transcoder.part_bytes);
    for (index, extents) in (0..).zip(extents_by_part) {
        parts.push(Part { file: file.name.clone(), upload_id: upload_id.clone(), index, extents });
    }
    Ok(Output { part_bytes: Some(part_bytes), ..output })
}

/// An attempt can pause for any time, and must not then replace a manifest that has got captions.
/// So it replaces only a different file of an attempt that has not finished.
async fn write_small_output(attempt: &Attempt<'_>, file: &File) -> Result<Output, Failure> {
    let (output, body) = build_small_file(attempt, file).await?;
    if attempt.store.create(&output.key, body.clone(), file.content_type()).await? {
        return Ok(output);
    }

    let is_stored = attempt.store.get(&output.key).await?.is_some_and(|stored| stored == body);
    if !is_stored && attempt.find_report::<AssembleReport>(name_report(attempt)).await?.is_none() {
        // A job that is closed has no reports either.
        attempt.ensure_open().await?;
        attempt.store.put(&output.key, body, file.content_type()).await?;
    }
    Ok(output)
}

/// Returns the description and the content of a file, without storing it.
pub async fn build_small_file(
    attempt: &Attempt<'_>,
    file: &File,
) -> Result<(Output, Bytes), Failure> {
    let mut body = file.header.clone();
    body.extend(join_extents(attempt, &file.extents).await?);

    let output = Output { sha256: hash::digest(&body), ..describe_without_hash(attempt, file) };
    Ok((output, body.into()))
}

fn describe_without_hash(attempt: &Attempt<'_>, file: &File) -> Output {
    Output {
        name: file.name.clone(),
        key: attempt.output_key(&file.name),
        bytes: file.bytes(),
        sha256: String::new(),
        part_bytes: None,
        content_type: file.content_type().to_owned(),
        language: None,
    }
}

/// Concatenates extents. An artifact is read only once, even if many of them lie in it.
async fn join_extents(attempt: &Attempt<'_>, extents: &[Extent]) -> Result<Vec<u8>, Failure> {
    // The output of an earlier job can be far too large to be read entirely.
    let is_output = |extent: &Extent| extent.artifact.starts_with(keys::RESULTS);
    let of_artifacts = extents.iter().filter(|extent| !is_output(extent));
    let distinct: BTreeMap<_, _> = of_artifacts.map(|extent| (&extent.artifact, extent)).collect();
    let contents: Vec<_> = attempt.read_artifacts(distinct.values().copied()).try_collect().await?;
    let artifacts: BTreeMap<_, _> = distinct.into_keys().zip(contents).collect();

    let mut slices = Vec::new();
    for Extent { artifact, bytes, .. } in extents {
        slices.push(match artifacts.get(artifact) {
            Some(content) => content.slice(bytes.start as usize..bytes.end as usize),
            None => attempt.store.get_range(artifact, bytes.clone()).await?,
        });
    }
    Ok(slices.concat())
}

/// Writes one part of a large output, unless an earlier attempt has done so.
pub async fn write_part(attempt: &Attempt<'_>, part: &Part) -> Result<(), Failure> {
    if attempt.find_report::<PartReport>(attempt.name).await?.is_some() {
        return Ok(());
    }

    let body = join_extents(attempt, &part.extents).await?;
    let sha256 = hash::digest(&body);
    let key = attempt.output_key(&part.file);
    let etag = attempt.store.put_part(&key, &part.upload_id, part.index, body.into()).await?;
    attempt.store_report(&PartReport { etag, sha256 }).await
}

/// Completes the multipart uploads of all large outputs, and computes their hashes.
pub async fn complete(attempt: &Attempt<'_>) -> Result<Outcome, Failure> {
    let mut report: AssembleReport = attempt.read_report(name_report(attempt)).await?;
    let all_parts = std::mem::take(&mut report.parts);

    for output in &mut report.finished.outputs {
        let parts: Vec<&Part> = all_parts.iter().filter(|part| part.file == output.name).collect();
        let Some(Part { upload_id, .. }) = parts.first() else { continue };

        let task_names = parts.iter().map(|part| name_part_task(part));
        let part_reports: Vec<PartReport> = attempt.read_reports(task_names).await?;
        let etags = part_reports.iter().map(|part| part.etag.clone()).collect();
        attempt.store.complete_multipart(&output.key, upload_id, etags).await?;
        output.sha256 = hash::digest_parts(part_reports.into_iter().map(|part| part.sha256));
    }
    Ok(report.into_outcome(attempt.job))
}
