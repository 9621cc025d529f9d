//! Detects a truncated file by comparing its packets with the duration that its header declares.

use super::ffprobe::{Header, Packets, StreamHeader};
use super::timeline::FileTimeline;
use crate::model::time::format_duration;
use crate::model::warning::{Warning, WarningCode};

/// These formats store their duration. For the others, ffprobe only estimates it.
const FORMATS_WITH_DURATION: &[&str] = &["mov", "matroska", "avi", "flv", "mxf", "flac"];
/// Declared durations are rounded and include encoder delay, so they can be off by this much.
const TOLERANCE_S: f64 = 1.0;
/// ffmpeg declares this number of frames when it writes an AVI to a pipe.
const AVI_UNKNOWN_FRAMES: &str = "1073741824";
/// An MP4 declares an unknown duration by setting all bits.
const MP4_UNKNOWN_DURATION: i64 = u32::MAX as i64;

/// Returns a warning for the uploader if the end of the file is missing.
///
/// `log` is what ffprobe logged while it listed the packets. `is_shortened` says that the caller
/// had already removed an incomplete fragment from the end.
pub fn describe_truncation(
    header: &Header,
    packets: &Packets,
    log: &str,
    is_shortened: bool,
) -> Option<Warning> {
    let timeline = FileTimeline::new(header, packets);
    let readable = format_duration(timeline.duration_s());
    let ends_abruptly =
        is_shortened || log.contains("partial file") || log.contains("File ended prematurely");

    // The last frame of a slide show may have no duration, yet last as long as any other.
    let longest_steps_s = timeline.media_spans().map(|span| span.longest_step_s);
    let tolerance_s = longest_steps_s.fold(TOLERANCE_S, f64::max);

    let details = match find_declared_duration_s(header, &timeline) {
        Some(declared_s) if declared_s - timeline.end_s() > tolerance_s => {
            let declared = format_duration(declared_s);
            format!("it should last {declared}, but only {readable} can be read")
        }
        _ if ends_abruptly => format!("its data ends unexpectedly after {readable}"),
        _ => return None,
    };
    let message = format!("The file is cut off: {details}. The result has only that part.");
    Some(Warning::new(WarningCode::Truncated, message))
}

/// Returns the longest duration that a stream declares, or else that of the container.
fn find_declared_duration_s(header: &Header, timeline: &FileTimeline) -> Option<f64> {
    let format = header.format.format_name.split(',').next()?;
    let is_piped_avi = header.media_streams().any(|stream| stream.nb_frames == AVI_UNKNOWN_FRAMES);
    // One such stream is enough, because ffprobe copies its duration to streams without packets.
    let is_unknown =
        header.media_streams().any(|stream| stream.duration_ts == MP4_UNKNOWN_DURATION);
    if !FORMATS_WITH_DURATION.contains(&format) || is_piped_avi || is_unknown {
        return None;
    }
    header
        .media_streams()
        .filter_map(|stream| find_stream_duration_s(stream, format, timeline))
        .reduce(f64::max)
        .or_else(|| header.format.duration.parse().ok())
}

/// Returns the duration that a stream declares, or 0 if that must not cause a warning.
fn find_stream_duration_s(
    stream: &StreamHeader,
    format: &str,
    timeline: &FileTimeline,
) -> Option<f64> {
    let declared_frames = stream.nb_frames.parse::<u64>().ok();
    let span = timeline.span(stream.index);
    let is_complete = span.is_some_and(|span| declared_frames == Some(span.packet_count));

    if is_complete {
        // It can still seem short: in an MP4 with B-frames, ffprobe does not report how long the
        // last frame is shown.
        Some(0.0)
    } else if format == "avi" && stream.codec_type == "video" {
        // ffprobe scales an AVI's duration to the size of the file, but not its frame count.
        Some(stream.time_base().seconds(declared_frames?.cast_signed()))
    } else {
        stream.duration.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::timeline::tests::{build_header, build_packets};

    #[test]
    fn a_complete_file_has_no_warning_although_its_header_declares_more() {
        let packets = build_packets(&[0, 40, 80], 40);
        let warns = |format: &str, declared_frames: &str| {
            let mut header = build_header(format, "10");
            header.streams[0].duration = "10".into();
            header.streams[0].nb_frames = declared_frames.into();
            describe_truncation(&header, &packets, "", false).is_some()
        };

        assert!(!warns("mov,mp4", "3"), "a screen recording that ends with a long frame");
        assert!(!warns("avi", "1073741824"), "an AVI from a pipe");
        assert!(warns("mov,mp4", "250"));
        assert!(warns("avi", "10000"), "an AVI counts in its time base");
    }

    #[test]
    fn the_last_slide_may_last_as_long_as_the_others() {
        let slides = build_packets(&[0, 10_000, 20_000], 0);
        let describe = |format, duration| {
            describe_truncation(&build_header(format, duration), &slides, "", false)
        };

        assert_eq!(describe("matroska,webm", "30"), None);
        let warning = describe("matroska,webm", "300").unwrap().message;
        assert!(warning.contains("should last 5 min 0 s, but only 20 s"), "{warning}");
        assert_eq!(describe("mp3", "300"), None, "ffprobe only estimates this duration");
    }
}
