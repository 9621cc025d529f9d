//! The building blocks of master playlists and media playlists.

use m3u8_rs::{
    AlternativeMedia, AlternativeMediaType, MasterPlaylist, MediaPlaylist, MediaPlaylistType,
    MediaSegment, Playlist, Resolution, VariantStream,
};

use crate::model::recipe::Codec;
use crate::model::source::{Label, Size};

/// `EXT-X-MAP` in an ordinary media playlist needs at least version 6.
const VERSION: usize = 7;
const AAC_LC: &str = "mp4a.40.2";

/// Returns a value of `CODECS` for a playlist that is written before any segment exists. Players
/// take the real profile and level from the segments.
pub fn guess_codec_name(codec: Codec) -> &'static str {
    // These are the High profile of H.264 and the Main profile of AV1, both at level 4.
    match codec {
        Codec::H264 => "avc1.640028",
        Codec::Av1 => "av01.0.08M.08",
    }
}

/// Returns an `EXT-X-TARGETDURATION` that no rounded segment duration exceeds (section 4.3.3.1).
pub fn choose_target_duration(durations_s: impl IntoIterator<Item = f64>) -> u64 {
    let longest_s = durations_s.into_iter().fold(1.0, f64::max);
    // The playlist has fewer digits, which can round a duration up.
    (longest_s + 0.001).round() as u64
}

pub fn create_segment(uri: String, duration_s: f64) -> MediaSegment {
    MediaSegment { uri, duration: duration_s as f32, ..MediaSegment::default() }
}

/// Creates an `EXT-X-STREAM-INF` that refers to `audio_group`. The caller sets its bandwidth.
pub fn create_variant(
    uri: String,
    size: Size,
    video_codec: &str,
    audio_group: &[AlternativeMedia],
) -> VariantStream {
    let codecs = if audio_group.is_empty() {
        video_codec.to_owned()
    } else {
        format!("{video_codec},{AAC_LC}")
    };
    VariantStream {
        uri,
        codecs: Some(codecs),
        resolution: Some(Resolution { width: size.width.into(), height: size.height.into() }),
        audio: audio_group.first().map(|member| member.group_id.clone()),
        ..VariantStream::default()
    }
}

/// Creates the `EXT-X-MEDIA` tags of a rendition group from the URI and the label of each member.
pub fn create_group<'a>(
    media_type: &AlternativeMediaType,
    members: impl IntoIterator<Item = (String, &'a Label)>,
) -> Vec<AlternativeMedia> {
    let is_audio = *media_type == AlternativeMediaType::Audio;
    // Players show this name to viewers, so it is an everyday word.
    let fallback_name = if is_audio { "Sound" } else { "Subtitles" };

    let mut group: Vec<AlternativeMedia> = Vec::new();
    for (uri, label) in members {
        // RFC 5646 demands the shortest code.
        let language = label
            .known_language()
            .map(|language| language.to_639_1().unwrap_or(language.to_639_3()).to_owned());
        // The default is the first audio track, or the first subtitles that the source marks so.
        let has_default = group.iter().any(|member| member.default);
        let is_default = !has_default && (is_audio || label.is_default);
        let is_ambiguous = group
            .iter()
            .any(|member| member.language == language && member.forced == label.is_forced);

        group.push(AlternativeMedia {
            media_type: media_type.clone(),
            group_id: media_type.to_string().to_lowercase(),
            uri: Some(uri),
            name: choose_unique_name(label, fallback_name, &group),
            default: is_default,
            autoselect: is_default || !is_ambiguous,
            forced: label.is_forced,
            language,
            ..AlternativeMedia::default()
        });
    }
    group
}

/// Names the next member of a group, whose names must all differ (section 4.3.4.1.1).
fn choose_unique_name(label: &Label, fallback: &str, group: &[AlternativeMedia]) -> String {
    let language_name = label.known_language().map(|language| language.to_name());
    let mut name = label.title.as_deref().or(language_name).unwrap_or(fallback).replace('"', "'");
    while group.iter().any(|member| member.name == name) {
        name += &format!(" {}", group.len() + 1);
    }
    name
}

pub fn write_media(
    playlist_type: MediaPlaylistType,
    target_duration: u64,
    segments: Vec<MediaSegment>,
) -> Vec<u8> {
    serialize(&Playlist::MediaPlaylist(MediaPlaylist {
        version: Some(VERSION),
        target_duration,
        segments,
        playlist_type: Some(playlist_type),
        end_list: true,
        ..MediaPlaylist::default()
    }))
}

pub fn write_master(variants: Vec<VariantStream>, alternatives: Vec<AlternativeMedia>) -> Vec<u8> {
    serialize(&Playlist::MasterPlaylist(MasterPlaylist {
        version: Some(VERSION),
        variants,
        alternatives,
        independent_segments: true,
        ..MasterPlaylist::default()
    }))
}

fn serialize(playlist: &Playlist) -> Vec<u8> {
    let mut bytes = Vec::new();
    playlist.write_to(&mut bytes).expect("writing to a vector cannot fail");
    bytes
}
