//! Writes the MP4 files that are the input of live chunks. Packets get new timestamps here, but
//! are not decoded.

use super::recording::Packet;
use crate::container::mp4::Sample;
use crate::container::mp4::write::{self, Content};
use crate::model::live_chunk::{CLOCK, LiveChunk};
use crate::model::source::{Label, Size, VideoTrack};
use crate::model::time::to_f64;

/// Writes an MP4 in which the frames have their times on the timeline, plus
/// [`LiveChunk::VIDEO_OFFSET_TICKS`]. They are in decoding order, and their times all differ.
/// `description` is the content of the `stsd` box.
pub(super) fn write_video(track: &VideoTrack, description: &[u8], frames: &[Packet]) -> Vec<u8> {
    let pts: Vec<i64> = frames.iter().map(|frame| CLOCK.ticks(frame.time_s)).collect();
    let mut ticks = pts.clone();
    ticks.sort_unstable();
    // Decoding must run so far ahead that no frame is due before it is decoded.
    let reorder_delay = ticks.iter().zip(&pts).map(|(tick, pts)| tick - pts).max().unwrap_or(0);
    let frame_ticks = CLOCK.ticks(1.0 / to_f64(track.timing.rate));

    let samples = frames.iter().enumerate().map(|(index, frame)| {
        let dts = ticks[index] - reorder_delay;
        let duration = ticks.get(index + 1).map_or(frame_ticks, |next| next - ticks[index]);
        let sample = Sample {
            dts: dts + LiveChunk::VIDEO_OFFSET_TICKS,
            duration: duration as u32,
            composition_offset: (pts[index] - dts) as i32,
            is_keyframe: frame.is_keyframe,
            ..Sample::default()
        };
        (sample, &*frame.data)
    });

    // Without a size in the track header, ffmpeg takes the aspect ratio from the frames.
    let content = Content::Video(track, Size { width: 0, height: 0 });
    write_track(content, track.timing.timescale(), description, samples)
}

/// Writes a fragmented MP4 with one track. Without packets it returns no bytes at all.
pub(super) fn write_track<'a>(
    content: Content,
    timescale: u32,
    description: &[u8],
    packets: impl Iterator<Item = (Sample, &'a [u8])>,
) -> Vec<u8> {
    let mut samples = Vec::new();
    let mut payloads = Vec::new();
    for (sample, data) in packets {
        samples.push(Sample { size: data.len() as u32, ..sample });
        payloads.push(data);
    }
    let Some(first) = samples.first() else { return Vec::new() };

    let init_segment = write::encode_init_segment(&write::Track {
        content,
        label: Label { is_default: true, ..Label::default() },
        timescale,
        description: description.to_vec(),
        samples: Vec::new(),
    });
    let segment_header = write::encode_segment_header(0, first.dts.cast_unsigned(), &samples);
    [init_segment, segment_header, payloads.concat()].concat()
}
