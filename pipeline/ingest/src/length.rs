//! How long a file lasts by its packets, and whether its header declares more.

use std::{collections::BTreeMap, fs::File, io, os::unix::fs::FileExt, path::Path};

use serde_json::Value;

/// Container formats that can hold several recordings in a row. If the timestamps restart, ffmpeg
/// continues without a gap.
const JOINED: &[&str] = &["mpegts", "mpeg", "ogg"];
/// Normal steps between timestamps, seconds. Outside this range, ffmpeg assumes a new recording.
const STEPS_S: std::ops::RangeInclusive<f64> = -0.1..=10.0;
/// Container formats whose header has the length. For others, ffprobe estimates it.
const DECLARE_LENGTH: &[&str] = &["mov", "matroska", "avi", "flv", "mxf", "flac"];
/// What ffprobe reports when a file ends inside one of its parts.
pub const ENDS_EARLY: &[&str] = &["partial file", "File ended prematurely"];
/// Headers are rounded, and include the delays of encoders.
const TOLERANCE_S: f64 = 1.0;
/// The number of frames that ffmpeg declares in an AVI that it writes to a pipe.
const AVI_UNKNOWN_FRAMES: &str = "1073741824";

/// The times of one stream's packets, seconds.
#[derive(Clone, Copy)]
struct Extent {
    packets: u64,
    first_s: f64,
    /// The time of the packet that was added last.
    previous_s: f64,
    end_s: f64,
    longest_step_s: f64,
    /// What ffmpeg adds to the timestamps, because they have restarted.
    offset_s: f64,
}

/// The times of all packets of a file, by the index of their stream.
pub struct Timeline {
    joined: bool,
    streams: BTreeMap<u64, Extent>,
}

impl Timeline {
    /// `format`: the container format, as ffprobe names it.
    pub fn new(format: &str) -> Self {
        Self { joined: JOINED.contains(&format), streams: BTreeMap::new() }
    }

    /// Adds the next packet of a stream, in decoding order.
    pub fn add(&mut self, stream: u64, pts_s: Option<f64>, dts_s: Option<f64>, duration_s: f64) {
        // ffmpeg finds restarts by the decoding times, which are in order.
        let Some(time_s) = (if self.joined { dts_s } else { pts_s.or(dts_s) }) else { return };
        let extent = self.streams.entry(stream).or_insert(Extent {
            packets: 0,
            first_s: time_s,
            previous_s: time_s,
            end_s: time_s,
            longest_step_s: 0.0,
            offset_s: 0.0,
        });
        if self.joined && !STEPS_S.contains(&(time_s + extent.offset_s - extent.previous_s)) {
            extent.offset_s = extent.end_s - time_s;
        }
        let time_s = time_s + extent.offset_s;
        extent.longest_step_s = extent.longest_step_s.max(time_s - extent.previous_s);
        extent.first_s = extent.first_s.min(time_s);
        extent.end_s = extent.end_s.max(time_s + duration_s);
        extent.previous_s = time_s;
        extent.packets += 1;
    }

    /// Whether the timestamps of a stream restart.
    pub fn jumps(&self, stream: u64) -> bool {
        self.streams.get(&stream).is_some_and(|extent| extent.offset_s != 0.0)
    }

    /// The length of the longest video or audio stream, seconds. `header`: ffprobe's JSON.
    pub fn length_s(&self, header: &Value) -> f64 {
        let lengths = self.media(header).map(|extent| extent.end_s - extent.first_s);
        lengths.fold(0.0, f64::max)
    }

    /// The gap in the sound that needs the most memory: its length in seconds, and its samples in
    /// all channels. ffmpeg fills a gap with silence, all at once.
    pub fn largest_sound_gap(&self, header: &Value) -> (f64, f64) {
        let gaps = media_streams(header).filter_map(|stream| {
            let gap_s = self.streams.get(&stream["index"].as_u64()?)?.longest_step_s;
            Some((gap_s, gap_s * number(&stream["sample_rate"])? * stream["channels"].as_f64()?))
        });
        gaps.max_by(|one, other| one.1.total_cmp(&other.1)).unwrap_or_default()
    }

    /// A sentence for the user if a part of the file is missing. `ends_early`: the file is known
    /// to end inside one of its parts.
    pub fn truncation(&self, header: &Value, ends_early: bool) -> Option<String> {
        // The last frame of a slide show may have no duration. It can last as long as the others.
        let steps = self.media(header).map(|extent| extent.longest_step_s);
        let tolerance_s = steps.fold(TOLERANCE_S, f64::max);
        let end_s = self.streams.values().map(|extent| extent.end_s).fold(0.0, f64::max);
        let declared_s = declared_s(header, self).filter(|at_s| at_s - end_s > tolerance_s);
        let readable = in_words(self.length_s(header));
        let facts = match declared_s.map(in_words) {
            Some(declared) => format!("it should last {declared}, but only {readable} can be read"),
            None if ends_early => format!("its data ends unexpectedly after {readable}"),
            None => return None,
        };
        Some(format!("The file is cut off: {facts}. The result has only that part."))
    }

    /// Whether a stream has all the packets that the header counts.
    fn is_complete(&self, stream: &Value) -> bool {
        let extent = stream["index"].as_u64().and_then(|index| self.streams.get(&index));
        let declared = stream["nb_frames"].as_str().and_then(|count| count.parse().ok());
        extent.is_some_and(|extent| declared == Some(extent.packets))
    }

    fn media<'a>(&'a self, header: &'a Value) -> impl Iterator<Item = &'a Extent> {
        media_streams(header).filter_map(|stream| self.streams.get(&stream["index"].as_u64()?))
    }
}

/// If a fragmented MP4 ends inside the index of a fragment, ffmpeg refuses the whole file. Removes
/// that incomplete box, and returns the file's new size. `None`: the file is not changed.
///
/// # Errors
/// The file cannot be read or written.
pub fn remove_incomplete_fragment(path: &Path) -> io::Result<Option<u64>> {
    let file = File::options().read(true).write(true).open(path)?;
    let (length, mut at, mut header) = (file.metadata()?.len(), 0_u64, [0; 8]);
    // ISO 14496-12, 4.2: a box begins with its size and its type. Size 1: eight more bytes have it.
    while at.saturating_add(8) <= length {
        file.read_exact_at(&mut header, at)?;
        let is_index = header.ends_with(b"moof");
        let mut size = u64::from_be_bytes(header) >> 32;
        if size == 1 && file.read_exact_at(&mut header, at + 8).is_ok() {
            size = u64::from_be_bytes(header);
        }
        if is_index && size > length - at {
            file.set_len(at)?;
            return Ok(Some(at));
        }
        if size < 8 {
            break;
        }
        at = at.saturating_add(size);
    }
    Ok(None)
}

fn media_streams(header: &Value) -> impl Iterator<Item = &Value> {
    let streams = header["streams"].as_array().into_iter().flatten();
    streams.filter(|stream| stream["codec_type"] == "video" || stream["codec_type"] == "audio")
}

/// A number that ffprobe prints as text.
fn number(value: &Value) -> Option<f64> {
    value.as_str()?.parse().ok()
}

/// The length that the file's header declares, seconds. Complete streams do not count.
fn declared_s(header: &Value, timeline: &Timeline) -> Option<f64> {
    let format = header["format"]["format_name"].as_str()?.split(',').next()?;
    if !DECLARE_LENGTH.contains(&format) {
        return None;
    }
    if media_streams(header).any(|stream| stream["nb_frames"] == AVI_UNKNOWN_FRAMES) {
        return None;
    }
    let of_stream = |stream: &Value| {
        // In an MP4 with B-frames, ffprobe does not report how long the last frame is shown.
        if timeline.is_complete(stream) {
            return Some(0.0);
        }
        if format == "avi" && stream["codec_type"] == "video" {
            // ffprobe scales the duration of an AVI to the size of the file, but not this count.
            return Some(number(&stream["nb_frames"])? * unit_s(stream));
        }
        // An MP4 declares an unknown duration with all bits set.
        let is_unknown = stream["duration_ts"] == u32::MAX;
        if is_unknown { Some(0.0) } else { number(&stream["duration"]) }
    };
    let longest = media_streams(header).filter_map(of_stream).reduce(f64::max);
    longest.or_else(|| number(&header["format"]["duration"]))
}

/// The length of a unit of a stream's timestamps, seconds.
pub fn unit_s(stream: &Value) -> f64 {
    let (num, den) = stream["time_base"].as_str().and_then(ratio).unwrap_or((1, 1));
    // Exact, because time bases are small.
    num as f64 / den as f64
}

/// The two positive numbers of `num/den`.
pub fn ratio(text: &str) -> Option<(i64, i64)> {
    let (num, den) = text.split_once('/')?;
    let (num, den) = (num.parse().ok()?, den.parse().ok()?);
    (num > 0 && den > 0).then_some((num, den))
}

/// A length for people: `12 s`, `5 min 3 s`, `2 h 10 min`, `365 days`.
pub fn in_words(seconds: f64) -> String {
    match seconds.round() as u64 {
        s @ 0..120 => format!("{s} s"),
        s @ 120..3600 => format!("{} min {} s", s / 60, s % 60),
        s @ 3600..864_000 if s % 3600 < 60 => format!("{} h", s / 3600),
        s @ 3600..864_000 => format!("{} h {} min", s / 3600, s % 3600 / 60),
        s => format!("{} days", s / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn header(format: &str, duration: &str) -> Value {
        let streams = json!([{"index": 0, "codec_type": "video"}]);
        json!({"format": {"format_name": format, "duration": duration}, "streams": streams})
    }

    fn timeline(format: &str, times: &[f64], duration_s: f64) -> Timeline {
        let mut timeline = Timeline::new(format);
        for time_s in times {
            timeline.add(0, Some(*time_s), Some(*time_s), duration_s);
        }
        timeline
    }

    #[test]
    fn a_jump_of_the_clock_adds_to_the_length_unless_ffmpeg_closes_it() {
        let times = [0.0, 1.0, 90_000.0, 90_001.0];
        for (format, length_s) in [("mpegts", 4.0), ("matroska,webm", 90_002.0)] {
            let found = timeline(format, &times, 1.0).length_s(&header(format, "0"));
            assert!((found - length_s).abs() < 1e-6, "{format}: {found}");
        }
    }

    #[test]
    fn a_complete_file_has_no_warning_although_its_header_declares_more() {
        let frames = timeline("mov", &[0.0, 0.04, 0.08], 0.04);
        let warns = |format: &str, count: &str| {
            let mut header = header(format, "10");
            let stream = &mut header["streams"][0];
            (stream["duration"], stream["nb_frames"]) = (json!("10"), json!(count));
            frames.truncation(&header, false).is_some()
        };
        assert!(!warns("mov,mp4", "3"), "a screen recording that ends with a still picture");
        assert!(!warns("avi", "1073741824"), "an AVI from a pipe");
        assert!(warns("mov,mp4", "250") && warns("avi", "250"));
    }

    #[test]
    fn the_last_slide_may_last_as_long_as_the_others() {
        let slides = timeline("matroska", &[0.0, 10.0, 20.0], 0.0);
        assert_eq!(slides.truncation(&header("matroska,webm", "30"), false), None);
        let warning = slides.truncation(&header("matroska,webm", "300"), false).unwrap();
        assert!(warning.contains("should last 5 min 0 s, but only 20 s"), "{warning}");
        assert_eq!(slides.truncation(&header("mp3", "300"), false), None, "ffprobe estimates it");
    }
}
