//! Finds the frames that a chunk must decode, so that a function sees in it exactly what it would
//! see in the entire video.

use std::ops::Range;

use num_rational::{Ratio, Rational64};

/// The frames of a video, of which a function gets the first in each interval. Times are in ticks.
pub(super) struct Sampling<'a> {
    /// These times are sorted. If frames are missing here, more is decoded than is needed.
    pub known_frames: &'a [i64],
    /// A trim or an edit list hides all other frames.
    pub visible: Range<i64>,
    pub interval_ticks: Rational64,
}

impl Sampling<'_> {
    /// Returns what must be decoded for the sampled frames in `called`, and for their neighbours.
    pub fn add_neighbours(&self, called: &Range<i64>, before: u32, after: u32) -> Range<i64> {
        // Decoding must start with an interval, or a later frame would pass for its first one.
        let first_interval = self.find_interval(called.start);
        let is_taken =
            self.find_last_before(called.start).is_some_and(|time| time >= first_interval.start);
        let mut start = if is_taken { first_interval.end } else { first_interval.start };
        for _ in 0..before {
            let previous = self.find_last_before(start).unwrap_or(self.visible.start);
            start = self.find_interval(previous).start;
        }

        let mut end = called.end;
        for _ in 0..after {
            let next = self.find_first_from(self.find_interval(end - 1).end);
            end = next.map_or(self.visible.end, |time| time + 1);
        }

        let end = end.min(self.visible.end);
        start.max(self.visible.start).min(end)..end
    }

    pub fn find_last_before(&self, limit: i64) -> Option<i64> {
        let count = self.known_frames.partition_point(|time| *time < limit);
        self.known_frames[..count].last().copied().filter(|time| *time >= self.visible.start)
    }

    fn find_first_from(&self, limit: i64) -> Option<i64> {
        self.known_frames.get(self.known_frames.partition_point(|time| *time < limit)).copied()
    }

    /// The first interval also has the frame that a trim cuts through, which starts before 0.
    fn find_interval(&self, time: i64) -> Range<i64> {
        let (numerator, denominator) = self.interval_ticks.into_raw();
        let length = Ratio::<i128>::new(numerator.into(), denominator.into());
        let number = (Ratio::from(i128::from(time.max(0))) / length).to_integer();

        let find_start = |number: i128| (length * number).ceil().to_integer() as i64;
        let start = if number == 0 { self.visible.start } else { find_start(number) };
        start..find_start(number + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAMES: [i64; 14] = [-9, -2, 1, 2, 3, 8, 9, 10, 25, 26, 28, 31, 33, 40];
    const KEYFRAMES: [i64; 4] = [-9, 3, 26, 40];
    const VISIBLE: Range<i64> = -2..35;

    /// Lists each frame that the function is called for, in the middle of its neighbours.
    fn list_calls(
        called: &Range<i64>,
        decoded: &Range<i64>,
        interval_ticks: Rational64,
        neighbours: usize,
    ) -> Vec<Vec<i64>> {
        let mut frames: Vec<_> = FRAMES.into_iter().filter(|time| decoded.contains(time)).collect();
        frames.dedup_by_key(|time| (Rational64::from((*time).max(0)) / interval_ticks).floor());

        let indexes = (0..frames.len()).filter(|index| called.contains(&frames[*index]));
        let list_window = |index: usize| {
            let end = frames.len().min(index + neighbours + 1);
            frames[index.saturating_sub(neighbours)..end].to_vec()
        };
        indexes.map(list_window).collect()
    }

    fn check_all_chunks(sampling: &Sampling<'_>, neighbours: u32) {
        for called in VISIBLE.flat_map(|start| (start + 1..=VISIBLE.end).map(move |end| start..end))
        {
            let decoded = sampling.add_neighbours(&called, neighbours, neighbours);
            let list =
                |range| list_calls(&called, range, sampling.interval_ticks, neighbours as usize);
            assert_eq!(list(&decoded), list(&VISIBLE), "{called:?} decodes {decoded:?}");
        }
    }

    #[test]
    fn every_possible_chunk_makes_the_calls_of_the_entire_video() {
        for known_frames in [&FRAMES[..], &KEYFRAMES] {
            for interval_ticks in [1.into(), Rational64::new(5, 2), 10.into()] {
                let sampling = Sampling { known_frames, visible: VISIBLE, interval_ticks };
                for neighbours in 0..3 {
                    check_all_chunks(&sampling, neighbours);
                }
            }
        }
    }

    #[test]
    fn no_more_is_decoded_than_needed() {
        for (interval, before, after, expected) in
            [(1, 0, 0, 9..26), (1, 2, 1, 3..27), (5, 0, 0, 10..26), (5, 1, 1, 5..32)]
        {
            let interval_ticks = Rational64::from(interval);
            let sampling = Sampling { known_frames: &FRAMES, visible: VISIBLE, interval_ticks };
            assert_eq!(sampling.add_neighbours(&(9..26), before, after), expected);
        }
    }
}
