//! What a task has made. It reads ffmpeg's files, checks them, and names the *artifacts* to store.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::container::mp4::write::{self, Content};
use crate::container::mp4::{Movie, Sample};
use crate::encode::audio_clock::input_scale;
use crate::encode::command;
use crate::encode::loudness::{Blocks, Gain, list_trials, parse_peak};
use crate::live::{LiveChunk, Loss, Losses};
use crate::model::renditions::Renditions;
use crate::model::source::{AudioTrack, Label, Source, VideoTrack};
use crate::model::time::{SEGMENT_OFFSET_S, TimeBase, parse_ratio};
use crate::package::segments::{self, AAC_FRAME, AUDIO_SEGMENT_S, Ends};
use crate::package::text::{self, Cue};
use crate::plan::chunks::{AudioChunk, VideoChunk};
use crate::probe::index::ReadAt;
use crate::{BadVideo, MediaError, bad};

/// Far more than the subtitles of any film, and enough for the loudness of two days.
const MAX_TEXT_BYTES: u64 = 128 << 20;
/// The name of the task that transcodes the whole file.
pub const WHOLE: &str = "whole";

/// The working directory of ffmpeg.
pub trait Directory {
    /// `None` if the file does not exist.
    ///
    /// # Errors
    /// It cannot be opened.
    fn open(&self, name: &str) -> io::Result<Option<Box<dyn ReadAt>>>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rendition {
    Video(usize),
    Audio(usize),
}

impl Rendition {
    pub(crate) fn name(self) -> String {
        match self {
            Self::Video(number) => format!("v{number}"),
            Self::Audio(number) => format!("a{number}"),
        }
    }

    pub(crate) fn initialization_artifact(self) -> String {
        format!("{}.mp4", self.name())
    }

    pub(crate) fn segment_artifact(self, task: &str, number: u64) -> String {
        format!("{task}-{}-{number}.m4s", self.name())
    }

    /// Its track without samples. `None` if the source has no such stream.
    pub(crate) fn track<'a>(
        self,
        source: &'a Source,
        all: &Renditions,
        description: &[u8],
    ) -> Option<write::Track<'a>> {
        let (content, label, timescale) = match self {
            Self::Video(number) => {
                let video_track = source.video_track.as_ref()?;
                let label = Label { is_default: true, ..Label::default() };
                (
                    Content::Video(video_track, all.videos[number].size),
                    label,
                    video_track.timing.timescale(),
                )
            }
            Self::Audio(number) => {
                let audio_track = &source.audio_tracks[all.audios[number].audio_track];
                let is_default = all.audios[number].audio_track == 0;
                (
                    Content::Audio,
                    Label { is_default, ..audio_track.label.clone() },
                    audio_track.output_rate(),
                )
            }
        };
        Some(write::Track {
            content,
            label,
            timescale,
            description: description.to_vec(),
            samples: Vec::new(),
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Only of the task for the whole file, which probes it anew.
    pub source: Option<Source>,
    /// Only of a range of video.
    pub seams: Option<Seams>,
    pub encoded: Vec<Encoded>,
    pub stills: Vec<Still>,
    /// By the number of their track.
    pub cues: BTreeMap<usize, Vec<Cue>>,
    /// What the task of a live range could not read or decode.
    pub losses: Losses,
    /// The loudness of each encoded audio rendition, if the job sets it.
    pub loudness: Vec<Blocks>,
}

/// The decoded frames at both ends of a range. Each task also decodes the first frame of the next
/// range. If the two differ, a decoder has begun at a frame that only claims to be a keyframe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seams {
    pub number: u32,
    first: Frame,
    next: Option<Frame>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Frame {
    pts: i64,
    checksum: String,
}

impl Seams {
    /// # Errors
    /// `later` is of the next range, and begins with another frame than the one after this range.
    pub fn check(&self, later: &Self) -> Result<(), BadVideo> {
        match later.number == self.number + 1 && self.next.as_ref() != Some(&later.first) {
            true => bad(format!(
                "Ranges {} and {} differ in their common frame.",
                self.number, later.number
            )),
            false => Ok(()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encoded {
    pub rendition: Rendition,
    /// The content of the box `stsd`.
    pub description: Vec<u8>,
    pub segments: Vec<Segment>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    pub artifact: String,
    /// Before its samples.
    pub header_bytes: u64,
    /// Of its first sample, on the timeline.
    pub dts: i64,
    /// Size, duration, offset and `is_key` of each. A tuple, because there are millions.
    samples: Vec<(u32, u32, i32, bool)>,
}

impl Segment {
    /// With their positions in the artifact.
    pub fn samples(&self) -> impl Iterator<Item = Sample> {
        self.samples.iter().scan(
            (self.header_bytes, self.dts),
            |next, &(size, duration, offset, is_key)| {
                let (position, dts) = *next;
                *next = (position + u64::from(size), dts + i64::from(duration));
                Some(Sample { position, size, dts, duration, offset, is_key })
            },
        )
    }

    pub fn bytes(&self) -> u64 {
        self.header_bytes + self.samples().map(|sample| u64::from(sample.size)).sum::<u64>()
    }

    pub fn duration(&self) -> i64 {
        self.samples().map(|sample| i64::from(sample.duration)).sum()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Still {
    /// Index in [`Renditions::stills`].
    pub stills: usize,
    pub number: u64,
    pub artifact: String,
}

/// An object to store: `header`, then these bytes of a file in the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Artifact {
    pub name: String,
    pub header: Vec<u8>,
    pub file: String,
    pub ranges: Vec<Range<u64>>,
}

/// Collects the results of one run of ffmpeg. All methods fail if they are wrong or unreadable.
pub struct Collector<'a> {
    source: &'a Source,
    renditions: &'a Renditions,
    directory: &'a dyn Directory,
    task: String,
    report: Report,
    artifacts: Vec<Artifact>,
}

/// The report of a task, and the artifacts that it must store.
pub type Collected = Result<(Report, Vec<Artifact>), MediaError>;

impl<'a> Collector<'a> {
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

    pub fn whole(mut self) -> Collected {
        if let Some(video_track) = &self.source.video_track {
            self.add_pictures(video_track, None, None)?;
        }
        for (number, audio) in self.renditions.audios.iter().enumerate() {
            let (description, samples) = self.read_track(Rendition::Audio(number))?;
            let segments = segments::of_unchunked_audio(
                &self.source.audio_tracks[audio.audio_track],
                &samples,
            );
            self.add_segments(Rendition::Audio(number), description, &segments, 0);
        }
        for number in 0..self.source.subtitles.len() {
            self.add_cues(number, -self.source.skipped_s())?;
        }
        Ok((Report { source: Some(self.source.clone()), ..self.report }, self.artifacts))
    }

    pub fn video_chunk(mut self, video_track: &VideoTrack, range: &VideoChunk) -> Collected {
        let [first, next] =
            [command::FIRST_FRAME, command::NEXT_FRAME].map(|name| self.read_frames(name));
        let first = first?.0.into_iter().next();
        let next = next?.0.into_iter().next();
        let Some(first) = first.filter(|_| next.is_some() != range.is_last) else {
            return Ok(bad(format!("Range {} lacks its first or last frames.", range.number))?);
        };
        self.add_pictures(video_track, Some(range), next.as_ref().map(|frame| frame.pts))?;
        let seams = Some(Seams { number: range.number, first, next });
        Ok((Report { seams, ..self.report }, self.artifacts))
    }

    pub fn audio_chunk(mut self, range: &AudioChunk) -> Collected {
        for (number, audio) in self.renditions.audios.iter().enumerate() {
            let audio_track = &self.source.audio_tracks[audio.audio_track];
            let Some(stream) = range.input.stream(&audio_track.stream) else { continue };
            if range.input.is_estimated {
                self.check_slice(range, audio.audio_track, audio_track, stream.shift.seconds())?;
            }
            let (description, samples) = self.read_track(Rendition::Audio(number))?;
            let segments = segments::of_audio_chunk(audio_track, &samples, range.segments.clone())?;
            self.add_segments(
                Rendition::Audio(number),
                description,
                &segments,
                range.segments.start,
            );
        }
        for (number, subtitles) in self.source.subtitles.iter().enumerate() {
            if let Some(stream) = range.input.stream(&subtitles.stream) {
                self.add_cues(number, stream.shift.seconds())?;
            }
        }
        Ok((self.report, self.artifacts))
    }

    /// For each audio track the measurement of each trial, in a range or in all of it.
    pub fn loudness(
        &self,
        range: Option<&AudioChunk>,
        earlier: &[Gain],
    ) -> io::Result<Vec<Vec<Blocks>>> {
        let start_s = range.map_or(f64::MIN, AudioChunk::start_s);
        let read = |audio_track, trial| {
            Ok(Blocks::parse(
                &self.read_text(&command::loudness_file(audio_track, trial))?,
                start_s,
            ))
        };
        let trials = |audio_track| {
            (0..list_trials(earlier.get(audio_track)).len())
                .map(|trial| read(audio_track, trial))
                .collect()
        };
        (0..self.source.audio_tracks.len()).map(trials).collect()
    }

    /// The loudness, and the true peak in dBTP, that [`command::measure_encoded`] has found.
    pub fn read_meters(
        &self,
        range: Option<&AudioChunk>,
        audio: usize,
    ) -> io::Result<(Blocks, f64)> {
        let start_s = range.map_or(f64::MIN, AudioChunk::start_s);
        let loudness = self.read_text(&command::meter_file(audio, "loudness"))?;
        let peak = self.read_text(&command::meter_file(audio, "peak"))?;
        Ok((Blocks::parse(&loudness, start_s), parse_peak(&peak)))
    }

    /// Without the `dropped` largest videos.
    pub fn live_chunk(
        mut self,
        video_track: &VideoTrack,
        range: &LiveChunk,
        dropped: usize,
    ) -> Collected {
        let undecoded = range.count_undecoded(&self.read_text(command::DECODED_FRAMES)?);
        self.report.losses.add(Loss::UndecodedFrames, undecoded);

        let videos = if range.frames.is_empty() { 0 } else { self.renditions.videos.len() };
        for (number, video) in self.renditions.videos[..videos].iter().enumerate().skip(dropped) {
            let rendition = Rendition::Video(number);
            let (description, mut samples) = self.read_track(rendition)?;
            if samples.len() as u64 != range.frame_count() {
                return Ok(bad(format!("Segment {} lacks frames.", range.number))?);
            }
            samples.iter_mut().for_each(|sample| sample.dts += range.ticks.start);
            let ends = Ends { start: None, next: Some(range.ticks.end) };
            let segments = segments::of_video(video, &video_track.timing, &samples, &ends, true);
            self.add_segments(rendition, description, &segments, range.number);
        }
        let (description, samples) = self.read_track(Rendition::Audio(0))?;
        // The first frame of the encoder is its priming. Only the first range keeps it.
        let numbered = (range.encoded_audio().start - 1..).zip(samples);
        let own =
            if range.number == 0 { -1 } else { range.audio_track.start }..range.audio_track.end;
        let samples: Vec<Sample> = numbered
            .filter(|(number, _)| own.contains(number))
            .map(|(number, one)| Sample {
                dts: number * AAC_FRAME,
                duration: AAC_FRAME as u32,
                ..one
            })
            .collect();
        if samples.len() as i64 != own.end - own.start {
            return Ok(bad(format!("Segment {} lacks audio.", range.number))?);
        }
        self.add_segments(Rendition::Audio(0), description, &[samples], range.number);
        Ok((self.report, self.artifacts))
    }

    /// In a badly interleaved file, audio is far from the pictures of its time. Then the slice
    /// lacks it, and the encoder would get silence.
    fn check_slice(
        &self,
        range: &AudioChunk,
        number: usize,
        audio_track: &AudioTrack,
        shift_s: f64,
    ) -> Result<(), MediaError> {
        let (packets, base) = self.read_frames(&command::packets_file(number))?;
        let time_s = |packet: &Frame| base.seconds(packet.pts / input_scale(audio_track)) + shift_s;
        let [start_s, end_s] =
            [range.segments.start, range.segments.end].map(|at| at as f64 * AUDIO_SEGMENT_S);
        let begins = packets
            .first()
            .is_some_and(|first| time_s(first) <= start_s.max(audio_track.start_s + 0.1));
        let ends = range.has_end_of(audio_track)
            || packets.last().is_some_and(|last| time_s(last) >= end_s);
        Ok(if begins && ends {
            Ok(())
        } else {
            bad("The audio is far from its pictures in the file.")
        }?)
    }

    /// `next`: the time of the frame after the range.
    fn add_pictures(
        &mut self,
        video_track: &VideoTrack,
        range: Option<&VideoChunk>,
        next: Option<i64>,
    ) -> Result<(), MediaError> {
        let timing = &video_track.timing;
        let clock = video_track.timing.clock();
        let number_of_chunk = range.map_or(0, |range| range.number);
        for (number, video) in self.renditions.videos.iter().enumerate() {
            let (description, samples) = self.read_track(Rendition::Video(number))?;
            let ends = match &video.excerpt {
                Some(excerpt) if video.repeats_frames => {
                    Ends { start: None, next: Some(clock.ticks(excerpt.end)) }
                }
                Some(excerpt) => {
                    Ends { start: None, next: next.filter(|at| *at < clock.ticks(excerpt.end)) }
                }
                None if samples.is_empty() => {
                    return Ok(bad("No picture of the video can be decoded.")?);
                }
                None => Ends {
                    start: (number_of_chunk == 0).then(|| clock.ticks(timing.start_s)),
                    next: next.or(self.source.trim.map(|_| clock.ticks(timing.end_s()))),
                },
            };
            let segments = segments::of_video(video, timing, &samples, &ends, range.is_some());
            self.add_segments(
                Rendition::Video(number),
                description,
                &segments,
                number_of_chunk.into(),
            );
        }
        for (index, stills) in self.renditions.stills.iter().enumerate() {
            for number in stills.between(&range.map_or(f64::MIN..f64::MAX, VideoChunk::span)) {
                let file = command::still_file(index, number);
                if self.directory.open(&file)?.is_some_and(|still| still.size() == stills.bytes()) {
                    let name = format!("{}-{file}", self.task);
                    let all = 0..stills.bytes();
                    self.report.stills.push(Still {
                        stills: index,
                        number,
                        artifact: name.clone(),
                    });
                    self.artifacts.push(Artifact {
                        name,
                        header: Vec::new(),
                        file,
                        ranges: vec![all],
                    });
                }
            }
        }
        Ok(())
    }

    fn file_of(rendition: Rendition) -> String {
        match rendition {
            Rendition::Video(number) => command::video_file(number),
            Rendition::Audio(number) => command::audio_file(number),
        }
    }

    /// The sample description and the samples of an encoder, on the timeline. It may have none.
    fn read_track(&self, rendition: Rendition) -> Result<(Vec<u8>, Vec<Sample>), MediaError> {
        let file = self.directory.open(&Self::file_of(rendition))?.filter(|file| file.size() > 0);
        let movie = file.map(|mut file| Movie::read(&mut *file)).transpose()?;
        let Some(mut track) = movie.and_then(|mut movie| movie.tracks.pop()) else {
            return Ok(Default::default());
        };
        let offset = track.time_base.ticks(SEGMENT_OFFSET_S as f64);
        track.samples.iter_mut().for_each(|sample| sample.dts -= offset);
        Ok((track.description, track.samples))
    }

    /// `first`: the number of the first segment.
    fn add_segments(
        &mut self,
        rendition: Rendition,
        description: Vec<u8>,
        segments: &[Vec<Sample>],
        first: u64,
    ) {
        let track = rendition.track(self.source, self.renditions, &description);
        let Some(track) = track.filter(|_| !segments.is_empty()) else { return };
        let mut add_artifact = |name, header, samples: &[Sample]| {
            let ranges = samples.chunk_by(|one, next| one.bytes().end == next.position);
            let ranges =
                ranges.map(|run| run[0].position..run[run.len() - 1].bytes().end).collect();
            self.artifacts.push(Artifact { name, header, file: Self::file_of(rendition), ranges });
        };
        if first == 0 && self.task != WHOLE {
            add_artifact(rendition.initialization_artifact(), write::initialization(&track), &[]);
        }
        let mut encoded = Encoded { rendition, description, segments: Vec::new() };
        for (number, samples) in (first..).zip(segments) {
            let artifact = rendition.segment_artifact(&self.task, number);
            let dts = samples[0].dts;
            let decode_time =
                (dts + SEGMENT_OFFSET_S * i64::from(track.timescale)).max(0).cast_unsigned();
            let header = write::segment_header(number as u32, decode_time, samples);
            let header_bytes = header.len() as u64;
            add_artifact(artifact.clone(), header, samples);
            let samples = samples
                .iter()
                .map(|one| (one.size, one.duration, one.offset, one.is_key))
                .collect();
            encoded.segments.push(Segment { artifact, header_bytes, dts, samples });
        }
        self.report.encoded.push(encoded);
    }

    fn add_cues(&mut self, track: usize, shift_s: f64) -> io::Result<()> {
        let webvtt = self.read_text(&command::subtitles_file(track))?;
        self.report.cues.insert(track, text::parse(&webvtt, (shift_s * 1000.0).round() as i64));
        Ok(())
    }

    /// Empty if the file does not exist.
    fn read_text(&self, name: &str) -> io::Result<String> {
        let Some(mut file) = self.directory.open(name)? else { return Ok(String::new()) };
        let bytes = file.read(0..file.size().min(MAX_TEXT_BYTES))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// The lines of a file in ffmpeg's format `framecrc`, and their time base.
    fn read_frames(&self, name: &str) -> io::Result<(Vec<Frame>, TimeBase)> {
        let text = self.read_text(name)?;
        let base = text.lines().find_map(|line| parse_ratio(line.strip_prefix("#tb 0: ")?));
        let frame = |line: &str| {
            let fields: Vec<&str> = line.split(',').map(str::trim).collect();
            let ["0", _dts, pts, _duration, _size, checksum, ..] = fields[..] else { return None };
            Some(Frame { pts: pts.parse().ok()?, checksum: checksum.to_owned() })
        };
        Ok((text.lines().filter_map(frame).collect(), TimeBase(base.unwrap_or(1.into()))))
    }
}
