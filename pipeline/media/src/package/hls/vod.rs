//! The playlists of a finished HLS output.

use m3u8_rs::{
    AlternativeMedia, AlternativeMediaType, ByteRange, Map, MasterPlaylist, MediaPlaylistType,
    MediaSegment, Playlist, VariantStream,
};

use crate::model::language::normalize_language_tag;
use crate::model::source::Label;
use crate::model::time::{SEGMENT_OFFSET_S, to_f64};
use crate::package::file::File;
use crate::package::hls::playlist;
use crate::package::presentation::{Audio, MediaFile, Presentation, Subtitles, Variant};

/// With these, Apple's players mark subtitles as generated. The web app looks for them in
/// `web/client/player/media.ts`.
const GENERATED: &str = "public.accessibility.transcribes-spoken-dialog,public.machine-generated";

/// Writes the playlist of each video and audio rendition.
pub fn write_media_playlists(presentation: &Presentation) -> Vec<File> {
    let target_duration = choose_target_duration(presentation);
    presentation.media_files().map(|media| write_media_playlist(media, target_duration)).collect()
}

/// All playlists except those of subtitles must share a target duration (section 6.2.4).
pub fn choose_target_duration(presentation: &Presentation) -> u64 {
    playlist::choose_target_duration(presentation.segment_durations_s())
}

fn write_media_playlist(media: &MediaFile, target_duration: u64) -> File {
    let mut entries = Vec::new();
    for (segment, bytes) in media.segments.iter().zip(media.byte_ranges()) {
        entries.push(MediaSegment {
            byte_range: Some(ByteRange { length: segment.bytes, offset: Some(bytes.start) }),
            ..playlist::create_segment(media.file_name(), media.to_seconds(segment.duration_ticks))
        });
    }
    if let Some(first) = entries.first_mut() {
        let byte_range = Some(ByteRange { length: media.init_bytes, offset: Some(0) });
        first.map = Some(Map { uri: media.file_name(), byte_range, ..Map::default() });
    }

    let content = playlist::write_media(MediaPlaylistType::Vod, target_duration, entries);
    File::from_bytes(name_playlist(&media.stem), content)
}

/// Writes a playlist whose only segment is the entire WebVTT file.
pub fn write_subtitle_playlist(subtitles: &Subtitles, duration_s: f64) -> File {
    let segment = playlist::create_segment(subtitles.file_name(), duration_s);
    let target_duration = playlist::choose_target_duration([duration_s]);
    let content = playlist::write_media(MediaPlaylistType::Vod, target_duration, vec![segment]);
    File::from_bytes(name_playlist(&subtitles.stem), content)
}

pub fn write_master(presentation: &Presentation) -> File {
    let target_duration = choose_target_duration(presentation);
    let audio_group = create_audio_group(&presentation.audios);
    let subtitle_group = create_subtitle_group(&presentation.subtitles);

    // A variant's bandwidth includes the largest audio rendition that can play with it.
    let mut audio_peak = 0;
    let mut audio_average = 0;
    for Audio { media, .. } in &presentation.audios {
        audio_peak = audio_peak.max(media.peak_bitrate(target_duration));
        audio_average = audio_average.max(media.average_bitrate());
    }

    let mut variants = Vec::new();
    for Variant { media, size, codec_name, frame_rate, .. } in &presentation.variants {
        let frame_rate = frame_rate.or(presentation.frame_rate);
        variants.push(VariantStream {
            bandwidth: media.peak_bitrate(target_duration) + audio_peak,
            average_bandwidth: Some(media.average_bitrate() + audio_average),
            frame_rate: frame_rate.map(|rate| (to_f64(rate) * 1e3).round() / 1e3),
            subtitles: subtitle_group.first().map(|member| member.group_id.clone()),
            ..playlist::create_variant(name_playlist(&media.stem), *size, codec_name, &audio_group)
        });
    }

    let alternatives = [audio_group, subtitle_group].concat();
    let content = playlist::write_master(variants, alternatives, presentation.has_closed_captions);
    File::from_bytes(name_playlist(&presentation.stem), content)
}

fn create_audio_group(audios: &[Audio]) -> Vec<AlternativeMedia> {
    let members = audios.iter().map(|audio| (name_playlist(&audio.media.stem), &audio.label));
    let mut group = playlist::create_group(&AlternativeMediaType::Audio, members);
    for (member, audio) in group.iter_mut().zip(audios) {
        member.channels = Some(audio.channels.to_string());
    }
    group
}

fn create_subtitle_group(tracks: &[Subtitles]) -> Vec<AlternativeMedia> {
    let members = tracks.iter().map(|track| (name_playlist(&track.stem), &track.label));
    let mut group = playlist::create_group(&AlternativeMediaType::Subtitles, members);
    for (member, track) in group.iter_mut().zip(tracks) {
        member.characteristics = track.is_generated.then(|| GENERATED.to_owned());
    }
    group
}

/// A master playlist that was written earlier, and is to get further subtitles.
pub struct FinishedMaster {
    /// It lacks the subtitles.
    playlist: MasterPlaylist,
    subtitles: Vec<Subtitles>,
    /// Where the subtitles belong among the playlist's other `EXT-X-MEDIA`.
    position: usize,
}

impl FinishedMaster {
    pub fn parse(content: &[u8]) -> Option<Self> {
        let mut playlist = m3u8_rs::parse_master_playlist_res(content).ok()?;
        let is_subtitles =
            |member: &mut AlternativeMedia| member.media_type == AlternativeMediaType::Subtitles;
        let members = playlist.alternatives.extract_if(.., is_subtitles);
        let subtitles = members.map(describe_subtitles).collect::<Option<_>>()?;

        let is_audio =
            |member: &&AlternativeMedia| member.media_type == AlternativeMediaType::Audio;
        let position = playlist.alternatives.iter().filter(is_audio).count();
        (!playlist.variants.is_empty()).then_some(Self { playlist, subtitles, position })
    }

    /// Returns the index of the last subtitles that these replace, or else the next free one.
    pub fn find_place(&self, label: &Label) -> usize {
        let replaced = self.subtitles.iter().rposition(|old| old.label.is_replaced_by(label));
        replaced.unwrap_or(self.subtitles.len())
    }

    pub(in crate::package) fn put_subtitles(&mut self, index: usize, subtitles: Subtitles) {
        match self.subtitles.get_mut(index) {
            Some(replaced) => *replaced = subtitles,
            None => self.subtitles.push(subtitles),
        }
    }

    pub fn write(mut self, stem: &str) -> File {
        let group = create_subtitle_group(&self.subtitles);
        for variant in &mut self.playlist.variants {
            variant.subtitles = group.first().map(|member| member.group_id.clone());
        }
        self.playlist.alternatives.splice(self.position..self.position, group);

        let content = playlist::serialize(&Playlist::MasterPlaylist(self.playlist));
        File::from_bytes(name_playlist(stem), content)
    }
}

/// Undoes what [`create_subtitle_group`] has done for a member.
fn describe_subtitles(member: AlternativeMedia) -> Option<Subtitles> {
    let tag = member.language.unwrap_or_default();
    let label = Label {
        language: normalize_language_tag(&tag),
        subtag: tag.split_once('-').map(|(_, subtag)| subtag.to_owned()),
        title: Some(member.name),
        is_default: member.default,
        is_forced: member.forced,
        purpose: None,
    };
    let stem = member.uri?.strip_suffix(".m3u8")?.to_owned();
    let is_generated = member.characteristics.is_some_and(|list| list == GENERATED);
    Some(Subtitles { stem, label, is_generated })
}

/// Writes the WebVTT header line that relates the times of cues to those of the segments.
pub fn write_timestamp_map() -> String {
    format!("X-TIMESTAMP-MAP=MPEGTS:{},LOCAL:00:00:00.000\n", SEGMENT_OFFSET_S * 90_000)
}

fn name_playlist(stem: &str) -> String {
    format!("{stem}.m3u8")
}
