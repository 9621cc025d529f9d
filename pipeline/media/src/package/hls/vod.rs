//! The playlists of a finished HLS output.

use m3u8_rs::{
    AlternativeMedia, AlternativeMediaType, ByteRange, Map, MediaPlaylistType, MediaSegment,
    VariantStream,
};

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

/// Writes the WebVTT header line that relates the times of cues to those of the segments.
pub fn write_timestamp_map() -> String {
    format!("X-TIMESTAMP-MAP=MPEGTS:{},LOCAL:00:00:00.000\n", SEGMENT_OFFSET_S * 90_000)
}

fn name_playlist(stem: &str) -> String {
    format!("{stem}.m3u8")
}
