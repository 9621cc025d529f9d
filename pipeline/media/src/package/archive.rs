//! Lays out MP4 files from the archived segments of broadcasts, which need not follow each other.

use std::ops::Range;

use crate::container::mp4::{Sample, is_same_video_format, write};
use crate::model::aac::AAC_FRAME;
use crate::model::live_chunk::{AUDIO_RATE, CLOCK, LiveChunk};
use crate::model::renditions::Renditions;
use crate::model::source::Source;
use crate::model::task::RenditionId;
use crate::package::file::File;
use crate::package::progressive::ProgressiveMp4;
use crate::package::report::{EncodedRendition, Report, Segment};
use crate::package::tracks::{SegmentedTrack, create_track};

const VIDEO: RenditionId = RenditionId::Video(0);
const AUDIO: RenditionId = RenditionId::Audio(0);

/// Some segments of one broadcast.
pub struct Excerpt<'a> {
    pub source: &'a Source,
    pub renditions: &'a Renditions,
    /// The chunks to show, each with the report of its encoding.
    pub chunks: Vec<(&'a LiveChunk, &'a Report)>,
    /// The audio of a chunk ends early, so these also include the report after the last chunk.
    pub audio_reports: Vec<&'a Report>,
}

/// The MP4 files of some excerpts. Each change of format begins another.
#[derive(Default)]
pub struct Recordings {
    pub files: Vec<File>,
    pub frames: u64,
    pub duration_s: f64,
}

/// Consecutive chunks of one excerpt that have the same format.
struct Stretch<'a> {
    excerpt: &'a Excerpt<'a>,
    ticks: Range<i64>,
    description: &'a [u8],
    video: Vec<&'a Segment>,
}

/// Encodes the initialization segment of an archived rendition.
pub fn encode_init_segment(
    source: &Source,
    renditions: &Renditions,
    encoded: &EncodedRendition,
) -> Vec<u8> {
    let track = create_track(source, renditions, encoded.rendition, &encoded.description);
    track.map(|track| write::encode_init_segment(&track)).unwrap_or_default()
}

/// Returns whether a report has one segment of the chunk's duration for each rendition.
pub fn fills_chunk(report: &Report, renditions: &Renditions, chunk: &LiveChunk) -> bool {
    let find_segment = |rendition| match &find_rendition(report, rendition)?.segments[..] {
        [segment] => Some(segment),
        _ => None,
    };
    let has_audio = find_segment(AUDIO)
        .is_some_and(|audio| audio.dts + audio.duration() == chunk.audio_frames.end * AAC_FRAME);
    let has_video = |index| {
        let video = find_segment(RenditionId::Video(index));
        video.is_some_and(|video| video.duration() == chunk.ticks.end - chunk.ticks.start)
    };

    // Copied video has no segment where it has no frames.
    let needs_video = !chunk.is_end_marker() && !renditions.copies_video();
    has_audio && (!needs_video || (0..renditions.videos.len()).all(has_video))
}

/// Returns whether the segments of both reports can share their initialization segments.
pub fn have_same_format(one: &Report, other: &Report) -> bool {
    one.encoded.iter().all(|encoded| {
        let counterpart = find_rendition(other, encoded.rendition);
        let is_same = |other: &[u8]| is_same_video_format(&encoded.description, other);
        encoded.rendition == AUDIO || counterpart.is_none_or(|other| is_same(&other.description))
    })
}

/// Joins the largest rendition and the audio, into `STEM.mp4`, `STEM-2.mp4` and so on.
pub fn lay_out(stem: &str, excerpts: &[Excerpt<'_>]) -> Recordings {
    let stretches: Vec<Stretch> = excerpts.iter().flat_map(list_stretches).collect();
    let mut recordings = Recordings::default();
    for group in stretches.chunk_by(can_share_file) {
        let name = match recordings.files.len() {
            0 => format!("{stem}.mp4"),
            earlier => format!("{stem}-{}.mp4", earlier + 1),
        };
        recordings.add_file(&name, group);
    }
    recordings
}

fn can_share_file(one: &Stretch<'_>, next: &Stretch<'_>) -> bool {
    let count_channels = |stretch: &Stretch<'_>| {
        stretch.excerpt.source.audio_tracks.first().map(|track| track.channels)
    };
    is_same_video_format(one.description, next.description)
        && count_channels(one) == count_channels(next)
}

fn find_rendition(report: &Report, rendition: RenditionId) -> Option<&EncodedRendition> {
    report.encoded.iter().find(|encoded| encoded.rendition == rendition)
}

fn list_stretches<'a>(excerpt: &'a Excerpt<'a>) -> Vec<Stretch<'a>> {
    let mut stretches: Vec<Stretch> = Vec::new();
    for (chunk, report) in &excerpt.chunks {
        // A chunk of copied video has no segment if its input is lost, so the frame before stays.
        let video = find_rendition(report, VIDEO);
        let continued = stretches.last_mut().filter(|last| {
            last.ticks.end == chunk.ticks.start
                && video.is_none_or(|own| is_same_video_format(last.description, &own.description))
        });

        if let Some(last) = continued {
            last.ticks.end = chunk.ticks.end;
            last.video.extend(video.iter().flat_map(|video| &video.segments));
        } else if let Some(EncodedRendition { description, segments, .. }) = video {
            let video = segments.iter().collect();
            stretches.push(Stretch { excerpt, ticks: chunk.ticks.clone(), description, video });
        }
    }
    stretches
}

impl Recordings {
    fn add_file(&mut self, name: &str, stretches: &[Stretch<'_>]) {
        let mut video = Vec::new();
        let mut audio = Vec::new();
        let mut end_tick = 0;
        for stretch in stretches {
            let shift = end_tick - stretch.ticks.start;
            for segment in &stretch.video {
                append(&mut video, segment, segment.samples(), shift);
            }
            append_audio(&mut audio, stretch, end_tick);
            end_tick = stretch.ticks.end + shift;
        }

        let Stretch { excerpt, description, .. } = &stretches[0];
        let first_audio =
            excerpt.audio_reports.iter().find_map(|report| find_rendition(report, AUDIO));
        let mut tracks = vec![(VIDEO, *description, &video)];
        tracks.extend(first_audio.map(|encoded| (AUDIO, &*encoded.description, &audio)));

        let mut media = Vec::new();
        for (rendition, description, segments) in tracks {
            let track = create_track(excerpt.source, excerpt.renditions, rendition, description);
            if let Some(track) = track.filter(|_| !segments.is_empty()) {
                media.push(SegmentedTrack { track, segments: segments.iter().collect() });
            }
        }

        self.frames += media.first().map_or(0, SegmentedTrack::count_samples);
        self.duration_s += CLOCK.seconds(end_tick);
        let mp4 = ProgressiveMp4 {
            media,
            subtitles: Vec::new(),
            chapters: Vec::new(),
            is_excerpt: false,
        };
        self.files.push(mp4.into_file(name));
    }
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
    let to_samples = |tick| (CLOCK.seconds(tick) * AUDIO_RATE as f64).round() as i64;
    let own_start = to_samples(stretch.ticks.start);
    let exact_shift = to_samples(start_tick) - own_start;

    let (first_dts, shift) = match track.last() {
        // A decoder needs one frame before the start, which the edit list hides.
        None => ((own_start / AAC_FRAME - 1) * AAC_FRAME, exact_shift),
        // AAC frames must adjoin, so later stretches are up to half a frame out of sync.
        Some(last) => {
            let end = last.dts + last.duration();
            let first_dts = (end - exact_shift + AAC_FRAME / 2).div_euclid(AAC_FRAME) * AAC_FRAME;
            (first_dts, end - first_dts)
        }
    };

    let wanted = first_dts..to_samples(stretch.ticks.end);
    let reports = stretch.excerpt.audio_reports.iter();
    let renditions = reports.filter_map(|report| find_rendition(report, AUDIO));
    for segment in renditions.flat_map(|encoded| &encoded.segments) {
        let samples = segment.samples().filter(|sample| wanted.contains(&sample.dts));
        append(track, segment, samples, shift);
    }
}
