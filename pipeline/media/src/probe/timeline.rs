//! Measures when streams start and end from their packets, because headers are often wrong.
//!
//! In formats such as MPEG-TS, ffmpeg closes timestamp discontinuities while it transcodes, but
//! ffprobe prints the raw timestamps. This module therefore closes them in the same way.

use std::collections::BTreeMap;

use super::ffprobe::{Header, Packets};
use crate::model::source::Stream;

/// ffmpeg sees a discontinuity if a packet starts this much earlier than the previous one started.
const MAX_BACKWARD_JUMP_S: f64 = 0.1;
/// It also sees one if a packet starts this much later than the previous one ended.
const MAX_GAP_S: f64 = 10.0;

/// When a packet or frame starts, and how long it lasts. An unknown duration is 0.
#[derive(Clone, Copy)]
pub struct Interval {
    pub start_s: f64,
    pub duration_s: f64,
}

/// A summary of a stream's packets that have a timestamp and are visible, which means that no
/// edit list hides them.
pub struct StreamSpan {
    pub packet_count: u64,
    pub start_s: f64,
    pub end_s: f64,
    /// The largest difference between the timestamps of two consecutive packets.
    pub longest_step_s: f64,
    has_discontinuity: bool,
}

/// The spans of all streams of a file. Times are still those of the file, so need not start at 0.
pub struct FileTimeline<'a> {
    header: &'a Header,
    spans: BTreeMap<usize, StreamSpan>,
}

impl<'a> FileTimeline<'a> {
    pub fn new(header: &'a Header, packets: &Packets) -> Self {
        let mut spans = BTreeMap::new();
        for stream in &header.streams {
            if let Some(span) = measure_span(header, packets, stream.to_stream()) {
                spans.insert(stream.index, span);
            }
        }
        Self { header, spans }
    }

    pub fn span(&self, stream_index: usize) -> Option<&StreamSpan> {
        self.spans.get(&stream_index)
    }

    /// Iterates over the spans of the video and audio streams.
    pub fn media_spans(&self) -> impl Iterator<Item = &StreamSpan> {
        self.header.media_streams().filter_map(|stream| self.span(stream.index))
    }

    pub fn has_discontinuity(&self, stream_index: usize) -> bool {
        self.span(stream_index).is_some_and(|span| span.has_discontinuity)
    }

    /// Returns the duration of the longest video or audio stream.
    pub fn duration_s(&self) -> f64 {
        self.media_spans().map(|span| span.end_s - span.start_s).fold(0.0, f64::max)
    }

    /// Returns when the last stream of any type ends.
    pub fn end_s(&self) -> f64 {
        self.spans.values().map(|span| span.end_s).fold(0.0, f64::max)
    }
}

fn measure_span(header: &Header, packets: &Packets, stream: Stream) -> Option<StreamSpan> {
    let may_jump = header.allows_discontinuities();
    let mut corrector = DiscontinuityCorrector::default();
    let mut span = None;
    let mut previous_s = None;

    for packet in packets.iter_visible(stream.index) {
        let ticks = if may_jump { packet.dts } else { packet.pts.or(packet.dts) };
        let Some(ticks) = ticks else { continue };
        let mut time_s = stream.time_base.seconds(ticks);
        let duration_s = stream.time_base.seconds(packet.duration);
        if may_jump {
            time_s += corrector.advance(time_s, duration_s);
        }

        let span = span.get_or_insert(StreamSpan {
            packet_count: 0,
            start_s: time_s,
            end_s: time_s,
            longest_step_s: 0.0,
            has_discontinuity: false,
        });
        span.packet_count += 1;
        span.start_s = span.start_s.min(time_s);
        span.end_s = span.end_s.max(time_s + duration_s);
        span.longest_step_s = span.longest_step_s.max(time_s - previous_s.unwrap_or(time_s));
        span.has_discontinuity |= corrector.offset_s != 0.0;
        previous_s = Some(time_s);
    }
    span
}

/// Lists the visible frames of a video stream in presentation order. It falls back to the DTS if a
/// PTS is missing, and returns `None` if a DTS is missing too.
pub fn list_frames(header: &Header, packets: &Packets, stream: Stream) -> Option<Vec<Interval>> {
    let has_pts = packets.iter_visible(stream.index).all(|packet| packet.pts.is_some());
    let may_jump = header.allows_discontinuities();
    let mut corrector = DiscontinuityCorrector::default();

    let mut frames = Vec::new();
    for packet in packets.iter_visible(stream.index) {
        let ticks = if has_pts { packet.pts? } else { packet.dts? };
        let mut start_s = stream.time_base.seconds(ticks);
        let duration_s = stream.time_base.seconds(packet.duration);
        if may_jump {
            let dts_s = stream.time_base.seconds(packet.dts.unwrap_or(ticks));
            start_s += corrector.advance(dts_s, duration_s);
        }
        frames.push(Interval { start_s, duration_s });
    }
    frames.sort_by(|left, right| left.start_s.total_cmp(&right.start_s));
    Some(frames)
}

/// Follows the DTS of one stream, and makes the packet after a jump continue without a gap.
#[derive(Default)]
pub struct DiscontinuityCorrector {
    offset_s: f64,
    previous: Option<Interval>,
}

impl DiscontinuityCorrector {
    /// Takes the next packet, and returns the offset to add to its timestamps.
    pub fn advance(&mut self, dts_s: f64, duration_s: f64) -> f64 {
        if let Some(previous) = self.previous {
            let expected_s = previous.start_s + previous.duration_s;
            let gap_s = dts_s + self.offset_s - expected_s;
            if gap_s + previous.duration_s < -MAX_BACKWARD_JUMP_S || gap_s > MAX_GAP_S {
                self.offset_s = expected_s - dts_s;
            }
        }
        self.previous = Some(Interval { start_s: dts_s + self.offset_s, duration_s });
        self.offset_s
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;

    pub fn build_header(format: &str, duration: &str) -> Header {
        let streams = json!([{"index": 0, "codec_type": "video", "time_base": "1/1000"}]);
        let format = json!({"format_name": format, "duration": duration});
        serde_json::from_value(json!({"format": format, "streams": streams})).unwrap()
    }

    pub fn build_packets(times_ms: &[i64], duration_ms: i64) -> Packets {
        let mut packets = Packets::default();
        for time_ms in times_ms {
            packets.add_line(&format!("0,{time_ms},{time_ms},{duration_ms},0,K_"));
        }
        packets
    }

    #[test]
    fn a_timestamp_jump_adds_to_the_duration_unless_ffmpeg_closes_it() {
        let packets = build_packets(&[0, 1000, 90_000_000, 90_001_000], 1000);
        for (format, expected_s) in [("mpegts", 4.0), ("matroska,webm", 90_002.0)] {
            let duration_s = FileTimeline::new(&build_header(format, "0"), &packets).duration_s();
            assert!((duration_s - expected_s).abs() < 1e-6, "{format}: {duration_s}");
        }
    }
}
