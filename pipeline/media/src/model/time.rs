//! Time stamps. *The timeline* is the time of the result: 0 is the beginning of the file.

use num_rational::Rational64;
use serde::{Deserialize, Serialize};

/// The time stamps of segments are later by this, so that no decoding time is negative.
pub const SEGMENT_OFFSET_S: i64 = 10;

/// The length of a tick, seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeBase(pub Rational64);

impl TimeBase {
    pub fn per_second(ticks: u32) -> Self {
        Self(Rational64::new(1, i64::from(ticks.max(1))))
    }

    pub fn seconds(self, ticks: i64) -> f64 {
        ticks as f64 * *self.0.numer() as f64 / *self.0.denom() as f64
    }

    /// The nearest tick.
    pub fn ticks(self, seconds: f64) -> i64 {
        (seconds * *self.0.denom() as f64 / *self.0.numer() as f64).round() as i64
    }

    pub fn at(self, ticks: i64) -> Timestamp {
        Timestamp { ticks, base: self }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timestamp {
    pub ticks: i64,
    pub base: TimeBase,
}

impl Timestamp {
    pub fn seconds(self) -> f64 {
        self.base.seconds(self.ticks)
    }

    /// The nearest tick of another time base.
    pub fn rescale(self, base: TimeBase) -> i64 {
        base.ticks(self.seconds())
    }
}

/// `30000/1001` or `16:9`, if both numbers are positive.
pub fn parse_ratio(text: &str) -> Option<Rational64> {
    let (above, below) = text.split_once(['/', ':'])?;
    let (above, below): (i32, i32) = (above.parse().ok()?, below.parse().ok()?);
    (above > 0 && below > 0).then(|| Rational64::new(above.into(), below.into()))
}

pub fn float(ratio: Rational64) -> f64 {
    *ratio.numer() as f64 / *ratio.denom() as f64
}
