//! Lists what the outputs of a job lack, what vp had to guess, and what has become of each track.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use crate::encode::loudness::Blocks;
use crate::model::cue::Cue;
use crate::model::flaw::{Flaw, FlawKind, merge_flaws};
use crate::model::losses::Losses;
use crate::model::renditions::Renditions;
use crate::model::source::{Source, Stream};
use crate::model::time::{describe_spans, format_position};
use crate::model::tracks::{SourceTrack, TrackUse};
use crate::model::warning::{Warning, WarningCode};
use crate::package::report::Report;
use crate::package::text::{MAX_ACTIVE_CUES, MAX_CHARACTERS};

/// A recording of a stream begins and ends anywhere, so this much at its ends may be incomplete.
const RAGGED_END_S: f64 = 1.0;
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
    warnings.extend(explain_flaws(source, renditions, reports));
    if reports.iter().any(|report| report.has_closed_captions) {
        warnings.extend(check_closed_captions(source, renditions));
    }

    for message in check_loudness(renditions, reports) {
        warnings.push(Warning::new(WarningCode::LoudnessMissed, message));
    }
    warnings
}

/// Returns a warning for each way in which a track that the outputs use is incomplete.
fn explain_flaws(source: &Source, renditions: &Renditions, reports: &[Report]) -> Vec<Warning> {
    let used_indexes = list_used_streams(source, renditions);
    let end_s = source.end_s();
    let is_cut_off = source.warnings.iter().any(|warning| warning.code == WarningCode::Truncated);
    let is_ragged_end = |Flaw { span_s, .. }: &Flaw| {
        let is_stream = source.first_stream.is_some();
        let is_at_start = span_s.end + source.skipped_s() <= RAGGED_END_S;
        let reaches_end = source.trim.is_none_or(|trim| trim.duration_s.is_none());
        let is_at_end = reaches_end && span_s.start >= end_s - RAGGED_END_S;
        (is_stream && is_at_start) || ((is_stream || is_cut_off) && is_at_end)
    };

    let probed = source.flaws.iter().map(|flaw| flaw.shift(-source.skipped_s()));
    let flaws = probed
        .chain(reports.iter().flat_map(|report| report.flaws.iter().cloned()))
        .filter(|flaw| used_indexes.contains(&flaw.stream))
        .filter_map(|flaw| flaw.clip(&(0.0..end_s)));
    let mut flaws = merge_flaws(flaws.collect());
    flaws.retain(|flaw| !is_ragged_end(flaw));

    // Errors at the edges of a loss, and the loss itself as the result shows it, say nothing new.
    let losses: Vec<_> =
        flaws.iter().filter(|flaw| flaw.kind == FlawKind::Missing).cloned().collect();
    flaws.retain(|Flaw { stream, kind, span_s }| {
        let covers = |loss: &Flaw| {
            loss.stream == *stream
                && loss.span_s.start - RAGGED_END_S <= span_s.start
                && span_s.end <= loss.span_s.end + RAGGED_END_S
        };
        matches!(kind, FlawKind::Missing | FlawKind::Skipped) || !losses.iter().any(covers)
    });

    let groups =
        flaws.chunk_by(|left, right| (left.stream, left.kind) == (right.stream, right.kind));
    groups.filter_map(|group| explain_group(source, group)).collect()
}

/// Explains flaws that have one stream and one kind.
fn explain_group(source: &Source, flaws: &[Flaw]) -> Option<Warning> {
    let Flaw { stream, kind, .. } = flaws.first()?;
    let track = name_track(source, *stream);
    let times = describe_spans(&Vec::from_iter(flaws.iter().map(|flaw| flaw.span_s.clone())));

    let message = match kind {
        FlawKind::Missing => format!("The file is damaged, so the result lacks {track} {times}."),
        FlawKind::Skipped => {
            format!("The file is damaged, so the result skips more than 10 s {times}.")
        }
        FlawKind::Distorted => format!(
            "The file is damaged, so the {track} has errors {times}. They can show until the next \
             keyframe."
        ),
        FlawKind::Dropped => format!("The result lacks {track} {times}, although the file has it."),
        FlawKind::Overlapping => {
            let message = format!(
                "The timestamps go back, so the file has {track} twice {times}, and the result \
                 has only the first."
            );
            return Some(Warning::new(WarningCode::DamagedTimestamps, message));
        }
        FlawKind::Suspected => return None,
    };
    Some(Warning::new(WarningCode::Incomplete, message))
}

/// Names a track by its number in the list of all tracks, unless it is the only one of its type.
fn name_track(source: &Source, index: usize) -> String {
    let is_video = source.video_track.as_ref().is_some_and(|track| track.stream.index == index);
    let is_audio = source.media_streams().any(|stream| stream.index == index);
    match (is_audio, source.audio_tracks.len(), source.subtitles.len()) {
        _ if is_video => "video".to_owned(),
        (true, 1, _) => "audio".to_owned(),
        (true, ..) => format!("audio of track {index}"),
        (false, _, 1) => "subtitles".to_owned(),
        (false, ..) => format!("subtitles of track {index}"),
    }
}

/// Warns of what the limits of [`crate::package::text`] cut off. `cues` must be sorted.
pub(super) fn check_cue_limits(cues: &[Cue], has_mp4: bool) -> Vec<Warning> {
    // The text was cut at the boundary of a character, which has up to four bytes.
    let too_long = cues.iter().find(|cue| cue.text.len() + 4 > MAX_CHARACTERS);

    let mut ends_ms = BinaryHeap::new();
    let too_many = cues.iter().find(|cue| {
        while ends_ms.peek().is_some_and(|Reverse(end_ms)| *end_ms <= cue.start_ms) {
            ends_ms.pop();
        }
        ends_ms.push(Reverse(cue.end_ms));
        ends_ms.len() > MAX_ACTIVE_CUES
    });
    let too_many = too_many.filter(|_| has_mp4);

    let limits = [
        (too_long, format!("Subtitles are cut off after {MAX_CHARACTERS} bytes")),
        (too_many, format!("An MP4 shows only {MAX_ACTIVE_CUES} subtitles at once")),
    ];
    let warn = |(cue, limit): (Option<&Cue>, String)| {
        let time = format_position(cue?.start_ms as f64 / 1000.0);
        let message = format!("{limit}. The first to exceed that is at {time}.");
        Some(Warning::new(WarningCode::LimitReached, message))
    };
    limits.into_iter().filter_map(warn).collect()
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
