//! Writes the MP4 files that are the input of live chunks. Packets get new timestamps here, but
//! are not decoded.

use super::grid::FrameGrid;
use super::recording::Packet;
use crate::container::mp4::Sample;
use crate::container::mp4::write::{self, Content};
use crate::model::live_chunk::{CLOCK, LiveChunk};
use crate::model::source::{Label, Size, VideoTrack};
use crate::model::time::to_f64;

/// Writes an MP4 in which `preroll` fills the first slots, and `frames` follow as `grid` places
/// them. Both are in decoding order. `description` is the content of the `stsd` box.
pub(super) fn write_video(
    track: &VideoTrack,
    description: &[u8],
    preroll: &[Packet],
    frames: &[Packet],
    grid: &FrameGrid,
) -> Vec<u8> {
    let ticks = list_frame_ticks(preroll.len() as u64, grid);
    let (preroll_ticks, own_ticks) = ticks.split_at(preroll.len());
    let pts = [assign_pts(preroll, preroll_ticks), assign_pts(frames, own_ticks)].concat();
    // Decoding must run so far ahead that no frame is due before it is decoded.
    let reorder_delay = ticks.iter().zip(&pts).map(|(tick, pts)| tick - pts).max().unwrap_or(0);

    let samples = preroll.iter().chain(frames).enumerate().map(|(index, frame)| {
        let dts = ticks[index] - reorder_delay;
        let sample = Sample {
            dts: dts + CLOCK.ticks(LiveChunk::VIDEO_ORIGIN_S),
            duration: (ticks[index + 1] - ticks[index]) as u32,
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

/// Lists the presentation times of all frames in ascending order, and then the end of the last.
fn list_frame_ticks(preroll_frames: u64, grid: &FrameGrid) -> Vec<i64> {
    let mut slots: Vec<u64> = (0..preroll_frames).collect();
    slots.extend(grid.slots.iter().map(|slot| preroll_frames + slot));
    slots.push(preroll_frames + grid.end());

    let mut ticks = Vec::<i64>::new();
    for slot in slots {
        // Frames that share a slot still need different timestamps.
        let earliest = ticks.last().map_or(0, |previous| previous + 1);
        ticks.push(CLOCK.ticks(slot as f64 / to_f64(grid.rate)).max(earliest));
    }
    ticks
}

/// Hands out the ascending `ticks` in presentation order, and returns them in decoding order.
fn assign_pts(frames: &[Packet], ticks: &[i64]) -> Vec<i64> {
    let mut presentation_order: Vec<usize> = (0..frames.len()).collect();
    presentation_order.sort_by(|&a, &b| frames[a].time_s.total_cmp(&frames[b].time_s));

    let mut pts = vec![0; frames.len()];
    for (index, tick) in presentation_order.into_iter().zip(ticks) {
        pts[index] = *tick;
    }
    pts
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
