//! Writes the MP4 from which ffmpeg decodes a chunk.

use crate::container::mp4::write::{self, Content};
use crate::model::live_chunk::LiveChunk;
use crate::model::source::{Label, Size, VideoTrack};
use crate::package::report::EncodedRendition;

/// Joins the video of consecutive segments, each with the bytes of its object, from their first
/// keyframe on. The frames have their times on the timeline, plus
/// [`LiveChunk::VIDEO_OFFSET_TICKS`]. Returns `None` if there are none, or an object is too short.
pub fn write_input(track: &VideoTrack, videos: &[(&EncodedRendition, &[u8])]) -> Option<Vec<u8>> {
    let mut samples = Vec::new();
    let mut payloads = Vec::new();
    for (video, object) in videos {
        for sample in video.segments.iter().flat_map(|segment| segment.samples()) {
            if sample.is_keyframe || !samples.is_empty() {
                payloads.push(object.get(sample.position as usize..sample.bytes().end as usize)?);
                samples.push(sample);
            }
        }
    }

    // ffmpeg would move all frames if some were presented before they are decoded.
    let delay = -samples.iter().map(|sample| sample.composition_offset).min()?.min(0);
    for sample in &mut samples {
        sample.dts += LiveChunk::VIDEO_OFFSET_TICKS - i64::from(delay);
        sample.composition_offset += delay;
    }

    let init_segment = write::encode_init_segment(&write::Track {
        // Without a size in the track header, ffmpeg takes the aspect ratio from the frames.
        content: Content::Video(track, Size { width: 0, height: 0 }),
        label: Label { is_default: true, ..Label::default() },
        timescale: track.timing.timescale(),
        description: videos.first()?.0.description.clone(),
        samples: Vec::new(),
    });
    let header = write::encode_segment_header(0, samples[0].dts.cast_unsigned(), &samples);
    Some([init_segment, header, payloads.concat()].concat())
}
