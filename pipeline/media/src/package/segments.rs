//! Cuts the samples that an encoder has written into the final CMAF segments.
//!
//! ffmpeg provides the samples and their presentation times. The decoding times are chosen here, so
//! that the segments of different tasks follow each other without a gap.

use std::ops::Range;

use crate::container::mp4::Sample;
use crate::error::{BadVideo, bad};
use crate::model::aac::{self, AAC_FRAME};
use crate::model::source::{AudioTrack, REORDER_DEPTH, Timing};
use crate::model::time::{TimeBase, to_f64};
use crate::model::video_rendition::VideoRendition;

/// In an unchunked transcode, a video segment ends at the first keyframe after this duration.
const MIN_SEGMENT_S: f64 = 4.0;

/// Cuts an entire audio track into segments of equal duration.
pub fn cut_unchunked_audio(track: &AudioTrack, samples: &[Sample]) -> Vec<Vec<Sample>> {
    let segment_ticks = aac::start_sample(track, 1);
    let segment_number = |sample: &Sample| sample.dts.max(0) / segment_ticks;
    samples.chunk_by(|a, b| segment_number(a) == segment_number(b)).map(<[_]>::to_vec).collect()
}

/// Cuts out the segments with these numbers, and drops the overlap with the neighbouring chunks.
///
/// # Errors
/// The AAC frames are not on the grid that all chunks share.
pub fn cut_audio_chunk(
    track: &AudioTrack,
    samples: &[Sample],
    numbers: &Range<u64>,
) -> Result<Vec<Vec<Sample>>, BadVideo> {
    let segment_count = aac::count_segments(track.end_s);
    let find_frame = |dts: i64| samples.binary_search_by_key(&dts, |sample| sample.dts).ok();
    let find_start = |number: u64| match number {
        // The first segment keeps the encoder's priming frame.
        0 => find_frame(-AAC_FRAME),
        _ if number == segment_count => Some(samples.len()),
        _ => find_frame(aac::start_sample(track, number)),
    };

    let segments: Option<Vec<_>> = (numbers.start..numbers.end.min(segment_count))
        .map(|number| Some(samples[find_start(number)?..find_start(number + 1)?].to_vec()))
        .collect();
    let is_continuous = samples.windows(2).all(|pair| pair[1].dts - pair[0].dts == AAC_FRAME);
    match segments {
        Some(segments) if is_continuous => Ok(segments),
        _ => bad("The audio of a chunk does not line up with its neighbours."),
    }
}

/// The interval that some encoded video must fill, in ticks of the output.
pub struct VideoBounds {
    /// This is set at the start of the video. A recording may begin between two keyframes, and then
    /// its first decodable frame is displayed from this time on.
    pub start: Option<i64>,
    /// The time at which the last frame ends, if it is known.
    pub end: Option<i64>,
    /// A chunk becomes a single segment, while an unchunked video is cut at keyframes.
    pub is_chunk: bool,
}

/// Returns the end of the video if the frames before it were dropped for a lower rate. A last frame
/// that is missing for longer has another cause, and is not replaced.
pub fn find_held_end(video: &VideoRendition, timing: &Timing, samples: &[Sample]) -> Option<i64> {
    let clock = timing.clock();
    let last_s = clock.seconds(samples.iter().map(Sample::pts).max()?);
    let missing_s = timing.end_s() - last_s - timing.last_frame_s;

    let is_dropped = video.repeats_frames
        || (0.0..f64::from(video.frame_step) * timing.longest_frame_s).contains(&missing_s);
    (video.frame_step > 1 && is_dropped).then(|| clock.ticks(timing.end_s()))
}

/// An encoded frame with its final presentation time.
struct Frame {
    pts: i64,
    sample: Sample,
}

/// Cuts video into segments, and assigns their decoding times. `samples` are in decoding order.
pub fn cut_video(
    video: &VideoRendition,
    timing: &Timing,
    samples: &[Sample],
    bounds: &VideoBounds,
) -> Vec<Vec<Sample>> {
    let clock = timing.clock();
    let segments = group_frames(samples, clock, bounds);

    let last_pts = samples.iter().map(Sample::pts).max().unwrap_or_default();
    let natural_end = last_pts + clock.ticks(timing.last_frame_s);
    let video_end = bounds.end.unwrap_or(natural_end).max(last_pts + 1);
    let segment_ends = segments.iter().skip(1).map(|next| next[0].pts).chain([video_end]);

    let frame_s = 1.0 / to_f64(video.encoder_rate(timing));
    let frame_ticks = if video.has_b_frames(timing) { clock.ticks(frame_s) } else { 0 };
    segments
        .iter()
        .zip(segment_ends)
        .map(|(frames, end)| assign_decoding_times(frames, end, frame_ticks))
        .collect()
}

fn group_frames(samples: &[Sample], clock: TimeBase, bounds: &VideoBounds) -> Vec<Vec<Frame>> {
    let mut segments: Vec<Vec<Frame>> = Vec::new();
    for &sample in samples {
        let pts = sample.pts();
        let Some(segment) = segments.last_mut() else {
            let pts = bounds.start.map_or(pts, |start| start.min(pts));
            segments.push(vec![Frame { pts, sample }]);
            continue;
        };

        let may_cut = sample.is_keyframe && !bounds.is_chunk;
        if may_cut && clock.seconds(pts - segment[0].pts) >= MIN_SEGMENT_S {
            segments.push(vec![Frame { pts, sample }]);
        } else {
            segment.push(Frame { pts, sample });
        }
    }
    segments
}

/// Assigns the decoding times of a segment whose presentation ends at `end`.
///
/// At a constant frame rate they are those of x264: two frames before the sorted presentation
/// times. At a variable rate, decoding still begins and ends exactly two nominal frames early, so
/// segments join although a task does not know its neighbours' frames. `frame_ticks` is the nominal
/// frame duration, or 0 if there are no B-frames.
fn assign_decoding_times(frames: &[Frame], end: i64, frame_ticks: i64) -> Vec<Sample> {
    let mut sorted_pts: Vec<i64> = frames.iter().map(|frame| frame.pts).collect();
    sorted_pts.sort_unstable();

    let delay = REORDER_DEPTH as i64 * frame_ticks;
    let dts_at = |index: usize| match sorted_pts.get(index) {
        None => end - delay,
        Some(&pts) if frame_ticks == 0 => pts,
        Some(&pts) if index >= REORDER_DEPTH => {
            (pts - delay).min(sorted_pts[index - REORDER_DEPTH])
        }
        Some(&pts) => pts.min(sorted_pts[0] + index as i64 * frame_ticks) - delay,
    };

    let samples = frames.iter().enumerate().map(|(index, frame)| {
        let dts = dts_at(index);
        let duration = (dts_at(index + 1) - dts).clamp(0, i32::MAX.into()) as u32;
        let composition_offset = (frame.pts - dts).clamp(0, i32::MAX.into()) as i32;
        Sample { dts, duration, composition_offset, ..frame.sample }
    });
    samples.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::source::{Label, Mix, Stream};

    #[test]
    fn a_segment_of_irregular_frames_is_decoded_in_time_and_ends_where_the_next_begins() {
        // These are in decoding order, with B-pyramids whose frames are far apart or close.
        let times = [100, 900, 103, 101, 500, 904, 902, 901, 903];
        let frames = times.map(|pts| Frame { pts, sample: Sample::default() });

        let samples = assign_decoding_times(&frames, 905, 10);

        assert_eq!(samples.iter().map(Sample::pts).collect::<Vec<_>>(), times);
        assert!(samples.iter().all(|sample| sample.duration > 0));
        assert_eq!(samples[0].dts, 100 - 20);
        assert_eq!(samples.iter().map(|sample| sample.duration).sum::<u32>(), 905 - 100);
    }

    #[test]
    fn only_unchunked_video_is_cut_at_keyframes() {
        let frame = |dts| Sample { dts, is_keyframe: dts % 3 == 0, ..Sample::default() };
        let samples: Vec<Sample> = (3..18).map(frame).collect();

        for (case, start, is_chunk, expected) in [
            ("a chunk", None, true, vec![3]),
            ("unchunked", None, false, vec![3, 9, 15]),
            ("the first frames are undecodable", Some(0), false, vec![0, 6, 12]),
        ] {
            let bounds = VideoBounds { start, end: None, is_chunk };
            let segments = group_frames(&samples, TimeBase::per_second(1), &bounds);
            let starts: Vec<i64> = segments.iter().map(|frames| frames[0].pts).collect();
            assert_eq!(starts, expected, "{case}");
        }
    }

    #[test]
    fn an_audio_chunk_keeps_only_its_own_frames() {
        let track = AudioTrack {
            stream: Stream { index: 0, id: None, time_base: TimeBase::per_second(48_000) },
            mix: Mix::Standard,
            label: Label::default(),
            codec: "aac".to_owned(),
            channels: 2,
            sample_rate: 48_000,
            start_s: 0.0,
            end_s: 20.0,
            has_overlapping_packets: false,
        };
        let frame = |number| Sample { dts: number * AAC_FRAME, ..Sample::default() };

        // At 48 kHz, a full segment has 375 frames.
        for (case, encoded_frames, numbers, expected) in [
            ("the first keeps the priming", -1..379, 0..1, Some(vec![376])),
            ("both overlaps are dropped", 327..754, 1..2, Some(vec![375])),
            ("the track ends early", 327..938, 1..8, Some(vec![375, 188])),
            ("the start is missing", 376..754, 1..2, None),
            ("the end is missing", 327..700, 1..2, None),
        ] {
            let samples: Vec<Sample> = encoded_frames.map(frame).collect();
            let segments = cut_audio_chunk(&track, &samples, &numbers).ok();
            let frame_counts = segments.map(|segments| segments.iter().map(Vec::len).collect());
            assert_eq!(frame_counts, expected, "{case}");
        }
    }
}
