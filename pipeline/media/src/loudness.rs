//! Integrated loudness (ITU-R BS.1770, EBU R 128). ffmpeg measures blocks of 400 ms. Their counts
//! can be added, so tasks measure their ranges at once, and the result is that of the whole track.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Quieter blocks do not count.
const ABSOLUTE_GATE_LUFS: f64 = -70.0;
/// Nor do those that are so far below the mean of the others.
const RELATIVE_GATE_LU: f64 = 10.0;
const STEPS_PER_LU: f64 = 10.0;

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

    /// What leads to this loudness, in steps of 0.1 dB. Silence stays as it is.
    pub fn gain_db(&self, target_lufs: f64) -> f64 {
        let ungated = self.mean_above(ABSOLUTE_GATE_LUFS);
        let measured = ungated.and_then(|lufs| self.mean_above(lufs - RELATIVE_GATE_LU));
        measured.map_or(0.0, |lufs| ((target_lufs - lufs) * 10.0).round() / 10.0)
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
        assert_eq!((all.gain_db(-16.0), Blocks::default().gain_db(-16.0)), (7.0, 0.0));
    }
}
