//! The descriptions of tasks, which the planner stores and the workers read.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::model::aac;
use crate::model::function::Window;
use crate::model::limits::Limits;
use crate::model::recipe::Recipe;
use crate::model::source::{AudioTrack, Source, Stream};
use crate::model::time::Timestamp;

/// The name of the task that does [`Work::Unchunked`].
pub const UNCHUNKED_TASK: &str = "unchunked";
/// Loudness is measured twice: first to estimate a gain, and then to correct it for the limiter.
pub const LOUDNESS_PASSES: usize = 2;

/// The settings and facts that all tasks of a job share.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobSpec {
    pub recipe: Recipe,
    pub limits: Limits,
    /// This is `None` if the upload was not probed during planning.
    pub source: Option<Source>,
}

/// What a task does.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    /// Finds the packets or the fragments in one part of the upload.
    Index(IndexPart),
    /// Probes the upload, with the help of any [`Work::Index`], and plans the remaining tasks. The
    /// packets of a Matroska file that `is_small` are listed even if it has cues.
    Plan { is_small: bool },
    /// Encodes all video renditions and stills of a chunk.
    Video(VideoChunk),
    /// Encodes all audio renditions of a chunk, and extracts its subtitles.
    Audio(AudioChunk),
    /// Measures the loudness of all audio tracks in a chunk. Passes are counted from 0.
    Measure { chunk: AudioChunk, pass: usize },
    /// Combines the measurements of a pass into one gain for each audio track.
    Gain { pass: usize },
    /// Encodes the transform and the disposable renditions of the segment with this number.
    Live { number: u64 },
    /// Calls the `rows` of all functions for the segment of a broadcast with this number.
    LiveRows { number: u64 },
    /// Writes the next part of a broadcast's archive.
    Pack,
    /// Encodes everything with one ffmpeg, which reads the file from start to end.
    Unchunked,
    /// Writes the small output files, and plans the parts of the large ones.
    Assemble,
    /// Uploads one part of a large output file.
    Part(Part),
    /// Completes the multipart uploads of the large output files.
    Complete,
    /// Runs one step of automatic captioning.
    Captions(CaptionStep),
    /// Tries again to copy the outputs of a batch's job to its destination.
    Deliver,
}

impl Work {
    /// Returns the slice of the upload that the task reads, if it works on a chunk of one.
    pub fn input(&self) -> Option<&Input> {
        match self {
            Self::Video(chunk) => Some(&chunk.input),
            Self::Audio(chunk) | Self::Measure { chunk, .. } => Some(&chunk.input),
            _ => None,
        }
    }
}

/// How the parts of a file are indexed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IndexMethod {
    /// ffprobe lists the packets of a transport stream.
    Packets,
    /// The boxes of a fragmented MP4 are copied.
    Fragments,
}

/// The bytes of the upload that one task indexes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexPart {
    pub method: IndexMethod,
    /// Each byte of the upload is owned by one part.
    pub owned: Range<u64>,
    /// The task downloads these bytes, which overlap those of its neighbours.
    pub fetched: Range<u64>,
}

/// The *slice* that a task reads: a small, valid media file that consists of a container header
/// and some byte ranges of the source.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Input {
    /// The byte range of the header within the concatenated headers of the chunk plan.
    pub header: Range<u64>,
    /// The byte ranges of the source that follow the header.
    pub ranges: Vec<Range<u64>>,
    pub(crate) streams: Vec<InputStream>,
    /// Whether the ranges were estimated from Matroska cues, in which case they may lack audio.
    pub(crate) is_estimated: bool,
}

impl Input {
    /// Looks up a stream of the source. Returns `None` if the slice does not contain it.
    pub(crate) fn stream(&self, stream: &Stream) -> Option<&InputStream> {
        self.streams.iter().find(|candidate| candidate.index == stream.index)
    }
}

/// A stream of the source as it appears in a slice.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct InputStream {
    /// The index of the stream in the source.
    pub index: usize,
    /// The ffmpeg stream specifier that selects it in the slice.
    pub specifier: String,
    /// Adding this to a timestamp of the slice gives the time on the timeline.
    pub shift: Timestamp,
}

/// The frames in `start..end` on the timeline. They become one segment of each video rendition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VideoChunk {
    /// Chunks are numbered from 0.
    pub number: u32,
    pub start: Timestamp,
    pub end: Timestamp,
    pub is_last: bool,
    pub input: Input,
    /// There is one for each of [`crate::model::renditions::Renditions::functions`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub windows: Vec<Window>,
}

impl VideoChunk {
    pub fn task_name(number: u32) -> String {
        format!("video-{number:05}")
    }

    /// Returns the chunk's interval in seconds. The first and the last chunk are open-ended, so
    /// that every time belongs to exactly one chunk.
    pub(crate) fn span(&self) -> Range<f64> {
        let start_s = if self.number == 0 { f64::MIN } else { self.start.seconds() };
        let end_s = if self.is_last { f64::MAX } else { self.end.seconds() };
        start_s..end_s
    }

    /// Returns the chunk's interval in the timestamps of its slice. See [`InputStream::shift`].
    pub(crate) fn input_ticks(&self, shift: Timestamp) -> Range<i64> {
        self.start.ticks - shift.ticks..self.end.ticks - shift.ticks
    }
}

/// Consecutive segments of all audio renditions, and the subtitles of the same interval.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AudioChunk {
    /// The numbers of the segments, counted from 0.
    pub segments: Range<u64>,
    pub input: Input,
}

impl AudioChunk {
    pub(crate) fn task_name(&self) -> String {
        format!("audio-{:05}", self.segments.start)
    }

    pub(crate) fn start_s(&self) -> f64 {
        aac::nominal_start_s(self.segments.start)
    }

    pub(crate) fn end_s(&self) -> f64 {
        aac::nominal_start_s(self.segments.end)
    }

    /// Returns the chunk's interval in seconds. Like that of [`VideoChunk::span`], it is open-ended
    /// for the first and the last chunk.
    pub(crate) fn own_span_s(&self, source: &Source) -> Range<f64> {
        let ends_s = source.audio_tracks.iter().map(|track| track.end_s);
        let segment_count = aac::count_segments(ends_s.fold(source.duration_s, f64::max));
        let start_s = if self.segments.start == 0 { f64::MIN } else { self.start_s() };
        let end_s = if self.segments.end >= segment_count { f64::MAX } else { self.end_s() };
        start_s..end_s
    }

    /// Whether no later chunk has a segment of this track.
    pub(crate) fn is_last_for(&self, track: &AudioTrack) -> bool {
        self.segments.end >= aac::count_segments(track.end_s)
    }
}

/// One part of the multipart upload of a large output file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub file: String,
    pub upload_id: String,
    /// Parts are counted from 0, unlike in S3.
    pub index: u64,
    pub extents: Vec<Extent>,
}

/// A byte range of an *artifact*, which is an intermediate object that a task has stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    pub artifact: String,
    /// The expected size of the entire artifact. Readers check it, because two versions of ffmpeg
    /// could run the same task and write different artifacts.
    pub artifact_bytes: u64,
    pub bytes: Range<u64>,
}

impl Extent {
    /// Creates an extent that covers the entire artifact.
    pub fn from_artifact(artifact: &str, artifact_bytes: u64) -> Self {
        Self { artifact: artifact.to_owned(), artifact_bytes, bytes: 0..artifact_bytes }
    }
}

/// The steps of automatic captioning, in order. They begin when all other outputs are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CaptionStep {
    /// Cuts the audio into chunks, and detects its language.
    Split,
    /// Runs speech-to-text on the chunk with this number, counted from 0.
    Transcribe(usize),
    /// Joins the words of all chunks into one WebVTT file.
    Join,
}

/// Identifies a rendition by its index among the job's video or audio renditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RenditionId {
    Video(usize),
    Audio(usize),
}

impl RenditionId {
    /// Returns the short name, such as `v0`, that appears in the names of artifacts and playlists.
    pub fn name(self) -> String {
        match self {
            Self::Video(index) => format!("v{index}"),
            Self::Audio(index) => format!("a{index}"),
        }
    }

    /// Returns the name under which the initialization segment is stored.
    pub fn initialization_artifact(self) -> String {
        format!("{}.mp4", self.name())
    }

    /// Returns the name under which `task` stores the media segment with this number.
    pub fn segment_artifact(self, task: &str, number: u64) -> String {
        format!("{task}-{}-{number}.m4s", self.name())
    }
}
