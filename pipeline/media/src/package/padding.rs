//! Pads the renditions of an HLS output, so that they all begin and end together.
//!
//! Players buffer only the time that all tracks have, so they stop where the shortest one ends. A
//! *gap* before or after a rendition is therefore filled with further segments. ffmpeg encodes one
//! of them, with silence or with the nearest frame, and the others repeat it at later times. An MP4
//! of the same rendition leaves them out, and so keeps the lengths of its tracks.

use std::ops::Range;

use crate::container::mp4::Sample;
use crate::encode::command::Commands;
use crate::error::{BadVideo, MediaError, bad};
use crate::model::aac::AAC_FRAME;
use crate::model::renditions::Package;
use crate::model::source::VideoTrack;
use crate::model::task::RenditionId;
use crate::model::time::{TimeBase, format_duration, to_f64};
use crate::package::collect::{Artifact, Collector, Directory};
use crate::package::file::File;
use crate::package::report::{Report, Segment};
use crate::package::segments::{self, VideoBounds};
use crate::package::tracks::{SegmentedTrack, find_configuration};

/// Players skip a shorter gap. Most files have one, and their jobs need no padding.
const MIN_GAP_S: f64 = 0.2;
/// hls.js can stall on a shorter output, so all of its renditions are padded to this duration.
const MIN_DURATION_S: f64 = 1.0;
/// This is less than a full segment of audio, so that padding does not raise the target duration.
const MAX_SEGMENT_S: f64 = 6.0;
/// A frame is repeated at the video's own rate within these limits. Decoders stall on fewer frames,
/// and more only cost time.
const MIN_FRAME_RATE: f64 = 2.0;
const MAX_FRAME_RATE: f64 = 30.0;

/// An interval of an HLS output in which one of its renditions has no media.
pub struct Gap {
    output_name: String,
    rendition: RenditionId,
    clock: TimeBase,
    ticks: Range<i64>,
    /// Whether the gap is before the rendition.
    is_leading: bool,
    /// The rendition's own segment next to the gap, as a fragmented MP4. Only video needs it.
    pub neighbour: Option<File>,
    neighbour_frames: usize,
    /// The number of the rendition's own segments.
    own_segments: u64,
    /// The rendition's decoder configuration, which the padding must share.
    configuration: Vec<u8>,
}

/// The segments that fill one gap.
pub struct Padding {
    pub(super) output_name: String,
    pub(super) rendition: RenditionId,
    pub(super) segments: Vec<Segment>,
}

/// Lists the gaps of all HLS outputs. `reports` must be in the order of the timeline.
///
/// # Errors
/// The chunks do not fit together, or the padded output would exceed the limit on the duration.
pub fn find_gaps(commands: &Commands, reports: &[Report]) -> Result<Vec<Gap>, BadVideo> {
    let Commands { source, renditions, limits } = *commands;
    let mut gaps = Vec::new();
    for (name, package) in &renditions.packages {
        let Package::Hls { videos, audios } = package else { continue };
        let video_ids = videos.iter().copied().map(RenditionId::Video);
        let audio_ids = audios.iter().copied().map(RenditionId::Audio);

        let mut tracks = Vec::new();
        for id in video_ids.chain(audio_ids) {
            let track = SegmentedTrack::join(source, renditions, reports, id)?;
            tracks.extend(track.map(|track| (id, track)));
        }

        let ends_s = tracks.iter().map(|(_, track)| track.clock().seconds(track.span().end));
        let end_s = ends_s.fold(MIN_DURATION_S, f64::max);
        let earlier_gaps = gaps.len();
        for (id, track) in &tracks {
            gaps.extend(Gap::find(name, *id, track, end_s));
        }

        if gaps.len() > earlier_gaps && end_s > limits.duration_s as f64 + MIN_GAP_S {
            return bad(format!(
                "The video is too long: a track ends after {}, and the limit is {}. Choose a \
                 recipe with an MP4, or upload the video in parts.",
                format_duration(end_s),
                format_duration(limits.duration_s as f64)
            ));
        }
    }
    Ok(gaps)
}

impl Gap {
    /// Finds the gaps before and after a track, in an output that lasts from 0 to `end_s`.
    fn find(name: &str, rendition: RenditionId, track: &SegmentedTrack, end_s: f64) -> Vec<Self> {
        let clock = track.clock();
        let span = track.span();
        let is_video = matches!(rendition, RenditionId::Video(_));

        let mut gaps = Vec::new();
        for (is_leading, ticks) in [(true, 0..span.start), (false, span.end..clock.ticks(end_s))] {
            if clock.seconds(ticks.end - ticks.start) < MIN_GAP_S {
                continue;
            }
            let index = if is_leading { 0 } else { track.segments.len() - 1 };
            gaps.push(Self {
                output_name: name.to_owned(),
                rendition,
                clock,
                ticks,
                is_leading,
                neighbour: is_video.then(|| track.lay_out(name, &track.segments[index..=index])),
                neighbour_frames: track.segments[index].samples().count(),
                own_segments: track.segments.len() as u64,
                configuration: find_configuration(&track.track.description).to_vec(),
            });
        }
        gaps
    }

    /// Returns the arguments with which ffmpeg encodes the media of one segment. Its input must be
    /// [`Self::neighbour`], if there is one.
    pub fn build_command(&self, commands: &Commands) -> Vec<String> {
        match (self.rendition, &commands.source.video_track) {
            (RenditionId::Video(index), Some(track)) => {
                let frame = if self.is_leading { 0 } else { self.neighbour_frames - 1 };
                let count = self.count_video_frames(track);
                commands.repeat_frame(track, index, frame, count, self.segment_ticks() / count)
            }
            (RenditionId::Video(_), None) => Vec::new(),
            (RenditionId::Audio(index), _) => {
                commands.encode_silence(index, self.segment_ticks() + 2 * AAC_FRAME)
            }
        }
    }

    /// Fills the gap with what the command has written. Returns the artifacts to store.
    ///
    /// # Errors
    /// ffmpeg's file is unreadable, or does not match the rendition.
    pub fn collect(
        &self,
        commands: &Commands,
        directory: &dyn Directory,
    ) -> Result<(Padding, Vec<Artifact>), MediaError> {
        let Commands { source, renditions, .. } = *commands;
        let side = if self.is_leading { "before" } else { "after" };
        let task = format!("padding-{side}-{}", self.output_name);
        let collector = Collector::new(source, renditions, directory, &task);

        let output = collector.read_output(self.rendition)?;
        if output.samples.is_empty()
            || find_configuration(&output.description) != self.configuration
        {
            let reason = "A short track cannot be padded for HLS. Choose a recipe with an MP4.";
            return Err(BadVideo(reason.to_owned()).into());
        }

        let mut segments = Vec::new();
        match (self.rendition, &source.video_track) {
            (RenditionId::Video(index), Some(track)) => {
                for span in divide(&self.ticks, self.count_segments(), 1) {
                    let shift =
                        |sample: &Sample| Sample { dts: sample.dts + span.start, ..*sample };
                    let samples: Vec<Sample> = output.samples.iter().map(shift).collect();
                    let bounds = VideoBounds { start: None, end: Some(span.end), is_chunk: true };
                    let video = &renditions.videos[index];
                    segments.extend(segments::cut_video(video, &track.timing, &samples, &bounds));
                }
            }
            _ => segments = self.repeat_silence(&output.samples),
        }

        // Number 0 belongs to the rendition's own first segment, which has the same format.
        let first_number = if self.is_leading { 1 } else { self.own_segments };
        let (report, artifacts) = collector.collect_padding(output, &segments, first_number);
        let padding = Padding {
            output_name: self.output_name.clone(),
            rendition: self.rendition,
            segments: report.encoded.into_iter().flat_map(|encoded| encoded.segments).collect(),
        };
        Ok((padding, artifacts))
    }

    /// Fills the gap with whole AAC frames, which join the rendition's own exactly.
    fn repeat_silence(&self, frames: &[Sample]) -> Vec<Vec<Sample>> {
        let mut ticks = self.ticks.clone();
        if self.is_leading {
            ticks.start += (ticks.end - ticks.start) % AAC_FRAME;
        }

        let fill = |span: Range<i64>| {
            let times = span.step_by(AAC_FRAME as usize);
            let place =
                |(dts, frame): (i64, &Sample)| Sample { dts, duration: AAC_FRAME as u32, ..*frame };
            times.zip(frames.iter().cycle()).map(place).collect()
        };
        divide(&ticks, self.count_segments(), AAC_FRAME).map(fill).collect()
    }

    fn count_segments(&self) -> i64 {
        (self.clock.seconds(self.ticks.end - self.ticks.start) / MAX_SEGMENT_S).ceil() as i64
    }

    /// Returns the duration of each segment, rounded down.
    fn segment_ticks(&self) -> i64 {
        (self.ticks.end - self.ticks.start) / self.count_segments()
    }

    /// Counts the frames in each segment of a video's padding.
    fn count_video_frames(&self, track: &VideoTrack) -> i64 {
        let rate = to_f64(track.timing.rate).clamp(MIN_FRAME_RATE, MAX_FRAME_RATE);
        ((self.clock.seconds(self.segment_ticks()) * rate) as i64).max(1)
    }
}

/// Divides an interval into `count` nearly equal parts, each a multiple of `unit`. What is left of
/// the last unit is dropped.
fn divide(ticks: &Range<i64>, count: i64, unit: i64) -> impl Iterator<Item = Range<i64>> {
    let units = (ticks.end - ticks.start) / unit;
    let boundary = move |number| ticks.start + units * number / count * unit;
    (0..count).map(move |number| boundary(number)..boundary(number + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_gap_follow_each_other_and_do_not_drift() {
        for (ticks, count, unit, expected) in
            [(10..21, 3, 1, [10..13, 13..17, 17..21]), (5..90, 3, 10, [5..25, 25..55, 55..85])]
        {
            assert_eq!(divide(&ticks, count, unit).collect::<Vec<_>>(), expected);
        }
    }
}
