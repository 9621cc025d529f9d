//! MPEG timestamps have 33 bits, so they wrap after 26.5 hours, and a recording can begin anywhere.
//!
//! ffmpeg keeps them continuous by looking at the first one of a file (`update_wrap_reference` in
//! its `demux.c`). If that is in the last minute before the wrap, it counts up to 0 from below, and
//! otherwise beyond 33 bits. Each slice is such a file, so its timestamps can differ from those of
//! the source by whole periods.

pub const PERIOD: i64 = 1 << 33;
const LAST_MINUTE: i64 = 60 * 90_000;
/// The timestamps of neighbouring packets differ by less than this, even among streams.
const MAX_SKEW: i64 = 5 * 90_000;

/// Returns what must be added to the timestamps of a slice that begins at `start` in its source.
pub fn find_offset(start: i64) -> i64 {
    (start + LAST_MINUTE).div_euclid(PERIOD) * PERIOD
}

/// Returns whether ffmpeg's choice for a slice that begins at `start` depends on which stream it
/// meets first. `source_start` is the earliest timestamp of the source.
pub fn is_ambiguous(start: i64, source_start: i64) -> bool {
    let wrap = find_offset(start + MAX_SKEW);
    let limits = [wrap - LAST_MINUTE, wrap];
    limits.into_iter().any(|limit| limit > source_start && (start - limit).abs() < MAX_SKEW)
}

/// Moves a timestamp by whole periods, so that it is as near to `previous` as possible.
pub fn unwrap_after(previous: i64, timestamp: i64) -> i64 {
    timestamp + (previous - timestamp + PERIOD / 2).div_euclid(PERIOD) * PERIOD
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 90_000;

    #[test]
    fn a_slice_has_an_offset_from_the_last_minute_on_and_is_ambiguous_at_both_its_ends() {
        for (after_wrap_s, offset, expects_ambiguous) in [
            (-70, 0, false),
            (-61, 0, true),
            (-59, PERIOD, true),
            (-30, PERIOD, false),
            (-1, PERIOD, true),
            (1, PERIOD, true),
            (10, PERIOD, false),
        ] {
            for earlier in [-PERIOD, 0, PERIOD] {
                let start = earlier + PERIOD + after_wrap_s * SECOND;
                assert_eq!(find_offset(start), earlier + offset, "{after_wrap_s}");
                assert_eq!(is_ambiguous(start, -PERIOD), expects_ambiguous, "{after_wrap_s}");
            }
        }
        assert!(!is_ambiguous(2 * SECOND, SECOND), "an ordinary file begins just after 0");
    }
}
