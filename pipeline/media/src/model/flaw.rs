//! The intervals in which a track is incomplete. Probing finds what the file lacks, and each task
//! what was lost while it was transcoded.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Flaws of one kind and stream that are closer than this count as one.
const MIN_DISTANCE_S: f64 = 1.0;
/// Flaws are part of plans and reports, which must stay small however damaged the file is.
const MAX_FLAWS: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FlawKind {
    /// The file lacks these packets, or the decoder has discarded them.
    Missing,
    /// The file lacks so many packets here that ffmpeg leaves out their time too.
    Skipped,
    /// The decoder has concealed errors.
    Distorted,
    /// The timestamps pass this interval twice, and ffmpeg keeps only the first time.
    Overlapping,
    /// The source has this interval, and the result lacks it for no known reason.
    Dropped,
    /// The demuxer distrusts a packet. That alone is no loss, because it also does so wherever two
    /// intact transport streams were concatenated.
    Suspected,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Flaw {
    /// ffmpeg's index of the stream in the source.
    pub stream: usize,
    pub kind: FlawKind,
    pub span_s: Range<f64>,
}

impl Flaw {
    #[must_use]
    pub fn shift(&self, offset_s: f64) -> Self {
        Self { span_s: self.span_s.start + offset_s..self.span_s.end + offset_s, ..*self }
    }

    /// Returns the part that lies within `bounds_s`, if there is any.
    pub fn clip(&self, bounds_s: &Range<f64>) -> Option<Self> {
        let span_s = self.span_s.start.max(bounds_s.start)..self.span_s.end.min(bounds_s.end);
        (!span_s.is_empty()).then_some(Self { span_s, ..*self })
    }
}

/// Sorts flaws by stream, kind and time, and joins those that are close. If there are too many, it
/// joins more distant ones too, so that none is forgotten.
pub fn merge_flaws(mut flaws: Vec<Flaw>) -> Vec<Flaw> {
    let group = |flaw: &Flaw| (flaw.stream, flaw.kind);
    flaws.sort_by(|left, right| {
        group(left).cmp(&group(right)).then(left.span_s.start.total_cmp(&right.span_s.start))
    });

    let mut distance_s = MIN_DISTANCE_S;
    loop {
        flaws.dedup_by(|later, earlier| {
            let is_close = later.span_s.start - earlier.span_s.end <= distance_s;
            let is_joined = is_close && group(later) == group(earlier);
            if is_joined {
                earlier.span_s.end = earlier.span_s.end.max(later.span_s.end);
            }
            is_joined
        });
        if flaws.len() <= MAX_FLAWS || distance_s.is_infinite() {
            return flaws;
        }
        distance_s *= 2.0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(stream: usize, span_s: Range<f64>) -> Flaw {
        Flaw { stream, kind: FlawKind::Missing, span_s }
    }

    #[test]
    fn only_close_flaws_of_one_stream_are_joined() {
        let flaws = [(0, 9.0..9.5), (1, 2.0..3.0), (0, 2.5..4.0), (0, 1.0..2.0), (0, 2.6..3.0)];
        let merged = merge_flaws(flaws.map(|(stream, span_s)| build(stream, span_s)).into());
        assert_eq!(merged, [build(0, 1.0..4.0), build(0, 9.0..9.5), build(1, 2.0..3.0)]);
    }

    #[test]
    fn too_many_flaws_become_fewer_that_cover_them_all() {
        let starts_s = (0..1000).map(|number| f64::from(number * number));
        let merged = merge_flaws(starts_s.clone().map(|at_s| build(0, at_s..at_s + 0.1)).collect());

        assert!(merged.len() <= MAX_FLAWS);
        for start_s in starts_s {
            assert!(merged.iter().any(|flaw| flaw.span_s.contains(&start_s)), "{start_s}");
        }
    }
}
