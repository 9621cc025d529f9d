//! The tasks that encode an upload: a chunk of its video, a chunk of its audio, or all of it.

use std::cell::Cell;
use std::convert::Infallible;

use serde::Deserialize;
use vp_jobs::keys;
use vp_jobs::tasks::Progress;
use vp_media::encode::command::Commands;
use vp_media::encode::files::INPUT;
use vp_media::encode::loudness::Gain;
use vp_media::encode::passes::Pass;
use vp_media::model::colours::RefusedMatrix;
use vp_media::model::fitting::{Fitting, Trial};
use vp_media::model::renditions::{Renditions, enlarge};
use vp_media::model::source::Source;
use vp_media::model::task::{AudioChunk, LOUDNESS_PASSES, VideoChunk};
use vp_media::model::time::to_f64;
use vp_media::package::collect::{Artifact, Collected};
use vp_media::package::corrections::{MAX_CORRECTIONS, lower_caps, save_closed_captions};
use vp_media::package::coverage::Scope;
use vp_media::package::hls;
use vp_media::package::report::{BoundaryFrames, Report};
use vp_media::plan::chunks::SHORT_SOURCE_S;
use vp_media::probe::list_frame_times;

use super::alpha;
use super::attempt::Attempt;
use super::coverage;
use super::function;
use super::joining;
use super::loudness::{self, Normalization};
use crate::failure::Failure;
use crate::probe::{self, Scan};
use crate::tools::{Exit, Position};

pub async fn encode_video_chunk(attempt: &Attempt<'_>, chunk: &VideoChunk) -> Result<(), Failure> {
    let source = attempt.source()?;
    let renditions = attempt.renditions()?;
    let commands = attempt.commands(source, &renditions);
    let Some(track) = &source.video_track else {
        return Err(Failure::bad_video("The file has no video track."));
    };
    attempt.fetch_watermark().await?;
    attempt.fetch_chunk(&chunk.input).await?;
    alpha::check_chunk(attempt, &commands, track, chunk).await?;

    let list_passes = |commands: &Commands<'_>| commands.list_chunk_passes(track, chunk);
    let run = async |passes| run_passes(attempt, passes, &PassProgress::default()).await;
    let exit = run(list_passes(&commands)).await?;
    exit.check()?;
    // All chunks must have one resolution, so only the unchunked task can choose a higher one.
    if find_larger_source(attempt, source, &exit).is_some() {
        return Err(Failure::bad_video("The picture grows midway."));
    }
    // A decoder conceals an error, whereas a copy would pass it on to the players.
    if renditions.copies_video() && (!exit.errors().is_empty() || exit.has_closed_captions) {
        return Err(Failure::bad_video("The video has damage or captions that rule out a copy."));
    }

    let collect = || attempt.collector(&commands).collect_video_chunk(track, chunk);
    let (report, artifacts) = correct(&commands, &exit, list_passes, run, collect).await?;
    let report =
        coverage::check(attempt, &commands, Scope::Video(chunk), INPUT, &exit, report).await?;
    let boundaries = report.boundaries.clone();
    if report.has_closed_captions
        && let Some(master) = hls::write_preview_master(source, &renditions, true)
    {
        attempt.store.write(&keys::artifact(attempt.job, hls::PREVIEW), master).await?;
    }
    attempt.store_video_results(&renditions, report, artifacts).await?;

    // The report is stored first, so that the later one of two neighbours always sees the other.
    check_boundaries(attempt, chunk, boundaries).await
}

/// Checks that a chunk and its finished neighbours have decoded the same frames where they meet.
async fn check_boundaries(
    attempt: &Attempt<'_>,
    chunk: &VideoChunk,
    own: Option<BoundaryFrames>,
) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct PartialReport {
        boundaries: Option<BoundaryFrames>,
    }

    let read = async |number: Option<u32>| -> Result<_, Failure> {
        let Some(number) = number else { return Ok(None) };
        let report = attempt.find_report::<PartialReport>(&VideoChunk::task_name(number)).await?;
        Ok(report.and_then(|report| report.boundaries))
    };
    let previous_number = chunk.number.checked_sub(1);
    let next_number = (!chunk.is_last).then_some(chunk.number + 1);
    let (previous, next) = tokio::try_join!(read(previous_number), read(next_number))?;

    let boundaries: Vec<_> = [previous, own, next].into_iter().flatten().collect();
    for pair in boundaries.windows(2) {
        pair[0].check(&pair[1])?;
    }
    Ok(())
}

pub async fn encode_audio_chunk(attempt: &Attempt<'_>, chunk: &AudioChunk) -> Result<(), Failure> {
    let renditions = attempt.renditions()?;
    let commands = attempt.commands(attempt.source()?, &renditions);
    let gains = loudness::read_gains(attempt, &renditions, LOUDNESS_PASSES).await?;
    attempt.fetch_chunk(&chunk.input).await?;

    let arguments = |gains: &[Gain]| commands.encode_audio_chunk(chunk, gains);
    let (Normalization { loudness, .. }, exit) = if renditions.copies_audio() {
        let exit = attempt.tools.run_ffmpeg(arguments(&[])).await?;
        if exit.decoding.has_skipped_packets() {
            return Err(Failure::bad_video("The audio has damage that rules out a copy."));
        }
        (Normalization::default(), exit)
    } else {
        loudness::encode_within_peak(attempt, &commands, Some(chunk), gains, arguments).await?
    };

    let (report, artifacts) = attempt.collector(&commands).collect_audio_chunk(chunk)?;
    let report =
        coverage::check(attempt, &commands, Scope::Audio(chunk), INPUT, &exit, report).await?;
    attempt.store_results(&Report { loudness, ..report }, &artifacts).await
}

/// Encodes the entire file with one ffmpeg. This is the last resort for a difficult file, so it
/// starts over with fewer tracks if ffmpeg fails, or with a higher resolution if the frames grow.
pub async fn encode_unchunked(attempt: &Attempt<'_>) -> Result<(Report, Vec<Artifact>), Failure> {
    let mut file = attempt.fetch_upload().await?;
    attempt.fetch_watermark().await?;
    let mut unverified = find_short_source(attempt);
    let mut source = match &unverified {
        Some(source) => source.clone(),
        None => probe_and_trim(attempt, &mut file).await?,
    };

    let mut suspended_matrix = None;
    loop {
        let renditions = Renditions::new(&attempt.plan.spec.recipe, &source)?;
        attempt.tools.limits.check(&source, &renditions)?;
        let commands = attempt.commands(&source, &renditions);
        if let Some(arguments) = commands.extract_amr(&file) {
            attempt.tools.run_ffmpeg(arguments).await?;
        }

        let normalization = match loudness::measure_unchunked(attempt, &commands, &file).await {
            Ok(normalization) => normalization,
            Err(Failure::Bad(_)) if attempt.try_degrade() && source.drop_extra_tracks() => continue,
            Err(failure) => return Err(failure),
        };

        let input = file.clone();
        let list_passes =
            |commands: &Commands<'_>| commands.list_unchunked_passes(&input, &normalization.gains);
        let run = async |passes| run_with_progress(attempt, &source, passes).await;
        let exit = run(list_passes(&commands)).await?;
        if let Some(planned) = unverified.take()
            && !is_as_planned(&commands, &exit)
            && let probed = probe_and_trim(attempt, &mut file).await?
            && probed != planned
        {
            source = probed;
            continue;
        }
        match exit.check() {
            Ok(()) => {}
            Err(_) if toggle_prores_filter(&mut source, &mut suspended_matrix) => continue,
            Err(_) if attempt.try_degrade() && source.drop_extra_tracks() => continue,
            Err(reason) => return Err(reason.into()),
        }
        if let Some(larger) = find_larger_source(attempt, &source, &exit) {
            source = larger;
            continue;
        }

        let collect = || attempt.collector(&commands).collect_unchunked();
        let (report, artifacts) = correct(&commands, &exit, list_passes, run, collect).await?;
        let report =
            coverage::check(attempt, &commands, Scope::Unchunked, &file, &exit, report).await?;
        return Ok((Report { loudness: normalization.loudness, ..report }, artifacts));
    }
}

/// Untagged ProRes passes a bitstream filter in case its matrix is reserved, but a damaged frame
/// makes that filter fail. So this moves the tag to `suspended`, and returns true for another try.
/// If that has failed too, the filter was not at fault, and the next call restores the tag.
fn toggle_prores_filter(source: &mut Source, suspended: &mut Option<RefusedMatrix>) -> bool {
    let Some(track) = &mut source.video_track else { return false };
    if suspended.is_some() {
        track.refused_matrix = suspended.take();
        return false;
    }
    *suspended = track
        .refused_matrix
        .take_if(|matrix| matches!(matrix, RefusedMatrix::Reserved { codec } if codec == "prores"));
    suspended.is_some()
}

/// Returns the plan's source if the video is short. Probing it again would add a tenth to its cost,
/// whereas little is lost if it must be encoded twice.
fn find_short_source(attempt: &Attempt<'_>) -> Option<Source> {
    let mut source = attempt.plan.spec.source.clone()?;
    let has_alpha = source.video_track.as_ref().is_some_and(|track| track.alpha.is_some());
    source.fitting = fit_without_copies(attempt);
    let is_short = source.duration_s <= SHORT_SOURCE_S && !source.has_sections;
    (is_short && source.trim.is_none() && !has_alpha).then_some(source)
}

/// Returns whether ffmpeg has found the frames that the index lists, and nothing to complain about.
fn is_as_planned(commands: &Commands<'_>, exit: &Exit) -> bool {
    let track =
        commands.source.video_track.as_ref().filter(|_| commands.renditions.decodes_video());
    exit.errors().is_empty() && track.is_none_or(|track| track.timing.frames == exit.frames)
}

fn fit_without_copies(attempt: &Attempt<'_>) -> Option<Fitting> {
    let mut fitting = match &attempt.plan.spec.source {
        Some(planned) => planned.fitting.clone()?,
        None => Fitting::new("it has no usable index", Trial::default()),
    };
    fitting.veto.get_or_insert_with(|| "its chunks have failed".to_owned());
    Some(fitting)
}

/// Probes the file again, because the plan may have no source, or one from a wrong index. If it
/// consists of several recordings, they are joined, and `file` becomes the name of the result.
async fn probe_and_trim(attempt: &Attempt<'_>, file: &mut String) -> Result<Source, Failure> {
    let mut scan = probe::scan(&attempt.tools, file).await?;
    if scan.source.has_sections {
        scan = Box::pin(joining::join_sections(&attempt.tools, file)).await?;
        joining::JOINED.clone_into(file);
    }

    let Scan { mut source, header, packets } = scan;
    let edits = &attempt.plan.spec.recipe.edits;
    if edits.has_trim() {
        source.apply_trim(edits, &list_frame_times(&header, &packets, &source))?;
    }
    source.fitting = fit_without_copies(attempt);
    alpha::ignore_if_unused(attempt, &mut source, file).await?;
    Ok(source)
}

/// Returns a corrected source if ffmpeg has met frames that deserve larger renditions.
fn find_larger_source(attempt: &Attempt<'_>, source: &Source, exit: &Exit) -> Option<Source> {
    enlarge(&attempt.plan.spec.recipe, source, exit.largest_frame?)
}

/// Collects what the ffmpeg with this exit has written. Its pass runs again with all frames if they
/// carry closed captions, and with a lower cap while a rendition exceeds its bitrate limit.
async fn correct(
    planned: &Commands<'_>,
    exit: &Exit,
    list_passes: impl Fn(&Commands<'_>) -> Vec<Pass>,
    run: impl AsyncFn(Vec<Pass>) -> Result<Exit, Failure>,
    collect: impl Fn() -> Collected,
) -> Result<(Report, Vec<Artifact>), Failure> {
    let mut used = planned.renditions.clone();
    let mut corrections = 0;
    loop {
        let (report, artifacts) = collect()?;
        let report = Report { has_closed_captions: exit.has_closed_captions, ..report };

        let corrected = save_closed_captions(&used, &report, exit.frames)
            .or_else(|| lower_caps(planned.source, planned.renditions, &used, &report));
        match corrected {
            Some(corrected) if corrections < MAX_CORRECTIONS => used = corrected,
            _ => return Ok((report, artifacts)),
        }
        corrections += 1;

        let mut passes = list_passes(&Commands { renditions: &used, ..*planned });
        passes.retain(Pass::encodes);
        run(passes).await?.check()?;
    }
}

#[derive(Default)]
struct PassProgress {
    finished_passes: Cell<u32>,
    /// How far the current pass is.
    position: Cell<Position>,
}

/// Runs passes until an ffmpeg fails. The caller must check the exit, which is that of the last.
async fn run_passes(
    attempt: &Attempt<'_>,
    passes: Vec<Pass>,
    progress: &PassProgress,
) -> Result<Exit, Failure> {
    let PassProgress { finished_passes, position } = progress;
    let mut exit = Exit::default();
    for Pass { ffmpeg, function } in passes {
        exit = match &function {
            Some(step) => Box::pin(function::run_pass(attempt, &ffmpeg, step, position)).await?.0,
            None => attempt.tools.run_ffmpeg_unchecked(ffmpeg, position).await?,
        };
        if exit.check().is_err() {
            break;
        }
        finished_passes.update(|count| count + 1);
        position.take();
    }
    Ok(exit)
}

/// Works like [`run_passes`], and keeps the job's progress record up to date.
async fn run_with_progress(
    attempt: &Attempt<'_>,
    source: &Source,
    passes: Vec<Pass>,
) -> Result<Exit, Failure> {
    let progress = PassProgress::default();
    let pass_count = passes.len();
    tokio::select! {
        exit = run_passes(attempt, passes, &progress) => exit,
        never = report_progress(attempt, source, &progress, pass_count) => match never {},
    }
}

async fn report_progress(
    attempt: &Attempt<'_>,
    source: &Source,
    progress: &PassProgress,
    pass_count: usize,
) -> Infallible {
    loop {
        tokio::time::sleep(attempt.transcoder.progress_interval).await;
        let share_of_pass = estimate_progress(source, progress.position.get()).min(1.0);
        let passes_done = f64::from(progress.finished_passes.get()) + share_of_pass;
        let record = Progress { progress: passes_done / pass_count as f64 };
        // A failed write is ignored, because the next one may succeed.
        let _ = attempt.store.write_json(&keys::progress(attempt.job), &record).await;
    }
}

fn estimate_progress(source: &Source, position: Position) -> f64 {
    match &source.video_track {
        Some(track) if position.frames > 0 => {
            // ffmpeg also counts the frames before the start of a trim.
            let skipped_frames = source.skipped_s() * to_f64(track.timing.rate);
            position.frames as f64 / (skipped_frames + track.timing.frames as f64)
        }
        _ => position.seconds / source.duration_s,
    }
}
