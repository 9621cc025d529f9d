//! Gives a few seconds of video a constant frame rate that loses none of its frames.

use num_rational::Rational64;

use super::{MAX_RATE, RATES};
use crate::model::time::float;

/// A frame may be shown so much earlier or later than its timestamp says. Viewers notice audio
/// that leads by 45 ms (ITU-R BT.1359).
const TOLERANCE_S: f64 = 0.035;

/// Frames in the *slots* of a constant rate. An empty slot repeats the frame before it.
pub(super) struct Grid {
    pub rate: Rational64,
    /// For each frame, in ascending order. Of frames that share a slot, only the last is shown.
    pub slots: Vec<u64>,
}

impl Grid {
    /// Chooses the lowest usual rate from `lowest` on at which each frame has a slot near its time.
    /// `times_s` ascend, and count from the slot 0.
    pub fn choose(times_s: &[f64], lowest: Rational64) -> Self {
        let higher = RATES.map(Rational64::from).into_iter().filter(|rate| *rate > lowest);
        let mut grids = [lowest].into_iter().chain(higher).map(|rate| Self::place(times_s, rate));
        let fitting = grids.find(|(_, fits)| *fits);
        fitting.unwrap_or_else(|| Self::place(times_s, MAX_RATE.into())).0
    }

    /// Also returns whether each frame has its own slot near its time.
    fn place(times_s: &[f64], rate: Rational64) -> (Self, bool) {
        // The last slot of the grid before can last beyond the first frame. This grid catches up.
        let longest_slot_s = 1.0 / RATES[0] as f64;
        let first_s = times_s.first().copied().unwrap_or_default();
        let backlog_s = (-first_s - TOLERANCE_S / 2.0).clamp(0.0, longest_slot_s);

        let mut grid = Self { rate, slots: Vec::new() };
        let mut fits = true;
        for (index, time_s) in times_s.iter().enumerate() {
            let remaining = 1.0 - index as f64 / times_s.len() as f64;
            let nearest = (time_s * float(rate)).round() as u64;
            let slot = nearest.max(grid.end());
            let error_s = (slot as f64 / float(rate) - time_s).abs();
            let is_near = error_s <= TOLERANCE_S + backlog_s * remaining;

            fits &= is_near;
            grid.slots.push(if is_near { slot } else { slot.saturating_sub(1) });
        }
        (grid, fits)
    }

    /// The slot after the last frame.
    pub fn end(&self) -> u64 {
        self.slots.last().map_or(0, |last| last + 1)
    }

    /// The slots that have a frame.
    pub fn filled(&self) -> impl Iterator<Item = u64> {
        self.slots.chunk_by(u64::eq).map(|shared| shared[0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_rises_until_every_frame_is_shown() {
        let times =
            |count, time_s: fn(f64) -> f64| Vec::from_iter((0..count).map(f64::from).map(time_s));
        // The times, the rate of the broadcast, the chosen rate, and the frames that are shown.
        let cases = [
            ("constant", times(50, |n| n / 25.0), 25, 25, 50),
            ("jitter", times(60, |n| n / 30.0 + n % 2.0 * 0.02), 30, 30, 60),
            ("faster than at first", times(60, |n| n / 30.0), 15, 30, 60),
            ("slower than at first", times(10, |n| n / 5.0), 30, 30, 10),
            ("with holes", times(50, |n| (n + (n / 8.0).floor()) / 30.0), 25, 30, 50),
            ("after a long slot", times(60, |n| n / 30.0 - 0.067), 10, 48, 60),
            ("too fast", times(240, |n| n / 120.0), 60, 60, 122),
        ];
        for (name, times_s, lowest, rate, shown) in cases {
            let grid = Grid::choose(&times_s, Rational64::from(lowest));
            assert_eq!((grid.rate, grid.filled().count()), (rate.into(), shown), "{name}");
        }
    }
}
