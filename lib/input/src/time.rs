//! Parses durations, positions in a video, and points in time.

use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use regex::{Captures, Regex};

const DAY_MS: i64 = 86_400_000;
const MOMENT_USAGE: &str = "give an age such as 2h, or a time such as yesterday, 2026-11-23 or \
                            \"2026-11-23 20:15\", which is in UTC unless an offset such as +01:00 \
                            follows";

/// A day, a time of day and an offset, each optional, in lower case.
static MOMENT: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x) ^
        (?: (?<word> today | yesterday | tomorrow )
          | (?<year> [0-9]{4} ) [-/] (?<month> [0-9]{1,2} ) [-/] (?<day> [0-9]{1,2} ) )?
        (?: (?: ^ | t | \s+ ) (?<hour> [0-9]{1,2} ) : (?<minute> [0-9]{2} )
            (?: : (?<second> [0-9]{2} ) (?: [.,] (?<fraction> [0-9]{1,9} ) )? )? )?
        \s* (?: z | utc | gmt )?
        (?: (?<sign> [+-] ) (?<offset_hours> [01]?[0-9] )
            (?: :? (?<offset_minutes> [0-5][0-9] ) )? )?
        $";
    Regex::new(pattern).expect("the pattern is valid")
});

/// Parses a duration such as `90s`, `1h 30m` or `7 days`. It needs a unit, because a retention of
/// `7` must not be taken for seconds.
///
/// # Errors
/// The message shows how to write a duration.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    // Other capitals are harmless, but to the library this one means months.
    if has_capital_m(text) {
        return Err("M can mean minutes or months; write 30m or 30months".to_owned());
    }
    humantime::parse_duration(&text.trim().to_lowercase())
        .map_err(|_| "give a duration such as 90s, 12h or 30d".to_owned())
}

fn has_capital_m(text: &str) -> bool {
    text.split(|character: char| !character.is_alphabetic()).any(|unit| unit == "M")
}

/// Parses a setting in whole seconds, for which a number needs no unit: `90`, `1:30` or `10m`.
///
/// # Errors
/// The message shows how to write it.
pub fn parse_whole_seconds(text: &str) -> Result<u64, String> {
    let seconds = parse_position(text).ok().filter(|seconds| seconds.fract() == 0.0);
    seconds.map(|seconds| seconds as u64).ok_or("give whole seconds, such as 90 or 10m".to_owned())
}

/// Parses a position in a video, such as `90`, `1:30.5`, `1:02:03` or `1m30s`, into seconds.
///
/// # Errors
/// The message shows how to write a position.
pub fn parse_position(text: &str) -> Result<f64, String> {
    let with_units =
        || parse_duration(&text.to_lowercase()).ok().map(|duration| duration.as_secs_f64());
    parse_timecode(text.trim())
        .or_else(with_units)
        .ok_or_else(|| "write a time as 90, 1:30.5, 1:02:03 or 1m30s".to_owned())
}

fn parse_timecode(text: &str) -> Option<f64> {
    let fields: Vec<&str> = text.split(':').collect();
    let mut seconds = 0.0;
    for (index, field) in fields.iter().enumerate() {
        let is_last = index + 1 == fields.len();
        let is_decimal =
            field.bytes().all(|byte| byte.is_ascii_digit() || (byte == b'.' && is_last));
        let value: f64 = field.parse().ok()?;
        if !is_decimal || index > 2 || (index > 0 && value >= 60.0) {
            return None;
        }
        seconds = seconds * 60.0 + value;
    }
    Some(seconds)
}

/// Parses an age or a point in time into Unix milliseconds. A day alone means its beginning, a time
/// alone is one of today, and both are in UTC unless an offset follows.
///
/// # Errors
/// The message shows how to write a time. `01/02/2027` is refused, because it is ambiguous.
pub fn parse_moment(text: &str, now_unix_ms: u64) -> Result<u64, String> {
    let lowercase = text.trim().to_lowercase();
    if lowercase == "now" {
        return Ok(now_unix_ms);
    }
    let age_text = text.trim().trim_end_matches(" ago");
    if parse_duration(&age_text.to_lowercase()).is_ok() {
        let age = parse_duration(age_text)?;
        return Ok(now_unix_ms.saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX)));
    }

    let parts = MOMENT
        .captures(&lowercase)
        .filter(|parts| ["word", "year", "hour"].iter().any(|name| parts.name(name).is_some()))
        .ok_or(MOMENT_USAGE)?;
    resolve_moment(&parts, now_unix_ms.cast_signed())
        .ok_or_else(|| "there is no such date or time; the order is YEAR-MONTH-DAY".to_owned())
}

fn resolve_moment(parts: &Captures<'_>, now_unix_ms: i64) -> Option<u64> {
    let text = |name| parts.name(name).map(|part| part.as_str());
    let number = |name| text(name).and_then(|digits| digits.parse::<i64>().ok()).unwrap_or(0);

    let sign = if text("sign") == Some("-") { -1 } else { 1 };
    let offset_ms = sign * (number("offset_hours") * 60 + number("offset_minutes")) * 60_000;

    let today_ms = (now_unix_ms + offset_ms) / DAY_MS * DAY_MS;
    let day_ms = match (text("year"), text("word")) {
        (Some(year), _) => {
            parse_utc(&format!("{year}-{:02}-{:02} 00:00:00", number("month"), number("day")))?
        }
        (None, Some("yesterday")) => today_ms - DAY_MS,
        (None, Some("tomorrow")) => today_ms + DAY_MS,
        (None, _) => today_ms,
    };

    let [hour, minute, second] = ["hour", "minute", "second"].map(number);
    let fraction = text("fraction").unwrap_or("0");
    let time_ms = parse_utc(&format!("1970-01-01 {hour:02}:{minute:02}:{second:02}.{fraction}"))?;
    (day_ms + time_ms - offset_ms).try_into().ok()
}

fn parse_utc(text: &str) -> Option<i64> {
    let since_epoch = humantime::parse_rfc3339_weak(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
    since_epoch.as_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_unix_ms(utc: &str) -> u64 {
        parse_utc(utc).unwrap().cast_unsigned()
    }

    #[test]
    fn a_moment_is_read_as_people_and_programs_write_it() {
        let now_unix_ms = to_unix_ms("2027-01-10 23:30:00");
        for (text, utc) in [
            ("now", "2027-01-10 23:30:00"),
            ("2h", "2027-01-10 21:30:00"),
            ("2 Days ago", "2027-01-08 23:30:00"),
            ("1000 years", "1970-01-01 00:00:00"),
            ("today", "2027-01-10 00:00:00"),
            (" Yesterday ", "2027-01-09 00:00:00"),
            ("tomorrow", "2027-01-11 00:00:00"),
            ("yesterday 9:05", "2027-01-09 09:05:00"),
            // It is already the 11th there.
            ("yesterday +01:00", "2027-01-09 23:00:00"),
            ("yesterday -08:00", "2027-01-09 08:00:00"),
            ("16:40", "2027-01-10 16:40:00"),
            ("2027-01-08", "2027-01-08 00:00:00"),
            ("2027/1/8", "2027-01-08 00:00:00"),
            ("2027-01-09 16:40", "2027-01-09 16:40:00"),
            ("2027-01-09 16:40:05 UTC", "2027-01-09 16:40:05"),
            ("2027-01-09T16:40:05.123Z", "2027-01-09 16:40:05.123"),
            ("2027-01-09T17:40:00+01:00", "2027-01-09 16:40:00"),
            ("2027-01-09 17:40:00,5+01", "2027-01-09 16:40:00.5"),
            ("2027-01-09 22:10:00 +0530", "2027-01-09 16:40:00"),
            ("2027-01-09 8:40 GMT-8", "2027-01-09 16:40:00"),
        ] {
            assert_eq!(parse_moment(text, now_unix_ms), Ok(to_unix_ms(utc)), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_or_impossible_moment_is_refused() {
        for text in ["", "7", "z", "+01:00", "01/02/2027", "9.1.2027", "4:30 pm", "16:40 CET"] {
            assert_eq!(parse_moment(text, 0), Err(MOMENT_USAGE.to_owned()), "{text}");
        }
        for text in ["2027-02-29", "2027-13-01", "2027-01-09 25:00", "12:60"] {
            assert!(parse_moment(text, 0).unwrap_err().contains("no such date"), "{text}");
        }
    }

    #[test]
    fn a_duration_needs_a_unit() {
        for text in ["36h", "1.5d", "1 day 12 hours", " 36 Hours "] {
            assert_eq!(parse_duration(text), Ok(Duration::from_hours(36)), "{text}");
        }
        assert!(parse_duration("7").is_err() && parse_duration("1:30").is_err());
    }

    #[test]
    fn a_capital_m_is_never_taken_for_months() {
        assert!(parse_duration("1H30M").unwrap_err().contains("minutes or months"));
        assert!(parse_moment("30M", 0).unwrap_err().contains("minutes or months"));
        assert_eq!(parse_duration("30 Min"), Ok(Duration::from_mins(30)));
        assert_eq!(parse_whole_seconds("2M"), Ok(120));
        assert!(parse_whole_seconds("1.5").is_err());
    }
}
