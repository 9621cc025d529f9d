//! Formats durations, sizes and names.

use std::path::Path;
use std::time::Duration;

use indicatif::{BinaryBytes, DecimalBytes};
use unicode_width::UnicodeWidthStr;

pub fn to_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats milliseconds as `850 ms`, `4.2 s`, `3 min 5 s` or `2 h 10 min`.
pub fn format_duration(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..60_000 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        60_000..3_600_000 => format!("{} min {} s", ms / 60_000, ms % 60_000 / 1_000),
        3_600_000..172_800_000 => format!("{} h {} min", ms / 3_600_000, ms % 3_600_000 / 60_000),
        _ => format!("{} days", ms / 86_400_000),
    }
}

pub fn format_seconds(seconds: f64) -> String {
    format_duration((seconds * 1000.0).round() as u64)
}

/// Formats CPU time like a duration, but never in days, because prices are per hour.
pub fn format_cpu_time(cpu_s: f64) -> String {
    if cpu_s < 3600.0 { format_seconds(cpu_s) } else { format!("{:.1} h", cpu_s / 3600.0) }
}

/// Formats the size of a file as `812 B` or `1.50 GB`, with the same units as the web app.
pub fn format_size(bytes: u64) -> String {
    DecimalBytes(bytes).to_string()
}

/// Formats memory or disk space as `1.50 GiB`, with the same units as EC2.
pub fn format_capacity(bytes: u64) -> String {
    BinaryBytes(bytes).to_string()
}

pub fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Shortens a text to `max_columns` by removing its middle, so that a file name keeps its
/// extension.
pub fn shorten(text: &str, max_columns: usize) -> String {
    if text.width() <= max_columns {
        return text.to_owned();
    }

    let tail_columns = max_columns / 3;
    let splits = || text.char_indices().map(|(index, _)| text.split_at(index));
    let heads = splits().map(|(head, _)| head);
    let tails = splits().rev().map(|(_, tail)| tail);
    let head = heads.take_while(|head| head.width() < max_columns - tail_columns).last();
    let tail = tails.take_while(|tail| tail.width() <= tail_columns).last();
    format!("{}…{}", head.unwrap_or_default(), tail.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_at_their_limits() {
        let durations = [
            (0, "0 ms"),
            (999, "999 ms"),
            (1_000, "1.0 s"),
            (59_999, "59.9 s"),
            (185_000, "3 min 5 s"),
        ];
        for (ms, text) in durations {
            assert_eq!(format_duration(ms), text);
        }
    }

    #[test]
    fn a_long_name_loses_its_middle() {
        for (name, expected) in [
            ("", ""),
            ("twelve-1.mp4", "twelve-1.mp4"),
            ("holidays-1.mp4", "holiday….mp4"),
            ("äöüäöüäöüäöüß", "äöüäöüä…äöüß"),
        ] {
            assert_eq!(shorten(name, 12), expected, "{name}");
        }
    }
}
