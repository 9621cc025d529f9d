//! Lays out MP4 files from the archived segments of broadcasts, which need not follow each other.

use std::ops::Range;

use crate::container::mp4::{AacFormat, Sample, can_follow, sample_entry};
use crate::model::aac::AAC_FRAME;
use crate::model::live_chunk::{CLOCK, LiveChunk};
use crate::model::task::RenditionId;
use crate::model::time::TimeBase;
use crate::package::file::File;
use crate::package::live::describe_track;
use crate::package::progressive::ProgressiveMp4;
use crate::package::report::{EncodedRendition, Report, Segment};
use crate::package::tracks::SegmentedTrack;

const VIDEO: RenditionId = RenditionId::Video(0);
const AUDIO: RenditionId = RenditionId::Audio(0);
/// The audio of a chunk can lag behind its video, so this many later chunks are searched for it.
const AUDIO_LOOKAHEAD: usize = 4;

/// The chunks of one broadcast that are at hand, each with the report of its tracks.
pub struct Excerpt<'a> {
    pub chunks: Vec<(&'a LiveChunk, &'a Report)>,
    /// The indexes of those to show. The first must not depend on an earlier one.
    pub shown: Range<usize>,
}

/// An MP4 that joins some chunks.
pub struct Recording {
    pub file: File,
    pub frames: u64,
    pub duration_s: f64,
    pub has_audio: bool,
}

/// What decides whether video can share a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Joining {
    /// A player may trust the file's header, so each format needs a file of its own.
    ForPlayers,
    /// ffmpeg also follows a change of size.
    ForFfmpeg,
}

#[derive(Clone, Copy, Default)]
struct Format<'a> {
    video: Option<&'a [u8]>,
    has_parameter_sets: bool,
    audio: Option<(AacFormat, &'a [u8])>,
}

/// Consecutive chunks of one excerpt that have the same format.
struct Stretch<'a> {
    excerpt: &'a Excerpt<'a>,
    chunks: Range<usize>,
    ticks: Range<i64>,
    format: Format<'a>,
}

impl<'a> Format<'a> {
    fn from_chunk(chunk: &LiveChunk, report: &'a Report) -> Self {
        let describe = |rendition| Some(&*report.find_rendition(rendition)?.description);
        Self {
            video: describe(VIDEO),
            has_parameter_sets: chunk.has_parameter_sets,
            audio: describe(AUDIO).and_then(|bytes| Some((AacFormat::read(bytes)?, bytes))),
        }
    }

    /// Returns the format of a file that has both, or `None` if they cannot share one.
    fn join(self, next: Self, joining: Joining) -> Option<Self> {
        let find_codec = |description| sample_entry(description).map(|(kind, _)| kind);
        let fits_video = self.video.zip(next.video).is_none_or(|(own, other)| {
            let is_decodable = next.has_parameter_sets && find_codec(own) == find_codec(other);
            can_follow(own, other, next.has_parameter_sets)
                || (joining == Joining::ForFfmpeg && is_decodable)
        });
        let fits_audio = self.audio.zip(next.audio).is_none_or(|(own, other)| own.0 == other.0);

        let audio = self.audio.or(next.audio);
        let joined = Self { audio, ..if self.video.is_some() { self } else { next } };
        (fits_video && fits_audio).then_some(joined)
    }
}

/// Joins the excerpts into `STEM.mp4`, `STEM-2.mp4` and so on.
pub fn lay_out(stem: &str, excerpts: &[Excerpt<'_>], joining: Joining) -> Vec<Recording> {
    let mut groups: Vec<(Format, Vec<Stretch>)> = Vec::new();
    for stretch in excerpts.iter().flat_map(list_stretches) {
        if let Some((format, stretches)) = groups.last_mut()
            && let Some(joined) = format.join(stretch.format, joining)
        {
            *format = joined;
            stretches.push(stretch);
        } else {
            groups.push((stretch.format, vec![stretch]));
        }
    }

    let write = |(index, (format, stretches)): (usize, &(Format, Vec<Stretch>))| match index {
        0 => join_stretches(&format!("{stem}.mp4"), *format, stretches),
        _ => join_stretches(&format!("{stem}-{}.mp4", index + 1), *format, stretches),
    };
    groups.iter().enumerate().map(write).collect()
}

fn list_stretches<'a>(excerpt: &'a Excerpt<'a>) -> Vec<Stretch<'a>> {
    let mut stretches: Vec<Stretch> = Vec::new();
    for index in excerpt.shown.clone() {
        let (chunk, report) = excerpt.chunks[index];
        let format = Format::from_chunk(chunk, report);
        if let Some(last) = stretches.last_mut()
            && last.ticks.end == chunk.ticks.start
            && let Some(joined) = last.format.join(format, Joining::ForPlayers)
        {
            last.chunks.end = index + 1;
            last.ticks.end = chunk.ticks.end;
            last.format = joined;
        } else {
            let ticks = chunk.ticks.clone();
            stretches.push(Stretch { excerpt, chunks: index..index + 1, ticks, format });
        }
    }
    stretches.retain(|stretch| stretch.format.video.is_some());
    stretches
}

fn join_stretches(name: &str, format: Format<'_>, stretches: &[Stretch<'_>]) -> Recording {
    let mut video = Vec::new();
    let mut audio = Vec::new();
    let mut end_tick = 0;
    for stretch in stretches {
        let shift = end_tick - stretch.ticks.start;
        for encoded in list_tracks(stretch.excerpt, stretch.chunks.clone(), VIDEO) {
            for segment in &encoded.segments {
                append(&mut video, segment, segment.samples(), shift);
            }
        }
        append_audio(&mut audio, stretch, end_tick);
        end_tick = stretch.ticks.end + shift;
    }
    if let Some(last) = video.last_mut() {
        last.extend_to(end_tick);
    }

    let audio_description = format.audio.map(|(_, description)| description);
    let mut media = Vec::new();
    for (rendition, description, segments) in
        [(VIDEO, format.video, &video), (AUDIO, audio_description, &audio)]
    {
        let track = description.and_then(|description| describe_track(rendition, description));
        if let Some(track) = track.filter(|_| !segments.is_empty()) {
            media.push(SegmentedTrack { track, segments: segments.iter().collect() });
        }
    }

    let frames = media.first().map_or(0, SegmentedTrack::count_samples);
    let mp4 =
        ProgressiveMp4 { media, subtitles: Vec::new(), chapters: Vec::new(), is_excerpt: false };
    let duration_s = CLOCK.seconds(end_tick);
    Recording { file: mp4.into_file(name), frames, duration_s, has_audio: !audio.is_empty() }
}

fn list_tracks<'a>(
    excerpt: &'a Excerpt<'a>,
    indexes: Range<usize>,
    rendition: RenditionId,
) -> impl Iterator<Item = &'a EncodedRendition> {
    excerpt.chunks[indexes].iter().filter_map(move |(_, report)| report.find_rendition(rendition))
}

/// Appends these samples of a segment, moved by `shift`. The sample before them fills any gap.
fn append(
    track: &mut Vec<Segment>,
    segment: &Segment,
    samples: impl Iterator<Item = Sample>,
    shift: i64,
) {
    let samples: Vec<_> =
        samples.map(|sample| Sample { dts: sample.dts + shift, ..sample }).collect();
    let Some(first) = samples.first() else { return };
    if let Some(previous) = track.last_mut() {
        previous.extend_to(first.dts);
    }
    track.push(segment.select(&samples));
}

/// Appends the audio of a stretch that begins at `start_tick` in the file.
fn append_audio(track: &mut Vec<Segment>, stretch: &Stretch<'_>, start_tick: i64) {
    let Some((format, _)) = stretch.format.audio else { return };
    let to_samples = |tick| TimeBase::per_second(format.sample_rate).ticks(CLOCK.seconds(tick));
    let own_start = to_samples(stretch.ticks.start);
    let exact_shift = to_samples(start_tick) - own_start;

    // A decoder needs one frame before the start of a file, which the edit list hides.
    let track_end = track.last().map(|last| last.dts + last.duration());
    let start = match track_end {
        Some(end) => (end - exact_shift).max(own_start - AAC_FRAME) - AAC_FRAME / 2,
        None => own_start - 2 * AAC_FRAME + 1,
    };
    let wanted = start..to_samples(stretch.ticks.end);

    let Stretch { excerpt, chunks, .. } = stretch;
    let nearby =
        chunks.start.saturating_sub(1)..excerpt.chunks.len().min(chunks.end + AUDIO_LOOKAHEAD);
    let tracks = list_tracks(excerpt, nearby, AUDIO)
        .filter(|encoded| AacFormat::read(&encoded.description) == Some(format));

    let mut shift = None;
    for segment in tracks.flat_map(|encoded| &encoded.segments) {
        let mut samples =
            segment.samples().filter(|sample| wanted.contains(&sample.dts)).peekable();
        let Some(first) = samples.peek() else { continue };
        // AAC frames must adjoin, so later stretches are up to a frame out of sync.
        let adjoining = track_end.map(|end| end - first.dts);
        let adjoining = adjoining.filter(|shift| (shift - exact_shift).abs() <= AAC_FRAME);
        append(track, segment, samples, *shift.get_or_insert(adjoining.unwrap_or(exact_shift)));
    }
}
