//! Gives a few seconds of video a constant frame rate that loses none of its frames.

use num_rational::Rational64;

use crate::model::live_chunk::{CLOCK, MAX_LAG_SLOTS, count_slot_ticks};
use crate::model::time::to_f64;

const MAX_RATE: i64 = 60;
/// The frame rates to which a chunk can be raised, in ascending order.
pub(super) const COMMON_RATES: [i64; 10] = [10, 12, 15, 20, 24, 25, 30, 48, 50, MAX_RATE];
/// A frame may be shown this much earlier or later than its timestamp says. Viewers notice audio
/// that leads by 45 ms (ITU-R BT.1359).
const TOLERANCE_S: f64 = 0.035;

/// Assigns frames to *slots*, the frame intervals of a constant rate. An empty slot repeats the
/// frame before it. `LiveCommands::conform_frames` has ffmpeg assign them in the same way.
pub(super) struct FrameGrid {
    pub rate: Rational64,
    /// The slot of each frame in presentation order. If frames share a slot, the last one is shown.
    pub slots: Vec<u64>,
    /// Whether each frame has a slot of its own near its time.
    fits: bool,
}

impl FrameGrid {
    /// Chooses the lowest rate from `min_rate` on at which all frames fit, or else the highest.
    /// `ticks` must ascend, and count from the start of slot 0.
    pub fn choose(ticks: &[i64], min_rate: Rational64) -> Self {
        let mut rates = vec![min_rate];
        rates.extend(COMMON_RATES.map(Rational64::from).iter().filter(|rate| **rate > min_rate));

        for rate in rates {
            let grid = Self::place(ticks, rate);
            if grid.fits {
                return grid;
            }
        }
        Self::place(ticks, MAX_RATE.into())
    }

    fn place(ticks: &[i64], rate: Rational64) -> Self {
        // The last slot of the previous grid can reach beyond the first frame of this one. That lag
        // is tolerated at first, and must be caught up by the last frame.
        let longest_slot_s = 1.0 / COMMON_RATES[0] as f64;
        let first_s = CLOCK.seconds(ticks.first().copied().unwrap_or_default());
        let initial_lag_s = (-first_s - TOLERANCE_S / 2.0).clamp(0.0, longest_slot_s);

        let mut grid = Self { rate, slots: Vec::new(), fits: true };
        let slot_ticks = count_slot_ticks(rate);
        for (index, tick) in ticks.iter().enumerate() {
            let nearest_slot = (*tick as f64 / slot_ticks).round() as u64;
            let slot = grid.end().clamp(nearest_slot, nearest_slot + MAX_LAG_SLOTS);
            let error_s = (slot as f64 / to_f64(rate) - CLOCK.seconds(*tick)).abs();
            let remaining_share = 1.0 - index as f64 / ticks.len() as f64;

            let is_near = error_s <= TOLERANCE_S + initial_lag_s * remaining_share;
            grid.fits &= is_near && slot >= grid.end();
            grid.slots.push(slot);
        }
        grid
    }

    /// Returns the slot after the last frame.
    pub fn end(&self) -> u64 {
        self.slots.last().map_or(0, |last| last + 1)
    }

    /// Returns each slot that has a frame, once.
    pub fn filled_slots(&self) -> impl Iterator<Item = u64> {
        self.slots.chunk_by(u64::eq).map(|shared| shared[0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_rises_until_every_frame_is_shown() {
        let times = |count, time_s: fn(f64) -> f64| {
            (0..count).map(f64::from).map(|n| CLOCK.ticks(time_s(n))).collect::<Vec<_>>()
        };
        // Each case has the times, the broadcast's rate, the chosen rate, and the frames shown.
        let cases = [
            ("constant", times(50, |n| n / 25.0), 25, 25, 50),
            ("jitter", times(60, |n| n / 30.0 + n % 2.0 * 0.02), 30, 30, 60),
            ("faster than at first", times(60, |n| n / 30.0), 15, 30, 60),
            ("slower than at first", times(10, |n| n / 5.0), 30, 30, 10),
            ("with holes", times(50, |n| (n + (n / 8.0).floor()) / 30.0), 25, 30, 50),
            ("after a long slot", times(60, |n| n / 30.0 - 0.067), 10, 48, 60),
            ("too fast", times(240, |n| n / 120.0), 60, 60, 123),
        ];
        for (name, ticks, min_rate, rate, shown) in cases {
            let grid = FrameGrid::choose(&ticks, Rational64::from(min_rate));
            assert_eq!((grid.rate, grid.filled_slots().count()), (rate.into(), shown), "{name}");
        }
    }
}
