//! Plans one task for each chunk, and selects the packets of the source that it reads.

use std::ops::Range;

use crate::container::Slice;
use crate::model::aac::{self, PREROLL_S};
use crate::model::function::{EntryPoint, Window};
use crate::model::renditions::Renditions;
use crate::model::source::{AudioTrack, Source, Stream, Subtitles, VideoTrack};
use crate::model::task::{AudioChunk, Input, InputStream, LOUDNESS_PASSES, VideoChunk, Work};
use crate::model::warning::WarningCode;
use crate::plan::boundaries::{Opening, choose_video_starts, group_audio_segments};
use crate::plan::cost::{Cost, LOUDNESS_PASS_SHARE};
use crate::plan::neighbours::Sampling;
use crate::probe::index::{END, Index};

/// Up to this duration, one task is faster than several.
pub const SHORT_SOURCE_S: f64 = 15.0;
/// An audio chunk reads this much extra at both ends, for the delays of decoder and encoder.
const AUDIO_MARGIN_S: f64 = 3.0;
/// A CEA-608 caption is sent before it appears, and is complete only when another replaces it.
const CEA_608_MARGIN_S: f64 = 30.0;
/// Audio that ends more than this after the duration of the source is not chunked, because the
/// silence before it could take any number of chunks.
const MAX_AUDIO_OVERHANG_S: f64 = 60.0;
/// This is ten times what the slice headers of two days of video need.
const MAX_HEADERS_BYTES: usize = 1 << 30;

/// The task that processes one chunk.
#[derive(Clone, Debug, PartialEq)]
pub struct ChunkTask {
    pub name: String,
    /// Where the chunk starts on the timeline.
    pub start_s: f64,
    /// The estimated CPU time, without [`crate::plan::cost::TASK_OVERHEAD_S`].
    pub cost_s: f64,
    pub work: Work,
}

/// The tasks of a chunked transcode.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChunkPlan {
    /// The encoding tasks, ordered by their start.
    pub tasks: Vec<ChunkTask>,
    /// The tasks of each loudness pass, if the job normalizes loudness. The passes run one after
    /// the other, and before `tasks`.
    pub measurements: [Vec<ChunkTask>; LOUDNESS_PASSES],
    /// The concatenated container headers of all slices. [`Input::header`] points into them.
    pub headers: Vec<u8>,
}

impl ChunkPlan {
    /// Divides the work on `renditions` into chunks.
    ///
    /// # Errors
    /// Returns the reason why the file must be transcoded unchunked, such as "it is short".
    pub(super) fn new(
        source: &Source,
        renditions: &Renditions,
        index: &Index,
        opening: Opening,
    ) -> Result<Self, &'static str> {
        check_chunkable(source, renditions)?;

        let cost = Cost::estimate(source, renditions);
        let mut planner =
            Planner { source, renditions, index, opening, cost, plan: Self::default() };
        if let Some(track) = &source.video_track
            && cost.video_s > 0.0
        {
            planner.add_video_tasks(track)?;
        }
        planner.add_audio_tasks()?;

        let mut plan = planner.plan;
        plan.tasks.sort_by(|a, b| a.start_s.total_cmp(&b.start_s));
        Ok(plan)
    }
}

fn check_chunkable(source: &Source, renditions: &Renditions) -> Result<(), &'static str> {
    // Only a chunk can be copied, or can leave the rest of a trimmed file unread.
    if source.duration_s <= SHORT_SOURCE_S && source.trim.is_none() && !renditions.copies_video() {
        return Err("it is short");
    }
    let is_truncated = source.warnings.iter().any(|warning| warning.code == WarningCode::Truncated);
    if is_truncated {
        return Err("it is cut off");
    }
    if source.audio_tracks.iter().any(AudioTrack::is_amr) {
        return Err("it has AMR audio");
    }
    let latest_end_s = source.duration_s + MAX_AUDIO_OVERHANG_S;
    if source.audio_tracks.iter().any(|track| track.end_s > latest_end_s) {
        return Err("an audio track begins very late");
    }
    if renditions.videos.iter().any(|video| video.repeats_frames) {
        return Err("it has pauses, for which an output needs repeated frames");
    }
    Ok(())
}

struct Planner<'a> {
    source: &'a Source,
    renditions: &'a Renditions,
    index: &'a Index,
    opening: Opening,
    cost: Cost,
    plan: ChunkPlan,
}

impl Planner<'_> {
    fn add_video_tasks(&mut self, track: &VideoTrack) -> Result<(), &'static str> {
        let table = self.index.packet_table(&track.stream);
        let Self { source, index, opening, .. } = *self;
        let is_copied = self.renditions.copies_video();
        let starts =
            choose_video_starts(track, source.trim, table, index.is_estimated, is_copied, opening)?;
        let cost_per_s = self.cost.video_s / track.timing.duration_s;

        for (number, &start) in starts.iter().enumerate() {
            let next_start = starts.get(number + 1).copied();
            let end = next_start.unwrap_or(table.end);
            let windows = self.plan_windows(track, starts[0]..table.end, start..end);
            let decoded = windows.iter().fold(start..end, |ticks, Window { decoded, .. }| {
                ticks.start.min(decoded.start)..ticks.end.max(decoded.end)
            });
            let packets = select_video_packets(track, index, decoded);
            let chunk = VideoChunk {
                number: number as u32,
                start: track.stream.time_base.at(start),
                end: track.stream.time_base.at(end),
                is_last: next_start.is_none(),
                input: self.add_input(&[(track.stream, packets)])?,
                windows,
            };

            let span = chunk.span();
            if !self.needs_frames_in(&span) {
                continue;
            }
            let duration_s = span.end.min(track.timing.end_s()) - chunk.start.seconds().max(0.0);
            self.plan.tasks.push(ChunkTask {
                name: VideoChunk::task_name(chunk.number),
                start_s: span.start.max(0.0),
                cost_s: cost_per_s * duration_s,
                work: Work::Video(chunk),
            });
        }
        Ok(())
    }

    fn needs_frames_in(&self, span: &Range<f64>) -> bool {
        self.renditions.has_images_in(span)
            || self.renditions.find_functions(EntryPoint::Rows).next().is_some()
    }

    /// Chooses what each function sees of the `visible` ticks in the task for `chunk`.
    fn plan_windows(
        &self,
        track: &VideoTrack,
        visible: Range<i64>,
        chunk: Range<i64>,
    ) -> Vec<Window> {
        let mut windows = Vec::new();
        for applied in &self.renditions.functions {
            let sampling = Sampling {
                known_frames: &self.index.packet_table(&track.stream).presentation_times,
                visible: visible.clone(),
                interval_ticks: applied.interval_ticks(track),
            };

            let mut called = chunk.clone();
            if applied.entry_point == EntryPoint::Transform && !self.renditions.stills.is_empty() {
                // If the chunk starts between two frames, a still can show the earlier one.
                called.start = sampling.find_last_before(chunk.start + 1).unwrap_or(visible.start);
            }
            let interface = applied.function.interface;
            let decoded =
                sampling.add_neighbours(&called, interface.frames_before, interface.frames_after);
            windows.push(Window { called, decoded });
        }
        windows
    }

    fn add_audio_tasks(&mut self) -> Result<(), &'static str> {
        let Self { source, renditions, index, .. } = *self;
        let audio_tracks: &[_] =
            if renditions.audios.is_empty() { &[] } else { &source.audio_tracks };
        let subtitles: &[_] = if renditions.has_subtitles() { &source.subtitles } else { &[] };
        for track in audio_tracks {
            let is_empty = |stream| index.packet_table(stream).presentation_times.is_empty();
            if track.streams().into_iter().any(is_empty) {
                return Err("an audio track is empty");
            }
        }

        let end_s = audio_tracks.iter().map(|track| track.end_s).fold(source.duration_s, f64::max);
        let segment_count = aac::count_segments(end_s);
        for segments in group_audio_segments(segment_count, self.opening) {
            let is_last = segments.end == segment_count;
            let mut selection = Vec::new();
            for track in audio_tracks {
                if segments.start < aac::count_segments(track.end_s) {
                    for stream in track.streams() {
                        let packets = self.select_audio_packets(track, stream, &segments);
                        selection.push((*stream, packets));
                    }
                }
            }
            for track in subtitles {
                let packets = self.select_subtitle_packets(track, &segments, is_last);
                if !packets.is_empty() {
                    selection.push((track.stream, packets));
                }
            }

            if !selection.is_empty() {
                let input = self.add_input(&selection)?;
                self.add_audio_chunk(AudioChunk { segments, input });
            }
        }
        Ok(())
    }

    /// Adds the task that encodes the chunk, and those that measure its loudness before.
    fn add_audio_chunk(&mut self, chunk: AudioChunk) {
        let cost_per_s = self.cost.audio_s / self.source.duration_s;
        let cost_s = cost_per_s * (chunk.end_s() - chunk.start_s());

        let mut used_tracks = self.renditions.audio_tracks(self.source);
        let has_audio = used_tracks.any(|(_, track)| chunk.input.stream(&track.stream).is_some());
        if has_audio && self.renditions.loudness_lufs.is_some() {
            for (pass, tasks) in self.plan.measurements.iter_mut().enumerate() {
                tasks.push(ChunkTask {
                    name: format!("loudness-{pass}-{:05}", chunk.segments.start),
                    start_s: 0.0,
                    cost_s: cost_s * LOUDNESS_PASS_SHARE,
                    work: Work::Measure { chunk: chunk.clone(), pass },
                });
            }
        }

        self.plan.tasks.push(ChunkTask {
            name: chunk.task_name(),
            start_s: chunk.start_s(),
            cost_s,
            work: Work::Audio(chunk),
        });
    }

    /// Selects the packets of `segments` and of their preroll. There is always at least one.
    fn select_audio_packets(
        &self,
        track: &AudioTrack,
        stream: &Stream,
        segments: &Range<u64>,
    ) -> Range<usize> {
        let is_last = segments.end >= aac::count_segments(track.end_s);
        let packets = self.select_with_margin(stream, segments, AUDIO_MARGIN_S, is_last);

        let preroll_start_s = (aac::nominal_start_s(segments.start) - PREROLL_S).max(0.0);
        let first_time = stream.time_base.ticks(preroll_start_s - AUDIO_MARGIN_S);
        let first_packet = self.index.packet_table(stream).count_until(first_time);
        first_packet.min(packets.start).saturating_sub(1)..packets.end.max(1)
    }

    fn select_subtitle_packets(
        &self,
        track: &Subtitles,
        segments: &Range<u64>,
        is_last: bool,
    ) -> Range<usize> {
        let stream = &track.stream;
        let margin_s = if track.is_cea608 { CEA_608_MARGIN_S } else { AUDIO_MARGIN_S };
        let mut packets = self.select_with_margin(stream, segments, margin_s, is_last);
        if track.is_cea608 {
            // The command that removes a caption may also lie beyond the margin or the trim.
            let table = self.index.packet_table(stream);
            let end = table.end.saturating_add(stream.time_base.ticks(margin_s));
            packets.end = table.count_until(end).min(packets.end + 1).max(packets.end);
        }
        // An estimated index lists clusters, and the previous one may reach into this chunk.
        if self.index.is_estimated {
            packets.start = packets.start.saturating_sub(1);
        }
        // A subtitle that began long before a trim may still be showing.
        if segments.start == 0 {
            packets.start = packets.start.min(self.index.packet_table(stream).count_ended(0));
        }
        packets
    }

    /// Selects the packets that start within `margin_s` of `segments`. The last chunk gets
    /// all remaining packets.
    fn select_with_margin(
        &self,
        stream: &Stream,
        segments: &Range<u64>,
        margin_s: f64,
        is_last: bool,
    ) -> Range<usize> {
        let start_s = aac::nominal_start_s(segments.start) - margin_s;
        let end_s = aac::nominal_start_s(segments.end) + margin_s;
        let end_time = if is_last { END } else { stream.time_base.ticks(end_s) };

        let table = self.index.packet_table(stream);
        let first_packet = table.count_until(stream.time_base.ticks(start_s));
        let end_packet = table.count_until(end_time.min(table.end - 1));
        first_packet.min(end_packet)..end_packet
    }

    /// Describes the slice with the selected packets, and adds its header to the plan.
    fn add_input(&mut self, selection: &[(Stream, Range<usize>)]) -> Result<Input, &'static str> {
        let (input, slice) = describe_input(self.index, selection);

        // Except in MP4, all slices have the same header, which is stored only once.
        let headers = &mut self.plan.headers;
        if !headers.ends_with(&slice.header) {
            headers.extend(&slice.header);
        }
        if headers.len() > MAX_HEADERS_BYTES {
            return Err("its header is too large");
        }
        let header = (headers.len() - slice.header.len()) as u64..headers.len() as u64;
        Ok(Input { header, ..input })
    }
}

/// Describes these ticks of the video as a chunk that has no neighbours.
pub(super) fn plan_excerpt(
    track: &VideoTrack,
    index: &Index,
    ticks: Range<i64>,
) -> (VideoChunk, Slice) {
    let packets = select_video_packets(track, index, ticks.clone());
    let (input, slice) = describe_input(index, &[(track.stream, packets)]);
    let chunk = VideoChunk {
        number: 0,
        start: track.stream.time_base.at(ticks.start),
        end: track.stream.time_base.at(ticks.end),
        is_last: true,
        input,
        windows: Vec::new(),
    };
    (chunk, slice)
}

/// Selects the packets from the keyframe before `ticks` to the second frame of the next chunk.
/// The first frame of that chunk is decoded for its checksum, and the deinterlacer needs both
/// neighbours of every frame.
fn select_video_packets(track: &VideoTrack, index: &Index, ticks: Range<i64>) -> Range<usize> {
    let table = index.packet_table(&track.stream);

    let first_time = if track.may_be_interlaced { ticks.start - 1 } else { ticks.start };
    let keyframes_before = table.keyframes.partition_point(|key| key.time <= first_time);
    let first_packet = table.keyframes[..keyframes_before].last().map_or(0, |key| key.packet);

    let times = &table.presentation_times;
    let frame_after_end = times.get(times.partition_point(|time| *time <= ticks.end));
    let last_time = frame_after_end.copied().unwrap_or(ticks.end);
    first_packet..table.count_until(last_time).max(first_packet + 1)
}

/// Builds the slice with the selected packets. Its header is not yet a part of the input.
fn describe_input(index: &Index, selection: &[(Stream, Range<usize>)]) -> (Input, Slice) {
    let (slice, slice_streams) = index.slice(selection);
    let streams = selection.iter().zip(slice_streams).map(|((stream, _), in_slice)| InputStream {
        index: stream.index,
        specifier: in_slice.specifier,
        shift: in_slice.shift,
    });
    let input = Input {
        header: 0..0,
        ranges: slice.ranges.clone(),
        streams: streams.collect(),
        is_estimated: index.is_estimated,
    };
    (input, slice)
}
