//! The wall clock, and formatting of times.

use std::time::{SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;

pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a time in UTC, for example `2026-11-23 20:15:04.123`.
pub fn moment(unix_ms: u64) -> String {
    let unix_s = i64::try_from(unix_ms / 1000).unwrap_or(i64::MAX);
    let at = OffsetDateTime::from_unix_timestamp(unix_s).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let year = at.year();
    let month = u8::from(at.month());
    let day = at.day();
    let h = at.hour();
    let m = at.minute();
    let s = at.second();
    let ms = unix_ms % 1000;
    format!("{year:04}-{month:02}-{day:02} {h:02}:{m:02}:{s:02}.{ms:03}")
}

/// Formats a time for other programs, for example `2026-11-23T20:15:04.123Z`.
pub fn rfc3339(unix_ms: u64) -> String {
    moment(unix_ms).replace(' ', "T") + "Z"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_right_around_a_leap_day() {
        assert_eq!(moment(0), "1970-01-01 00:00:00.000");
        assert_eq!(moment(951_782_400_000), "2000-02-29 00:00:00.000");
        assert_eq!(moment(1_795_464_904_123), "2026-11-23 20:15:04.123");
    }
}
