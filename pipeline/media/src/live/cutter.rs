//! Decides where the chunks of a broadcast end.

use std::ops::Range;

use super::recording::Packet;
use crate::model::live_chunk::CLOCK;
use crate::model::recipe::{Kind, LiveVideo, Recipe};

/// The usual duration of a chunk that viewers or functions wait for.
pub(super) const CHUNK_S: f64 = 2.0;
/// HLS compares durations with the target after rounding them (RFC 8216, 4.3.3.1).
const MAX_EXCESS_S: f64 = 0.45;
/// Dividing video leaves no chunk that is shorter than this.
const MIN_REMAINDER_S: f64 = 0.5;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cutting {
    /// Less video than this waits for the next recording, because each chunk costs requests.
    pub(super) min_s: f64,
    /// The `EXT-X-TARGETDURATION` of the broadcast's playlists.
    pub target_s: u32,
}

/// What one chunk covers.
pub(super) struct Span {
    pub end_tick: i64,
    /// The indexes of its frames in decoding order.
    pub frames: Range<usize>,
    /// When the next frame replaces its last one.
    pub shown_until: i64,
}

/// A place before which all frames are also presented earlier than all later ones.
struct Boundary {
    index: usize,
    tick: i64,
}

impl Cutting {
    pub const SHORT: Self = Self { min_s: 1.4, target_s: 3 };
    /// With these chunks, a camera that is only recorded makes a quarter of the requests.
    pub const LONG: Self = Self { min_s: 6.9, target_s: 8 };

    pub fn choose(recipe: &Recipe) -> Self {
        let has_rows = recipe.outputs.iter().any(|output| matches!(output.kind, Kind::Rows { .. }));
        if recipe.live_video == LiveVideo::Copy && !has_rows { Self::LONG } else { Self::SHORT }
    }

    /// Divides an interval with these frames into chunks that fit the target duration. They begin
    /// at keyframes if possible.
    pub(super) fn divide(self, frames: &[Packet], ticks: Range<i64>) -> Vec<Span> {
        let max_ticks = CLOCK.ticks(f64::from(self.target_s) + MAX_EXCESS_S);
        let margin = CLOCK.ticks(MIN_REMAINDER_S);
        let boundaries = list_boundaries(frames);
        let last_boundary = Boundary { index: frames.len(), tick: ticks.end };

        let mut spans = Vec::new();
        let mut start = ticks.start;
        let mut first_frame = 0;
        while start < ticks.end {
            let remaining = ticks.end - start;
            let count = (remaining + max_ticks - 1) / max_ticks;
            let even_end = start + remaining / count;

            let allowed = start + margin..=(start + max_ticks).min(ticks.end - margin);
            let candidates = boundaries.iter().filter(|place| allowed.contains(&place.tick));
            let keyframe = candidates.clone().rfind(|place| frames[place.index].is_keyframe);
            let nearest = candidates.min_by_key(|place| (place.tick - even_end).abs());
            let chosen = keyframe.or(nearest).filter(|_| count > 1);
            let end_tick = chosen.map_or(even_end, |place| place.tick);

            let next = boundaries.iter().find(|place| place.tick >= end_tick);
            let next = next.unwrap_or(&last_boundary);
            spans.push(Span { end_tick, frames: first_frame..next.index, shown_until: next.tick });
            start = end_tick;
            first_frame = next.index;
        }
        spans
    }
}

fn list_boundaries(frames: &[Packet]) -> Vec<Boundary> {
    let ticks: Vec<i64> = frames.iter().map(|frame| CLOCK.ticks(frame.time_s)).collect();
    let mut sorted = ticks.clone();
    sorted.sort_unstable();

    let mut boundaries = Vec::new();
    let mut latest = i64::MIN;
    for (index, (tick, due_tick)) in ticks.into_iter().zip(sorted).enumerate() {
        if latest < due_tick {
            boundaries.push(Boundary { index, tick: due_tick });
        }
        latest = latest.max(tick);
    }
    boundaries
}

/// Returns when the last of the frames with these ascending times ends. It lasts as long as the
/// others typically do.
pub(super) fn find_end(frame_ticks: &[i64], nominal_ticks: i64) -> Option<i64> {
    let mut intervals: Vec<i64> = frame_ticks.windows(2).map(|pair| pair[1] - pair[0]).collect();
    intervals.sort_unstable();
    Some(frame_ticks.last()? + intervals.get(intervals.len() / 2).unwrap_or(&nominal_ticks))
}
