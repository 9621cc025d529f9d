//! How long a file lasts by its packets, and whether its header declares more.

use std::collections::BTreeMap;

use crate::model::time::TimeBase;
use crate::probe::ffprobe::{Header, Packet, Packets, StreamHeader};
use crate::{BadVideo, bad};

/// Container formats that can hold several recordings in a row. If the timestamps restart, ffmpeg
/// continues without a gap.
pub(crate) const JOINED: &[&str] = &["mpegts", "mpeg", "ogg"];
/// Normal steps between timestamps, seconds. Outside this range, ffmpeg assumes a new recording.
const STEPS_S: std::ops::RangeInclusive<f64> = -0.1..=10.0;
/// Container formats whose header has the length. For others, ffprobe estimates it.
const DECLARE_LENGTH: &[&str] = &["mov", "matroska", "avi", "flv", "mxf", "flac"];
/// The most silence that is filled in at once, samples: 1 GB of memory, or 43 minutes of stereo.
const MAX_GAP_SAMPLES: f64 = 250e6;
/// Headers are rounded, and include the delays of encoders.
const TOLERANCE_S: f64 = 1.0;
/// The number of frames that ffmpeg declares in an AVI that it writes to a pipe.
const AVI_UNKNOWN_FRAMES: &str = "1073741824";

/// Closes the jumps of a stream's time stamps as ffmpeg does.
#[derive(Clone, Copy, Default)]
struct Clock {
    offset_s: f64,
    /// Where the packet before has ended, and how long it was.
    previous: Option<(f64, f64)>,
}

impl Clock {
    /// What is added to the time stamps of the next packet. ffmpeg finds restarts by the decoding
    /// times, which are in order.
    fn offset_s(&mut self, decoded_s: f64, duration_s: f64) -> f64 {
        if let Some((end_s, lasted_s)) = self.previous {
            let step_s = decoded_s + self.offset_s - end_s;
            if step_s + lasted_s < *STEPS_S.start() || step_s > *STEPS_S.end() {
                self.offset_s = end_s - decoded_s;
            }
        }
        self.previous = Some((decoded_s + self.offset_s + duration_s, duration_s));
        self.offset_s
    }
}

/// The times of one stream's packets, seconds.
struct Extent {
    packets: u64,
    first_s: f64,
    end_s: f64,
    longest_step_s: f64,
    restarts: bool,
}

/// The times of all packets of a file, by the index of their stream.
pub struct Timeline {
    may_be_joined: bool,
    streams: BTreeMap<usize, Extent>,
}

impl Timeline {
    pub fn new(header: &Header, packets: &Packets) -> Self {
        let may_be_joined = JOINED.contains(&&*header.format.format_name);
        let extent = |stream: &StreamHeader| {
            let base = stream.time_base();
            let mut clock = Clock::default();
            let mut extent = None::<(Extent, f64)>;
            for packet in packets.of(stream.index).iter().filter(|packet| !packet.is_hidden) {
                let pts = packet.pts;
                let dts = packet.dts;
                let Some(ticks) = (if may_be_joined { dts } else { pts.or(dts) }) else { continue };
                let mut time_s = base.seconds(ticks);
                let duration_s = base.seconds(packet.duration);
                if may_be_joined {
                    time_s += clock.offset_s(time_s, duration_s);
                }
                let first_s = time_s;
                let end_s = time_s;
                let new =
                    Extent { packets: 0, first_s, end_s, longest_step_s: 0.0, restarts: false };
                let (extent, previous_s) = extent.get_or_insert((new, time_s));
                extent.packets += 1;
                extent.first_s = extent.first_s.min(time_s);
                extent.end_s = extent.end_s.max(time_s + duration_s);
                extent.longest_step_s = extent.longest_step_s.max(time_s - *previous_s);
                extent.restarts |= clock.offset_s != 0.0;
                *previous_s = time_s;
            }
            Some((stream.index, extent?.0))
        };
        Self { may_be_joined, streams: header.streams.iter().filter_map(extent).collect() }
    }

    /// Time and duration of these frames in the order in which they are shown, seconds. `None` if
    /// some have no time stamp.
    pub fn frames(&self, base: TimeBase, packets: &[&Packet]) -> Option<Vec<(f64, f64)>> {
        let has_pts = packets.iter().all(|packet| packet.pts.is_some());
        let mut clock = Clock::default();
        let frame = |packet: &&Packet| {
            let ticks = if has_pts { packet.pts } else { packet.dts }?;
            let mut time_s = base.seconds(ticks);
            let duration_s = base.seconds(packet.duration);
            if self.may_be_joined {
                time_s += clock.offset_s(base.seconds(packet.dts.unwrap_or(ticks)), duration_s);
            }
            Some((time_s, duration_s))
        };
        let mut frames: Vec<_> = packets.iter().map(frame).collect::<Option<_>>()?;
        frames.sort_by(|one, other| one.0.total_cmp(&other.0));
        Some(frames)
    }

    /// Whether the time stamps of a stream restart.
    pub fn restarts(&self, stream: usize) -> bool {
        self.streams.get(&stream).is_some_and(|extent| extent.restarts)
    }

    /// Where a stream begins and ends.
    pub fn extent_s(&self, stream: usize) -> Option<(f64, f64)> {
        self.streams.get(&stream).map(|extent| (extent.first_s, extent.end_s))
    }

    /// The length of the longest video or audio stream.
    pub fn length_s(&self, header: &Header) -> f64 {
        self.media(header).map(|extent| extent.end_s - extent.first_s).fold(0.0, f64::max)
    }

    /// ffmpeg fills a gap with silence, all at once in memory.
    pub fn check_audio_gaps(&self, header: &Header) -> Result<(), BadVideo> {
        for stream in header.of_kind("audio") {
            let gap_s = self.streams.get(&stream.index).map_or(0.0, |extent| extent.longest_step_s);
            let rate = stream.sample_rate.parse().unwrap_or(0.0);
            if gap_s * rate * f64::from(stream.channels) > MAX_GAP_SAMPLES {
                return bad(format!(
                    "The audio has a gap of {}, which is too long to be filled with silence. \
                     Upload the parts before and after it separately.",
                    in_words(gap_s)
                ));
            }
        }
        Ok(())
    }

    /// A sentence for the user if a part of the file is missing. `ends_early`: the file is known
    /// to end inside one of its parts.
    pub fn truncation(&self, header: &Header, ends_early: bool) -> Option<String> {
        // The last frame of a slide show may have no duration. It can last as long as the others.
        let steps = self.media(header).map(|extent| extent.longest_step_s);
        let tolerance_s = steps.fold(TOLERANCE_S, f64::max);
        let end_s = self.streams.values().map(|extent| extent.end_s).fold(0.0, f64::max);
        let declared_s = self.declared_s(header).filter(|at_s| at_s - end_s > tolerance_s);
        let readable = in_words(self.length_s(header));
        let facts = match declared_s.map(in_words) {
            Some(declared) => format!("it should last {declared}, but only {readable} can be read"),
            None if ends_early => format!("its data ends unexpectedly after {readable}"),
            None => return None,
        };
        Some(format!("The file is cut off: {facts}. The result has only that part."))
    }

    fn media<'a>(&'a self, header: &'a Header) -> impl Iterator<Item = &'a Extent> {
        media_streams(header).filter_map(|stream| self.streams.get(&stream.index))
    }

    /// The length that the file's header declares. Complete streams do not count.
    fn declared_s(&self, header: &Header) -> Option<f64> {
        let format = header.format.format_name.split(',').next()?;
        let is_unknown = media_streams(header).any(|stream| stream.nb_frames == AVI_UNKNOWN_FRAMES);
        if !DECLARE_LENGTH.contains(&format) || is_unknown {
            return None;
        }
        let of_stream = |stream: &StreamHeader| {
            let frames = stream.nb_frames.parse::<u64>().ok();
            // In an MP4 with B-frames, ffprobe does not report how long the last frame is shown.
            if self.streams.get(&stream.index).is_some_and(|found| frames == Some(found.packets)) {
                return Some(0.0);
            }
            if format == "avi" && stream.codec_type == "video" {
                // ffprobe scales the duration of an AVI to the size of the file, but not this
                // count.
                return Some(stream.time_base().seconds(frames?.cast_signed()));
            }
            // An MP4 declares an unknown duration with all bits set.
            let is_unknown = stream.duration_ts == i64::from(u32::MAX);
            if is_unknown { Some(0.0) } else { stream.duration.parse().ok() }
        };
        let longest = media_streams(header).filter_map(of_stream).reduce(f64::max);
        longest.or_else(|| header.format.duration.parse().ok())
    }
}

fn media_streams(header: &Header) -> impl Iterator<Item = &StreamHeader> {
    header.of_kind("video").chain(header.of_kind("audio"))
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

    fn header(format: &str, duration: &str) -> Header {
        let streams = json!([{"index": 0, "codec_type": "video", "time_base": "1/1000"}]);
        let format = json!({"format_name": format, "duration": duration});
        serde_json::from_value(json!({"format": format, "streams": streams})).unwrap()
    }

    fn timeline(format: &str, times: &[f64], duration_s: f64) -> Timeline {
        let mut packets = Packets::default();
        for ms in times.iter().map(|time_s| time_s * 1000.0) {
            packets.add_line(&format!("0,{ms},{ms},{},0,K_", duration_s * 1000.0));
        }
        Timeline::new(&header(format, "0"), &packets)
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
            let stream = &mut header.streams[0];
            stream.duration = "10".into();
            stream.nb_frames = count.into();
            frames.truncation(&header, false).is_some()
        };
        assert!(!warns("mov,mp4", "3"), "a screen recording that ends with a still picture");
        assert!(!warns("avi", "1073741824"), "an AVI from a pipe");
        assert!(warns("mov,mp4", "250") && warns("avi", "10000"), "an AVI counts in its time base");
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
