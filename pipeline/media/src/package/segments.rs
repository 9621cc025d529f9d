//! Turns what an encoder has written into final CMAF segments.
//!
//! ffmpeg gives the samples and their presentation times. The decoding times are chosen here, so
//! that segments of different tasks follow each other without a gap.

use std::ops::Range;

use crate::container::mp4::Sample;
use crate::model::renditions::VideoRendition;
use crate::model::source::{AudioTrack, Timing};
use crate::model::time::float;
use crate::{BadVideo, bad};

/// Samples in a frame of AAC. The encoder puts one frame of priming before the audio.
pub const AAC_FRAME: i64 = 1024;
/// Frames of AAC that are encoded before and after a range, and then dropped. With them the error
/// at a seam is 2 dB above that of one continuous encode, without them 26 dB (measured on film
/// audio).
pub(crate) const OVERLAP: (i64, i64) = (47, 4);
pub const AUDIO_SEGMENT_S: f64 = 8.0;
/// A track's last segment also has a rest of this length. So its existence does not depend on the
/// exact end of the track.
const AUDIO_REST_S: f64 = 1.0;
/// A segment of a video that is transcoded as a whole ends at the first keyframe after this time.
const SHORTEST_S: f64 = 4.0;
/// x264 decodes a frame at most this many frames before it shows it.
const REORDER_DEPTH: usize = 2;

/// The number of segments of audio that ends at this time.
pub fn audio_segments(end_s: f64) -> u64 {
    ((end_s - AUDIO_REST_S) / AUDIO_SEGMENT_S).ceil().max(1.0) as u64
}

/// The sample at which a segment of audio begins. It is the beginning of a frame.
pub fn audio_boundary(audio_track: &AudioTrack, segment: u64) -> i64 {
    let samples = segment as f64 * AUDIO_SEGMENT_S * f64::from(audio_track.output_rate());
    (samples / AAC_FRAME as f64).round() as i64 * AAC_FRAME
}

/// Divides all audio of a track.
pub fn of_unchunked_audio(audio_track: &AudioTrack, samples: &[Sample]) -> Vec<Vec<Sample>> {
    let segment_samples = audio_boundary(audio_track, 1);
    let segment = |sample: &Sample| sample.dts.max(0) / segment_samples;
    samples.chunk_by(|one, next| segment(one) == segment(next)).map(<[_]>::to_vec).collect()
}

/// The segments with these numbers, without the frames that overlap the neighbours.
///
/// # Errors
/// The frames are not where the neighbours expect them.
pub fn of_audio_chunk(
    audio_track: &AudioTrack,
    samples: &[Sample],
    numbers: Range<u64>,
) -> Result<Vec<Vec<Sample>>, BadVideo> {
    let count = audio_segments(audio_track.end_s);
    let is_even = samples.windows(2).all(|pair| pair[1].dts - pair[0].dts == AAC_FRAME);
    let frame_at = |time: i64| samples.binary_search_by_key(&time, |sample| sample.dts).ok();
    let first_of = |number: u64| match number {
        0 => frame_at(-AAC_FRAME),
        _ if number == count => Some(samples.len()),
        _ => frame_at(audio_boundary(audio_track, number)),
    };
    let segment = |number| Some(samples[first_of(number)?..first_of(number + 1)?].to_vec());
    match (numbers.start..numbers.end.min(count)).map(segment).collect() {
        Some(segments) if is_even => Ok(segments),
        _ => bad("The audio of a range does not fit to its neighbours."),
    }
}

/// What is known about the ends of some video, in ticks of its clock.
pub struct Ends {
    /// Set at the beginning of the video. A recording may begin between two keyframes: then the
    /// first frame that can be decoded is shown from this time on.
    pub start: Option<i64>,
    /// The time of the frame after the last one, if there is one.
    pub next: Option<i64>,
}

/// One segment for a range, or several for a whole video. `samples` are in decoding order.
pub fn of_video(
    video: &VideoRendition,
    timing: &Timing,
    samples: &[Sample],
    ends: &Ends,
    is_chunk: bool,
) -> Vec<Vec<Sample>> {
    let clock = timing.clock();
    let mut groups = Vec::<Vec<(i64, Sample)>>::new();
    for sample in samples {
        let is_due = |start| !is_chunk && clock.seconds(sample.pts() - start) >= SHORTEST_S;
        match groups.last_mut() {
            Some(group) if !(sample.is_key && is_due(group[0].0)) => {
                group.push((sample.pts(), *sample))
            }
            Some(_) => groups.push(vec![(sample.pts(), *sample)]),
            None => groups.push(vec![(sample.pts().min(ends.start.unwrap_or(i64::MAX)), *sample)]),
        }
    }
    let last = samples.iter().map(Sample::pts).max().unwrap_or_default();
    let end = ends.next.unwrap_or(last + clock.ticks(timing.last_frame_s)).max(last + 1);
    let group_ends = groups.iter().skip(1).map(|group| group[0].0).chain([end]);
    let frame_s = 1.0 / float(timing.encoder_rate());
    let frame = if video.has_b_frames(timing) { clock.ticks(frame_s) } else { 0 };
    groups
        .iter()
        .zip(group_ends)
        .map(|(group, end)| assign_decoding_times(group, end, frame))
        .collect()
}

/// The decoding times are those that x264 gives at a constant rate: two frames before the times of
/// presentation. At a variable rate they still begin and end exactly that much before the segment,
/// although no neighbour is known. `frame`: the usual length of a frame; 0 without B-frames.
fn assign_decoding_times(frames: &[(i64, Sample)], end: i64, frame: i64) -> Vec<Sample> {
    let mut shown: Vec<i64> = frames.iter().map(|(pts, _)| *pts).collect();
    shown.sort_unstable();
    let delay = REORDER_DEPTH as i64 * frame;
    let dts = |number: usize| match (shown.get(number), number.checked_sub(REORDER_DEPTH)) {
        (None, _) => end - delay,
        (Some(&pts), _) if frame == 0 => pts,
        (Some(&pts), Some(earlier)) => (pts - delay).min(shown[earlier]),
        (Some(&pts), None) => pts.min(shown[0] + number as i64 * frame) - delay,
    };
    let sample = |(number, &(pts, sample)): (usize, &(i64, Sample))| Sample {
        dts: dts(number),
        duration: (dts(number + 1) - dts(number)).clamp(0, i32::MAX.into()) as u32,
        offset: (pts - dts(number)).clamp(0, i32::MAX.into()) as i32,
        ..sample
    };
    frames.iter().enumerate().map(sample).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_of_irregular_frames_is_decoded_in_time_and_ends_where_the_next_begins() {
        // In decoding order, with B-frames that are references, far apart and close together.
        let times = [100, 900, 103, 101, 500, 904, 902, 901, 903];
        let samples = assign_decoding_times(&times.map(|pts| (pts, Sample::default())), 905, 10);
        assert_eq!(Vec::from_iter(samples.iter().map(Sample::pts)), times);
        assert!(samples.iter().all(|sample| sample.duration > 0));
        let duration: u32 = samples.iter().map(|sample| sample.duration).sum();
        assert_eq!((samples[0].dts, duration), (100 - 20, 905 - 100));
    }
}
