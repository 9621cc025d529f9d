//! Timestamps, time bases and durations.
//!
//! *The timeline* is the time axis of the outputs. It begins at 0, whereas the timestamps of a
//! source file can begin anywhere.

use std::ops::Range;

use num_rational::Rational64;
use serde::{Deserialize, Serialize};

/// This offset is added to all timestamps in segments, so that no DTS is negative.
pub const SEGMENT_OFFSET_S: i64 = 10;
/// Frame times are compared with this tolerance, because some containers round to milliseconds.
pub(crate) const ROUNDING_S: f64 = 0.0015;
/// Larger timestamps in a file are not accepted, so that adding a few of them cannot overflow.
pub(crate) const MAX_TICKS: u64 = 1 << 56;
/// A warning names this many intervals, and sums up the others.
const MAX_NAMED_SPANS: usize = 5;

/// The duration of one tick, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeBase(pub Rational64);

impl TimeBase {
    /// Creates the time base for a timescale. A timescale of 0 is treated as 1.
    pub fn per_second(ticks: u32) -> Self {
        Self(Rational64::new(1, i64::from(ticks.max(1))))
    }

    /// Converts ticks to seconds.
    pub fn seconds(self, ticks: i64) -> f64 {
        ticks as f64 * *self.0.numer() as f64 / *self.0.denom() as f64
    }

    /// Converts seconds to the nearest tick.
    pub fn ticks(self, seconds: f64) -> i64 {
        (seconds * *self.0.denom() as f64 / *self.0.numer() as f64).round() as i64
    }

    /// Creates a timestamp in this time base.
    pub fn at(self, ticks: i64) -> Timestamp {
        Timestamp { ticks, base: self }
    }
}

/// An exact time, as a number of ticks together with their time base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timestamp {
    pub ticks: i64,
    pub base: TimeBase,
}

impl Timestamp {
    pub fn seconds(self) -> f64 {
        self.base.seconds(self.ticks)
    }

    /// Converts the timestamp to the nearest tick of another time base.
    pub fn rescale(self, base: TimeBase) -> i64 {
        base.ticks(self.seconds())
    }
}

/// Parses a ratio of two positive numbers, such as `30000/1001` or `16:9`.
pub fn parse_ratio(text: &str) -> Option<Rational64> {
    let (numerator, denominator) = text.split_once(['/', ':'])?;
    let numerator: i32 = numerator.parse().ok()?;
    let denominator: i32 = denominator.parse().ok()?;
    let is_positive = numerator > 0 && denominator > 0;
    is_positive.then(|| Rational64::new(numerator.into(), denominator.into()))
}

pub fn to_f64(ratio: Rational64) -> f64 {
    *ratio.numer() as f64 / *ratio.denom() as f64
}

/// Formats a time in a video as players show it, as in `0:09.3` or `1:02:03.0`.
pub fn format_position(seconds: f64) -> String {
    let tenths = (seconds * 10.0).round() as u64;
    let minutes = tenths / 600;
    let within_minute = format!("{:02}.{}", tenths / 10 % 60, tenths % 10);
    match minutes / 60 {
        0 => format!("{minutes}:{within_minute}"),
        hours => format!("{hours}:{:02}:{within_minute}", minutes % 60),
    }
}

/// Describes sorted intervals, as in `at 0:02.0, and between 0:09.3 and 0:12.3`.
pub fn describe_spans(spans_s: &[Range<f64>]) -> String {
    let describe = |span_s: &Range<f64>| {
        let [start, end] = [span_s.start, span_s.end].map(format_position);
        let is_brief = span_s.end - span_s.start < 0.15;
        if is_brief { format!("at {start}") } else { format!("between {start} and {end}") }
    };
    let (named, others) = spans_s.split_at(spans_s.len().min(MAX_NAMED_SPANS));
    let mut phrases: Vec<String> = named.iter().map(describe).collect();
    phrases.extend(others.last().map(|last| format!("again until {}", format_position(last.end))));

    match phrases.split_last() {
        Some((last, earlier @ [_, ..])) => format!("{}, and {last}", earlier.join(", ")),
        _ => phrases.concat(),
    }
}

/// Formats a duration for people, as in `12 s`, `5 min 3 s`, `2 h 10 min` or `365 days`.
pub fn format_duration(seconds: f64) -> String {
    let seconds = seconds.round() as u64;
    let minutes = seconds / 60;
    let hours = minutes / 60;
    let days = hours / 24;

    if minutes < 2 {
        format!("{seconds} s")
    } else if hours == 0 {
        format!("{minutes} min {} s", seconds % 60)
    } else if days >= 10 {
        format!("{days} days")
    } else if minutes.is_multiple_of(60) {
        format!("{hours} h")
    } else {
        format!("{hours} h {} min", minutes % 60)
    }
}
