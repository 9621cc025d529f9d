//! Makes the files of the result from the reports of all tasks. No sample is read here: a file is a
//! new header and a list of bytes of artifacts, which any number of tasks can copy at once.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::container::mp4::write::{self, Content, Track};
use crate::container::mp4::{Sample, codec_name, video_configuration};
use crate::encode::loudness::Blocks;
use crate::live::Losses;
use crate::model::recipe::Codec;
use crate::model::renditions::{Package, Renditions, VideoRendition};
use crate::model::source::{Label, Source};
use crate::package::hls::{self, Presentation, Variant};
use crate::package::report::{Rendition, Report, Segment};
use crate::package::stills::{Purpose, Stills};
use crate::package::text::{self, Cue};
use crate::{BadVideo, bad};

/// S3 allows at most 10,000 parts.
const MAX_PARTS: u64 = 10_000;

/// Bytes of an artifact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    pub artifact: String,
    /// Of all of it. Two versions of ffmpeg could run the same task, and write different artifacts.
    pub artifact_bytes: u64,
    pub bytes: Range<u64>,
}

impl Extent {
    fn all(artifact: &str, artifact_bytes: u64) -> Self {
        Self { artifact: artifact.to_owned(), artifact_bytes, bytes: 0..artifact_bytes }
    }
}

/// A file of the result: `header`, then `extents`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    pub name: String,
    pub header: Vec<u8>,
    pub extents: Vec<Extent>,
}

impl File {
    pub fn of_bytes((name, header): (String, Vec<u8>)) -> Self {
        Self { name, header, extents: Vec::new() }
    }

    pub fn bytes(&self) -> u64 {
        self.header.len() as u64
            + self.extents.iter().map(|one| one.bytes.end - one.bytes.start).sum::<u64>()
    }

    pub fn content_type(&self) -> &'static str {
        match self.name.rsplit('.').next() {
            Some("mp4" | "m4s") => "video/mp4",
            Some("m4a") => "audio/mp4",
            Some("jpg" | "jpeg") => "image/jpeg",
            Some("m3u8") => "application/vnd.apple.mpegurl",
            Some("vtt") => "text/vtt",
            _ => "application/octet-stream",
        }
    }

    /// The size of all parts but the last, which is at least `part_bytes`, and the extents of each.
    /// The header must be stored as the artifact `header_artifact`.
    pub fn parts(&self, header_artifact: &str, part_bytes: u64) -> (u64, Vec<Vec<Extent>>) {
        let part_bytes = part_bytes.max(self.bytes().div_ceil(MAX_PARTS));
        let header = Extent::all(header_artifact, self.header.len() as u64);
        let mut parts = vec![Vec::new(); self.bytes().div_ceil(part_bytes) as usize];
        let mut position = 0;
        for extent @ Extent { bytes, .. } in [&header].into_iter().chain(&self.extents) {
            let mut start = bytes.start;
            while start < bytes.end {
                let end = bytes.end.min(start + part_bytes - position % part_bytes);
                parts[(position / part_bytes) as usize]
                    .push(Extent { bytes: start..end, ..extent.clone() });
                position = position + end - start;
                start = end;
            }
        }
        (part_bytes, parts)
    }
}

/// A part of a large file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub file: String,
    /// Of the file's multipart upload.
    pub upload_id: String,
    /// From 0.
    pub index: u64,
    pub extents: Vec<Extent>,
}

/// Stills that ffmpeg must turn into JPEG sheets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sheets {
    /// Of the output.
    pub name: String,
    pub stills: Stills,
    /// One for each still.
    pub artifacts: Vec<Extent>,
}

/// Audio that must become captions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Speech {
    /// A fragmented MP4. It has the name of the output.
    pub audio_track: File,
    pub language: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assembly {
    pub files: Vec<File>,
    pub sheets: Vec<Sheets>,
    pub speech: Option<Speech>,
    /// Of the video; 0 if the result has no pictures.
    pub frames: u64,
    /// Sentences for the user about what the result lacks.
    pub warnings: Vec<String>,
}

/// A rendition with all its segments. Its track has no samples yet.
struct Joined<'a> {
    track: Track<'a>,
    segments: Vec<&'a Segment>,
}

impl Joined<'_> {
    /// One file with the unchanged segments.
    fn to_file(&self, name: &str) -> File {
        let extents =
            self.segments.iter().map(|one| Extent::all(&one.artifact, one.bytes())).collect();
        File { name: name.to_owned(), header: write::initialization(&self.track), extents }
    }
}

struct Assembler<'a> {
    source: &'a Source,
    renditions: &'a Renditions,
    reports: &'a [Report],
    /// On the timeline.
    end_s: f64,
    result: Assembly,
}

/// `reports`: of all tasks, in the order of time.
///
/// # Errors
/// They do not fit together, or have nothing for any output.
pub fn assemble(
    source: &Source,
    renditions: &Renditions,
    reports: &[Report],
) -> Result<Assembly, BadVideo> {
    let seams: Vec<_> = reports.iter().filter_map(|report| report.seams.as_ref()).collect();
    seams.windows(2).try_for_each(|pair| pair[0].check(pair[1]))?;
    let end_s = source.end_s();
    let mut assembler =
        Assembler { source, renditions, reports, end_s, result: Assembly::default() };
    for (name, package) in &renditions.packages {
        match package {
            Package::Mp4 { video, audios, has_subtitles, has_chapters } => {
                assembler.add_mp4(name, *video, audios, *has_subtitles, *has_chapters)?;
            }
            Package::Hls { videos, audios } => assembler.add_hls(name, videos, audios)?,
            Package::Sheets { stills } => assembler.add_sheets(name, *stills)?,
            Package::Captions { audio, language } => {
                let audio_track =
                    assembler.join(Rendition::Audio(*audio))?.map(|one| one.to_file(name));
                let language = language.clone();
                assembler.result.speech =
                    audio_track.map(|audio_track| Speech { audio_track, language });
            }
        }
    }
    let Assembly { files, sheets, speech, .. } = &assembler.result;
    if files.is_empty() && sheets.is_empty() && speech.is_none() {
        return bad("Nothing of the file can be decoded.");
    }
    let mut warnings = source.warnings.clone();
    if source.has_other_subtitles && renditions.has_subtitles() {
        warnings.push("Subtitles that are not plain text are left out.".to_owned());
    }
    if source.has_other_audio_tracks {
        warnings.push("An audio track that cannot be decoded is left out.".to_owned());
    }
    let mut losses = Losses::default();
    reports.iter().for_each(|report| losses.merge(&report.losses));
    warnings.extend(losses.explain());
    if source.audio_tracks.iter().any(|track| track.has_overlapping_packets) {
        warnings.push("An audio track has damaged timestamps, so most of it is left out.".into());
    }
    warnings.extend(check_loudness(renditions, reports));
    if renditions.lacks_captions {
        warnings.push("The video has no audio, so there are no captions.".to_owned());
    }
    Ok(Assembly { warnings, ..assembler.result })
}

/// Sentences for the user about the audio renditions that miss the loudness of the job.
fn check_loudness(renditions: &Renditions, reports: &[Report]) -> BTreeSet<String> {
    let check = |audio: usize| {
        let mut all = Blocks::default();
        for blocks in reports.iter().filter_map(|report| report.loudness.get(audio)) {
            all.add(blocks);
        }
        all.explain_miss(renditions.loudness_lufs?).map(str::to_owned)
    };
    (0..renditions.audios.len()).filter_map(check).collect()
}

impl<'a> Assembler<'a> {
    /// `None` if no task has a segment of it.
    fn join(&self, rendition: Rendition) -> Result<Option<Joined<'a>>, BadVideo> {
        let all = || {
            self.reports
                .iter()
                .flat_map(|report| &report.encoded)
                .filter(|one| one.rendition == rendition)
        };
        let Some(first) = all().next() else { return Ok(None) };
        // Other boxes of a video's description can depend on the first frame of a range.
        let format =
            |description: &'a [u8]| video_configuration(description).unwrap_or(description);
        if all().any(|one| format(&one.description) != format(&first.description)) {
            return bad("The format changes from one range to the next.");
        }
        let segments: Vec<&Segment> = all().flat_map(|one| &one.segments).collect();
        if all().count() > 1
            && segments.windows(2).any(|pair| pair[0].dts + pair[0].duration() != pair[1].dts)
        {
            return bad("There is a gap between two ranges.");
        }
        Ok(rendition
            .track(self.source, self.renditions, &first.description)
            .map(|track| Joined { track, segments }))
    }

    fn join_video(&mut self, video: usize) -> Result<Option<Joined<'a>>, BadVideo> {
        let joined = self.join(Rendition::Video(video))?;
        let frames = joined
            .iter()
            .flat_map(|joined| &joined.segments)
            .flat_map(|segment| segment.samples())
            .count();
        self.result.frames = self.result.frames.max(frames as u64);
        Ok(joined)
    }

    fn end_ms(&self) -> i64 {
        (self.end_s * 1000.0).round() as i64
    }

    /// The tracks that have cues.
    fn subtitles(&self) -> Vec<(&'a Label, Vec<Cue>)> {
        let tracks = self.source.subtitles.iter().enumerate().map(|(number, subtitles)| {
            let cues = self.reports.iter().filter_map(|report| report.cues.get(&number)).flatten();
            (&subtitles.label, text::merge(cues.cloned().collect(), self.end_ms()))
        });
        tracks.filter(|(_, cues)| !cues.is_empty()).collect()
    }

    fn add_mp4(
        &mut self,
        name: &str,
        video: Option<usize>,
        audios: &[usize],
        has_subtitles: bool,
        has_chapters: bool,
    ) -> Result<(), BadVideo> {
        let mut media = Vec::new();
        if let Some(video) = video {
            media.extend(self.join_video(video)?);
        }
        for audio in audios {
            media.extend(self.join(Rendition::Audio(*audio))?);
        }
        if media.is_empty() {
            return Ok(());
        }
        let subtitles = if has_subtitles { self.subtitles() } else { Vec::new() };
        let chapters = text::of_chapters(
            if has_chapters { &self.source.chapters } else { &[] },
            self.end_ms(),
        );
        // Text is small. It comes first in `mdat`, so it can be a part of the header.
        let mut data = Vec::new();
        let mut texts = Vec::new();
        for (label, cues) in subtitles {
            texts.push(text_track(Content::Subtitles, label.clone(), &cues, &mut data));
        }
        if !chapters.is_empty() {
            texts.push(text_track(Content::Chapters, Label::default(), &chapters, &mut data));
        }
        let extents = interleave(&mut media, data.len() as u64);
        let mut tracks: Vec<Track> =
            media.into_iter().map(|joined| joined.track).chain(texts).collect();
        if video.is_some_and(|video| self.renditions.videos[video].excerpt.is_some()) {
            let start = tracks[0].samples[0].pts();
            tracks[0].samples.iter_mut().for_each(|sample| sample.dts -= start);
        }
        let mut file = File { name: name.to_owned(), header: data, extents };
        file.header.splice(..0, write::movie_header(&tracks, &chapters, file.bytes()));
        self.result.files.push(file);
        Ok(())
    }

    fn add_hls(&mut self, name: &str, videos: &[usize], audios: &[usize]) -> Result<(), BadVideo> {
        let stem = name.trim_end_matches(".m3u8");
        let source = self.source;
        let duration_s = self.end_s;
        let mut all = Presentation {
            source,
            variants: Vec::new(),
            audios: Vec::new(),
            subtitles: Vec::new(),
            duration_s,
        };
        for &video in videos {
            let Some(joined) = self.join_video(video)? else { continue };
            let Some(codec) = codec_name(&joined.track.description) else {
                return bad("The encoder has not described its video.");
            };
            let VideoRendition { size, ref settings, .. } = self.renditions.videos[video];
            let infix = if settings.codec == Codec::Av1 { "-av1" } else { "" };
            all.variants.push(Variant {
                stream: self.add_stream(format!("{stem}{infix}-{}p", size.lines()), &joined),
                size,
                codec,
            });
        }
        for &audio in audios {
            let Some(joined) = self.join(Rendition::Audio(audio))? else { continue };
            let stream = self.add_stream(format!("{stem}-audio-{}", all.audios.len() + 1), &joined);
            all.audios.push((stream, self.renditions.audios[audio].audio_track));
        }
        for (number, (label, cues)) in (1..).zip(self.subtitles()) {
            let name = format!("{stem}-subtitles-{number}");
            self.add_webvtt(format!("{name}.vtt"), &hls::timestamp_map(), &cues);
            all.subtitles.push((name, label));
        }
        let chapters = text::of_chapters(&source.chapters, self.end_ms());
        if !chapters.is_empty() {
            self.add_webvtt(format!("{stem}-chapters.vtt"), "", &chapters);
        }
        self.result.files.extend(all.playlists(name).into_iter().map(File::of_bytes));
        Ok(())
    }

    fn add_stream(&mut self, name: String, joined: &Joined) -> hls::Stream {
        let Joined { track, segments } = joined;
        let file = joined.to_file(&format!("{name}.m4s"));
        let sizes = segments
            .iter()
            .map(|one| (one.duration() as f64 / f64::from(track.timescale), one.bytes()));
        let initialization_bytes = file.header.len() as u64;
        self.result.files.push(file);
        hls::Stream { name, initialization_bytes, segments: sizes.collect() }
    }

    fn add_webvtt(&mut self, name: String, header: &str, cues: &[Cue]) {
        self.result.files.push(File::of_bytes((name, text::webvtt(header, cues).into_bytes())));
    }

    /// A still that is missing is replaced by the one before it, or else by the first.
    fn add_sheets(&mut self, name: &str, index: usize) -> Result<(), BadVideo> {
        let stills = self.renditions.stills[index].clone();
        let made: Vec<_> = self
            .reports
            .iter()
            .flat_map(|report| &report.stills)
            .filter(|one| one.stills == index)
            .collect();
        let (Some(video_track), false) = (&self.source.video_track, made.is_empty()) else {
            return bad("No picture of the video can be decoded.");
        };
        let artifact = |number| {
            Extent::all(
                &made[made.partition_point(|one| one.number <= number).max(1) - 1].artifact,
                stills.bytes(),
            )
        };
        if stills.purpose == Purpose::Thumbnails {
            self.add_webvtt(name.to_owned(), "", &stills.cues(name, video_track.timing.end_s()));
        }
        if self.renditions.videos.is_empty() {
            self.result.frames = video_track.timing.frames;
        }
        let artifacts = (0..stills.count).map(artifact).collect();
        self.result.sheets.push(Sheets { name: name.to_owned(), stills, artifacts });
        Ok(())
    }
}

/// Appends the samples to `data`.
fn text_track<'a>(
    content: Content<'a>,
    label: Label,
    cues: &[Cue],
    data: &mut Vec<u8>,
) -> Track<'a> {
    let mut dts = 0;
    let sample = |(duration, bytes): (u32, Vec<u8>)| {
        let position = data.len() as u64;
        let size = bytes.len() as u32;
        let sample = Sample { position, size, dts, duration, offset: 0, is_key: true };
        data.extend(bytes);
        dts += i64::from(duration);
        sample
    };
    let mut samples: Vec<Sample> = text::samples(cues).into_iter().map(sample).collect();
    // The empty sample before the first title would be a chapter too.
    if matches!(content, Content::Chapters) && cues[0].start_ms > 0 {
        samples.remove(0);
    }
    Track {
        content,
        label,
        timescale: 1000,
        description: write::description(&text::sample_entry()),
        samples,
    }
}

/// Orders the samples of all tracks by their second, so that a player reads the file straight on.
/// It gives the tracks their samples, which begin at `position`, and returns where they come from.
fn interleave(media: &mut [Joined], mut position: u64) -> Vec<Extent> {
    let mut chunks = Vec::new();
    for (index, Joined { track, segments }) in media.iter().enumerate() {
        let second = |sample: &Sample| sample.dts / i64::from(track.timescale);
        for segment in segments {
            let samples: Vec<Sample> = segment.samples().collect();
            let all = Extent::all(&segment.artifact, segment.bytes());
            let runs = samples.chunk_by(|one, next| second(one) == second(next));
            chunks.extend(runs.map(|run| (second(&run[0]), index, all.clone(), run.to_vec())));
        }
    }
    // The sort is stable, so the chunks of a track stay in order.
    chunks.sort_by_key(|(second, index, ..)| (*second, *index));
    let mut placed = vec![Vec::new(); media.len()];
    let extent = |(_, index, all, run): (i64, usize, Extent, Vec<Sample>)| {
        let bytes = run[0].position..run[run.len() - 1].bytes().end;
        placed[index].extend(
            run.iter()
                .map(|one| Sample { position: position + one.position - bytes.start, ..*one }),
        );
        position += bytes.end - bytes.start;
        Extent { bytes, ..all }
    };
    let extents = chunks.into_iter().map(extent).collect();
    for (joined, samples) in media.iter_mut().zip(placed) {
        joined.track.samples = samples;
    }
    extents
}
