//! Lists what the outputs of a job lack, what vp had to guess, and what has become of each track.

use std::collections::BTreeSet;

use crate::encode::loudness::Blocks;
use crate::model::losses::Losses;
use crate::model::renditions::Renditions;
use crate::model::source::{Source, Stream};
use crate::model::tracks::{SourceTrack, TrackUse};
use crate::model::warning::{Warning, WarningCode};
use crate::package::report::Report;

const CAPTIONS_LEFT_OUT: &str = "The closed captions (CEA-608) are left out. Only H.264 without a \
    transform keeps them, and only at its full frame rate.";

/// Lists the warnings that are known before anything is encoded.
pub fn list_source_warnings(source: &Source, renditions: &Renditions) -> Vec<Warning> {
    let mut warnings = source.warnings.clone();
    warnings.retain(|warning| is_relevant(warning.code, renditions));

    if source.audio_tracks.iter().any(|track| track.has_overlapping_packets) {
        let message = "An audio track has damaged timestamps, so most of it is left out.";
        warnings.push(Warning::new(WarningCode::DamagedTimestamps, message));
    }
    if renditions.lacks_captions {
        let message = "The video has no audio, so there are no captions.";
        warnings.push(Warning::new(WarningCode::NoCaptions, message));
    }
    warnings
}

/// Lists all warnings, given the reports of all tasks.
pub fn list_warnings(source: &Source, renditions: &Renditions, reports: &[Report]) -> Vec<Warning> {
    let mut warnings = list_source_warnings(source, renditions);
    if reports.iter().any(|report| report.has_closed_captions) {
        warnings.extend(check_closed_captions(source, renditions));
    }

    for message in check_loudness(renditions, reports) {
        warnings.push(Warning::new(WarningCode::LoudnessMissed, message));
    }
    warnings
}

/// Lists what the tasks of a broadcast have lost. Each report of `rows` stands for one segment.
pub fn list_live_warnings(video: &[&Report], rows: &[&Report]) -> Vec<Warning> {
    let mut losses = Losses::default();
    for report in video {
        losses.merge(&report.losses);
    }

    let mut warnings = losses.explain();
    if video.iter().any(|report| report.has_lost_closed_captions) {
        warnings.push(Warning::new(WarningCode::ClosedCaptionsLost, CAPTIONS_LEFT_OUT));
    }
    warnings.extend(sum_up_function_failures(video, "Frames are black"));
    warnings.extend(sum_up_function_failures(rows, "The rows have a vp_gap"));
    warnings
}

fn sum_up_function_failures(reports: &[&Report], consequence: &str) -> Option<Warning> {
    let reasons: Vec<_> = reports.iter().flat_map(|report| &report.function_failure).collect();
    let first_reason = reasons.first()?;
    let failed = reasons.len();
    let total = reports.len();
    let message = format!("{first_reason} {consequence} in {failed} of {total} segments.");
    Some(Warning::new(WarningCode::FunctionFailed, message))
}

/// Returns whether a finding about the source makes a difference to the outputs.
fn is_relevant(code: WarningCode, renditions: &Renditions) -> bool {
    match code {
        WarningCode::VideoLeftOut | WarningCode::DolbyVision | WarningCode::AlphaIgnored => {
            renditions.decodes_video()
        }
        WarningCode::ChannelsGuessed => !renditions.audios.is_empty(),
        WarningCode::SubtitlesLeftOut => renditions.has_subtitles(),
        _ => true,
    }
}

/// Warns if a video rendition lacks the closed captions of the source.
fn check_closed_captions(source: &Source, renditions: &Renditions) -> Option<Warning> {
    let are_kept = renditions.videos.iter().all(|video| renditions.keeps_closed_captions(video));
    let starts_late = source.trim.is_some_and(|trim| trim.start_s > 0.0);

    let message = if !are_kept {
        CAPTIONS_LEFT_OUT
    } else if starts_late && !renditions.videos.is_empty() {
        // A caption travels in the frames before it appears.
        "The closed caption (CEA-608) that is on screen at the start of the trim may be missing."
    } else {
        return None;
    };
    Some(Warning::new(WarningCode::ClosedCaptionsLost, message))
}

/// Returns warnings about the audio renditions that miss the job's target loudness.
fn check_loudness(renditions: &Renditions, reports: &[Report]) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    let Some(target_lufs) = renditions.loudness_lufs else { return warnings };

    for index in 0..renditions.audios.len() {
        let mut total = Blocks::default();
        for blocks in reports.iter().filter_map(|report| report.loudness.get(index)) {
            total.add(blocks);
        }
        warnings.extend(total.explain_miss(target_lufs).map(str::to_owned));
    }
    warnings
}

/// Lists the tracks of the source. Unlike [`Source::tracks`], this knows the trim and the recipe.
pub fn list_tracks(source: &Source, renditions: &Renditions) -> Vec<SourceTrack> {
    let used_indexes = list_used_streams(source, renditions);

    let mut tracks = source.tracks.clone();
    for track in &mut tracks {
        let notes = renditions.decisions.notes.iter().filter(|(index, _)| *index == track.index);
        track.decisions = notes.map(|(_, sentence)| sentence.clone()).collect();
        if track.usage == TrackUse::LeftOut || used_indexes.contains(&track.index) {
            continue;
        }
        let is_available = source.streams().any(|stream| stream.index == track.index);
        let explanation =
            if is_available { "the recipe does not use it" } else { "it is outside the trim" };
        track.leave_out(explanation);
    }
    tracks
}

fn list_used_streams(source: &Source, renditions: &Renditions) -> Vec<usize> {
    let mut streams: Vec<&Stream> = Vec::new();
    if renditions.decodes_video() {
        streams.extend(source.video_track.as_ref().map(|track| &track.stream));
    }
    for (_, track) in renditions.audio_tracks(source) {
        streams.extend(track.streams());
    }
    if renditions.has_subtitles() {
        streams.extend(source.subtitles.iter().map(|track| &track.stream));
    }
    streams.iter().map(|stream| stream.index).collect()
}
