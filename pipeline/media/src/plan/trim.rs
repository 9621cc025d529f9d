//! A trim moves the timeline: 0 becomes the first moment that is kept. So all later steps see a
//! shorter source, and only ffmpeg's filters know of the rest.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::model::edits::Edits;
use crate::model::source::{Source, Timing};
use crate::model::time::float;
use crate::probe::ffprobe::ROUNDING_S;
use crate::{BadVideo, bad};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trim {
    /// The time of the source that is 0 now.
    pub start_s: f64,
    /// Set if the source goes on after it.
    pub length_s: Option<f64>,
    /// The first frame that is kept can begin before 0. None that begins earlier is kept.
    pub first_frame_s: f64,
}

impl Trim {
    /// The times of the frames that are kept. Some containers round them.
    pub(crate) fn frames_s(&self) -> Range<f64> {
        let end_s = self.length_s.map_or(1e9, |length_s| length_s - ROUNDING_S);
        self.first_frame_s - ROUNDING_S..end_s
    }
}

/// # Errors
/// A video of this length ends before `start_s`.
pub fn check_start(start_s: f64, length_s: f64) -> Result<(), BadVideo> {
    if start_s < length_s - ROUNDING_S {
        return Ok(());
    }
    bad(format!("The start is at {start_s} s, but the video lasts only {length_s:.2} s."))
}

impl Source {
    /// Keeps only the part that `edits` name. `shown_s`: the times of all frames, sorted. They are
    /// needed only if the rate varies. Without them the frame after the start is the first.
    ///
    /// # Errors
    /// Nothing would be left.
    pub fn apply_trim(&mut self, edits: &Edits, shown_s: &[f64]) -> Result<(), BadVideo> {
        let whole_s = self.end_s();
        let mut kept = edits.start_s.unwrap_or(0.0)..edits.end_s.unwrap_or(whole_s).min(whole_s);
        if kept == (0.0..whole_s) {
            return Ok(());
        }
        check_start(kept.start, whole_s)?;
        let overlaps = |start_s: f64, end_s: f64, kept: &Range<f64>| {
            start_s.max(kept.start) + ROUNDING_S < end_s.min(kept.end)
        };
        self.video_track.take_if(|one| !overlaps(one.timing.start_s, one.timing.end_s(), &kept));
        let timing = self.video_track.as_mut().map(|video_track| &mut video_track.timing);
        let first_frame_s = timing.map_or(0.0, |timing| timing.trim(&mut kept, shown_s));
        self.audio_tracks
            .retain(|audio_track| overlaps(audio_track.start_s, audio_track.end_s, &kept));
        if self.video_track.is_none() && self.audio_tracks.is_empty() {
            return bad("The file has neither pictures nor audio between the start and the end.");
        }
        for audio_track in &mut self.audio_tracks {
            (audio_track.start_s, audio_track.end_s) =
                (audio_track.start_s - kept.start, audio_track.end_s.min(kept.end) - kept.start);
        }
        let current = self.chapters.iter().rposition(|chapter| chapter.start_s <= kept.start);
        self.chapters.drain(..current.unwrap_or(0));
        for chapter in &mut self.chapters {
            chapter.start_s = (chapter.start_s - kept.start).max(0.0);
        }
        self.length_s = kept.end - kept.start;
        let length_s = (kept.end < whole_s - ROUNDING_S).then_some(self.length_s);
        self.trim = Some(Trim { start_s: kept.start, length_s, first_frame_s });
        Ok(())
    }
}

impl Timing {
    /// At a constant rate it widens `kept` to whole frames. Otherwise the first and the last frame
    /// become shorter. Returns [`Trim::first_frame_s`].
    fn trim(&mut self, kept: &mut Range<f64>, shown_s: &[f64]) -> f64 {
        let rate = float(self.rate);
        let on_grid = |time_s: f64, round: fn(f64) -> f64| {
            self.start_s + round((time_s - self.start_s) * rate) / rate
        };
        let start_s = kept.start + ROUNDING_S;
        let end_s = kept.end - ROUNDING_S;
        let first_s = if self.frames == 1 || start_s < self.start_s {
            // The time stamp of a song's cover is arbitrary.
            self.start_s.min(kept.start) - f64::from(self.frames == 1)
        } else if self.is_constant {
            on_grid(start_s, f64::floor)
        } else {
            shown_s.iter().copied().rfind(|time_s| *time_s <= start_s).unwrap_or(kept.start)
        };
        self.is_constant &= self.frames > 1 && !self.has_long_frames();
        if self.is_constant {
            kept.start = first_s;
            if end_s < self.end_s() {
                kept.end = on_grid(end_s, f64::ceil);
            }
        }
        let own = self.start_s.max(kept.start)..self.end_s().min(kept.end);
        self.start_s = own.start - kept.start;
        self.duration_s = own.end - own.start;
        let counted =
            shown_s.iter().filter(|at| (first_s - ROUNDING_S..end_s).contains(at)).count();
        let frames = if counted > 0 { counted as f64 } else { (self.duration_s * rate).round() };
        self.frames = frames.max(1.0) as u64;
        first_s - kept.start
    }
}
