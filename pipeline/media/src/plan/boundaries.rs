//! Chooses where video chunks and audio chunks start.

use std::ops::Range;

use crate::model::source::{Trim, VideoTrack};
use crate::model::time::TimeBase;
use crate::probe::index::{END, PacketTable};

/// Chunks are this long, because each costs a process and a keyframe.
pub(super) const FULL_CHUNK_S: f64 = 8.0;
/// This allows for ffmpeg's default of 250 frames between keyframes, at 24 frames per second.
pub(super) const MAX_CHUNK_S: f64 = 10.45;
/// A chunk that starts longer than this after its keyframe would decode far more than it encodes.
const MAX_PREROLL_S: f64 = 60.0;
/// A chunk may miss its target duration by this much, because containers round timestamps down.
const TARGET_TOLERANCE_S: f64 = 0.01;
/// No chunk starts closer than this to the end of the video.
const MIN_LAST_CHUNK_S: f64 = 1.0;
/// The number of segments in an audio chunk. It is long, because each boundary adds a little noise.
const FULL_CHUNK_SEGMENTS: u64 = 8;
/// In a shorter video, a gradual opening would add more than a twentieth to the cost.
const MIN_GRADUAL_S: f64 = 60.0;

/// How long the first chunks are.
#[derive(Clone, Copy)]
pub(super) enum Opening {
    /// They are short, so that playback begins soon, and grow no faster than it can follow.
    Gradual,
    /// Only the first chunks of video and audio are short.
    Brief,
    /// They are like all later ones, so that they cost as much as the middle of a long video.
    Full,
}

impl Opening {
    pub fn for_playback(duration_s: f64) -> Self {
        if duration_s < MIN_GRADUAL_S { Self::Brief } else { Self::Gradual }
    }

    fn select_video_s(self, number: usize) -> f64 {
        let targets_s: &[f64] = match self {
            Self::Gradual => &[1.0, 1.0, 2.0, 4.0],
            Self::Brief => &[2.0, 6.0],
            Self::Full => &[],
        };
        targets_s.get(number).copied().unwrap_or(FULL_CHUNK_S)
    }

    fn select_audio_segments(self, number: usize) -> u64 {
        let targets: &[u64] = match self {
            Self::Gradual => &[1, 2, 5],
            Self::Brief => &[1],
            Self::Full => &[],
        };
        targets.get(number).copied().unwrap_or(FULL_CHUNK_SEGMENTS)
    }
}

/// Groups the numbers of the audio segments into chunks.
pub(super) fn group_audio_segments(segment_count: u64, opening: Opening) -> Vec<Range<u64>> {
    let mut chunks = Vec::new();
    let mut start = 0;
    while start < segment_count {
        let target = opening.select_audio_segments(chunks.len());
        let end = segment_count.min(start + target);
        chunks.push(start..end);
        start = end;
    }
    chunks
}

/// Returns the start of each video chunk, in ticks of the source stream. `is_estimated` means that
/// `packets` lists only Matroska cues, and `is_copied` that chunks must start at keyframes.
///
/// # Errors
/// Returns the reason why the video cannot be chunked.
pub(super) fn choose_video_starts(
    track: &VideoTrack,
    trim: Option<Trim>,
    packets: &PacketTable,
    is_estimated: bool,
    is_copied: bool,
    opening: Opening,
) -> Result<Vec<i64>, &'static str> {
    let time_base = track.stream.time_base;
    let cut_points = CutPoints {
        time_base,
        keyframes: packets.keyframes.iter().map(|keyframe| keyframe.time).collect(),
        frames: (!is_estimated).then_some(&packets.presentation_times),
        end: time_base.ticks(track.timing.end_s()).min(END),
        needs_keyframes: is_copied,
    };

    let start_s = trim.map_or(track.timing.start_s, |trim| trim.frames_s().start);
    let mut first_start = time_base.ticks(start_s).min(END);
    if trim.is_some() {
        // Starting exactly on a frame saves decoding the previous GOP if it is a keyframe.
        first_start = cut_points.snap_to_frame(first_start).unwrap_or(first_start);
    }
    cut_points.choose_starts(first_start, opening)
}

/// The times at which a video can be cut, sorted and in ticks of `time_base`.
struct CutPoints<'a> {
    time_base: TimeBase,
    keyframes: Vec<i64>,
    /// If the times of the frames are unknown, a chunk may start between two frames.
    frames: Option<&'a [i64]>,
    end: i64,
    needs_keyframes: bool,
}

impl CutPoints<'_> {
    fn choose_starts(&self, first_start: i64, opening: Opening) -> Result<Vec<i64>, &'static str> {
        let first_keyframe = *self.keyframes.first().ok_or("it has no keyframe")?;

        let mut starts = Vec::new();
        let mut next_start = Some(first_start);
        while let Some(start) = next_start {
            let keyframe = find_last_before(&self.keyframes, start + 1).unwrap_or(first_keyframe);
            if self.time_base.seconds(start - keyframe) > MAX_PREROLL_S {
                return Err("its keyframes are too far apart");
            }

            let target_s = opening.select_video_s(starts.len());
            starts.push(start);
            // The duration counts from the first keyframe, because nothing before it is decodable.
            next_start = self.choose_end(start.max(first_keyframe), target_s);
        }
        Ok(starts)
    }

    /// Chooses the end of a chunk, or returns `None` if it takes the rest of the video. A nearby
    /// keyframe is preferred, because otherwise two tasks decode the same frames.
    fn choose_end(&self, start: i64, target_s: f64) -> Option<i64> {
        let time_after = |seconds: f64| start + self.time_base.ticks(seconds).clamp(1, END);
        let earliest = time_after(target_s / 2.0);
        let target = time_after(target_s - TARGET_TOLERANCE_S);
        let latest = time_after(MAX_CHUNK_S.min(1.5 * target_s));
        if self.end <= latest {
            return None;
        }

        let later_keyframe = find_first_from(&self.keyframes, target);
        let earlier_keyframe = find_last_before(&self.keyframes, target);
        let last_resort = if self.needs_keyframes {
            // An early end is better than a segment that is too long.
            let longest = time_after(MAX_CHUNK_S);
            let is_far = later_keyframe.unwrap_or(self.end) > longest;
            earlier_keyframe.filter(|time| is_far && *time > start).or(later_keyframe)
        } else {
            self.snap_to_frame(target)
        };

        [later_keyframe, earlier_keyframe]
            .into_iter()
            .flatten()
            .filter(|keyframe| (earliest..=latest).contains(keyframe))
            .chain(last_resort)
            .find(|time| *time <= self.last_possible_start())
    }

    /// A chunk must not start after the last known frame, because only audio may follow that.
    fn last_possible_start(&self) -> i64 {
        let known_frames = self.frames.unwrap_or(&self.keyframes);
        let last_frame = known_frames.last().copied().unwrap_or(0);
        last_frame.min(self.end - self.time_base.ticks(MIN_LAST_CHUNK_S))
    }

    /// Returns the first frame at or after `time`, or `time` itself if the frames are unknown.
    fn snap_to_frame(&self, time: i64) -> Option<i64> {
        self.frames.map_or(Some(time), |frames| find_first_from(frames, time))
    }
}

fn find_first_from(sorted_times: &[i64], limit: i64) -> Option<i64> {
    sorted_times.get(sorted_times.partition_point(|time| *time < limit)).copied()
}

fn find_last_before(sorted_times: &[i64], limit: i64) -> Option<i64> {
    sorted_times[..sorted_times.partition_point(|time| *time < limit)].last().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Chunks a video of 10 frames per second, in which a tick is a frame.
    fn choose_starts(frame_count: i64, gop: usize) -> Result<Vec<i64>, &'static str> {
        let frames: Vec<i64> = (0..frame_count).collect();
        let cut_points = CutPoints {
            time_base: TimeBase::per_second(10),
            keyframes: (0..frame_count).step_by(gop).collect(),
            frames: Some(&frames),
            end: frame_count,
            needs_keyframes: false,
        };
        cut_points.choose_starts(0, Opening::Gradual)
    }

    #[test]
    fn video_chunks_grow_and_prefer_keyframes() {
        for (case, frame_count, gop, expected) in [
            ("only keyframes", 300, 1, vec![0, 10, 20, 40, 80, 160, 240]),
            ("a short remainder is absorbed", 260, 1, vec![0, 10, 20, 40, 80, 160]),
            ("a later keyframe is near", 300, 100, vec![0, 10, 20, 40, 100, 200]),
            ("an earlier keyframe is near", 300, 70, vec![0, 10, 20, 40, 70, 140, 210]),
            ("no keyframe is near", 300, 300, vec![0, 10, 20, 40, 80, 160, 240]),
        ] {
            assert_eq!(choose_starts(frame_count, gop), Ok(expected), "{case}");
        }
    }

    #[test]
    fn the_chunks_of_a_copy_start_only_at_keyframes() {
        for (keyframes, expected) in [
            (vec![0, 100, 200], vec![0, 100, 200]),
            (vec![0, 3, 106, 200, 295], vec![0, 3, 106, 200]),
            (Vec::from_iter((0..300).step_by(30)), vec![0, 30, 60, 90, 150, 240]),
        ] {
            let frames: Vec<i64> = (0..300).collect();
            let cut_points = CutPoints {
                time_base: TimeBase::per_second(10),
                keyframes,
                frames: Some(&frames),
                end: 300,
                needs_keyframes: true,
            };
            assert_eq!(cut_points.choose_starts(0, Opening::Gradual), Ok(expected));
        }
    }

    #[test]
    fn a_video_without_enough_keyframes_is_not_chunked() {
        assert_eq!(choose_starts(900, 900), Err("its keyframes are too far apart"));
        assert_eq!(choose_starts(0, 1), Err("it has no keyframe"));
    }

    #[test]
    fn audio_chunks_grow_and_cover_all_segments() {
        let group = |count| group_audio_segments(count, Opening::Gradual);
        assert_eq!(group(2), [0..1, 1..2]);
        assert_eq!(group(25), [0..1, 1..3, 3..8, 8..16, 16..24, 24..25]);
    }
}
