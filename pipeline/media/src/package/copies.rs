//! Takes the samples of a copied rendition from the slice of a chunk.

use std::ops::Range;

use crate::container::ReadAt;
use crate::container::mp4::{H264, Movie, Sample, Track, describe_aac};
use crate::error::{BadVideo, MediaError};
use crate::model::aac::{self, AAC_FRAME};
use crate::model::fitting::DAMAGED;
use crate::model::source::{AudioTrack, Stream, VideoTrack};
use crate::model::task::{Input, VideoChunk};

/// Samples of the slice, with times on the timeline in the time base of the output.
pub struct Copied {
    /// The content of the copy's `stsd` box.
    pub description: Vec<u8>,
    pub samples: Vec<Sample>,
}

/// Reads the frames of a chunk that starts at a keyframe. Each has its presentation time as its
/// DTS, because decoding times are assigned when the segment is cut.
///
/// # Errors
/// The slice cannot be read, or its frames cannot be copied. The message then completes the
/// sentence "The track is encoded, because".
pub fn read_video(
    slice: &mut dyn ReadAt,
    track: &VideoTrack,
    chunk: &VideoChunk,
) -> Result<Copied, MediaError> {
    let Track { description, mut samples, time_base, .. } =
        read_track(slice, &chunk.input, &track.stream)?;
    let format = H264::parse(&description).ok_or_else(report_damage)?;
    samples.retain(|sample| (chunk.start.ticks..chunk.end.ticks).contains(&sample.pts()));

    let mut samples = format.keep_slices(slice, &samples)?;
    for sample in &mut samples {
        sample.dts = time_base.at(sample.pts()).rescale(track.timing.clock());
        sample.composition_offset = 0;
    }
    let description = format.describe(&track.colours).ok_or_else(report_damage)?;
    Ok(Copied { description, samples })
}

/// Reads the packets that the source presents, and the one before them, which primes the decoder.
///
/// # Errors
/// The slice cannot be read, or is not what the plan has found in the source.
pub fn read_audio(
    slice: &mut dyn ReadAt,
    track: &AudioTrack,
    input: &Input,
) -> Result<Copied, MediaError> {
    let Track { description, mut samples, time_base, .. } =
        read_track(slice, input, &track.stream)?;
    let kept = time_base.ticks(track.start_s) - 2 * AAC_FRAME + 1..time_base.ticks(track.end_s);
    samples.retain(|sample| kept.contains(&sample.pts()));
    for sample in &mut samples {
        let duration = (kept.end - sample.pts()).min(AAC_FRAME) as u32;
        *sample = Sample { dts: sample.pts(), composition_offset: 0, duration, ..*sample };
    }

    let description = describe_aac(&description, track.channels, track.sample_rate);
    Ok(Copied { description: description.ok_or_else(report_damage)?, samples })
}

/// Cuts out the segments with these numbers. Unlike encoded packets, copied ones need not start
/// exactly where a segment should.
pub fn cut_audio(track: &AudioTrack, samples: &[Sample], numbers: &Range<u64>) -> Vec<Vec<Sample>> {
    let segment_count = aac::count_segments(track.end_s);
    let find_start = |number: u64| match number {
        0 => 0,
        _ if number == segment_count => samples.len(),
        _ => samples.partition_point(|sample| sample.dts < aac::start_sample(track, number)),
    };
    (numbers.start..numbers.end.min(segment_count))
        .map(|number| samples[find_start(number)..find_start(number + 1)].to_vec())
        .take_while(|segment| !segment.is_empty())
        .collect()
}

/// Reads a track of the slice, and moves its samples onto the timeline.
fn read_track(slice: &mut dyn ReadAt, input: &Input, stream: &Stream) -> Result<Track, MediaError> {
    let shift = input.stream(stream).ok_or_else(report_damage)?.shift;
    let mut tracks = Movie::read(slice)?.tracks.into_iter();
    let mut track = tracks.find(|track| Some(track.id) == stream.id).ok_or_else(report_damage)?;
    for sample in &mut track.samples {
        sample.dts += shift.ticks;
    }
    Ok(track)
}

fn report_damage() -> BadVideo {
    BadVideo(DAMAGED.to_owned())
}
