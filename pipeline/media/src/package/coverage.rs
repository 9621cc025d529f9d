//! Compares what a task has decoded and encoded with the time that each track of the source covers.
//! The tasks of chunks, of copies and of an entire file all end with this check.

use std::ops::Range;

use crate::encode::args::Args;
use crate::encode::command::Commands;
use crate::encode::ffprobe::show_decoded;
use crate::model::aac::AAC_FRAME;
use crate::model::flaw::{Flaw, FlawKind, merge_flaws};
use crate::model::source::{AudioTrack, Source, Stream, VideoTrack};
use crate::model::task::{AudioChunk, Input, RenditionId, VideoChunk};
use crate::model::time::{ROUNDING_S, TimeBase, to_f64};
use crate::package::decoding::{Complaint, DecoderLog, Discards, Evidence};
use crate::package::report::{Report, Segment};
use crate::probe::{GAP_FACTOR, list_overlaps};

/// Without an error, a track must lack more than this. Containers misstate the durations of the
/// last packets, and decoders drop the first frames of an open GOP.
const TOLERANCE_S: f64 = 1.0;
/// An error is logged up to this many frames before its own, because of B-frames and queues.
const MAX_LEAD_FRAMES: usize = 24;
/// A change of the audio format squeezes a few AAC frames, although nothing is lost.
const MIN_SQUEEZED_S: f64 = 0.25;

/// The part of the source that a task has transcoded.
#[derive(Clone, Copy)]
pub enum Scope<'a> {
    Video(&'a VideoChunk),
    Audio(&'a AudioChunk),
    Unchunked,
}

impl Scope<'_> {
    fn input(&self) -> Option<&Input> {
        match self {
            Self::Video(chunk) => Some(&chunk.input),
            Self::Audio(chunk) => Some(&chunk.input),
            Self::Unchunked => None,
        }
    }

    /// The durations in the source are then those of the container, and its pauses are unknown.
    fn is_estimated(&self) -> bool {
        self.input().is_some_and(|input| input.is_estimated)
    }
}

/// The check of one task, whose ffmpeg has written `log`.
pub struct Coverage<'a> {
    pub commands: &'a Commands<'a>,
    pub scope: Scope<'a>,
    pub log: &'a DecoderLog,
}

impl Coverage<'_> {
    /// Lists the audio and subtitle streams in `file` that must be decoded again to find out when
    /// their packets were lost. Each has the arguments of ffprobe, and the reader of its output.
    pub fn list_inquiries(&self, file: &str) -> Vec<(Args, Discards)> {
        let Commands { source, renditions, limits } = *self.commands;
        let audio_streams = renditions.audio_tracks(source).flat_map(|(_, track)| track.streams());
        let mut streams: Vec<_> =
            audio_streams.map(|stream| (stream, self.log.has_skipped_bytes)).collect();
        if renditions.has_subtitles() {
            // Most packets of CEA-608 complete no caption.
            let tracks = source.subtitles.iter().filter(|track| !track.is_cea608);
            streams.extend(tracks.map(|track| (&track.stream, false)));
        }

        let inquire = |(stream, counts_gaps): (&Stream, bool)| {
            let (specifier, shift_s) = self.locate_doubted(stream)?;
            let arguments = show_decoded(file, &source.container, &specifier, limits);
            Some((arguments, Discards::new(source, *stream, shift_s, counts_gaps)))
        };
        streams.into_iter().filter_map(inquire).collect()
    }

    /// Returns the stream's specifier and its shift onto the timeline, if it may have lost packets.
    fn locate_doubted(&self, stream: &Stream) -> Option<(String, f64)> {
        let source = self.commands.source;
        match self.scope {
            // A slice numbers its streams in its own way.
            Scope::Audio(chunk) if self.log.doubts(None) => {
                let in_slice = chunk.input.stream(stream)?;
                Some((in_slice.specifier.clone(), in_slice.shift.seconds()))
            }
            Scope::Unchunked if self.log.doubts(Some(stream.index)) => {
                Some((stream.index.to_string(), -source.origin_s - source.skipped_s()))
            }
            _ => None,
        }
    }

    /// Lists what the results in `report` lack, given the answers to [`Self::list_inquiries`].
    pub fn find_flaws(&self, report: &Report, discards: Vec<Discards>) -> Vec<Flaw> {
        let Commands { source, renditions, .. } = *self.commands;
        let mut flaws = Vec::new();

        if let Some(track) = &source.video_track
            && renditions.decodes_video()
            && track.timing.frames > 1
            && let Some(frames) = self.place_frames(track)
        {
            flaws.extend(frames.find_flaws());
        }

        for (index, audio) in renditions.audios.iter().enumerate() {
            let encoded = report.find_rendition(RenditionId::Audio(index));
            let segments = encoded.map(|encoded| encoded.segments.as_slice()).unwrap_or_default();
            flaws.extend(self.check_audio(&source.audio_tracks[audio.track_index], segments));
        }

        // A slice begins and ends in the middle of packets, but not within its own chunk.
        let own_s = match self.scope {
            Scope::Audio(chunk) => chunk.own_span_s(source),
            _ => f64::MIN..f64::MAX,
        };
        for (stream, spans_s) in discards.into_iter().map(Discards::finish) {
            let build = |span_s| Flaw { stream: stream.index, kind: FlawKind::Missing, span_s };
            flaws.extend(spans_s.into_iter().filter_map(|span_s| build(span_s).clip(&own_s)));
        }
        merge_flaws(flaws)
    }

    /// Returns by how much a track that starts at `start_s` can be early in the results. In a
    /// transport stream, ffmpeg counts time from the first stream that it uses.
    fn find_max_advance_s(&self, start_s: f64) -> f64 {
        let source = self.commands.source;
        let is_pinned = self.scope.input().is_some() || source.trim.is_some();
        if source.first_stream.is_none() || is_pinned { 0.0 } else { start_s.max(0.0) }
    }

    fn check_audio(&self, track: &AudioTrack, segments: &[Segment]) -> Vec<Flaw> {
        // Such a track has a warning of its own.
        if track.has_overlapping_packets {
            return Vec::new();
        }
        let clock = TimeBase::per_second(track.output_rate());
        let mut spans_s = find_squeezed_audio(segments, clock);

        let has_end = match self.scope {
            Scope::Video(_) => false,
            Scope::Audio(chunk) => chunk.is_last_for(track) && !segments.is_empty(),
            Scope::Unchunked => true,
        };
        let end_s = segments.last().map(|last| clock.seconds(last.dts + last.duration()));
        let end_s = end_s.unwrap_or(track.start_s);
        let tolerance_s = TOLERANCE_S + self.find_max_advance_s(track.start_s);
        if has_end && !self.scope.is_estimated() && track.end_s - end_s > tolerance_s {
            spans_s.push(end_s..track.end_s);
        }

        let build = |span_s| Flaw { stream: track.stream.index, kind: FlawKind::Dropped, span_s };
        spans_s.into_iter().map(build).collect()
    }

    /// Moves the logged frames onto the timeline. Returns `None` if the task has decoded none.
    fn place_frames<'a>(&'a self, track: &'a VideoTrack) -> Option<DecodedFrames<'a>> {
        let source = self.commands.source;
        let timing = &track.timing;
        let mut bounds_s = timing.start_s..timing.end_s() - self.find_max_advance_s(timing.start_s);
        let mut complaints = Vec::from_iter(self.log.complaints.iter().copied());

        let shift_s = match self.scope {
            Scope::Audio(_) => return None,
            Scope::Video(chunk) => {
                let span_s = chunk.span();
                bounds_s = bounds_s.start.max(span_s.start)..bounds_s.end.min(span_s.end);
                let shift = chunk.input.stream(&track.stream)?.shift;
                // This undoes `trim_for_progress`.
                shift.base.seconds(shift.ticks + chunk.input_ticks(shift).start.min(0))
            }
            Scope::Unchunked => {
                complaints.retain(|error| error.stream.is_none_or(|own| own == track.stream.index));
                -source.skipped_s()
            }
        };

        let times_s: Vec<_> =
            self.log.frame_times_s.iter().map(|time_s| time_s + shift_s).collect();
        let is_estimated = self.scope.is_estimated();
        let has_frames = !times_s.is_empty();
        has_frames.then_some(DecodedFrames {
            source,
            track,
            is_estimated,
            bounds_s,
            times_s,
            complaints,
        })
    }
}

/// If ffmpeg's clock has leapt ahead, the muxer gives the following frames no time until the clock
/// has caught up. They belong into the interval before them.
fn find_squeezed_audio(segments: &[Segment], clock: TimeBase) -> Vec<Range<f64>> {
    let mut spans_s = Vec::new();
    let mut squeezed_ticks = 0;
    let mut samples = segments.iter().flat_map(Segment::samples).peekable();
    let is_squeezed = |duration: u32| i64::from(duration) < AAC_FRAME / 2;
    while let Some(sample) = samples.next() {
        squeezed_ticks = if is_squeezed(sample.duration) { squeezed_ticks + AAC_FRAME } else { 0 };
        let is_last = samples.peek().is_none_or(|next| !is_squeezed(next.duration));
        if is_last && clock.seconds(squeezed_ticks) >= MIN_SQUEEZED_S {
            spans_s.push(clock.seconds(sample.dts - squeezed_ticks)..clock.seconds(sample.dts));
        }
    }
    spans_s
}

/// The video frames of one task, on the timeline.
struct DecodedFrames<'a> {
    source: &'a Source,
    track: &'a VideoTrack,
    is_estimated: bool,
    /// The interval that the frames should cover.
    bounds_s: Range<f64>,
    /// There is at least one.
    times_s: Vec<f64>,
    /// These are sorted.
    complaints: Vec<Complaint>,
}

impl DecodedFrames<'_> {
    fn find_flaws(&self) -> Vec<Flaw> {
        let frame_s = self.find_usual_step_s();
        let mut flaws = self.find_holes(frame_s);

        let overlaps = list_overlaps(self.times_s.iter().copied()).into_iter();
        flaws.extend(overlaps.map(|span_s| self.build(FlawKind::Overlapping, span_s)));

        for complaint in &self.complaints {
            let time_s = self.times_s[complaint.frames_before.saturating_sub(1)];
            // Two doubts confirm each other, except while an open GOP settles.
            let is_settled = complaint.frames_before > MAX_LEAD_FRAMES;
            if self.is_reliable(complaint) || (is_settled && self.is_suspected_at(time_s)) {
                flaws.push(self.build(FlawKind::Distorted, time_s..time_s + frame_s));
            }
        }
        flaws.iter().filter_map(|flaw| flaw.clip(&self.bounds_s)).collect()
    }

    /// Intact video causes errors where decoding begins, and where an MPEG slice cuts a packet.
    fn is_reliable(&self, complaint: &Complaint) -> bool {
        let cuts_packets = self.source.first_stream.is_some();
        let is_near_end = complaint.frames_before + MAX_LEAD_FRAMES >= self.times_s.len();
        // The previous chunk also decodes the first keyframe of this one, and reports its errors.
        let has_preroll =
            self.source.trim.is_some() || self.bounds_s.start > self.track.timing.start_s;
        let is_at_start = complaint.frames_before == 0;
        match complaint.evidence {
            Evidence::Weak | Evidence::SkippedBytes => false,
            _ if cuts_packets => !is_at_start && !is_near_end,
            Evidence::BadPacket => !is_at_start,
            Evidence::BadFrame => !is_at_start || !has_preroll,
        }
    }

    /// Returns whether the demuxer has doubted a packet of the video at about this time.
    fn is_suspected_at(&self, time_s: f64) -> bool {
        let untrimmed_s = time_s + self.source.skipped_s();
        self.source.flaws.iter().any(|Flaw { stream, span_s, .. }| {
            let nearby_s = span_s.start - TOLERANCE_S..span_s.end + TOLERANCE_S;
            *stream == self.track.stream.index && nearby_s.contains(&untrimmed_s)
        })
    }

    /// Returns the median time between frames. It exceeds that of packets if these hold fields.
    fn find_usual_step_s(&self) -> f64 {
        let mut steps_s: Vec<f64> = self.times_s.windows(2).map(|pair| pair[1] - pair[0]).collect();
        steps_s.sort_by(f64::total_cmp);
        let median_s = steps_s.get(steps_s.len() / 2).copied().unwrap_or(0.0);
        let average_s = 1.0 / to_f64(self.track.timing.rate);
        if median_s > 0.0 { median_s.min(2.0 * average_s) } else { average_s }
    }

    fn find_holes(&self, frame_s: f64) -> Vec<Flaw> {
        let timing = &self.track.timing;
        let longest_s = GAP_FACTOR * timing.longest_frame_s.max(frame_s) + ROUNDING_S;
        // Elsewhere, codecs such as Theora and Xvid store a repeat as a packet without a frame.
        let container = self.source.container.split(',').next();
        let is_silence_a_loss = matches!(container, Some("mov" | "mpegts"))
            && self.times_s.iter().filter(|time_s| self.bounds_s.contains(time_s)).count()
                < timing.frames as usize;

        let is_skip = |complaint: &Complaint| complaint.evidence == Evidence::SkippedBytes;
        // Such an error may stem from any bytes that ffmpeg has read to analyse its input.
        let has_early_skip = self.find_complaints_near(0).iter().any(is_skip);

        let mut flaws = Vec::new();
        let mut previous_s = self.bounds_s.start - frame_s;
        for (index, &time_s) in self.times_s.iter().chain([&self.bounds_s.end]).enumerate() {
            let step_s = time_s - previous_s;
            let span_s = previous_s + frame_s..time_s;
            previous_s = previous_s.max(time_s);
            if step_s <= GAP_FACTOR * frame_s {
                continue;
            }

            let nearby = self.find_complaints_near(index);
            let has_packets =
                !self.is_estimated && step_s > longest_s + frame_s * f64::from(index == 0);
            if has_early_skip
                || nearby.iter().any(|complaint| self.is_reliable(complaint) || is_skip(complaint))
                || (has_packets && !nearby.is_empty())
            {
                flaws.push(self.build(FlawKind::Missing, span_s));
            } else if has_packets && is_silence_a_loss && step_s > longest_s + TOLERANCE_S {
                // A decoder skips the frames before the first keyframe without a word.
                let kind = if index == 0 { FlawKind::Missing } else { FlawKind::Dropped };
                flaws.push(self.build(kind, span_s));
            }
        }
        flaws
    }

    /// Returns the complaints that may be about what is missing before the frame with this index.
    fn find_complaints_near(&self, index: usize) -> &[Complaint] {
        let count_before = |frames: usize| {
            self.complaints.partition_point(|complaint| complaint.frames_before < frames)
        };
        let first = count_before(index.saturating_sub(MAX_LEAD_FRAMES));
        &self.complaints[first..count_before(index + 2)]
    }

    fn build(&self, kind: FlawKind, span_s: Range<f64>) -> Flaw {
        Flaw { stream: self.track.stream.index, kind, span_s }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::mp4::Sample;

    #[test]
    fn audio_that_the_muxer_has_squeezed_is_lost_before_that_time() {
        let find = |durations: Vec<u32>| {
            let samples =
                durations.into_iter().map(|duration| Sample { duration, ..Sample::default() });
            let segment = Segment::new(String::new(), 0, &Vec::from_iter(samples));
            find_squeezed_audio(&[segment], TimeBase::per_second(10_240))
        };

        let leap = [vec![1024; 10], vec![20_480 - 19], vec![1; 20], vec![1024; 10]].concat();
        assert_eq!(find(leap), [1.0..3.0]);
        assert_eq!(find(vec![1024, 40_960, 1024, 1, 1024, 7]), [], "a pause and a short frame");
    }
}
