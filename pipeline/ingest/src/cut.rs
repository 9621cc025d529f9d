//! Cuts a video without re-encoding. Each segment is an MP4 file that can be decoded alone. It has
//! the original's picture properties (colours, rotation, pixel aspect). The worker that decodes it
//! checks the number of frames.

use std::path::{Path, PathBuf};

use anyhow::Context;
use vp_jobs::plan::Segment;

use crate::{
    media,
    probe::{Packet, Source},
};

/// Largest value of a Kafka record, bytes.
pub const PART_BYTES: u64 = 1_000_000;
/// Minimum length of a segment, seconds. Each segment costs an ffmpeg process, and one more key
/// frame in the result.
const SHORTEST_S: f64 = 8.0;
/// Maximum target length, seconds. If a worker is killed, its segment is converted again.
const LONGEST_S: f64 = 60.0;
/// Between these limits, a video is cut into about this many segments.
const SEGMENTS: f64 = 12.0;

/// A segment on the local disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    pub segment: Segment,
    pub path: PathBuf,
}

/// Where each segment after the first begins: packet numbers in decoding order.
pub fn cut_points(packets: &[Packet], unit_s: f64, duration_s: f64) -> Vec<usize> {
    let target_s = (duration_s / SEGMENTS).clamp(SHORTEST_S, LONGEST_S);
    let mut points = Vec::new();
    let mut first_pts = packets.first().map_or(0, |packet| packet.pts);
    for (number, packet) in packets.iter().enumerate() {
        // Exact below 2^53 units.
        let length_s = (packet.pts - first_pts) as f64 * unit_s;
        if number > 0 && packet.entry && length_s + unit_s / 2.0 >= target_s {
            points.push(number);
            first_pts = packet.pts;
        }
    }
    points
}

fn parts(bytes: u64, reference_bytes: u64) -> u32 {
    if bytes > reference_bytes {
        1
    } else {
        u32::try_from(bytes.div_ceil(PART_BYTES)).unwrap_or(u32::MAX)
    }
}

/// Cuts the file `name` into segment files in the same `folder`. The inner error is the reason why
/// the video cannot be cut.
///
/// # Errors
/// ffmpeg cannot run, or a file cannot be read.
pub async fn cut(
    folder: &Path,
    name: &str,
    source: &Source,
    reference_bytes: u64,
) -> anyhow::Result<Result<Vec<Piece>, String>> {
    let packets = match &source.packets {
        Ok(packets) => packets,
        Err(reason) => return Ok(Err(reason.clone())),
    };
    let duration_s = source.video.as_ref().map_or(0.0, |video| video.duration_s);
    let points = cut_points(packets, source.unit_s, duration_s);
    if points.is_empty() {
        return Ok(Err("it has too few key frames to cut at".to_owned()));
    }
    let frames: Vec<String> = points.iter().map(ToString::to_string).collect();
    let arguments = format!(
        "-nostdin -y -i {name} -map 0:{} -c copy -map_metadata -1 -fflags +bitexact \
         -flags +bitexact -f segment -segment_format mp4 -reset_timestamps 1 \
         -segment_frames {} %05d.mp4",
        source.stream,
        frames.join(",")
    );
    let result = media::run("ffmpeg", folder, &arguments).await?;
    if !result.ok {
        tracing::info!(stderr = %result.err, "ffmpeg refused to cut");
        return Ok(Err("its codec does not allow cutting".to_owned()));
    }
    let mut pieces: Vec<Piece> = Vec::new();
    let bounds: Vec<usize> = std::iter::once(0).chain(points).chain([packets.len()]).collect();
    for (index, range) in (0..).zip(bounds.windows(2)) {
        let path = folder.join(format!("{index:05}.mp4"));
        if !path.exists() {
            return Ok(Err("ffmpeg cannot cut it at its key frames".to_owned()));
        }
        let held = &packets[range[0]..range[1]];
        let (sha256, bytes) = vp_jobs::hash_file(&path).context("cannot read a segment")?;
        let segment = Segment {
            index,
            sha256,
            bytes,
            parts: parts(bytes, reference_bytes),
            frames: held.len() as u64,
            first_pts: held.iter().map(|packet| packet.pts).min().unwrap_or_default(),
            last_pts: held.iter().map(|packet| packet.pts).max().unwrap_or_default(),
            end_pts: source.end_pts,
        };
        if let Some(before) = pieces.last_mut() {
            before.segment.end_pts = segment.first_pts;
        }
        pieces.push(Piece { segment, path });
    }
    Ok(Ok(pieces))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten frames a second.
    fn packets(seconds: u32, entry_every: u32) -> Vec<Packet> {
        (0..seconds * 10)
            .map(|n| Packet { pts: i64::from(n), duration: 1, entry: n % entry_every == 0 })
            .collect()
    }

    #[test]
    fn short_groups_are_put_together() {
        assert_eq!(cut_points(&packets(20, 5), 0.1, 20.0), [80, 160]);
    }

    #[test]
    fn a_long_group_is_a_segment_of_its_own() {
        assert_eq!(cut_points(&packets(60, 200), 0.1, 60.0), [200, 400]);
    }

    #[test]
    fn a_long_video_gets_longer_segments_up_to_a_limit() {
        assert_eq!(cut_points(&packets(300, 10), 0.1, 300.0).len(), 11);
        assert_eq!(cut_points(&packets(7200, 10), 0.1, 7200.0).len(), 119);
    }

    #[test]
    fn a_video_with_one_key_frame_cannot_be_cut() {
        assert!(cut_points(&packets(60, 10_000), 0.1, 60.0).is_empty());
    }

    #[test]
    fn a_segment_over_the_limit_travels_as_one_reference() {
        assert_eq!(
            (parts(1_000_000, 5_000_000), parts(1_000_001, 5_000_000), parts(5_000_001, 5_000_000)),
            (1, 2, 1)
        );
    }
}
