//! Reads from the output of ffmpeg and ffprobe what their demuxers and decoders have discarded.
//!
//! ffmpeg logs each video frame anyway, so a [`DecoderLog`] costs next to nothing. Its errors have
//! no times. Those of video are placed by the frames around them, and a stream of another type is
//! decoded again for its [`Discards`], but only after an error.

use std::collections::BTreeSet;
use std::ops::Range;
use std::str::FromStr;

use crate::model::source::{Source, Stream};
use crate::model::time::{TimeBase, parse_ratio};
use crate::probe::DiscontinuityCorrector;

/// The first is the message of ffmpeg 5, and the others are those of ffmpeg 7.
const DECODE_ERRORS: [&str; 3] =
    ["Error while decoding stream", "Error submitting packet to decoder", "Decoding error"];
const CORRUPT_FRAME: &str = "corrupt decoded frame";
/// The decoders of H.264, MPEG and HEVC log these for a damaged frame that they still deliver.
const CONCEALMENTS: [&str; 4] =
    ["concealing ", "Invalid NAL unit size", "cu_qp_delta", "CABAC_MAX_BIN"];
/// The demuxers of FLV and MPEG-TS log these when they search for the next packet.
const RESYNC_ERRORS: [&str; 2] = ["Packet mismatch", "could not find sync byte"];
/// These also log errors for intact video, for example if it begins with an open GOP.
const BROADCAST_DECODERS: [&str; 3] = ["[h264 @", "[hevc @", "[mpeg2video @"];
/// This many are more than enough to tell where a file is damaged.
const MAX_NOTES: usize = 1_000_000;
/// Audio packets that are further apart than this have a gap between them.
const MIN_GAP_S: f64 = 0.2;
/// This is the size of the sample with which an MP4 clears its subtitles.
const EMPTY_CUE_BYTES: u64 = 2;

/// An error in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Complaint {
    /// How many frames were logged before it. ffmpeg 7 decodes some frames ahead of these.
    pub frames_before: usize,
    /// The index of the stream in ffmpeg's input, if the line names one.
    pub stream: Option<usize>,
    pub evidence: Evidence,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    /// Intact video can cause this error too.
    Weak,
    /// A packet cannot be decoded, which is normal before the first keyframe.
    BadPacket,
    /// The decoder has delivered a frame with errors.
    BadFrame,
    /// The demuxer has skipped damaged bytes. It may be far ahead of the decoder.
    SkippedBytes,
}

/// What one process has logged about its input.
#[derive(Default)]
pub struct DecoderLog {
    time_base: Option<TimeBase>,
    /// The timestamp of each video frame, in the order of the log.
    pub(super) frame_times_s: Vec<f64>,
    pub(super) complaints: BTreeSet<Complaint>,
    /// The streams of which a decoder has refused a packet. `None` stands for any.
    refusing_streams: BTreeSet<Option<usize>>,
    /// The demuxer has skipped damaged bytes, and with them packets of any stream.
    pub(super) has_skipped_bytes: bool,
    /// The stream index and the DTS of each packet that the demuxer calls corrupt.
    pub corrupt_packets: BTreeSet<(usize, i64)>,
}

impl DecoderLog {
    /// Adds a line that has the tag of its level, such as `[error]`.
    pub fn add_line(&mut self, line: &str) {
        // ffmpeg logs the titles of a file like this, and they can look like errors.
        if line.starts_with("[info]") {
            return;
        }
        // Such a line can have an error too, because threads of ffmpeg 7 log into its middle.
        if line.starts_with("[Parsed_showinfo") {
            self.add_frame(line);
        }

        if let Some(packet) = parse_corrupt_packet(line) {
            if self.corrupt_packets.len() < MAX_NOTES {
                self.corrupt_packets.insert(packet);
            }
        } else if DECODE_ERRORS.iter().any(|error| line.contains(error)) {
            self.refusing_streams.insert(parse_stream(line));
            self.complain(parse_stream(line), Evidence::BadPacket);
        } else if line.contains(CORRUPT_FRAME) {
            self.complain(parse_stream(line), Evidence::BadFrame);
        } else if CONCEALMENTS.iter().any(|message| line.contains(message)) {
            self.complain(None, Evidence::BadFrame);
        } else if line.contains("[error] ") {
            let is_matroska = line.starts_with("[matroska") && !line.contains("ended prematurely");
            if is_matroska || RESYNC_ERRORS.iter().any(|error| line.contains(error)) {
                self.has_skipped_bytes = true;
                self.complain(None, Evidence::SkippedBytes);
            } else if BROADCAST_DECODERS.iter().any(|name| line.starts_with(name)) {
                self.complain(None, Evidence::Weak);
            }
        }
    }

    /// Returns whether a decoder has refused a packet. ffmpeg skips that, and still succeeds.
    pub fn has_skipped_packets(&self) -> bool {
        !self.refusing_streams.is_empty()
    }

    /// Returns whether packets of the stream with this index in ffmpeg's input may be lost.
    pub(super) fn doubts(&self, index: Option<usize>) -> bool {
        let matches =
            |stream: &Option<usize>| stream.is_none() || index.is_none() || *stream == index;
        self.has_skipped_bytes || self.refusing_streams.iter().any(matches)
    }

    fn add_frame(&mut self, line: &str) {
        // `pts_time` has only six digits in ffmpeg 5.
        if let Some(ticks) = parse_number_after(line, " pts:") {
            self.frame_times_s.extend(self.time_base.map(|time_base| time_base.seconds(ticks)));
        } else if let Some((_, rest)) = line.split_once("config in time_base: ") {
            self.time_base = rest.split(',').next().and_then(parse_ratio).map(TimeBase);
        }
    }

    fn complain(&mut self, stream: Option<usize>, evidence: Evidence) {
        if self.complaints.len() < MAX_NOTES {
            let frames_before = self.frame_times_s.len();
            self.complaints.insert(Complaint { frames_before, stream, evidence });
        }
    }
}

fn parse_number_after<T: FromStr>(line: &str, label: &str) -> Option<T> {
    let (_, rest) = line.split_once(label)?;
    rest.trim_start().split([' ', ',', ':', '/', ')']).next()?.parse().ok()
}

/// Parses `Packet corrupt (stream = 1, dts = 957448)`.
fn parse_corrupt_packet(line: &str) -> Option<(usize, i64)> {
    let stream = parse_number_after(line, "Packet corrupt (stream =")?;
    Some((stream, parse_number_after(line, "dts =")?))
}

/// Finds the index in `stream #0:1` or `in stream 1` of ffmpeg 5, or in `[aist#0:1/mp2` of 7.
fn parse_stream(line: &str) -> Option<usize> {
    parse_number_after(line, "#0:").or_else(|| parse_number_after(line, " in stream"))
}

/// Finds the packets of an audio or subtitle stream from which ffprobe decodes nothing.
pub struct Discards {
    stream: Stream,
    /// Adding this to a timestamp gives the time on the timeline.
    shift_s: f64,
    corrector: Option<DiscontinuityCorrector>,
    /// A pause between two packets is a loss too.
    counts_gaps: bool,
    /// The latest packet, until it has yielded something.
    pending_s: Option<Range<f64>>,
    end_s: Option<f64>,
    spans_s: Vec<Range<f64>>,
}

impl Discards {
    pub(super) fn new(source: &Source, stream: Stream, shift_s: f64, counts_gaps: bool) -> Self {
        let corrector = source.first_stream.map(|_| DiscontinuityCorrector::default());
        let spans_s = Vec::new();
        Self { stream, shift_s, corrector, counts_gaps, pending_s: None, end_s: None, spans_s }
    }

    /// Adds a line that ffprobe prints for [`crate::encode::ffprobe::show_decoded`].
    pub fn add_line(&mut self, line: &str) {
        match line.split(',').collect::<Vec<_>>()[..] {
            ["frame" | "subtitle", ..] => self.pending_s = None,
            ["packet", pts, duration, size, flags, ..] if !flags.contains('D') => {
                let to_seconds =
                    |ticks: &str| Some(self.stream.time_base.seconds(ticks.parse().ok()?));
                let is_empty = size.parse().is_ok_and(|bytes: u64| bytes <= EMPTY_CUE_BYTES);
                self.add_packet(to_seconds(pts), to_seconds(duration).unwrap_or(0.0), is_empty);
            }
            _ => {}
        }
    }

    fn add_packet(&mut self, pts_s: Option<f64>, duration_s: f64, is_empty: bool) {
        self.discard_pending();

        let correct = |pts_s: f64| {
            let offset_s = self.corrector.as_mut().map(|clock| clock.advance(pts_s, duration_s));
            pts_s + offset_s.unwrap_or(0.0) + self.shift_s
        };
        let start_s = pts_s.map(correct).or(self.end_s).unwrap_or(0.0);
        if let Some(end_s) = self.end_s
            && self.counts_gaps
            && start_s - end_s > MIN_GAP_S
        {
            self.add_span(end_s..start_s);
        }

        // A packet whose duration is unknown must still leave a trace.
        let end_s = start_s + duration_s.max(0.001);
        self.pending_s = (!is_empty).then_some(start_s..end_s);
        self.end_s = Some(end_s);
    }

    fn discard_pending(&mut self) {
        if let Some(span_s) = self.pending_s.take() {
            self.add_span(span_s);
        }
    }

    fn add_span(&mut self, span_s: Range<f64>) {
        let is_full = self.spans_s.len() >= MAX_NOTES;
        match self.spans_s.last_mut() {
            Some(last) if is_full => last.end = last.end.max(span_s.end),
            _ => self.spans_s.push(span_s),
        }
    }

    pub(super) fn finish(mut self) -> (Stream, Vec<Range<f64>>) {
        self.discard_pending();
        (self.stream, self.spans_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &[&str]) -> DecoderLog {
        let mut log = DecoderLog::default();
        for line in lines {
            log.add_line(line);
        }
        log
    }

    #[test]
    fn the_errors_of_ffmpeg_5_and_7_are_placed_among_the_frames() {
        for error in [
            "[error] Error while decoding stream #0:1: Invalid data found when processing input",
            "[warning] input: corrupt decoded frame in stream 1",
            "[vist#0:1/h264 @ 0x1] [dec:h264 @ 0x2] [warning] corrupt decoded frame",
            "[aist#0:1/mp2 @ 0x1] [dec:mp2 @ 0x2] [error] Error submitting packet to decoder: x",
        ] {
            let log = parse(&[
                "[Parsed_showinfo_0 @ 0x1] [info] config in time_base: 1/90000, frame_rate: 25/1",
                "[Parsed_showinfo_0 @ 0x1] [info] n:   0 pts:8589915000 pts_time:95443.5 s:2x2 ",
                error,
                "[Parsed_showinfo_0 @ 0x1] [info] n:   1 pts:  -9000 pts_time:-0.1 s:2x2 ",
            ]);
            assert_eq!(log.frame_times_s, [95443.5, -0.1]);
            let places = log.complaints.iter().map(|error| (error.frames_before, error.stream));
            assert!(places.eq([(1, Some(1))]), "{error}");
        }
    }

    #[test]
    fn a_title_and_a_corrupt_packet_are_no_complaints() {
        let log = parse(&[
            "[info]     title : [error] Error while decoding stream #0:1",
            "[mpegts @ 0x1] [warning] Packet corrupt (stream = 1, dts = 957448).",
        ]);
        assert!(log.complaints.is_empty() && !log.has_skipped_packets());
        assert_eq!(log.corrupt_packets, [(1, 957_448)].into());
    }
}
