//! Finds the flaws that show in the packets of a file, without decoding them.
//!
//! A pause in a track is no flaw by itself, because screen recorders and conference tools write
//! nothing while nothing happens. It is one if the demuxer has found a corrupt packet next to it.

use std::ops::Range;

use super::ffprobe::{Header, Packets};
use super::timeline::DiscontinuityCorrector;
use crate::model::flaw::{Flaw, FlawKind, merge_flaws};
use crate::model::source::Stream;
use crate::model::time::ROUNDING_S;

/// A step between two packets is a gap if it is this many times as long as all recent ones.
pub(crate) const GAP_FACTOR: f64 = 1.5;
const RECENT_STEPS: usize = 8;
/// A gap begins at most this far from its corrupt packet, which may belong to another stream.
const MAX_DISTANCE_S: f64 = 1.5;
/// If the clock jumps further ahead, another recording begins.
const MAX_DROPOUT_S: f64 = 3600.0;
/// Timestamps jitter, so they must go back by more than this to count as an overlap.
const MIN_OVERLAP_S: f64 = 0.5;

/// Finds the flaws of all streams in `header`. Their times count from `origin_s`.
pub fn find_flaws(header: &Header, packets: &Packets, origin_s: f64) -> Vec<Flaw> {
    let mut flaws = Vec::new();
    let mut gaps = Vec::new();
    let mut suspects = Vec::new();
    for stream in header.streams.iter().map(|stream| stream.to_stream()) {
        let build = |kind, span_s| Flaw { stream: stream.index, kind, span_s };
        if !header.allows_discontinuities() {
            let overlaps = find_overlaps(packets, stream).into_iter();
            flaws.extend(overlaps.map(|span_s| build(FlawKind::Overlapping, span_s)));
            continue;
        }

        let mut corrector = DiscontinuityCorrector::default();
        let mut offset_s = 0.0;
        let mut times_s = Vec::new();
        for packet in packets.iter_visible(stream.index) {
            let Some(dts_s) = packet.dts.map(|dts| stream.time_base.seconds(dts)) else { continue };
            let duration_s = stream.time_base.seconds(packet.duration);
            let previous_offset_s = offset_s;
            offset_s = corrector.advance(dts_s, duration_s);
            let time_s = dts_s + offset_s;
            let jump_s = previous_offset_s - offset_s;
            // Another recording would begin with a keyframe.
            if jump_s > 0.0 && jump_s < MAX_DROPOUT_S && !packet.is_keyframe {
                gaps.push(build(FlawKind::Skipped, time_s - duration_s..time_s + ROUNDING_S));
            }
            times_s.push(time_s);
            if packet.is_corrupt {
                suspects.push(build(FlawKind::Suspected, time_s..time_s + duration_s));
            }
        }
        gaps.extend(find_gaps(&times_s).map(|span_s| build(FlawKind::Missing, span_s)));
    }

    let mut suspect_times_s: Vec<f64> = suspects.iter().map(|flaw| flaw.span_s.start).collect();
    suspect_times_s.sort_by(f64::total_cmp);
    gaps.retain(|gap| {
        let start_s = gap.span_s.start;
        let next = suspect_times_s.partition_point(|time_s| *time_s < start_s - MAX_DISTANCE_S);
        suspect_times_s.get(next).is_some_and(|time_s| *time_s <= start_s + MAX_DISTANCE_S)
    });

    let flaws = flaws.iter().chain(&gaps).chain(&suspects);
    merge_flaws(flaws.map(|flaw| flaw.shift(-origin_s)).collect())
}

fn find_gaps(times_s: &[f64]) -> impl Iterator<Item = Range<f64>> {
    (2..times_s.len()).filter_map(|index| {
        let recent = &times_s[index.saturating_sub(RECENT_STEPS + 1)..index];
        let usual_s = recent.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max);
        let previous_s = times_s[index - 1];
        let is_gap = times_s[index] - previous_s > GAP_FACTOR * usual_s;
        is_gap.then(|| previous_s + usual_s..times_s[index])
    })
}

/// Only keyframes are compared, because the frames between them can be stored in any order.
fn find_overlaps(packets: &Packets, stream: Stream) -> Vec<Range<f64>> {
    let keyframes = packets.iter_visible(stream.index).filter(|packet| packet.is_keyframe);
    let times_s = keyframes.filter_map(|packet| Some(stream.time_base.seconds(packet.pts?)));
    list_overlaps(times_s)
}

/// Lists the intervals that a sequence of times passes again after it has gone back.
pub(crate) fn list_overlaps(times_s: impl Iterator<Item = f64>) -> Vec<Range<f64>> {
    let mut overlaps: Vec<Range<f64>> = Vec::new();
    let mut latest_s = f64::MIN;
    let mut is_behind = false;
    for time_s in times_s {
        is_behind &= time_s < latest_s;
        if is_behind && let Some(overlap) = overlaps.last_mut() {
            *overlap = overlap.start.min(time_s)..overlap.end.max(time_s);
        } else if time_s < latest_s - MIN_OVERLAP_S {
            is_behind = true;
            overlaps.push(time_s..time_s);
        }
        latest_s = latest_s.max(time_s);
    }
    // A single stray timestamp costs one frame at most.
    overlaps.retain(|overlap| !overlap.is_empty());
    overlaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::timeline::tests::{build_header, build_packets};

    fn find(format: &str, times_s: &[i64], corrupt_s: &[i64]) -> Vec<(FlawKind, Range<f64>)> {
        let times_ms: Vec<i64> = times_s.iter().map(|time_s| time_s * 1000).collect();
        let mut packets = build_packets(&times_ms, 1000);
        packets.mark_corrupt(&corrupt_s.iter().map(|time_s| (0, time_s * 1000)).collect());

        let mut flaws = find_flaws(&build_header(format, "0"), &packets, 0.0);
        flaws.retain(|flaw| flaw.kind != FlawKind::Suspected);
        flaws.into_iter().map(|flaw| (flaw.kind, flaw.span_s)).collect()
    }

    #[test]
    fn a_pause_is_a_loss_only_next_to_a_corrupt_packet() {
        let times_s = [0, 1, 2, 3, 4, 8, 9];
        assert_eq!(find("mpegts", &times_s, &[4]), [(FlawKind::Missing, 5.0..8.0)]);
        assert_eq!(find("mpegts", &times_s, &[]), [], "a screen recording");
        assert_eq!(find("mpegts", &times_s, &[1]), [], "joined segments of one");
    }

    #[test]
    fn a_dropout_that_ffmpeg_closes_is_still_a_loss() {
        for (next, is_loss) in [
            ("0,60000,60000,1000,0,__", true),
            ("0,60000,60000,1000,0,K_", false),
            ("0,9000000,9000000,1000,0,__", false),
        ] {
            let mut packets = build_packets(&[0, 1000, 2000], 1000);
            packets.add_line(next);
            packets.mark_corrupt(&[(0, 2000)].into());

            let flaws = find_flaws(&build_header("mpegts", "0"), &packets, 0.0);
            assert_eq!(flaws.iter().any(|flaw| flaw.kind == FlawKind::Skipped), is_loss, "{next}");
        }
    }

    #[test]
    fn a_clock_that_goes_back_is_a_loss_unless_ffmpeg_follows_it() {
        let times_s = [0, 1, 2, 3, 4, 1, 2, 3, 4, 5];
        assert_eq!(find("flv", &times_s, &[]), [(FlawKind::Overlapping, 1.0..3.0)]);
        assert_eq!(find("mpegts", &times_s, &[4]), []);
    }
}
