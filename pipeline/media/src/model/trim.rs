//! Trims a source by moving its timeline, so that 0 becomes the first moment that is kept. Later
//! stages simply see a shorter source, and only ffmpeg's filters know about the rest.

use std::ops::Range;

use crate::error::{BadVideo, bad};
use crate::model::edits::Edits;
use crate::model::source::{Chapter, Source, Timing, Trim};
use crate::model::time::{ROUNDING_S, to_f64};

/// Checks the start of a trim against the duration of the video.
///
/// # Errors
/// Fails if the video has ended by `start_s`.
pub fn check_start(start_s: f64, duration_s: f64) -> Result<(), BadVideo> {
    if start_s < duration_s - ROUNDING_S {
        return Ok(());
    }
    bad(format!("The start is at {start_s} s, but the video lasts only {duration_s:.2} s."))
}

/// Checks the time of the poster against the duration of the video.
///
/// # Errors
/// Fails if the video has ended before `poster_s`.
pub fn check_poster(poster_s: f64, duration_s: f64) -> Result<(), BadVideo> {
    if poster_s <= duration_s + ROUNDING_S {
        return Ok(());
    }
    bad(format!("The poster is at {poster_s} s, but the video lasts only {duration_s:.2} s."))
}

impl Source {
    /// Keeps only the part between the start and the end in `edits`.
    ///
    /// With a variable frame rate, the sorted `frame_times_s` tell which frame is on screen at the
    /// start. If the list is empty, the output begins with the frame after that one.
    ///
    /// # Errors
    /// Fails if nothing would be left.
    pub fn apply_trim(&mut self, edits: &Edits, frame_times_s: &[f64]) -> Result<(), BadVideo> {
        let source_end_s = self.end_s();
        let end_s = edits.end_s.unwrap_or(source_end_s).min(source_end_s);
        let mut kept = edits.start_s.unwrap_or(0.0)..end_s;
        if kept == (0.0..source_end_s) {
            return Ok(());
        }
        check_start(kept.start, source_end_s)?;

        if let Some(track) = &mut self.video_track
            && track.timing.end_s() <= kept.start + ROUNDING_S
            && track.timing.has_timestamps
        {
            hold_last_frame(&mut track.timing, kept.end);
        }

        // The video goes first, because it can move `kept` to frame boundaries.
        self.video_track
            .take_if(|track| !overlaps(track.timing.start_s..track.timing.end_s(), &kept));
        let first_frame_s = match &mut self.video_track {
            Some(track) => trim_video(&mut track.timing, &mut kept, frame_times_s),
            None => 0.0,
        };

        self.audio_tracks.retain(|track| overlaps(track.start_s..track.end_s, &kept));
        for track in &mut self.audio_tracks {
            track.start_s -= kept.start;
            track.end_s = track.end_s.min(kept.end) - kept.start;
        }
        if self.video_track.is_none() && self.audio_tracks.is_empty() {
            return bad("The file has neither pictures nor audio between the start and the end.");
        }

        trim_chapters(&mut self.chapters, kept.start);
        self.duration_s = kept.end - kept.start;
        let cuts_end = kept.end < source_end_s - ROUNDING_S;
        let duration_s = cuts_end.then_some(self.duration_s);
        self.trim = Some(Trim { start_s: kept.start, duration_s, first_frame_s });
        Ok(())
    }
}

fn overlaps(track: Range<f64>, kept: &Range<f64>) -> bool {
    track.start.max(kept.start) + ROUNDING_S < track.end.min(kept.end)
}

/// Makes the last frame last until `end_s`, because a player shows it while the audio goes on.
fn hold_last_frame(timing: &mut Timing, end_s: f64) {
    let held_s = end_s - timing.end_s();
    timing.duration_s += held_s;
    timing.last_frame_s += held_s;
    timing.longest_frame_s = timing.longest_frame_s.max(timing.last_frame_s);
    timing.is_constant = false;
}

/// Drops the chapters that have ended by `start_s`, and moves the others to the new timeline.
fn trim_chapters(chapters: &mut Vec<Chapter>, start_s: f64) {
    let current = chapters.iter().rposition(|chapter| chapter.start_s <= start_s);
    chapters.drain(..current.unwrap_or(0));
    for chapter in chapters {
        chapter.start_s = (chapter.start_s - start_s).max(0.0);
    }
}

/// Moves the video to the new timeline, and returns [`Trim::first_frame_s`].
///
/// At a constant frame rate, `kept` is widened to frame boundaries. Otherwise it stays as it is,
/// and the first and the last frame become shorter.
fn trim_video(timing: &mut Timing, kept: &mut Range<f64>, frame_times_s: &[f64]) -> f64 {
    let first_frame_s = find_first_frame_s(timing, kept.start, frame_times_s);
    let end_s = kept.end - ROUNDING_S;

    timing.is_constant &= timing.frames > 1 && !timing.has_long_frames();
    if timing.is_constant {
        kept.start = first_frame_s;
        if end_s < timing.end_s() {
            kept.end = snap_to_frame(timing, end_s, f64::ceil);
        }
    }

    let kept_video = timing.start_s.max(kept.start)..timing.end_s().min(kept.end);
    timing.start_s = kept_video.start - kept.start;
    timing.duration_s = kept_video.end - kept_video.start;

    let kept_frames = first_frame_s - ROUNDING_S..end_s;
    let frame_count = frame_times_s.iter().filter(|time_s| kept_frames.contains(time_s)).count();
    timing.frames = if frame_count > 0 {
        frame_count as u64
    } else {
        (timing.duration_s * to_f64(timing.rate)).round().max(1.0) as u64
    };
    first_frame_s - kept.start
}

/// Returns the time from which frames must be kept to include the one on screen at `start_s`.
fn find_first_frame_s(timing: &Timing, start_s: f64, frame_times_s: &[f64]) -> f64 {
    let latest_s = start_s + ROUNDING_S;
    if timing.frames == 1 {
        // The timestamp of cover art is arbitrary, so it gets a margin of a second.
        timing.start_s.min(start_s) - 1.0
    } else if latest_s < timing.start_s {
        start_s
    } else if timing.is_constant {
        snap_to_frame(timing, latest_s, f64::floor)
    } else {
        frame_times_s.iter().copied().rfind(|time_s| *time_s <= latest_s).unwrap_or(start_s)
    }
}

/// Rounds a time to a frame boundary, assuming a constant frame rate.
fn snap_to_frame(timing: &Timing, time_s: f64, round: fn(f64) -> f64) -> f64 {
    let rate = to_f64(timing.rate);
    timing.start_s + round((time_s - timing.start_s) * rate) / rate
}
