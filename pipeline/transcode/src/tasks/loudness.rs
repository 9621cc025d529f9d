//! Loudness normalization by EBU R 128. Each pass measures the audio with some trial gains, and
//! refines the gains of the pass before it. The audio is encoded with those of the last pass.

use std::cell::Cell;

use vp_jobs::keys;
use vp_jobs::tasks::Tasks;
use vp_media::encode::command::{Commands, measure_encoded};
use vp_media::encode::loudness::{Blocks, Gain};
use vp_media::model::renditions::Renditions;
use vp_media::model::task::{AudioChunk, LOUDNESS_PASSES, Work};

use super::attempt::Attempt;
use crate::failure::Failure;
use crate::task_list::name_gain_task;
use crate::tools::Exit;

/// The loudness of each audio track with each trial gain, indexed in this order.
type Measurement = Vec<Vec<Blocks>>;

/// How the audio was normalized. Both lists are empty if the job sets no loudness.
#[derive(Default)]
pub struct Normalization {
    /// The gain of each audio track.
    pub gains: Vec<Gain>,
    /// The loudness that each audio rendition has after encoding.
    pub loudness: Vec<Blocks>,
}

/// Measures one chunk in one pass.
pub async fn measure_chunk(
    attempt: &Attempt<'_>,
    chunk: &AudioChunk,
    pass: usize,
) -> Result<(), Failure> {
    let renditions = attempt.renditions()?;
    let commands = attempt.commands(attempt.source()?, &renditions);
    let gains = read_gains(attempt, &renditions, pass).await?;

    attempt.fetch_chunk(&chunk.input).await?;
    attempt.tools.run_ffmpeg(commands.measure_chunk(chunk, &gains)).await?;

    let measurement = attempt.collector(&commands).read_loudness(Some(chunk), &gains)?;
    attempt.store_report(&measurement).await
}

/// Adds up the measurements of all chunks in a pass, and reports the gains that follow from them.
pub async fn finish_pass(attempt: &Attempt<'_>, pass: usize) -> Result<(), Failure> {
    let renditions = attempt.renditions()?;
    let tasks: Tasks = attempt.store.require_json(&keys::tasks(attempt.job)).await?;
    let task_names = tasks
        .measurements
        .into_iter()
        .flatten()
        .filter(|task| matches!(task.work, Work::Measure { pass: number, .. } if number == pass))
        .map(|task| task.name);
    let mut measurements: Vec<Measurement> = attempt.read_reports(task_names).await?;

    let mut total = measurements.pop().unwrap_or_default();
    for measurement in &measurements {
        for (sum, blocks) in total.iter_mut().flatten().zip(measurement.iter().flatten()) {
            sum.add(blocks);
        }
    }

    let gains = read_gains(attempt, &renditions, pass).await?;
    attempt.store_report(&refine_gains(&renditions, &gains, &total)).await
}

/// Reads the gain of each audio track after this many passes. There are none before the first.
pub async fn read_gains(
    attempt: &Attempt<'_>,
    renditions: &Renditions,
    finished_passes: usize,
) -> Result<Vec<Gain>, Failure> {
    if finished_passes == 0 || renditions.loudness_lufs.is_none() {
        return Ok(Vec::new());
    }
    attempt.read_report(&name_gain_task(finished_passes - 1)).await
}

/// Makes all passes over an entire file in the scratch directory.
pub async fn measure_unchunked(
    attempt: &Attempt<'_>,
    commands: &Commands<'_>,
    file: &str,
) -> Result<Normalization, Failure> {
    if commands.renditions.loudness_lufs.is_none() {
        return Ok(Normalization::default());
    }

    let mut gains = Vec::new();
    for _ in 0..LOUDNESS_PASSES {
        attempt.tools.run_ffmpeg(commands.measure_unchunked(file, &gains)).await?;
        let measurement = attempt.collector(commands).read_loudness(None, &gains)?;
        gains = refine_gains(commands.renditions, &gains, &measurement);
    }

    let arguments = |gains: &[Gain]| commands.encode_unchunked_audio(file, gains);
    Ok(encode_within_peak(attempt, commands, None, gains, arguments).await?.0)
}

/// Encodes audio, and repeats that with lower limiter ceilings while a true peak is too high.
/// Without gains it encodes once, and measures nothing. The exit is that of the last encode.
pub async fn encode_within_peak(
    attempt: &Attempt<'_>,
    commands: &Commands<'_>,
    chunk: Option<&AudioChunk>,
    mut gains: Vec<Gain>,
    build_arguments: impl Fn(&[Gain]) -> Vec<String>,
) -> Result<(Normalization, Exit), Failure> {
    loop {
        let exit = attempt.tools.run_ffmpeg(build_arguments(&gains)).await?;

        let mut loudness = Vec::new();
        let mut must_repeat = false;
        for (number, rendition) in commands.renditions.audios.iter().enumerate() {
            let Some(gain) = gains.get_mut(rendition.track_index) else { break };
            let track = &commands.source.audio_tracks[rendition.track_index];

            // ffmpeg fails if the track is empty in this chunk. Then it has no blocks and no peak.
            let arguments = measure_encoded(track, number);
            attempt.tools.run_ffmpeg_unchecked(arguments, &Cell::default()).await?;

            let (blocks, peak_db) = attempt.collector(commands).read_meters(chunk, number)?;
            loudness.push(blocks);
            must_repeat |= gain.lower_ceiling(peak_db);
        }

        if !must_repeat {
            return Ok((Normalization { gains, loudness }, exit));
        }
    }
}

fn refine_gains(renditions: &Renditions, gains: &[Gain], measurement: &Measurement) -> Vec<Gain> {
    let Some(target_lufs) = renditions.loudness_lufs else { return Vec::new() };
    let tracks = measurement.iter().enumerate();
    tracks.map(|(index, trials)| Gain::find(gains.get(index), trials, target_lufs)).collect()
}
