//! Lays out the output files from the reports of all tasks.
//!
//! No media is read here. A file is a new header and a list of byte ranges of artifacts, so any
//! number of tasks can copy its parts in parallel.

use serde::{Deserialize, Serialize};

use crate::container::mp4::codec_name;
use crate::error::{BadVideo, bad};
use crate::model::cue::Cue;
use crate::model::recipe::Codec;
use crate::model::renditions::{Package, Renditions};
use crate::model::source::Source;
use crate::model::stills::{Purpose, Stills};
use crate::model::task::{Extent, RenditionId};
use crate::model::tracks::SourceTrack;
use crate::model::video_rendition::VideoRendition;
use crate::model::warning::{Warning, WarningCode};
use crate::package::dash;
use crate::package::embedded_subtitles::decode_track;
use crate::package::file::File;
use crate::package::hls::vod;
use crate::package::padding::Padding;
use crate::package::presentation::{Audio, MediaFile, Presentation, SegmentSize, Variant};
use crate::package::progressive::ProgressiveMp4;
use crate::package::report::{Report, Still};
use crate::package::subtitle_files::{FileTracks, Shown};
use crate::package::telemetry::is_position_log;
use crate::package::text::{self, SubtitleTrack};
use crate::package::tracks::SegmentedTrack;
use crate::package::warnings::{check_cue_limits, list_tracks, list_warnings};

/// The outputs of a job: the files that only need copying, and the inputs of the remaining ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assembly {
    pub files: Vec<File>,
    pub sheets: Vec<Sheets>,
    pub speech: Option<Speech>,
    /// The HLS outputs, whose manifests are written again when there are captions.
    pub presentations: Vec<Presentation>,
    /// The number of video frames, which is 0 if the outputs only have audio.
    pub frames: u64,
    pub warnings: Vec<Warning>,
    /// What has become of each track of the source.
    pub tracks: Vec<SourceTrack>,
}

impl Assembly {
    fn note_repeats(&mut self, source: &Source, renditions: &Renditions) {
        let Some(video_track) = &source.video_track else { return };
        let total = video_track.timing.frames;
        let has_full_rate =
            |video: &VideoRendition| video.frame_step == 1 && video.excerpt.is_none();
        // A few frames can also be missing because the count of a large Matroska file is estimated.
        let percent = 100 * total.saturating_sub(self.frames) / total.max(1);

        let index = video_track.stream.index;
        if renditions.drops_repeats
            && percent > 0
            && renditions.videos.iter().any(has_full_rate)
            && let Some(track) = self.tracks.iter_mut().find(|track| track.index == index)
        {
            let sentence = format!("{percent} % of the frames are left out, because they repeat.");
            track.decisions.push(sentence);
        }
    }

    fn note_position_log(&mut self, stream_index: usize) {
        if let Some(track) = self.tracks.iter_mut().find(|track| track.index == stream_index) {
            track.leave_out("it tells where the video was recorded");
        }

        let message = "Subtitles that tell where the video was recorded are left out.";
        let warning = Warning::new(WarningCode::SubtitlesLeftOut, message);
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}

/// Stills that ffmpeg must tile into JPEG sheets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sheets {
    /// The name of the output in the recipe.
    pub name: String,
    pub stills: Stills,
    /// The raw image of each still.
    pub artifacts: Vec<Extent>,
}

/// Audio that speech-to-text must turn into captions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Speech {
    /// A fragmented MP4, which carries the name of the captions output.
    pub audio: File,
    /// The language is detected if the recipe names none.
    pub language: Option<String>,
}

/// Lays out all outputs of a job. `reports` must be in the order of the timeline.
///
/// # Errors
/// The chunks do not fit together, or there is nothing for any output.
pub fn assemble(
    source: &Source,
    renditions: &Renditions,
    reports: &[Report],
    paddings: &[Padding],
    subtitle_files: &FileTracks,
) -> Result<Assembly, BadVideo> {
    let boundaries: Vec<_> = reports.iter().flat_map(|report| &report.boundaries).collect();
    for pair in boundaries.windows(2) {
        pair[0].check(pair[1])?;
    }

    let mut assembly = Assembly {
        warnings: list_warnings(source, renditions, reports),
        tracks: list_tracks(source, renditions),
        ..Assembly::default()
    };
    let mut subtitles = merge_subtitles(source, reports, &mut assembly);
    for track in &subtitles {
        assembly.warnings.extend(check_cue_limits(&track.cues, renditions.embeds_subtitles()));
    }
    let file_tracks = place_files(source, renditions, subtitle_files, &mut assembly);
    for track in &file_tracks.tracks {
        subtitles.push(SubtitleTrack { label: track.name.to_label(), cues: track.cues.clone() });
    }

    let mut assembler =
        Assembler { source, renditions, reports, paddings, subtitles, file_tracks, assembly };
    for (name, package) in &renditions.packages {
        assembler.add_output(name, package)?;
    }

    let mut assembly = assembler.assembly;
    assembly.note_repeats(source, renditions);
    if assembly.files.is_empty() && assembly.sheets.is_empty() && assembly.speech.is_none() {
        return bad("Nothing of the file can be decoded.");
    }
    Ok(assembly)
}

/// Merges the cues of all tasks. It leaves out the tracks that have none, and those that log a
/// position, which it notes in `assembly`.
fn merge_subtitles(
    source: &Source,
    reports: &[Report],
    assembly: &mut Assembly,
) -> Vec<SubtitleTrack> {
    let mut tracks = Vec::new();
    for (index, track) in source.subtitles.iter().enumerate() {
        let cues = reports.iter().filter_map(|report| report.cues.get(&index)).flatten();
        let undecoded: Vec<_> =
            reports.iter().filter_map(|report| report.undecoded_subtitles.get(&index)).collect();
        let cues = cues.cloned().chain(decode_track(&undecoded, track.is_ass)).collect();
        let cues = text::merge_cues(cues, text::to_ms(source.end_s()));
        if is_position_log(&cues) {
            assembly.note_position_log(track.stream.index);
        } else if !cues.is_empty() {
            tracks.push(SubtitleTrack { label: track.label.clone(), cues });
        }
    }
    tracks
}

/// Puts the subtitle files on the timeline, and notes in `assembly` what has become of them.
fn place_files(
    source: &Source,
    renditions: &Renditions,
    files: &FileTracks,
    assembly: &mut Assembly,
) -> FileTracks {
    let shown = Shown {
        skipped_s: source.skipped_s(),
        duration_s: source.end_s(),
        is_trimmed: source.trim.is_some(),
        has_mp4: renditions.embeds_subtitles(),
    };
    let mut placed = files.place(renditions.has_subtitles().then_some(shown));
    placed.list_in(&mut assembly.tracks);
    assembly.warnings.append(&mut placed.warnings);
    placed
}

struct Assembler<'a> {
    source: &'a Source,
    renditions: &'a Renditions,
    reports: &'a [Report],
    paddings: &'a [Padding],
    subtitles: Vec<SubtitleTrack>,
    /// These are the last of `subtitles`.
    file_tracks: FileTracks,
    assembly: Assembly,
}

impl<'a> Assembler<'a> {
    fn add_output(&mut self, name: &str, package: &Package) -> Result<(), BadVideo> {
        match package {
            Package::Mp4 { video, audios, has_subtitles, has_chapters } => {
                self.add_mp4(name, *video, audios, *has_subtitles, *has_chapters)
            }
            Package::Hls { videos, audios } => self.add_hls(name, videos, audios),
            Package::Sheets { stills } => self.add_sheets(name, *stills),
            Package::Rows { function } => {
                self.add_rows(name, *function);
                Ok(())
            }
            Package::Captions { audio, language } => {
                self.assembly.speech = self.join(RenditionId::Audio(*audio))?.map(|track| Speech {
                    audio: track.to_fragmented_mp4(name),
                    language: language.clone(),
                });
                Ok(())
            }
        }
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
        if let Some(index) = video {
            media.extend(self.join_video(index)?);
        }
        for &index in audios {
            media.extend(self.join(RenditionId::Audio(index))?);
        }
        if media.is_empty() {
            return Ok(());
        }

        let mp4 = ProgressiveMp4 {
            media,
            subtitles: if has_subtitles { self.subtitles.clone() } else { Vec::new() },
            chapters: if has_chapters { self.list_chapters() } else { Vec::new() },
            is_excerpt: video.is_some_and(|index| self.renditions.videos[index].excerpt.is_some()),
        };
        self.assembly.files.push(mp4.into_file(name));

        if has_subtitles {
            let mut copies = self.file_tracks.write_copies(name);
            copies
                .retain(|copy| self.renditions.packages.iter().all(|(name, _)| *name != copy.name));
            self.assembly.files.extend(copies);
        }
        Ok(())
    }

    fn add_hls(&mut self, name: &str, videos: &[usize], audios: &[usize]) -> Result<(), BadVideo> {
        let stem = name.trim_end_matches(".m3u8");
        let keeps_closed_captions = videos
            .iter()
            .any(|&index| self.renditions.keeps_closed_captions(&self.renditions.videos[index]));
        let mut presentation = Presentation {
            stem: stem.to_owned(),
            frame_rate: self.source.video_track.as_ref().map(|track| track.timing.rate),
            has_closed_captions: keeps_closed_captions && self.has_closed_captions(),
            variants: Vec::new(),
            audios: Vec::new(),
            subtitles: Vec::new(),
        };
        for &index in videos {
            presentation.variants.extend(self.add_hls_variant(name, stem, index)?);
        }
        for &index in audios {
            let audio_stem = format!("{stem}-audio-{}", presentation.audios.len() + 1);
            presentation.audios.extend(self.add_hls_audio(name, audio_stem, index)?);
        }
        for SubtitleTrack { label, cues } in self.subtitles.clone() {
            let file_name = presentation.add_subtitles(label, false);
            self.add_webvtt(file_name, &vod::write_timestamp_map(), &cues);
        }

        let chapters = self.list_chapters();
        if !chapters.is_empty() {
            self.add_webvtt(format!("{stem}-chapters.vtt"), "", &chapters);
        }

        let files = &mut self.assembly.files;
        files.extend(vod::write_media_playlists(&presentation));
        for subtitles in &presentation.subtitles {
            files.push(vod::write_subtitle_playlist(subtitles, presentation.end_s()));
        }
        files.extend([dash::write_manifest(&presentation), vod::write_master(&presentation)]);
        self.assembly.presentations.push(presentation);
        Ok(())
    }

    fn add_hls_variant(
        &mut self,
        output_name: &str,
        stem: &str,
        index: usize,
    ) -> Result<Option<Variant>, BadVideo> {
        let Some(mut video) = self.join_video(index)? else { return Ok(None) };
        let Some(codec_name) = codec_name(&video.track.description) else {
            return bad("The encoder has not described its video.");
        };
        self.pad(&mut video, output_name, RenditionId::Video(index));

        let rendition = &self.renditions.videos[index];
        let has_every_frame = rendition.frame_step == 1
            || (self.has_closed_captions() && self.renditions.keeps_closed_captions(rendition));
        let track = self.source.video_track.as_ref().filter(|_| !has_every_frame);
        let frame_rate = track.map(|track| rendition.rate(&track.timing));

        let VideoRendition { size, settings, .. } = rendition;
        let infix = if settings.codec == Codec::Av1 { "-av1" } else { "" };
        let media = self.add_hls_media(format!("{stem}{infix}-{}p", size.lines()), &video);
        Ok(Some(Variant { media, size: *size, codec: settings.codec, codec_name, frame_rate }))
    }

    fn add_hls_audio(
        &mut self,
        output_name: &str,
        stem: String,
        index: usize,
    ) -> Result<Option<Audio>, BadVideo> {
        let Some(mut audio) = self.join(RenditionId::Audio(index))? else { return Ok(None) };
        self.pad(&mut audio, output_name, RenditionId::Audio(index));

        let media = self.add_hls_media(stem, &audio);
        let track = &self.source.audio_tracks[self.renditions.audios[index].track_index];
        Ok(Some(Audio { media, label: track.label.clone(), channels: track.channels.min(2) }))
    }

    /// Adds the segments that fill the gaps of a rendition in this output.
    fn pad(&self, track: &mut SegmentedTrack<'a>, output_name: &str, rendition: RenditionId) {
        for padding in self.paddings {
            if padding.output_name == output_name && padding.rendition == rendition {
                track.segments.extend(&padding.segments);
            }
        }
        track.segments.sort_by_key(|segment| segment.dts);
    }

    /// Adds the file that has all segments of a rendition, and describes it for the manifests.
    fn add_hls_media(&mut self, stem: String, rendition: &SegmentedTrack) -> MediaFile {
        let segments = rendition.segments.iter().map(|segment| SegmentSize {
            duration_ticks: segment.duration(),
            bytes: segment.bytes(),
        });
        let file = rendition.to_fragmented_mp4(&format!("{stem}.m4s"));
        let media = MediaFile {
            stem,
            timescale: rendition.track.timescale,
            start_ticks: rendition.span().start,
            init_bytes: file.header.len() as u64,
            segments: segments.collect(),
        };
        self.assembly.files.push(file);
        media
    }

    fn add_sheets(&mut self, name: &str, series: usize) -> Result<(), BadVideo> {
        let stills = self.renditions.stills[series].clone();
        let available: Vec<&Still> = self
            .reports
            .iter()
            .flat_map(|report| &report.stills)
            .filter(|still| still.series == series)
            .collect();
        let timing = match &self.source.video_track {
            Some(track) if !available.is_empty() => &track.timing,
            _ => return bad("No picture of the video can be decoded."),
        };

        if stills.purpose == Purpose::Thumbnails {
            let end_s = timing.start_s + self.source.video_duration_s();
            self.add_webvtt(name.to_owned(), "", &stills.build_cues(name, end_s));
        }
        if self.renditions.videos.is_empty() {
            self.assembly.frames = timing.frames;
        }

        // A missing still is replaced by the one before it, or else by the first that exists.
        let find_image = |number| {
            let index = available.partition_point(|still| still.number <= number).saturating_sub(1);
            Extent::from_artifact(&available[index].artifact, stills.bytes())
        };
        let artifacts = (0..stills.count).map(find_image).collect();
        self.assembly.sheets.push(Sheets { name: name.to_owned(), stills, artifacts });
        Ok(())
    }

    fn add_rows(&mut self, name: &str, function: usize) {
        let rows = self.reports.iter().filter_map(|report| report.rows.get(&function));
        let extents = rows.cloned().collect();
        self.assembly.files.push(File { name: name.to_owned(), header: Vec::new(), extents });

        if let Some(track) = &self.source.video_track
            && self.renditions.videos.is_empty()
        {
            self.assembly.frames = track.timing.frames;
        }
    }

    fn add_webvtt(&mut self, name: String, header: &str, cues: &[Cue]) {
        let content = text::write_webvtt(header, cues).into_bytes();
        self.assembly.files.push(File::from_bytes(name, content));
    }

    fn join(&self, rendition: RenditionId) -> Result<Option<SegmentedTrack<'a>>, BadVideo> {
        SegmentedTrack::join(self.source, self.renditions, self.reports, rendition)
    }

    /// Joins a video rendition, and records its number of frames.
    fn join_video(&mut self, index: usize) -> Result<Option<SegmentedTrack<'a>>, BadVideo> {
        let video = self.join(RenditionId::Video(index))?;
        if let Some(video) = &video {
            self.assembly.frames = self.assembly.frames.max(video.count_samples());
        }
        Ok(video)
    }

    fn has_closed_captions(&self) -> bool {
        self.reports.iter().any(|report| report.has_closed_captions)
    }

    fn list_chapters(&self) -> Vec<Cue> {
        text::convert_chapters(&self.source.chapters, text::to_ms(self.source.end_s()))
    }
}
