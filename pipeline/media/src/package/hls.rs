//! Playlists of HTTP Live Streaming (RFC 8216): those of a result, and those of the preview.

use m3u8_rs::{
    AlternativeMedia, AlternativeMediaType, ByteRange, Map, MasterPlaylist, MediaPlaylist,
    MediaPlaylistType, MediaSegment, Playlist, Resolution, VariantStream,
};

use crate::model::recipe::Codec;
use crate::model::renditions::{Renditions, VideoRendition};
use crate::model::source::{Label, Size, Source};
use crate::model::time::{SEGMENT_OFFSET_S, float};
use crate::package::report::Rendition;
use crate::package::segments::{audio_boundary, audio_segments};
use crate::plan::chunks::{ChunkPlan, Work};

/// The first with `EXT-X-MAP` in ordinary playlists is 6.
const VERSION: Option<usize> = Some(7);
const AAC_LC: &str = "mp4a.40.2";
/// Before any segment exists: High profile, level 4. Players take the real one from the segments.
const ASSUMED_H264: &str = "avc1.640028";
/// The same: Main profile, level 4.
const ASSUMED_AV1: &str = "av01.0.08M.08";
const ASSUMED_BITS_PER_S: u64 = 5_000_000;
/// The master playlist of the preview.
pub const PREVIEW: &str = "preview.m3u8";
/// The master playlist of a broadcast. web/service/broadcast.ts makes its media playlists.
pub const LIVE: &str = "live.m3u8";

/// A rendition whose segments are in one file.
pub(crate) struct Stream {
    /// Of its playlist and its file, without the endings.
    pub name: String,
    pub initialization_bytes: u64,
    /// Seconds and bytes of each.
    pub segments: Vec<(f64, u64)>,
}

pub(crate) struct Variant {
    pub stream: Stream,
    pub size: Size,
    /// As RFC 6381 names it.
    pub codec: String,
}

/// All renditions of one master playlist.
pub(crate) struct Presentation<'a> {
    pub source: &'a Source,
    pub variants: Vec<Variant>,
    /// With the index of their audio in the source.
    pub audios: Vec<(Stream, usize)>,
    /// The name of each WebVTT file without its ending.
    pub subtitles: Vec<(String, &'a Label)>,
    pub duration_s: f64,
}

/// The line of a WebVTT file that relates its times to those of the segments.
pub(crate) fn timestamp_map() -> String {
    format!("X-TIMESTAMP-MAP=MPEGTS:{},LOCAL:00:00:00.000\n", SEGMENT_OFFSET_S * 90_000)
}

fn text(playlist: &Playlist) -> Vec<u8> {
    let mut bytes = Vec::new();
    playlist.write_to(&mut bytes).expect("a vector takes all bytes");
    bytes
}

/// No duration of a segment exceeds it when rounded (4.3.3.1).
fn target_duration(durations_s: impl Iterator<Item = f64>) -> u64 {
    // The playlist has fewer digits, which can round a duration up.
    (durations_s.fold(1.0, f64::max) + 0.001).round() as u64
}

fn media_playlist(
    kind: MediaPlaylistType,
    target_duration: u64,
    segments: Vec<MediaSegment>,
) -> Vec<u8> {
    let playlist_type = Some(kind);
    let end_list = true;
    let playlist = MediaPlaylist {
        version: VERSION,
        target_duration,
        segments,
        playlist_type,
        end_list,
        ..MediaPlaylist::default()
    };
    text(&Playlist::MediaPlaylist(playlist))
}

fn master_playlist(variants: Vec<VariantStream>, alternatives: Vec<AlternativeMedia>) -> Vec<u8> {
    let master = MasterPlaylist {
        version: VERSION,
        variants,
        alternatives,
        independent_segments: true,
        ..MasterPlaylist::default()
    };
    text(&Playlist::MasterPlaylist(master))
}

/// The renditions of a group, each with the name of its playlist. Their names differ (4.3.4.1.1).
fn group(kind: &AlternativeMediaType, members: &[(String, &Label)]) -> Vec<AlternativeMedia> {
    let is_audio = *kind == AlternativeMediaType::Audio;
    let default = if is_audio { Some(0) } else { members.iter().position(|one| one.1.is_default) };
    let mut group = Vec::<AlternativeMedia>::new();
    for (number, (uri, label)) in members.iter().enumerate() {
        let known = label.known_language();
        // RFC 5646 demands the shortest code.
        let language = known.map(|one| one.to_639_1().unwrap_or(one.to_639_3()).to_owned());
        let name = label.title.as_deref().or(known.map(|one| one.to_name()));
        let mut name =
            name.unwrap_or(if is_audio { "Audio" } else { "Subtitles" }).replace('"', "'");
        while group.iter().any(|other| other.name == name) {
            name += &format!(" {}", number + 1);
        }
        let is_like = |other: &AlternativeMedia| {
            other.language == language && other.forced == label.is_forced
        };
        group.push(AlternativeMedia {
            media_type: kind.clone(),
            group_id: kind.to_string().to_lowercase(),
            uri: Some(uri.clone()),
            name,
            default: default == Some(number),
            autoselect: default == Some(number) || !group.iter().any(is_like),
            forced: label.is_forced,
            language,
            ..AlternativeMedia::default()
        });
    }
    group
}

impl Stream {
    fn playlist(&self, target_duration: u64) -> (String, Vec<u8>) {
        let uri = format!("{}.m4s", self.name);
        let head = Some(ByteRange { length: self.initialization_bytes, offset: Some(0) });
        let mut map = Some(Map { uri: uri.clone(), byte_range: head, ..Map::default() });
        let mut offset = self.initialization_bytes;
        let segment = |&(seconds, length): &(f64, u64)| {
            let byte_range = Some(ByteRange { length, offset: Some(offset) });
            offset += length;
            MediaSegment {
                uri: uri.clone(),
                duration: seconds as f32,
                byte_range,
                map: map.take(),
                ..MediaSegment::default()
            }
        };
        let segments = self.segments.iter().map(segment).collect();
        (
            format!("{}.m3u8", self.name),
            media_playlist(MediaPlaylistType::Vod, target_duration, segments),
        )
    }

    /// Peak and average, bits per second. The peak is the highest rate of any run of segments that
    /// lasts 0.5 to 1.5 target durations (4.1).
    fn bit_rates(&self, target_duration: u64) -> (u64, u64) {
        let rate =
            |(seconds, bytes): (f64, u64)| (8.0 * bytes as f64 / seconds.max(0.001)).ceil() as u64;
        let add = |sum: (f64, u64), segment: &(f64, u64)| (sum.0 + segment.0, sum.1 + segment.1);
        let shortest_s = 0.5 * target_duration as f64;
        let longest_s = 1.5 * target_duration as f64;
        let runs = (0..self.segments.len()).flat_map(|first| {
            let sums = self.segments[first..].iter().scan((0.0, 0), move |sum, segment| {
                *sum = add(*sum, segment);
                Some(*sum).filter(|sum| sum.0 <= longest_s)
            });
            sums.filter(move |sum| sum.0 >= shortest_s)
        });
        let average = rate(self.segments.iter().fold((0.0, 0), add));
        (runs.map(rate).fold(average, u64::max), average)
    }
}

impl Presentation<'_> {
    /// The name and the content of each playlist. The master playlist gets `name`.
    pub fn playlists(&self, name: &str) -> Vec<(String, Vec<u8>)> {
        let streams = || {
            self.variants.iter().map(|one| &one.stream).chain(self.audios.iter().map(|one| &one.0))
        };
        // All but those of subtitles must have the same (6.2.4).
        let target =
            target_duration(streams().flat_map(|stream| &stream.segments).map(|one| one.0));
        let mut playlists: Vec<_> = streams().map(|stream| stream.playlist(target)).collect();
        for (name, _) in &self.subtitles {
            let uri = format!("{name}.vtt");
            let duration = self.duration_s as f32;
            let segments = vec![MediaSegment { uri, duration, ..MediaSegment::default() }];
            let target = target_duration([self.duration_s].into_iter());
            playlists.push((
                format!("{name}.m3u8"),
                media_playlist(MediaPlaylistType::Vod, target, segments),
            ));
        }
        playlists.push((name.to_owned(), self.master(target)));
        playlists
    }

    fn master(&self, target: u64) -> Vec<u8> {
        let audio_tracks = || {
            self.audios
                .iter()
                .map(|(stream, audio_track)| (stream, &self.source.audio_tracks[*audio_track]))
        };
        let labelled: Vec<_> = audio_tracks()
            .map(|(stream, audio_track)| (format!("{}.m3u8", stream.name), &audio_track.label))
            .collect();
        let mut audios = group(&AlternativeMediaType::Audio, &labelled);
        for (audio, (_, audio_track)) in audios.iter_mut().zip(audio_tracks()) {
            audio.channels = Some(audio_track.channels.min(2).to_string());
        }
        let labelled: Vec<_> =
            self.subtitles.iter().map(|(name, label)| (format!("{name}.m3u8"), *label)).collect();
        let subtitles = group(&AlternativeMediaType::Subtitles, &labelled);
        let rates = audio_tracks().map(|(stream, _)| stream.bit_rates(target));
        let audio_track =
            rates.fold((0, 0), |most, rates| (most.0.max(rates.0), most.1.max(rates.1)));
        let rate =
            self.source.video_track.as_ref().map(|video_track| float(video_track.timing.rate));
        let variant = |Variant { stream, size, codec }: &Variant| {
            let (peak, average) = stream.bit_rates(target);
            VariantStream {
                bandwidth: peak + audio_track.0,
                average_bandwidth: Some(average + audio_track.1),
                frame_rate: rate.map(|rate| (rate * 1000.0).round() / 1000.0),
                subtitles: subtitles.first().map(|first| first.group_id.clone()),
                ..variant(format!("{}.m3u8", stream.name), *size, codec, &audios)
            }
        };
        master_playlist(
            self.variants.iter().map(variant).collect(),
            [&audios[..], &subtitles].concat(),
        )
    }
}

fn variant(uri: String, size: Size, codec: &str, audios: &[AlternativeMedia]) -> VariantStream {
    VariantStream {
        uri,
        bandwidth: ASSUMED_BITS_PER_S,
        codecs: Some(if audios.is_empty() {
            codec.to_owned()
        } else {
            format!("{codec},{AAC_LC}")
        }),
        resolution: Some(Resolution { width: size.width.into(), height: size.height.into() }),
        audio: audios.first().map(|first| first.group_id.clone()),
        ..VariantStream::default()
    }
}

/// The name and the content of playlists of the artifacts that these tasks will write. The page serves
/// the part of them that exists. Empty if no output is the whole video.
pub fn preview(
    source: &Source,
    renditions: &Renditions,
    chunk_plan: &ChunkPlan,
) -> Vec<(String, Vec<u8>)> {
    let Some(((video, audios), video_track)) =
        renditions.preview().zip(source.video_track.as_ref())
    else {
        return Vec::new();
    };
    let all = [Rendition::Video(video)]
        .into_iter()
        .chain(audios.iter().map(|audio| Rendition::Audio(*audio)));
    // For each rendition: the artifact and the seconds of each segment.
    let mut lists: Vec<(Rendition, Vec<(String, f64)>)> =
        all.map(|one| (one, Vec::new())).collect();
    for (rendition, list) in &mut lists {
        for task in &chunk_plan.tasks {
            match (&task.work, *rendition) {
                (Work::Video(range), Rendition::Video(_)) => {
                    let end_s = range.span().end.min(video_track.timing.end_s());
                    list.push((
                        rendition.segment_artifact(&task.name, range.number.into()),
                        end_s - task.start_s,
                    ));
                }
                (Work::Audio(range), Rendition::Audio(audio)) => {
                    let audio_track = &source.audio_tracks[renditions.audios[audio].audio_track];
                    let count = audio_segments(audio_track.end_s);
                    let start_s = |number| match number == count {
                        true => audio_track.end_s,
                        false => {
                            audio_boundary(audio_track, number) as f64
                                / f64::from(audio_track.output_rate())
                        }
                    };
                    let segment = |number| {
                        (
                            rendition.segment_artifact(&task.name, number),
                            start_s(number + 1) - start_s(number),
                        )
                    };
                    list.extend((range.segments.start..range.segments.end.min(count)).map(segment));
                }
                _ => {}
            }
        }
    }
    let name = |rendition: Rendition| format!("preview-{}.m3u8", rendition.name());
    let target = target_duration(lists.iter().flat_map(|(_, list)| list).map(|segment| segment.1));
    let playlist = |(rendition, list): (Rendition, Vec<(String, f64)>)| {
        let mut map = Some(Map { uri: rendition.initialization_artifact(), ..Map::default() });
        let segment = |(uri, seconds): (String, f64)| MediaSegment {
            uri,
            duration: seconds as f32,
            map: map.take(),
            ..MediaSegment::default()
        };
        (
            name(rendition),
            media_playlist(
                MediaPlaylistType::Event,
                target,
                list.into_iter().map(segment).collect(),
            ),
        )
    };
    let label = |audio: &usize| {
        (
            name(Rendition::Audio(*audio)),
            &source.audio_tracks[renditions.audios[*audio].audio_track].label,
        )
    };
    let audios = group(&AlternativeMediaType::Audio, &Vec::from_iter(audios.iter().map(label)));
    let VideoRendition { size, settings, .. } = &renditions.videos[video];
    let codec = if settings.codec == Codec::Av1 { ASSUMED_AV1 } else { ASSUMED_H264 };
    let variant = variant(name(Rendition::Video(video)), *size, codec, &audios);
    let master = (PREVIEW.to_owned(), master_playlist(vec![variant], audios));
    lists.into_iter().map(playlist).chain([master]).collect()
}

/// The content of [`LIVE`]. Its bandwidths are the limits of the encoders.
pub fn live(renditions: &Renditions) -> Vec<u8> {
    let name = |rendition: Rendition| format!("live-{}.m3u8", rendition.name());
    let audios = [(name(Rendition::Audio(0)), &Label::default())];
    let audios = group(&AlternativeMediaType::Audio, &audios);
    let audio_kbps: u32 = renditions.audios.iter().map(|audio| audio.settings.bitrate_kbps).sum();
    let variants = renditions.videos.iter().enumerate().map(|(number, video)| VariantStream {
        bandwidth: 1000 * u64::from(video.max_kbps.unwrap_or_default() + audio_kbps),
        ..variant(name(Rendition::Video(number)), video.size, ASSUMED_H264, &audios)
    });
    master_playlist(variants.collect(), audios.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_last_segment_does_not_decide_the_peak() {
        let segments = vec![(8.0, 8000), (8.0, 16_000), (0.04, 4000)];
        let stream = Stream { name: String::new(), initialization_bytes: 0, segments };
        assert_eq!(stream.bit_rates(8), (19_901, 13_966));
    }
}
