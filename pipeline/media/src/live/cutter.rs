//! Decides where the chunks of a broadcast end. A *slot* is one frame interval at the constant
//! frame rate of a chunk.

use std::ops::Range;

use num_rational::Rational64;

use super::grid::FrameGrid;
use crate::model::live_chunk::CLOCK;
use crate::model::recipe::{Kind, LiveVideo, Recipe};
use crate::model::time::to_f64;

/// The nominal duration of a chunk. An encoded one lasts less than one and a half times this.
pub(super) const CHUNK_S: f64 = 2.0;
/// The least `EXT-X-TARGETDURATION` of live playlists, which follows from `CHUNK_S`.
pub const TARGET_DURATION_S: u32 = 3;
/// Less video than this waits for the next recording, because each chunk costs a task.
pub(super) const MIN_CHUNK_S: f64 = 1.4;
/// With chunks of 8 s, a camera that is only recorded makes a quarter of the requests.
const MIN_LONG_CHUNK_S: f64 = 6.9;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cutting {
    /// The video is encoded at a constant frame rate, so a chunk can begin at any frame.
    ConstantRate,
    /// The video is not encoded, so a chunk consists of whole GOPs.
    Gops,
    /// Likewise, but chunks are longer, because no function waits for them.
    ManyGops,
}

/// What one chunk covers.
pub(super) struct Span {
    pub end_tick: i64,
    /// The indexes of its frames in presentation order.
    pub frames: Range<usize>,
    pub rate: Rational64,
    pub slots: u64,
    /// So many slots precede its first frame.
    pub empty_slots: u64,
    /// So many frames are not shown, because they share their slot with a later one.
    pub surplus_frames: u64,
}

impl Cutting {
    pub fn choose(recipe: &Recipe) -> Self {
        let has_rows = recipe.outputs.iter().any(|output| matches!(output.kind, Kind::Rows { .. }));
        match recipe.live_video {
            LiveVideo::Ladder => Self::ConstantRate,
            LiveVideo::Copy | LiveVideo::None if has_rows => Self::Gops,
            LiveVideo::Copy | LiveVideo::None => Self::ManyGops,
        }
    }

    pub(super) fn min_chunk_s(self) -> f64 {
        if self == Self::ManyGops { MIN_LONG_CHUNK_S } else { MIN_CHUNK_S }
    }

    /// Divides the frames with these ascending times into chunks, which begin at `start_tick` and
    /// together last at least `min_duration_s`. `rate` is the broadcast's nominal frame rate.
    pub(super) fn divide(
        self,
        frame_ticks: &[i64],
        start_tick: i64,
        rate: Rational64,
        min_duration_s: f64,
    ) -> Vec<Span> {
        match self {
            Self::ConstantRate => divide_evenly(frame_ticks, start_tick, rate, min_duration_s),
            Self::Gops | Self::ManyGops => {
                Vec::from_iter(keep_whole(frame_ticks, start_tick, rate, min_duration_s))
            }
        }
    }
}

fn divide_evenly(
    frame_ticks: &[i64],
    start_tick: i64,
    min_rate: Rational64,
    min_duration_s: f64,
) -> Vec<Span> {
    let relative_ticks: Vec<i64> = frame_ticks.iter().map(|tick| tick - start_tick).collect();
    let grid = FrameGrid::choose(&relative_ticks, min_rate);
    let rate = to_f64(grid.rate);
    let slot_count = grid.end().max((min_duration_s * rate).ceil() as u64);
    if slot_count == 0 {
        return Vec::new();
    }

    let chunk_count = (slot_count as f64 / rate / CHUNK_S).round().max(1.0) as u64;
    let create_span = |index| {
        let slots = slot_count * index / chunk_count..slot_count * (index + 1) / chunk_count;
        let count_frames_before = |end| grid.slots.partition_point(|slot| *slot < end);
        let frames = count_frames_before(slots.start)..count_frames_before(slots.end);
        let first_filled = grid.slots[frames.clone()].first().copied().unwrap_or(slots.end);
        let shown_frames = grid.filled_slots().filter(|slot| slots.contains(slot)).count();

        Span {
            end_tick: start_tick + CLOCK.ticks(slots.end as f64 / rate),
            rate: grid.rate,
            slots: slots.end - slots.start,
            empty_slots: first_filled - slots.start,
            surplus_frames: (frames.len() - shown_frames) as u64,
            frames,
        }
    };
    (0..chunk_count).map(create_span).collect()
}

/// The last frame lasts as long as the others typically do, so the next one begins the next chunk.
fn keep_whole(
    frame_ticks: &[i64],
    start_tick: i64,
    rate: Rational64,
    min_duration_s: f64,
) -> Option<Span> {
    let mut intervals: Vec<i64> = frame_ticks.windows(2).map(|pair| pair[1] - pair[0]).collect();
    intervals.sort_unstable();
    let median_interval = intervals.get(intervals.len() / 2).copied();
    let interval = median_interval.unwrap_or(CLOCK.ticks(1.0 / to_f64(rate)));

    let video_end = frame_ticks.last().map_or(start_tick, |last| last.max(&start_tick) + interval);
    let end_tick = video_end.max(start_tick + CLOCK.ticks(min_duration_s));
    (end_tick > start_tick).then_some(Span {
        end_tick,
        frames: 0..frame_ticks.len(),
        rate,
        slots: frame_ticks.len() as u64,
        empty_slots: 0,
        surplus_frames: 0,
    })
}
