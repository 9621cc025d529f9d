//! The building blocks of master playlists and media playlists.

use m3u8_rs::{
    AlternativeMedia, AlternativeMediaType, ClosedCaptionGroupId, InstreamId, MasterPlaylist,
    MediaPlaylist, MediaPlaylistType, MediaSegment, Playlist, Resolution, VariantStream,
};

use crate::model::recipe::Codec;
use crate::model::source::{AudioPurpose, Label, Size};
use crate::package::presentation::AAC_LC;

/// `EXT-X-MAP` in an ordinary media playlist needs at least version 6.
const VERSION: usize = 7;
/// Apple's players begin with the first variant, which should have about this bitrate (rule 1.32 of
/// their authoring specification).
const DEFAULT_VARIANT_BITS_PER_S: u64 = 2_000_000;
const CLOSED_CAPTIONS_GROUP: &str = "closed-captions";
/// The values of `CODECS` begin with this for H.264.
const H264_ENTRY: &str = "avc1";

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
        let language = label.language_tag();
        // The default is the first audio track, or the first subtitles that the source marks so.
        let has_default = group.iter().any(|member| member.default);
        let is_default = !has_default && (is_audio || label.is_default);
        let characteristics = label.purpose.and_then(find_characteristic).map(str::to_owned);
        let is_commentary = label.purpose == Some(AudioPurpose::Commentary);
        let is_ambiguous = group.iter().any(|member| {
            member.language == language
                && member.forced == label.is_forced
                && member.characteristics == characteristics
        });

        group.push(AlternativeMedia {
            media_type: media_type.clone(),
            group_id: media_type.to_string().to_lowercase(),
            uri: Some(uri),
            name: choose_unique_name(label, fallback_name, &group),
            default: is_default,
            autoselect: is_default || !(is_ambiguous || is_commentary),
            forced: label.is_forced,
            language,
            characteristics,
            ..AlternativeMedia::default()
        });
    }
    group
}

/// A player selects a track with such a characteristic only for viewers who have asked for it.
fn find_characteristic(purpose: AudioPurpose) -> Option<&'static str> {
    match purpose {
        AudioPurpose::Description => Some("public.accessibility.describes-video"),
        AudioPurpose::ClearDialogue => Some("public.accessibility.enhances-speech-intelligibility"),
        AudioPurpose::Commentary => None,
    }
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

/// Writes a master playlist. `variants` must be ordered by codec, and `has_closed_captions` says
/// whether those in H.264 carry CEA-608 captions.
pub fn write_master(
    mut variants: Vec<VariantStream>,
    mut alternatives: Vec<AlternativeMedia>,
    has_closed_captions: bool,
) -> Vec<u8> {
    for ladder in variants.chunk_by_mut(|left, right| is_h264(left) == is_h264(right)) {
        put_default_first(ladder);
    }
    alternatives.extend(declare_closed_captions(&mut variants, has_closed_captions));

    serialize(&Playlist::MasterPlaylist(MasterPlaylist {
        version: Some(VERSION),
        variants,
        alternatives,
        independent_segments: true,
        ..MasterPlaylist::default()
    }))
}

fn is_h264(variant: &VariantStream) -> bool {
    variant.codecs.as_ref().is_some_and(|codecs| codecs.starts_with(H264_ENTRY))
}

/// Moves the variant with which players should begin to the front. The others keep their order.
fn put_default_first(ladder: &mut [VariantStream]) {
    let distance = |index: &usize| {
        let VariantStream { bandwidth, average_bandwidth, .. } = ladder[*index];
        average_bandwidth.unwrap_or(bandwidth).abs_diff(DEFAULT_VARIANT_BITS_PER_S)
    };
    if let Some(index) = (0..ladder.len()).min_by_key(distance) {
        ladder[..=index].rotate_right(1);
    }
}

/// Sets `CLOSED-CAPTIONS`, without which Safari offers an empty track. Returns the `EXT-X-MEDIA` of
/// the captions, if there are any.
fn declare_closed_captions(
    variants: &mut [VariantStream],
    has_closed_captions: bool,
) -> Option<AlternativeMedia> {
    if !has_closed_captions || !variants.iter().any(is_h264) {
        for variant in variants {
            variant.closed_captions = Some(ClosedCaptionGroupId::None);
        }
        return None;
    }

    // AV1 gets no attribute, because `NONE` must be on all variants or on none (section 4.3.4.2).
    for variant in variants.iter_mut().filter(|variant| is_h264(variant)) {
        let group_id = CLOSED_CAPTIONS_GROUP.to_owned();
        variant.closed_captions = Some(ClosedCaptionGroupId::GroupId(group_id));
    }
    Some(AlternativeMedia {
        media_type: AlternativeMediaType::ClosedCaptions,
        group_id: CLOSED_CAPTIONS_GROUP.to_owned(),
        name: "Closed captions".to_owned(),
        autoselect: true,
        instream_id: Some(InstreamId::CC(1)),
        ..AlternativeMedia::default()
    })
}

pub fn serialize(playlist: &Playlist) -> Vec<u8> {
    let mut bytes = Vec::new();
    playlist.write_to(&mut bytes).expect("writing to a vector cannot fail");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a master playlist whose URIs are the bitrates of its variants, in kbit/s.
    fn write(ladder: &[(Codec, u64)], has_closed_captions: bool) -> String {
        let size = Size { width: 2, height: 2 };
        let variants = ladder.iter().map(|&(codec, kbps)| VariantStream {
            bandwidth: 2000 * kbps,
            average_bandwidth: Some(1000 * kbps),
            ..create_variant(kbps.to_string(), size, guess_codec_name(codec), &[])
        });
        String::from_utf8(write_master(variants.collect(), Vec::new(), has_closed_captions))
            .unwrap()
    }

    #[test]
    fn no_player_takes_a_description_or_a_commentary_for_the_audio_of_its_language() {
        let create_label = |(language, purpose): (&str, _)| Label {
            language: Some(language.to_owned()),
            purpose,
            ..Label::default()
        };
        let labels = [
            ("eng", None),
            ("deu", Some(AudioPurpose::Description)),
            ("fra", Some(AudioPurpose::Commentary)),
        ]
        .map(create_label);
        let members = labels.iter().map(|label| (String::new(), label));
        let group = create_group(&AlternativeMediaType::Audio, members);

        let selections: Vec<_> = group
            .iter()
            .map(|member| (member.autoselect, member.characteristics.as_deref()))
            .collect();
        let description = Some("public.accessibility.describes-video");
        assert_eq!(selections, [(true, None), (true, description), (false, None)]);
    }

    #[test]
    fn each_codec_begins_with_its_variant_nearest_to_2000_kbps() {
        let h264 = [6000, 3000, 1500, 700].map(|kbps| (Codec::H264, kbps));
        let av1 = [4000, 2100, 1000].map(|kbps| (Codec::Av1, kbps));
        let master = write(&[&h264[..], &av1].concat(), false);

        let uris: Vec<_> = master.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(uris, ["1500", "6000", "3000", "700", "2100", "4000", "1000"]);
    }

    #[test]
    fn closed_captions_are_declared_only_for_the_variants_that_have_them() {
        let both = [(Codec::H264, 1), (Codec::Av1, 1)];
        for (case, ladder, has_closed_captions, expected) in [
            ("no captions", &both[..], false, vec![Some("NONE"), Some("NONE")]),
            ("captions", &both[..], true, vec![Some("\"closed-captions\""), None]),
            ("only AV1", &both[1..], true, vec![Some("NONE")]),
        ] {
            let master = write(ladder, has_closed_captions);
            let variants = master.lines().filter(|line| line.starts_with("#EXT-X-STREAM-INF"));
            let values: Vec<_> =
                variants.map(|line| line.split("CLOSED-CAPTIONS=").nth(1)).collect();
            assert_eq!(values, expected, "{case}");
            assert_eq!(master.contains("INSTREAM-ID=\"CC1\""), case == "captions", "{case}");
        }
    }
}
