//! The grid of AAC frames and audio segments. Planning, encoding and packaging all use it, so that
//! separately encoded chunks join without a gap.

use crate::model::source::AudioTrack;

/// The number of samples in an AAC frame. The encoder puts one frame of priming before the audio.
pub const AAC_FRAME: i64 = 1024;
/// The number of AAC frames that are encoded before a chunk and then dropped. On a movie's
/// soundtrack, the error at a chunk boundary was 2 dB above that of a continuous encode with the
/// overlap, and 26 dB above without it.
pub(crate) const OVERLAP_BEFORE: i64 = 47;
/// The number of AAC frames that are encoded after a chunk and then dropped.
pub(crate) const OVERLAP_AFTER: i64 = 4;
/// A chunk is decoded from this long before its start, so that its smoothed timestamps converge to
/// those of the previous chunk. After `t` seconds, `(1 + t) / e^t` of an initial error is left, so
/// 30 ms shrink to 2.4 µs, or a ninth of a sample at 48 kHz.
pub(crate) const PREROLL_S: f64 = 12.0;

const SEGMENT_S: f64 = 8.0;
/// The last segment absorbs a remainder up to this duration, so that no planned segment turns out
/// empty when a track ends slightly earlier than its header says.
const MAX_REMAINDER_S: f64 = 1.0;

/// Counts the segments of a track that ends at `end_s`. There is always at least one.
pub(crate) fn count_segments(end_s: f64) -> u64 {
    ((end_s - MAX_REMAINDER_S) / SEGMENT_S).ceil().max(1.0) as u64
}

/// Returns the time at which a segment starts, before rounding to an AAC frame.
pub(crate) fn nominal_start_s(segment: u64) -> f64 {
    segment as f64 * SEGMENT_S
}

/// Returns the output sample at which a segment starts, which is always the start of an AAC frame.
pub(crate) fn start_sample(track: &AudioTrack, segment: u64) -> i64 {
    let nominal_sample = nominal_start_s(segment) * f64::from(track.output_rate());
    (nominal_sample / AAC_FRAME as f64).round() as i64 * AAC_FRAME
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_segment_absorbs_a_short_remainder() {
        for (end_s, segments) in [(0.0, 1), (8.0, 1), (9.0, 1), (9.01, 2), (17.0, 2), (60.0, 8)] {
            assert_eq!(count_segments(end_s), segments, "{end_s} s");
        }
    }
}
