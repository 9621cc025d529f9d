//! Reads the files that one run of ffmpeg has written, checks them, and lists the artifacts that
//! the task must store.

use std::io;
use std::ops::Range;

use crate::container::ReadAt;
use crate::container::mp4::{Movie, Sample, write};
use crate::encode::files;
use crate::encode::filters::audio_clock::choose_input_scale;
use crate::encode::loudness::{Blocks, Gain, list_trials, parse_peak};
use crate::error::{BadVideo, MediaError};
use crate::model::function::EntryPoint;
use crate::model::live_chunk::LiveChunk;
use crate::model::renditions::Renditions;
use crate::model::source::{Source, VideoTrack};
use crate::model::task::{AudioChunk, Extent, RenditionId, UNCHUNKED_TASK, VideoChunk};
use crate::model::time::{SEGMENT_OFFSET_S, TimeBase, parse_ratio};
use crate::package::copies::{self, Copied};
use crate::package::embedded_subtitles::{UndecodedText, parse_extracted, read_utf16};
use crate::package::live::PackedTrack;
use crate::package::report::{
    BoundaryFrames, EncodedRendition, FrameChecksum, Report, Segment, Still,
};
use crate::package::segments::{self, VideoBounds};
use crate::package::text;
use crate::package::tracks::create_track;
use crate::plan::trial::Observation;

/// This is far more than any subtitles need, and enough for the loudness values of two days.
const MAX_TEXT_BYTES: u64 = 128 << 20;
/// Artifacts are read into memory, so the rows of one task must not be larger.
pub const MAX_ROWS_BYTES: u64 = 256_000_000;
/// A packet this soon after the probed start of its track counts as the track's first.
const TRACK_START_TOLERANCE_S: f64 = 0.1;

/// The working directory of ffmpeg.
pub trait Directory {
    /// Opens a file, or returns `None` if it does not exist.
    ///
    /// # Errors
    /// The file exists but cannot be opened.
    fn open(&self, name: &str) -> io::Result<Option<Box<dyn ReadAt>>>;
}

/// An object to store. It consists of `header`, followed by byte ranges of one of ffmpeg's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Artifact {
    pub name: String,
    pub header: Vec<u8>,
    pub file: String,
    pub ranges: Vec<Range<u64>>,
}

/// The report of a task, and the artifacts that it must store.
pub type Collected = Result<(Report, Vec<Artifact>), MediaError>;

/// Collects the results of one run of ffmpeg.
///
/// Each `collect_*` method belongs to the commands of the same name in [`crate::encode`], and fails
/// if a file is unreadable or incomplete.
pub struct Collector<'a> {
    source: &'a Source,
    renditions: &'a Renditions,
    directory: &'a dyn Directory,
    task: String,
    report: Report,
    artifacts: Vec<Artifact>,
}

/// What the encoder has written for one rendition, with times on the timeline.
pub(super) struct EncoderOutput {
    rendition: RenditionId,
    file: String,
    pub description: Vec<u8>,
    pub samples: Vec<Sample>,
}

impl<'a> Collector<'a> {
    /// Creates a collector that names its segments and stills after `task`.
    pub fn new(
        source: &'a Source,
        renditions: &'a Renditions,
        directory: &'a dyn Directory,
        task: &str,
    ) -> Self {
        Self {
            source,
            renditions,
            directory,
            task: task.to_owned(),
            report: Report::default(),
            artifacts: Vec::new(),
        }
    }

    pub fn collect_unchunked(mut self) -> Collected {
        if let Some(track) = &self.source.video_track {
            self.add_videos(track, None)?;
            self.add_stills(&(f64::MIN..f64::MAX))?;
            self.add_rows()?;
        }
        for (index, audio) in self.renditions.audios.iter().enumerate() {
            let track = &self.source.audio_tracks[audio.track_index];
            let output = self.read_output(RenditionId::Audio(index))?;
            let segments = segments::cut_unchunked_audio(track, &output.samples);
            self.add_segments(output, &segments, 0);
        }
        for track_index in 0..self.source.subtitles.len() {
            self.add_cues(track_index, -self.source.skipped_s())?;
        }

        self.report.source = Some(self.source.clone());
        Ok((self.report, self.artifacts))
    }

    pub fn collect_video_chunk(mut self, track: &VideoTrack, chunk: &VideoChunk) -> Collected {
        let boundaries = self.read_boundary_frames(chunk)?;
        self.add_videos(track, Some((chunk, &boundaries)))?;
        self.add_stills(&chunk.span())?;
        self.add_rows()?;

        self.report.boundaries = Some(boundaries);
        Ok((self.report, self.artifacts))
    }

    pub fn collect_audio_chunk(mut self, chunk: &AudioChunk) -> Collected {
        for (index, audio) in self.renditions.audios.iter().enumerate() {
            let track = &self.source.audio_tracks[audio.track_index];
            let Some(stream) = chunk.input.stream(&track.stream) else { continue };
            if chunk.input.is_estimated {
                self.check_audio_coverage(chunk, audio.track_index, stream.shift.seconds())?;
            }

            let rendition = RenditionId::Audio(index);
            if audio.is_copy {
                let read = |slice: &mut dyn ReadAt| copies::read_audio(slice, track, &chunk.input);
                let output = self.read_copy(rendition, read)?;
                let segments = copies::cut_audio(track, &output.samples, &chunk.segments);
                self.add_segments(output, &segments, chunk.segments.start);
            } else {
                let output = self.read_output(rendition)?;
                let segments = segments::cut_audio_chunk(track, &output.samples, &chunk.segments)?;
                self.add_segments(output, &segments, chunk.segments.start);
            }
        }

        for (track_index, track) in self.source.subtitles.iter().enumerate() {
            if let Some(stream) = chunk.input.stream(&track.stream) {
                self.add_cues(track_index, stream.shift.seconds())?;
                // Near the ends of a slice, the decoder has seen only some of a cue's commands.
                if let Some(cues) =
                    self.report.cues.get_mut(&track_index).filter(|_| track.is_cea608)
                {
                    let own_s = chunk.own_span_s(self.source);
                    cues.retain(|cue| own_s.contains(&(cue.start_ms as f64 / 1000.0)));
                }
            }
        }
        Ok((self.report, self.artifacts))
    }

    /// Reads what a trial has encoded, and tries to copy the same frames.
    pub fn observe_excerpt(
        &self,
        track: &VideoTrack,
        chunk: &VideoChunk,
    ) -> Result<Observation, MediaError> {
        let mut observation = Observation::default();
        for index in 0..self.renditions.videos.len() {
            observation.frames.push(self.read_output(RenditionId::Video(index))?.samples);
        }

        if self.source.fitting.as_ref().is_none_or(|fitting| fitting.video.is_err()) {
            return Ok(observation);
        }
        let read = |slice: &mut dyn ReadAt| copies::read_video(slice, track, chunk);
        match self.read_copy(RenditionId::Video(0), read) {
            Ok(_) => {}
            Err(MediaError::Bad(obstacle)) => observation.obstacle = Some(obstacle.0),
            Err(error) => return Err(error),
        }
        Ok(observation)
    }

    /// Packages one video rendition of a live chunk.
    pub fn collect_live_video(
        &self,
        chunk: &LiveChunk,
        index: usize,
    ) -> Result<PackedTrack, MediaError> {
        let rendition = RenditionId::Video(index);
        let EncoderOutput { file, description, samples, .. } = self.read_output(rendition)?;
        let mut payloads = Vec::new();
        if let Some(mut mp4) = self.directory.open(&file)? {
            payloads = mp4.read_many(&Vec::from_iter(samples.iter().map(Sample::bytes)))?;
        }

        let frames = samples.into_iter().zip(payloads.iter().map(Vec::as_slice)).collect();
        let LiveChunk { number, shown_ticks, .. } = chunk;
        PackedTrack::from_frames(rendition, &description, *number, shown_ticks, frames)
            .ok_or_else(|| BadVideo(format!("No frame of segment {number} can be decoded.")).into())
    }

    /// Describes segments that [`crate::package::padding`] has made from `output`.
    pub(super) fn collect_padding(
        mut self,
        output: EncoderOutput,
        segments: &[Vec<Sample>],
        first_number: u64,
    ) -> (Report, Vec<Artifact>) {
        self.add_segments(output, segments, first_number);
        (self.report, self.artifacts)
    }

    /// Reads the result of a loudness pass over a chunk, or over the entire file. It is indexed
    /// first by audio track and then by trial gain.
    pub fn read_loudness(
        &self,
        chunk: Option<&AudioChunk>,
        previous_gains: &[Gain],
    ) -> io::Result<Vec<Vec<Blocks>>> {
        let read_trials = |track_index| {
            let trial_count = list_trials(previous_gains.get(track_index)).len();
            (0..trial_count)
                .map(|trial| self.read_blocks(chunk, &files::loudness_file(track_index, trial)))
                .collect()
        };
        (0..self.source.audio_tracks.len()).map(read_trials).collect()
    }

    /// Reads the loudness, and the true peak in dBTP, that
    /// [`crate::encode::command::measure_encoded`] has found for an audio rendition.
    pub fn read_meters(
        &self,
        chunk: Option<&AudioChunk>,
        rendition: usize,
    ) -> io::Result<(Blocks, f64)> {
        let blocks = self.read_blocks(chunk, &files::meter_file(rendition, "loudness"))?;
        let peak_db = parse_peak(&self.read_text(&files::meter_file(rendition, "peak"))?);
        Ok((blocks, peak_db))
    }

    /// Reads loudness values, except those in the overlap with the previous chunk.
    fn read_blocks(&self, chunk: Option<&AudioChunk>, file: &str) -> io::Result<Blocks> {
        let start_s = chunk.map_or(f64::MIN, AudioChunk::start_s);
        Ok(Blocks::parse(&self.read_text(file)?, start_s))
    }

    fn read_boundary_frames(&self, chunk: &VideoChunk) -> Result<BoundaryFrames, MediaError> {
        let first = parse_checksums(&self.read_text(files::FIRST_FRAME)?).next();
        let next = parse_checksums(&self.read_text(files::NEXT_FRAME)?).next();

        let number = chunk.number;
        match first {
            Some(first) if next.is_none() == chunk.is_last => {
                Ok(BoundaryFrames { number, first, next })
            }
            _ => Err(BadVideo(format!("Chunk {number} lacks its first or last frames.")).into()),
        }
    }

    /// Checks that an estimated slice had the audio of the entire chunk. In a badly interleaved
    /// file it does not, and the encoder would get silence instead.
    fn check_audio_coverage(
        &self,
        chunk: &AudioChunk,
        track_index: usize,
        shift_s: f64,
    ) -> Result<(), MediaError> {
        let track = &self.source.audio_tracks[track_index];
        let framecrc = self.read_text(&files::packets_file(track_index))?;
        let time_base = parse_time_base(&framecrc);
        let times_s: Vec<f64> = parse_checksums(&framecrc)
            .map(|packet| time_base.seconds(packet.pts / choose_input_scale(track)) + shift_s)
            .collect();

        let start_s = chunk.start_s().max(track.start_s + TRACK_START_TOLERANCE_S);
        let covers_start = times_s.first().is_some_and(|first_s| *first_s <= start_s);
        let covers_end = times_s.last().is_some_and(|last_s| *last_s >= chunk.end_s());
        if covers_start && (covers_end || chunk.is_last_for(track)) {
            return Ok(());
        }
        Err(BadVideo("The audio and the video of the file are badly interleaved.".into()).into())
    }

    /// Adds the segments of all video renditions.
    fn add_videos(
        &mut self,
        track: &VideoTrack,
        chunk: Option<(&VideoChunk, &BoundaryFrames)>,
    ) -> Result<(), MediaError> {
        let timing = &track.timing;
        let clock = timing.clock();
        let chunk_number = chunk.map_or(0, |(chunk, _)| chunk.number);
        let next_pts = chunk.and_then(|(_, frames)| frames.next.as_ref()).map(|frame| frame.pts);
        let trim_end = self.source.trim.map(|_| clock.ticks(timing.end_s()));

        for (index, video) in self.renditions.videos.iter().enumerate() {
            let rendition = RenditionId::Video(index);
            let output = match chunk {
                Some((chunk, frames)) if video.is_copy => self.read_copy(rendition, |slice| {
                    let mut copied = copies::read_video(slice, track, chunk)?;
                    // The previous chunk ends where ffmpeg has put this frame, after rounding.
                    if let Some(keyframe) = copied.samples.first_mut() {
                        keyframe.dts = frames.first.pts;
                    }
                    Ok(copied)
                })?,
                _ => self.read_output(rendition)?,
            };
            // Only an excerpt may have no frame in a chunk.
            if output.samples.is_empty() && video.excerpt.is_none() {
                return Err(BadVideo("No picture of the video can be decoded.".into()).into());
            }

            let excerpt_end = video.excerpt.as_ref().map(|excerpt| clock.ticks(excerpt.end));
            let held_end = segments::find_held_end(video, timing, &output.samples);
            let is_at_start = chunk_number == 0 && video.excerpt.is_none();
            let bounds = VideoBounds {
                start: is_at_start.then(|| clock.ticks(timing.start_s)),
                end: match excerpt_end {
                    Some(end) if video.repeats_frames => Some(end),
                    Some(end) => next_pts.filter(|pts| *pts < end),
                    None => next_pts.or(trim_end).or(held_end),
                },
                is_chunk: chunk.is_some(),
            };
            let segments = segments::cut_video(video, timing, &output.samples, &bounds);
            self.add_segments(output, &segments, chunk_number.into());
        }
        Ok(())
    }

    /// Adds the stills within `span` that ffmpeg has written completely.
    fn add_stills(&mut self, span: &Range<f64>) -> io::Result<()> {
        for (series, stills) in self.renditions.stills.iter().enumerate() {
            for number in stills.find_between(span) {
                let file = files::still_file(series, number);
                if self.directory.open(&file)?.is_none_or(|image| image.size() != stills.bytes()) {
                    continue;
                }

                let name = format!("{}-{file}", self.task);
                let entire_file = 0..stills.bytes();
                self.report.stills.push(Still { series, number, artifact: name.clone() });
                self.artifacts.push(Artifact {
                    name,
                    header: Vec::new(),
                    file,
                    ranges: vec![entire_file],
                });
            }
        }
        Ok(())
    }

    fn add_rows(&mut self) -> Result<(), MediaError> {
        for function in self.renditions.find_functions(EntryPoint::Rows) {
            let file = files::rows_file(function);
            let size = self.directory.open(&file)?.map(|rows| rows.size());
            let Some(size @ ..=MAX_ROWS_BYTES) = size else {
                return Err(
                    BadVideo("The function has damaged the file with its rows.".into()).into()
                );
            };
            if size == 0 {
                continue;
            }

            let name = format!("{}-{file}", self.task);
            let extent = Extent::from_artifact(&name, size);
            let ranges = vec![extent.bytes.clone()];
            self.artifacts.push(Artifact { name, header: Vec::new(), file, ranges });
            self.report.rows.insert(function, extent);
        }
        Ok(())
    }

    /// Reads the MP4 of a rendition. If the file is missing or empty, there are no samples.
    pub(super) fn read_output(&self, rendition: RenditionId) -> Result<EncoderOutput, MediaError> {
        let file = match rendition {
            RenditionId::Video(index) => files::video_file(index),
            RenditionId::Audio(index) => files::audio_file(index),
        };
        let mut output =
            EncoderOutput { rendition, file, description: Vec::new(), samples: Vec::new() };

        if let Some(mut mp4) = self.directory.open(&output.file)?
            && mp4.size() > 0
            && let Some(track) = Movie::read(&mut *mp4)?.tracks.pop()
        {
            let offset = track.time_base.ticks(SEGMENT_OFFSET_S as f64);
            output.description = track.description;
            output.samples = track.samples;
            for sample in &mut output.samples {
                sample.dts -= offset;
            }
        }
        Ok(output)
    }

    /// Reads the samples of a copied rendition from the task's slice.
    fn read_copy(
        &self,
        rendition: RenditionId,
        read: impl FnOnce(&mut dyn ReadAt) -> Result<Copied, MediaError>,
    ) -> Result<EncoderOutput, MediaError> {
        let slice = self.directory.open(files::INPUT)?;
        let mut slice = slice.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
        let Copied { description, samples } = read(&mut *slice)?;
        Ok(EncoderOutput { rendition, file: files::INPUT.to_owned(), description, samples })
    }

    /// Adds an artifact and a report entry for each segment, numbered from `first_number`.
    fn add_segments(&mut self, output: EncoderOutput, segments: &[Vec<Sample>], first_number: u64) {
        if segments.is_empty() {
            return;
        }
        let EncoderOutput { rendition, file, description, .. } = output;
        let Some(track) = create_track(self.source, self.renditions, rendition, &description)
        else {
            return;
        };

        // A preview plays before assembly, so it needs an initialization segment now.
        if first_number == 0 && self.task != UNCHUNKED_TASK {
            self.artifacts.push(Artifact {
                name: rendition.initialization_artifact(),
                header: write::encode_init_segment(&track),
                file: file.clone(),
                ranges: Vec::new(),
            });
        }

        let offset = SEGMENT_OFFSET_S * i64::from(track.timescale);
        let mut encoded = EncodedRendition { rendition, description, segments: Vec::new() };
        for (number, samples) in (first_number..).zip(segments) {
            let name = rendition.segment_artifact(&self.task, number);
            let decode_time = (samples[0].dts + offset).max(0).cast_unsigned();
            let header = write::encode_segment_header(number as u32, decode_time, samples);
            let ranges = merge_byte_ranges(samples);

            encoded.segments.push(Segment::new(name.clone(), header.len() as u64, samples));
            self.artifacts.push(Artifact { name, header, file: file.clone(), ranges });
        }
        self.report.encoded.push(encoded);
    }

    fn add_cues(&mut self, track_index: usize, shift_s: f64) -> io::Result<()> {
        let is_ass = self.source.subtitles[track_index].is_ass;
        let shift_ms = text::to_ms(shift_s);
        let bytes = self.read_bytes(&files::subtitles_file(track_index, is_ass))?;
        let framecrc = self.read_text(&files::subtitle_packets_file(track_index, "framecrc"))?;
        let packets = self.read_bytes(&files::subtitle_packets_file(track_index, "data"))?;

        if let Some(cues) = read_utf16(&framecrc, parse_time_base(&framecrc), &packets, shift_ms) {
            self.report.cues.insert(track_index, cues);
        } else if let Ok(text) = str::from_utf8(&bytes) {
            self.report.cues.insert(track_index, parse_extracted(text, is_ass, shift_ms));
        } else {
            self.report.undecoded_subtitles.insert(track_index, UndecodedText { bytes, shift_ms });
        }
        Ok(())
    }

    fn read_text(&self, name: &str) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&self.read_bytes(name)?).into_owned())
    }

    /// Reads a text file. A missing file counts as empty.
    fn read_bytes(&self, name: &str) -> io::Result<Vec<u8>> {
        let Some(mut file) = self.directory.open(name)? else { return Ok(Vec::new()) };
        file.read(0..file.size().min(MAX_TEXT_BYTES))
    }
}

/// Returns one byte range for each run of samples that are adjacent in their file.
fn merge_byte_ranges(samples: &[Sample]) -> Vec<Range<u64>> {
    samples
        .chunk_by(|sample, next| sample.bytes().end == next.position)
        .map(|run| run[0].position..run[run.len() - 1].bytes().end)
        .collect()
}

fn parse_checksums(framecrc: &str) -> impl Iterator<Item = FrameChecksum> {
    framecrc.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split(',').map(str::trim).collect();
        let ["0", _dts, pts, _duration, _size, checksum, ..] = fields[..] else { return None };
        Some(FrameChecksum { pts: pts.parse().ok()?, checksum: checksum.to_owned() })
    })
}

fn parse_time_base(framecrc: &str) -> TimeBase {
    let ratio = framecrc.lines().find_map(|line| parse_ratio(line.strip_prefix("#tb 0: ")?));
    TimeBase(ratio.unwrap_or(1.into()))
}
