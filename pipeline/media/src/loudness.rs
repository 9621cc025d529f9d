//! Integrated loudness (ITU-R BS.1770, EBU R 128). ffmpeg measures blocks of 400 ms. Their counts
//! can be added, so tasks measure their ranges at once, and the result is that of the whole track.
//!
//! A limiter keeps the peaks below full scale, and that costs loudness. So a track is measured
//! twice: as it is, and after the limiter with several gains.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Quieter blocks do not count.
const ABSOLUTE_GATE_LUFS: f64 = -70.0;
/// Nor do those that are so far below the mean of the others.
const RELATIVE_GATE_LU: f64 = 10.0;
const STEPS_PER_LU: f64 = 10.0;
/// The second measurement adds each of these to the gain of the first. More would flatten it.
const EXTRAS_DB: [f64; 4] = [0.0, 2.0, 5.0, 9.0];
/// Of EBU R 128.
const TOLERANCE_LU: f64 = 1.0;
pub const MEASUREMENTS: usize = 2;

/// Of one sound track.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Gain {
    pub db: f64,
    /// The track stays clearly quieter than the setting.
    pub is_too_low: bool,
}

/// The gains with which a track is measured, after the measurement that has found `earlier`.
pub(crate) fn trials_db(earlier: Option<&Gain>) -> Vec<Option<f64>> {
    earlier.map_or(vec![None], |gain| EXTRAS_DB.map(|extra| Some(gain.db + extra)).into())
}

impl Gain {
    /// What leads to `target_lufs`. `measured`: one for each of [`trials_db`]. Silence gets none.
    pub fn find(earlier: Option<&Self>, measured: &[Blocks], target_lufs: f64) -> Self {
        let trials = trials_db(earlier).into_iter().zip(measured);
        // Each gain, with how much louder than the target it is.
        let points = trials
            .filter_map(|(db, blocks)| Some((db.unwrap_or(0.0), blocks.lufs()? - target_lufs)));
        let points: Vec<(f64, f64)> = points.collect();
        let (db, excess_lu) = match points.iter().position(|(_, excess_lu)| *excess_lu >= 0.0) {
            Some(0) => (points[0].0 - points[0].1, 0.0),
            Some(enough) => {
                let [(low_db, low), (high_db, high)] = [points[enough - 1], points[enough]];
                (low_db + (high_db - low_db) * low / (low - high), 0.0)
            }
            None => match (earlier, points.last().copied().unwrap_or_default()) {
                (None, (db, excess_lu)) => (db - excess_lu, 0.0),
                (Some(_), highest) => highest,
            },
        };
        Self { db: (db * 10.0).round() / 10.0, is_too_low: excess_lu < -TOLERANCE_LU }
    }
}

/// The number of blocks for each step of loudness.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocks(BTreeMap<i16, u64>);

impl Blocks {
    /// Reads what the filter `ametadata` has printed, without the blocks before `start_s`.
    pub fn parse(text: &str, start_s: f64) -> Self {
        let (mut blocks, mut is_own) = (Self::default(), false);
        for line in text.lines() {
            let value = |name: &str| line.split_once(name)?.1.trim().parse::<f64>().ok();
            is_own = value("pts_time:").map_or(is_own, |time_s| time_s >= start_s);
            if let Some(lufs) = value("r128.M=").filter(|it| is_own && *it > ABSOLUTE_GATE_LUFS) {
                *blocks.0.entry((lufs * STEPS_PER_LU).round() as i16).or_default() += 1;
            }
        }
        blocks
    }

    pub fn add(&mut self, other: &Self) {
        for (step, count) in &other.0 {
            *self.0.entry(*step).or_default() += count;
        }
    }

    /// `None` if no block is so loud.
    fn mean_above(&self, gate_lufs: f64) -> Option<f64> {
        let all =
            self.0.iter().map(|(step, count)| (f64::from(*step) / STEPS_PER_LU, *count as f64));
        let (energy, count) = all
            .filter(|(lufs, _)| *lufs >= gate_lufs)
            .fold((0.0, 0.0), |(energy, sum), (lufs, count)| {
                (energy + count * 10_f64.powf(lufs / 10.0), sum + count)
            });
        (count > 0.0).then(|| 10.0 * (energy / count).log10())
    }

    /// `None` for silence.
    fn lufs(&self) -> Option<f64> {
        self.mean_above(self.mean_above(ABSOLUTE_GATE_LUFS)? - RELATIVE_GATE_LU)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Case 4 of EBU Tech 3341, in ranges.
    #[test]
    fn quiet_parts_do_not_count() {
        let mut all = Blocks::default();
        for (lufs, seconds) in [(-72, 10), (-36, 10), (-23, 60), (-36, 10), (-72, 10)] {
            let block = |at| format!("frame:0 pts:0 pts_time:{at}\nlavfi.r128.M={lufs}.000\n");
            let of_neighbour = "frame:0 pts:0 pts_time:4.9\nlavfi.r128.M=-3.000\n".to_owned();
            all.add(&Blocks::parse(&(of_neighbour + &block(5).repeat(10 * seconds)), 5.0));
        }
        let gain_db = |blocks| Gain::find(None, &[blocks], -16.0).db;
        assert_eq!((gain_db(all), gain_db(Blocks::default())), (7.0, 0.0));
    }

    #[test]
    fn the_second_measurement_makes_up_for_the_limiter_or_says_that_it_cannot() {
        let measured = [-180, -170, -160, -155].map(|step| Blocks([(step, 1)].into()));
        let first = Gain { db: 6.0, is_too_low: false };
        let gains = [-18.0, -16.5, -14.0].map(|lufs| Gain::find(Some(&first), &measured, lufs));
        let found = gains.map(|gain| (gain.db, gain.is_too_low));
        assert_eq!(found, [(6.0, false), (9.5, false), (15.0, true)]);
    }
}
