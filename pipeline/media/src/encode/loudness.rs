//! Integrated loudness (ITU-R BS.1770, EBU R 128). ffmpeg measures blocks of 400 ms. Their counts
//! can be added, so tasks measure their ranges at once, and the result is that of the whole track.
//!
//! A limiter keeps the peaks below full scale, and that costs loudness. So a track is measured
//! twice: as it is, and after the limiter with several gains. The AAC encoder raises peaks
//! again, by an amount that depends on the audio and the bit rate, so its output is measured too.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Quieter blocks do not count.
const ABSOLUTE_GATE_LUFS: f64 = -70.0;
/// Nor do those that are so far below the mean of the others.
const RELATIVE_GATE_LU: f64 = 10.0;
const STEPS_PER_LU: f64 = 10.0;
/// The second measurement adds each of these to the gain of the first. More would flatten it.
const EXTRAS_DB: [f64; 4] = [0.0, 2.0, 5.0, 9.0];
/// EBU R 128 allows 1 LU, and meters differ by 0.1 LU.
const TOLERANCE_LU: f64 = 0.9;
/// EBU R 128 allows -1 dBTP. The rest is for the differences between meters.
const MAX_PEAK_DB: f64 = -1.2;
/// At 128 kbit/s the encoder raises most peaks by less than the distance to [`MAX_PEAK_DB`].
const FIRST_CEILING_DB: f64 = -2.0;
/// The ceiling falls by this more than a peak was too high, so that few encodes are needed.
const CEILING_MARGIN_DB: f64 = 0.3;
/// It bounds the number of encodes.
const LOWEST_CEILING_DB: f64 = -12.0;
pub const MEASUREMENTS: usize = 2;

/// Of one audio track.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Gain {
    pub db: f64,
    /// The limiter keeps the true peaks below this level, in dBTP.
    pub ceiling_db: f64,
    /// The gains that the next measurement tries, in ascending order.
    trials_db: Vec<f64>,
}

/// The gains with which a track is measured, after the measurement that has found `earlier`.
/// `None` stands for the track as it is, without the limiter.
pub(crate) fn list_trials(earlier: Option<&Gain>) -> Vec<Option<Gain>> {
    match earlier {
        None => vec![None, Some(Gain::new(0.0))],
        Some(earlier) => earlier.trials_db.iter().map(|db| Some(Gain::new(*db))).collect(),
    }
}

impl Gain {
    fn new(db: f64) -> Self {
        let db = (db * 10.0).round() / 10.0;
        Self { db, ceiling_db: FIRST_CEILING_DB, trials_db: vec![db] }
    }

    /// What leads to `target_lufs`. `measured`: one for each trial. Silence gets 0 dB.
    pub fn find(earlier: Option<&Self>, measured: &[Blocks], target_lufs: f64) -> Self {
        let excesses_lu: Vec<Option<f64>> =
            measured.iter().map(|blocks| Some(blocks.lufs()? - target_lufs)).collect();
        match earlier {
            None => Self::estimate(&excesses_lu),
            Some(earlier) => Self::new(interpolate(&earlier.trials_db, &excesses_lu)),
        }
    }

    /// Floating-point samples can exceed full scale. If one does, it hides the rest of the track
    /// from the meter unless it is limited. If most do, only the unlimited measurement is right.
    /// So the gains of both are tried.
    fn estimate(excesses_lu: &[Option<f64>]) -> Self {
        let [Some(unlimited_lu), Some(limited_lu)] = *excesses_lu else { return Self::new(0.0) };
        let mut trials_db = EXTRAS_DB.map(|extra| extra - limited_lu).to_vec();
        if unlimited_lu > limited_lu + TOLERANCE_LU {
            trials_db.insert(0, -unlimited_lu);
        }
        Self { trials_db, ..Self::new(-limited_lu) }
    }

    /// Lowers the ceiling if the true peak of the encoded track, in dBTP, is too high. Returns
    /// whether the track must be encoded again.
    pub fn lower_ceiling(&mut self, peak_db: f64) -> bool {
        let excess_db = peak_db - MAX_PEAK_DB;
        if excess_db <= 0.0 || self.ceiling_db <= LOWEST_CEILING_DB {
            return false;
        }
        self.ceiling_db = (self.ceiling_db - excess_db - CEILING_MARGIN_DB).max(LOWEST_CEILING_DB);
        true
    }
}

/// The gain at which the track is as loud as the target, or else the highest that was tried.
fn interpolate(trials_db: &[f64], excesses_lu: &[Option<f64>]) -> f64 {
    let trials = trials_db.iter().zip(excesses_lu);
    let points: Vec<(f64, f64)> = trials.filter_map(|(db, lu)| Some((*db, (*lu)?))).collect();
    let Some(enough) = points.iter().position(|(_, excess_lu)| *excess_lu >= 0.0) else {
        return points.last().map_or(0.0, |(db, _)| *db);
    };

    let (high_db, high_lu) = points[enough];
    match points[..enough].last() {
        Some((low_db, low_lu)) => low_db + (high_db - low_db) * low_lu / (low_lu - high_lu),
        None => high_db - high_lu,
    }
}

/// The highest level that the filter `astats` has reported, in dB. Silence has minus infinity.
pub(crate) fn parse_peak(text: &str) -> f64 {
    let levels = text.lines().filter_map(|line| line.split_once("Peak_level=")?.1.parse().ok());
    levels.fold(f64::NEG_INFINITY, f64::max)
}

/// The number of blocks for each step of loudness.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocks(BTreeMap<i16, u64>);

impl Blocks {
    /// Reads what the filter `ametadata` has printed, without the blocks before `start_s`.
    pub fn parse(text: &str, start_s: f64) -> Self {
        let mut blocks = Self::default();
        let mut is_own = false;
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

    /// A sentence for the user if an encoded track with these blocks misses `target_lufs`.
    pub(crate) fn explain_miss(&self, target_lufs: f64) -> Option<&'static str> {
        match self.lufs() {
            None => Some("The loudness of an audio track was not set: it is too quiet to measure."),
            Some(lufs) if lufs < target_lufs - TOLERANCE_LU => {
                Some("The audio is quieter than the setting: its peaks are too high.")
            }
            Some(lufs) if lufs > target_lufs + TOLERANCE_LU => {
                Some("The audio is louder than the setting: its level is too uneven to measure.")
            }
            Some(_) => None,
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
        let gain_db = |blocks| Gain::find(None, &vec![blocks; 2], -16.0).db;
        assert_eq!((gain_db(all), gain_db(Blocks::default())), (7.0, 0.0));
    }

    #[test]
    fn the_second_measurement_makes_up_for_the_limiter_as_far_as_it_can() {
        let measured = [-180, -170, -160, -155].map(|step| Blocks([(step, 1)].into()));
        let first = Gain::estimate(&[Some(-6.0); 2]);
        let gains = [-18.0, -16.5, -14.0].map(|lufs| Gain::find(Some(&first), &measured, lufs));
        assert_eq!(gains.map(|gain| gain.db), [6.0, 9.5, 15.0]);
    }
}
