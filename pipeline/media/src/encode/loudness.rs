//! Finds the gain that gives a track its target integrated loudness (ITU-R BS.1770, EBU R 128).
//!
//! ffmpeg measures blocks of 400 ms, which are counted in a histogram. Histograms can be added, so
//! tasks measure their chunks in parallel, and the sum describes the entire track.
//!
//! A limiter keeps the peaks below full scale, and that costs loudness. So a track is measured
//! twice: as it is, and after the limiter with several gains. The AAC encoder raises peaks
//! again, by an amount that depends on the audio and the bitrate, so its output is measured too.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Quieter blocks do not count.
const ABSOLUTE_GATE_LUFS: f64 = -70.0;
/// Blocks that are this far below the mean of the others do not count either.
const RELATIVE_GATE_LU: f64 = 10.0;
const BINS_PER_LU: f64 = 10.0;
/// The second pass adds each of these to the gain of the first. More would crush the dynamics.
const EXTRA_GAINS_DB: [f64; 4] = [0.0, 2.0, 5.0, 9.0];
/// EBU R 128 allows 1 LU, and meters differ by 0.1 LU.
const TOLERANCE_LU: f64 = 0.9;
/// EBU R 128 allows -1 dBTP. The rest is for the differences between meters.
const MAX_PEAK_DB: f64 = -1.2;
/// At 128 kbit/s the encoder raises most peaks by less than the distance to [`MAX_PEAK_DB`].
const FIRST_CEILING_DB: f64 = -2.0;
/// The ceiling is lowered by a peak's excess plus this margin, so that few encodes are needed.
const CEILING_MARGIN_DB: f64 = 0.3;
/// The ceiling never falls below this, which bounds the number of encodes.
const LOWEST_CEILING_DB: f64 = -12.0;

/// The amplification of one audio track.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Gain {
    pub db: f64,
    /// The limiter keeps the true peaks below this level, in dBTP.
    pub ceiling_db: f64,
    /// The gains that the next pass tries, in ascending order.
    trials_db: Vec<f64>,
}

/// Lists the gains at which a pass measures a track, given the result of the previous pass.
/// `None` stands for the track as it is, without the limiter.
pub(crate) fn list_trials(previous: Option<&Gain>) -> Vec<Option<Gain>> {
    match previous {
        None => vec![None, Some(Gain::new(0.0))],
        Some(previous) => previous.trials_db.iter().map(|db| Some(Gain::new(*db))).collect(),
    }
}

impl Gain {
    fn new(db: f64) -> Self {
        let db = (db * 10.0).round() / 10.0;
        Self { db, ceiling_db: FIRST_CEILING_DB, trials_db: vec![db] }
    }

    /// Finds the gain that reaches `target_lufs`, from one measurement for each trial gain of a
    /// pass. `previous` is the result of the pass before it. Silence gets 0 dB.
    pub fn find(previous: Option<&Self>, measured: &[Blocks], target_lufs: f64) -> Self {
        let excesses_lu: Vec<Option<f64>> =
            measured.iter().map(|blocks| Some(blocks.lufs()? - target_lufs)).collect();
        match previous {
            None => Self::estimate(&excesses_lu),
            Some(previous) => Self::new(interpolate(&previous.trials_db, &excesses_lu)),
        }
    }

    /// Estimates the gain from the first pass, and chooses the trials of the second.
    ///
    /// Floating-point samples can exceed full scale. If one does, it hides the rest of the track
    /// from the meter unless it is limited. If most do, only the unlimited measurement is right.
    /// So the gains of both are tried.
    fn estimate(excesses_lu: &[Option<f64>]) -> Self {
        let [Some(unlimited_lu), Some(limited_lu)] = *excesses_lu else { return Self::new(0.0) };
        let mut trials_db = EXTRA_GAINS_DB.map(|extra| extra - limited_lu).to_vec();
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

/// Returns the gain at which the track reaches the target, or else the highest that was tried.
/// `excesses_lu` says by how much each trial was louder than the target.
fn interpolate(trials_db: &[f64], excesses_lu: &[Option<f64>]) -> f64 {
    let trials = trials_db.iter().zip(excesses_lu);
    let points: Vec<(f64, f64)> = trials.filter_map(|(db, lu)| Some((*db, (*lu)?))).collect();
    let Some(first_loud) = points.iter().position(|(_, excess_lu)| *excess_lu >= 0.0) else {
        return points.last().map_or(0.0, |(db, _)| *db);
    };

    let (high_db, high_lu) = points[first_loud];
    match points[..first_loud].last() {
        Some((low_db, low_lu)) => low_db + (high_db - low_db) * low_lu / (low_lu - high_lu),
        None => high_db - high_lu,
    }
}

/// Returns the highest peak that `astats` has printed, in dB. For silence it is minus infinity.
pub(crate) fn parse_peak(text: &str) -> f64 {
    let levels = text.lines().filter_map(|line| line.split_once("Peak_level=")?.1.parse().ok());
    levels.fold(f64::NEG_INFINITY, f64::max)
}

/// A histogram of momentary loudness: the number of blocks in each bin of 0.1 LU.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocks(BTreeMap<i16, u64>);

impl Blocks {
    /// Reads what the filter `ametadata` has printed, without the blocks before `start_s`.
    pub fn parse(text: &str, start_s: f64) -> Self {
        let mut blocks = Self::default();
        let mut has_started = false;
        for line in text.lines() {
            let parse_field = |name: &str| line.split_once(name)?.1.trim().parse::<f64>().ok();
            if let Some(time_s) = parse_field("pts_time:") {
                has_started = time_s >= start_s;
            }
            if has_started
                && let Some(lufs) = parse_field("r128.M=")
                && lufs > ABSOLUTE_GATE_LUFS
            {
                *blocks.0.entry((lufs * BINS_PER_LU).round() as i16).or_default() += 1;
            }
        }
        blocks
    }

    pub fn add(&mut self, other: &Self) {
        for (bin, count) in &other.0 {
            *self.0.entry(*bin).or_default() += count;
        }
    }

    /// Returns a warning for the user if an encoded track with these blocks misses `target_lufs`.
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

    /// Returns the mean loudness of the blocks that pass the gate, or `None` if there are none.
    fn mean_above(&self, gate_lufs: f64) -> Option<f64> {
        let mut total_energy = 0.0;
        let mut total_count = 0.0;
        for (&bin, &count) in &self.0 {
            let lufs = f64::from(bin) / BINS_PER_LU;
            if lufs >= gate_lufs {
                total_energy += count as f64 * 10_f64.powf(lufs / 10.0);
                total_count += count as f64;
            }
        }
        (total_count > 0.0).then(|| 10.0 * (total_energy / total_count).log10())
    }

    /// Returns the integrated loudness, or `None` for silence.
    fn lufs(&self) -> Option<f64> {
        self.mean_above(self.mean_above(ABSOLUTE_GATE_LUFS)? - RELATIVE_GATE_LU)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This is case 4 of EBU Tech 3341, measured in chunks.
    #[test]
    fn quiet_parts_do_not_count() {
        let mut total = Blocks::default();
        for (lufs, seconds) in [(-72, 10), (-36, 10), (-23, 60), (-36, 10), (-72, 10)] {
            let block = |at| format!("frame:0 pts:0 pts_time:{at}\nlavfi.r128.M={lufs}.000\n");
            let overlap = "frame:0 pts:0 pts_time:4.9\nlavfi.r128.M=-3.000\n".to_owned();
            total.add(&Blocks::parse(&(overlap + &block(5).repeat(10 * seconds)), 5.0));
        }
        let gain_db = |blocks| Gain::find(None, &vec![blocks; 2], -16.0).db;
        assert_eq!(gain_db(total), 7.0);
        assert_eq!(gain_db(Blocks::default()), 0.0);
    }

    #[test]
    fn the_second_pass_makes_up_for_the_limiter_as_far_as_it_can() {
        let measured = [-180, -170, -160, -155].map(|bin| Blocks([(bin, 1)].into()));
        let first = Gain::estimate(&[Some(-6.0); 2]);
        let gains = [-18.0, -16.5, -14.0].map(|lufs| Gain::find(Some(&first), &measured, lufs));
        assert_eq!(gains.map(|gain| gain.db), [6.0, 9.5, 15.0]);
    }
}
