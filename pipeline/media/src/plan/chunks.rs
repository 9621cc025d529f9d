//! Divides a transcode into tasks. The division depends only on the file and the recipe, never on
//! the cluster, so the bytes of the result are reproducible.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::encode::audio_clock::PREROLL_S;
use crate::encode::loudness::MEASUREMENTS;
use crate::live::LiveChunk;
use crate::model::recipe::{Codec, Recipe};
use crate::model::renditions::Renditions;
use crate::model::source::{AudioTrack, Source, Stream, VideoTrack};
use crate::model::time::Timestamp;
use crate::package::assemble::Part;
use crate::package::captions::Step;
use crate::package::segments::{AUDIO_SEGMENT_S, audio_segments};
use crate::plan::limits::Limits;
use crate::plan::trim::Trim;
use crate::probe::index::{END, Entries, Index};

/// Up to this length, one task is faster than several.
const SHORT_S: f64 = 15.0;
/// The lengths that ranges of video should have. The first ones are short, so that playback begins
/// soon. Each range costs a process and a keyframe.
const VIDEO_CHUNKS_S: [f64; 5] = [1.0, 1.0, 2.0, 4.0, 8.0];
/// ffmpeg's default of 250 frames between keyframes, at 24 frames per second.
const LONGEST_CHUNK_S: f64 = 10.45;
/// A range that begins so long after its keyframe would decode far more than it encodes.
const LONGEST_RUN_IN_S: f64 = 60.0;
/// The numbers of segments in ranges of audio. They are long, because each seam adds a little
/// noise.
const AUDIO_CHUNKS: [u64; 4] = [1, 2, 5, 8];
/// A slice of audio begins and ends with this much more than its range, for decoder and encoder.
const AUDIO_MARGIN_S: f64 = 3.0;
/// Audio that ends so long after the length of the file would get ranges of silence without end.
const LATEST_AUDIO_S: f64 = 60.0;
/// Ten times what two days of video need.
const MAX_HEADERS_BYTES: usize = 1 << 30;

/// What one core does in a second, with the recipe `web` (`docs/benchmarks.md`).
const DECODED_PIXELS_PER_S: f64 = 200e6;
const ENCODED_PIXELS_PER_S: f64 = 50e6;
/// With the recipe `av1`.
const AV1_PIXELS_PER_S: f64 = 8e6;
const AUDIO_SECONDS_PER_S: f64 = 35.0;
/// Of the time for encoding the same audio.
const MEASURING_SHARE: f64 = 0.3;
/// For starting ffmpeg, and for the requests to S3.
pub const TASK_OVERHEAD_S: f64 = 0.3;

/// What all tasks of a job know.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobSpec {
    pub recipe: Recipe,
    pub limits: Limits,
    /// `None` if the upload was not probed.
    pub source: Option<Source>,
}

/// What a task does.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    Video(VideoChunk),
    /// All audio tracks and subtitles.
    Audio(AudioChunk),
    /// The loudness of all audio tracks in this range. `turn` counts the measurements from 0.
    Measure {
        range: AudioChunk,
        turn: usize,
    },
    /// One gain for each audio track, from all ranges of a measurement.
    Gain {
        turn: usize,
    },
    /// A segment of a broadcast. `sha256` is that of its input.
    Live {
        range: LiveChunk,
        sha256: String,
    },
    /// One ffmpeg reads the file from its beginning to its end.
    Unchunked,
    /// Writes the files of the result, or plans the parts of large ones.
    Assemble,
    Part(Part),
    /// Joins the parts.
    Complete,
    Captions(Step),
}

impl Work {
    pub fn input(&self) -> Option<&Input> {
        match self {
            Self::Video(VideoChunk { input, .. }) => Some(input),
            Self::Audio(range) | Self::Measure { range, .. } => Some(&range.input),
            _ => None,
        }
    }
}

/// The slice that a task reads.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Input {
    /// In [`ChunkPlan::headers`].
    pub header: Range<u64>,
    /// In the source.
    pub ranges: Vec<Range<u64>>,
    pub(crate) streams: Vec<InputStream>,
    /// See [`Index::is_estimated`].
    pub(crate) is_estimated: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct InputStream {
    /// In the source.
    index: usize,
    /// Selects it in the slice.
    pub specifier: String,
    /// From its time stamps in the slice to the timeline.
    pub shift: Timestamp,
}

impl Input {
    pub(crate) fn stream(&self, stream: &Stream) -> Option<&InputStream> {
        self.streams.iter().find(|one| one.index == stream.index)
    }
}

/// The frames from `start` to before `end`, on the timeline. They become one segment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VideoChunk {
    /// From 0.
    pub number: u32,
    pub start: Timestamp,
    pub end: Timestamp,
    pub is_last: bool,
    pub input: Input,
}

impl VideoChunk {
    pub fn task_name(number: u32) -> String {
        format!("video-{number:05}")
    }

    /// In seconds, and open at both ends of the video.
    pub(crate) fn span(&self) -> Range<f64> {
        let start = if self.number == 0 { f64::MIN } else { self.start.seconds() };
        start..if self.is_last { f64::MAX } else { self.end.seconds() }
    }

    pub(crate) fn input_ticks(&self, shift: Timestamp) -> Range<i64> {
        self.start.ticks - shift.ticks..self.end.ticks - shift.ticks
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AudioChunk {
    /// Their numbers.
    pub segments: Range<u64>,
    pub input: Input,
}

impl AudioChunk {
    pub(crate) fn task_name(&self) -> String {
        format!("audio-{:05}", self.segments.start)
    }

    pub(crate) fn start_s(&self) -> f64 {
        self.segments.start as f64 * AUDIO_SEGMENT_S
    }

    pub(crate) fn has_end_of(&self, audio_track: &AudioTrack) -> bool {
        self.segments.end >= audio_segments(audio_track.end_s)
    }
}

/// A task for a range.
#[derive(Clone, Debug, PartialEq)]
pub struct ChunkTask {
    pub name: String,
    pub start_s: f64,
    /// An estimate of its CPU time, without [`TASK_OVERHEAD_S`].
    pub cost_s: f64,
    pub work: Work,
}

/// A transcode in ranges.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChunkPlan {
    /// Ordered by time.
    pub tasks: Vec<ChunkTask>,
    /// Each runs before the next one and before `tasks`. Empty unless the loudness is set.
    pub measurements: [Vec<ChunkTask>; MEASUREMENTS],
    /// The headers of all slices.
    pub headers: Vec<u8>,
}

/// An estimate of the CPU time for all pictures, and for all audio.
pub fn cost_s(source: &Source, renditions: &Renditions) -> (f64, f64) {
    let has_video = !renditions.videos.is_empty() || !renditions.stills.is_empty();
    let pictures = source.video_track.as_ref().filter(|_| has_video).map_or(0.0, |video_track| {
        let encoding_s = renditions.videos.iter().map(|video| match video.settings.codec {
            Codec::H264 => video.size.pixels() as f64 / ENCODED_PIXELS_PER_S,
            Codec::Av1 => video.size.pixels() as f64 / AV1_PIXELS_PER_S,
        });
        let frame_s =
            video_track.size.pixels() as f64 / DECODED_PIXELS_PER_S + encoding_s.sum::<f64>();
        video_track.timing.frames as f64 * frame_s
    });
    (pictures, renditions.audios.len() as f64 * source.length_s / AUDIO_SECONDS_PER_S)
}

impl ChunkPlan {
    /// # Errors
    /// Why one task must transcode the whole file.
    pub fn new(
        source: &Source,
        renditions: &Renditions,
        index: &Index,
    ) -> Result<Self, &'static str> {
        // Only a range can leave the rest of a trimmed file unread.
        if source.length_s <= SHORT_S && source.trim.is_none() {
            return Err("it is short");
        }
        if !source.warnings.is_empty() || source.audio_tracks.iter().any(AudioTrack::is_amr) {
            return Err("it is cut off, or has the audio of an old phone");
        }
        if source
            .audio_tracks
            .iter()
            .any(|audio_track| audio_track.end_s > source.length_s + LATEST_AUDIO_S)
        {
            return Err("an audio track begins very late");
        }
        if renditions.videos.iter().any(|video| video.repeats_frames) {
            return Err("an excerpt of it needs repeated frames");
        }
        let mut chunk_plan = Self::default();
        let (pictures_s, audio_s) = cost_s(source, renditions);
        if let Some(video_track) = source.video_track.as_ref().filter(|_| pictures_s > 0.0) {
            chunk_plan.add_video(
                video_track,
                source.trim,
                renditions,
                index,
                pictures_s / video_track.timing.duration_s,
            )?;
        }
        chunk_plan.add_audio(source, renditions, index, audio_s / source.length_s)?;
        chunk_plan.tasks.sort_by(|one, other| one.start_s.total_cmp(&other.start_s));
        Ok(chunk_plan)
    }

    /// `cost`: CPU seconds for a second of video.
    fn add_video(
        &mut self,
        video_track: &VideoTrack,
        trim: Option<Trim>,
        renditions: &Renditions,
        index: &Index,
        cost: f64,
    ) -> Result<(), &'static str> {
        let stream = video_track.stream;
        let entries = index.entries(&video_track.stream);
        let end_s = video_track.timing.end_s();
        let starts = choose_starts(video_track, trim, entries, index.is_estimated)?;
        let ends = starts.iter().skip(1).chain([&entries.end]);
        for (number, (&start, &end)) in (0..).zip(starts.iter().zip(ends)) {
            // To remove the combs of a frame, the filter needs the frames before and after it.
            let before = entries
                .keys
                .partition_point(|key| key.0 <= start - i64::from(video_track.may_be_interlaced));
            let first = before.checked_sub(1).map_or(0, |key| entries.keys[key].1);
            let after = entries.shown.get(entries.shown.partition_point(|time| *time <= end));
            let last = entries.count_until(*after.unwrap_or(&end)).max(first + 1);
            let start = stream.time_base.at(start);
            let end = stream.time_base.at(end);
            let is_last = number as usize + 1 == starts.len();
            let input = self.add_input(index, &[(stream, first..last)])?;
            let range = VideoChunk { number, start, end, is_last, input };
            let span = range.span();
            let has_video = renditions.videos.iter().any(|video| video.overlaps(&span));
            if has_video || renditions.stills.iter().any(|stills| !stills.between(&span).is_empty())
            {
                self.tasks.push(ChunkTask {
                    name: VideoChunk::task_name(number),
                    start_s: span.start.max(0.0),
                    cost_s: cost * (span.end.min(end_s) - start.seconds().max(0.0)),
                    work: Work::Video(range),
                });
            }
        }
        Ok(())
    }

    fn add_audio(
        &mut self,
        source: &Source,
        renditions: &Renditions,
        index: &Index,
        cost: f64,
    ) -> Result<(), &'static str> {
        let audio_tracks =
            if renditions.audios.is_empty() { &[][..] } else { &source.audio_tracks };
        let subtitles = if renditions.has_subtitles() { &source.subtitles[..] } else { &[] };
        if audio_tracks
            .iter()
            .any(|audio_track| index.entries(&audio_track.stream).shown.is_empty())
        {
            return Err("an audio track is empty");
        }
        let count = audio_segments(
            audio_tracks
                .iter()
                .map(|audio_track| audio_track.end_s)
                .fold(source.length_s, f64::max),
        );
        let mut segments = 0..0;
        for length in AUDIO_CHUNKS.into_iter().chain(std::iter::repeat(AUDIO_CHUNKS[3])) {
            segments = segments.end..count.min(segments.end + length);
            if segments.is_empty() {
                break;
            }
            let [start_s, end_s] =
                [segments.start, segments.end].map(|at| at as f64 * AUDIO_SEGMENT_S);
            // The packets of this range. `is_last`: up to the end of the stream.
            let packets = |stream: &Stream, is_last: bool| {
                let entries = index.entries(stream);
                let base = stream.time_base;
                let end = if is_last { END } else { base.ticks(end_s + AUDIO_MARGIN_S) };
                let first = entries.count_until(base.ticks(start_s - AUDIO_MARGIN_S));
                let last = entries.count_until(end.min(entries.end - 1));
                first.min(last)..last
            };
            let mut wanted = Vec::new();
            for AudioTrack { stream, end_s, .. } in
                audio_tracks.iter().filter(|one| segments.start < audio_segments(one.end_s))
            {
                let own = packets(stream, segments.end >= audio_segments(*end_s));
                let first_s = (start_s - PREROLL_S).max(0.0) - AUDIO_MARGIN_S;
                let first = index.entries(stream).count_until(stream.time_base.ticks(first_s));
                wanted.push((*stream, first.min(own.start).saturating_sub(1)..own.end.max(1)));
            }
            for stream in subtitles.iter().map(|subtitles| subtitles.stream) {
                let mut own = packets(&stream, segments.end == count);
                // Only a cue that begins in the range is needed, and cues say nothing about that.
                if index.is_estimated {
                    own.start = own.start.saturating_sub(1);
                }
                // A subtitle that began long before a trim may still be showing.
                if segments.start == 0 {
                    own.start = own.start.min(index.entries(&stream).count_ended(0));
                }
                wanted.extend((!own.is_empty()).then_some((stream, own)));
            }
            if !wanted.is_empty() {
                let range = AudioChunk {
                    segments: segments.clone(),
                    input: self.add_input(index, &wanted)?,
                };
                let cost_s = cost * (end_s - start_s);
                let has_audio = || {
                    renditions
                        .audio_tracks(source)
                        .any(|(_, one)| range.input.stream(&one.stream).is_some())
                };
                if renditions.loudness_lufs.is_some() && has_audio() {
                    self.add_measurements(&range, cost_s);
                }
                self.tasks.push(ChunkTask {
                    name: range.task_name(),
                    start_s,
                    cost_s,
                    work: Work::Audio(range),
                });
            }
        }
        Ok(())
    }

    /// `cost_s`: of its encoding.
    fn add_measurements(&mut self, range: &AudioChunk, cost_s: f64) {
        for (turn, tasks) in self.measurements.iter_mut().enumerate() {
            tasks.push(ChunkTask {
                name: format!("loudness-{turn}-{:05}", range.segments.start),
                start_s: 0.0,
                cost_s: cost_s * MEASURING_SHARE,
                work: Work::Measure { range: range.clone(), turn },
            });
        }
    }

    fn add_input(
        &mut self,
        index: &Index,
        wanted: &[(Stream, Range<usize>)],
    ) -> Result<Input, &'static str> {
        let (slice, places) = index.slice(wanted);
        if !self.headers.ends_with(&slice.header) {
            self.headers.extend(&slice.header);
        }
        if self.headers.len() > MAX_HEADERS_BYTES {
            return Err("its header is too large");
        }
        let stream = |((stream, _), (specifier, shift)): (&(Stream, _), _)| InputStream {
            index: stream.index,
            specifier,
            shift,
        };
        Ok(Input {
            header: (self.headers.len() - slice.header.len()) as u64..self.headers.len() as u64,
            ranges: slice.ranges,
            streams: wanted.iter().zip(places).map(stream).collect(),
            is_estimated: index.is_estimated,
        })
    }
}

/// The time at which each range begins. It is a keyframe of the source if one is near, because
/// otherwise two tasks decode the same frames.
fn choose_starts(
    video_track: &VideoTrack,
    trim: Option<Trim>,
    entries: &Entries,
    is_estimated: bool,
) -> Result<Vec<i64>, &'static str> {
    let timing = &video_track.timing;
    let base = video_track.stream.time_base;
    let keys: Vec<i64> = entries.keys.iter().map(|key| key.0).collect();
    let (Some(&first_key), Some(&last_key)) = (keys.first(), keys.last()) else {
        return Err("it has no keyframe");
    };
    let end = base.ticks(timing.end_s()).min(END);
    // A cue is sure to be a frame. After the last one, the audio may go on without pictures.
    let latest = if is_estimated { last_key } else { entries.shown.last().map_or(0, |last| *last) };
    let latest = latest.min(end - base.ticks(1.0));
    let first_from = |list: &[i64], time| list.get(list.partition_point(|at| *at < time)).copied();
    let first = base.ticks(trim.map_or(timing.start_s, |trim| trim.frames_s().start)).min(END);
    // So that a trim at a keyframe does not decode the frames before it.
    let kept = first_from(&entries.shown, first).filter(|_| trim.is_some() && !is_estimated);
    let mut starts = vec![kept.unwrap_or(first)];
    for length_s in VIDEO_CHUNKS_S.into_iter().chain(std::iter::repeat(VIDEO_CHUNKS_S[4])) {
        let start = starts[starts.len() - 1];
        let key = keys[keys.partition_point(|key| *key <= start).max(1) - 1];
        if base.seconds(start - key) > LONGEST_RUN_IN_S {
            return Err("its keyframes are too far apart");
        }
        // Nothing before the first keyframe can be decoded.
        let after = |seconds: f64| start.max(first_key) + base.ticks(seconds).clamp(1, END);
        let longest_s = LONGEST_CHUNK_S.min(1.5 * length_s);
        // A little less than the length, for time stamps that are rounded down.
        let shortest = after(length_s / 2.0);
        let wanted = after(length_s - 0.01);
        let longest = after(longest_s);
        let earlier_key = keys[..keys.partition_point(|key| *key < wanted)].last().copied();
        let near_keys = [first_from(&keys, wanted), earlier_key].into_iter().flatten();
        let frame = if is_estimated { Some(wanted) } else { first_from(&entries.shown, wanted) };
        let mut choices = near_keys.filter(|key| (shortest..=longest).contains(key)).chain(frame);
        match choices.find(|time| *time <= latest) {
            Some(next) if end > longest => starts.push(next),
            _ => break,
        }
    }
    Ok(starts)
}
