//! The playlists of a finished HLS output, in which each rendition is one file with byte ranges.

use m3u8_rs::{
    AlternativeMedia, AlternativeMediaType, ByteRange, Map, MediaPlaylistType, MediaSegment,
    VariantStream,
};

use crate::model::source::{AudioTrack, Label, Size, Source};
use crate::model::time::{SEGMENT_OFFSET_S, to_f64};
use crate::package::file::File;
use crate::package::hls::playlist;

/// All renditions of one master playlist.
pub struct Presentation<'a> {
    pub source: &'a Source,
    pub variants: Vec<Variant>,
    pub audios: Vec<Audio<'a>>,
    pub subtitles: Vec<Subtitles<'a>>,
}

pub struct Variant {
    pub media: MediaFile,
    pub size: Size,
    /// The video codec, as RFC 6381 names it.
    pub codec: String,
}

pub struct Audio<'a> {
    pub media: MediaFile,
    pub track: &'a AudioTrack,
}

pub struct Subtitles<'a> {
    /// The name of the WebVTT file and of its playlist, without the extension.
    pub stem: String,
    pub label: &'a Label,
}

/// A fragmented MP4 with an initialization segment and all media segments of a rendition.
pub struct MediaFile {
    /// The name of the file and of its playlist, without the extension.
    pub stem: String,
    pub init_bytes: u64,
    pub segments: Vec<SegmentSize>,
}

/// The duration and size of one segment, or of several consecutive ones.
#[derive(Clone, Copy, Default)]
pub struct SegmentSize {
    pub duration_s: f64,
    pub bytes: u64,
}

impl Presentation<'_> {
    /// Writes all media playlists, followed by the master playlist.
    pub fn write_playlists(&self, master_name: &str) -> Vec<File> {
        let video_files = self.variants.iter().map(|variant| &variant.media);
        let media_files = video_files.chain(self.audios.iter().map(|audio| &audio.media));

        // All playlists except those of subtitles must share a target duration (section 6.2.4).
        let segments = media_files.clone().flat_map(|media| &media.segments);
        let target_duration =
            playlist::choose_target_duration(segments.map(|segment| segment.duration_s));

        let mut files: Vec<File> =
            media_files.map(|media| media.write_playlist(target_duration)).collect();
        files.extend(self.subtitles.iter().map(|track| track.write_playlist(self.source.end_s())));
        files.push(File::from_bytes(master_name.to_owned(), self.write_master(target_duration)));
        files
    }

    fn write_master(&self, target_duration: u64) -> Vec<u8> {
        let audio_group = self.create_audio_group();
        let subtitles =
            self.subtitles.iter().map(|track| (name_playlist(&track.stem), track.label));
        let subtitle_group = playlist::create_group(&AlternativeMediaType::Subtitles, subtitles);

        // A variant's bandwidth includes the largest audio rendition that can play with it.
        let mut audio_peak = 0;
        let mut audio_average = 0;
        for Audio { media, .. } in &self.audios {
            audio_peak = audio_peak.max(media.peak_bitrate(target_duration));
            audio_average = audio_average.max(media.average_bitrate());
        }

        let frame_rate = self.source.video_track.as_ref().map(|track| to_f64(track.timing.rate));
        let variants = self.variants.iter().map(|Variant { media, size, codec }| VariantStream {
            bandwidth: media.peak_bitrate(target_duration) + audio_peak,
            average_bandwidth: Some(media.average_bitrate() + audio_average),
            frame_rate: frame_rate.map(|rate| (rate * 1000.0).round() / 1000.0),
            subtitles: subtitle_group.first().map(|member| member.group_id.clone()),
            ..playlist::create_variant(name_playlist(&media.stem), *size, codec, &audio_group)
        });
        playlist::write_master(variants.collect(), [audio_group, subtitle_group].concat())
    }

    fn create_audio_group(&self) -> Vec<AlternativeMedia> {
        let members =
            self.audios.iter().map(|audio| (name_playlist(&audio.media.stem), &audio.track.label));
        let mut group = playlist::create_group(&AlternativeMediaType::Audio, members);
        for (member, audio) in group.iter_mut().zip(&self.audios) {
            member.channels = Some(audio.track.channels.min(2).to_string());
        }
        group
    }
}

impl Subtitles<'_> {
    /// Writes a playlist whose only segment is the entire WebVTT file.
    fn write_playlist(&self, duration_s: f64) -> File {
        let segment = playlist::create_segment(format!("{}.vtt", self.stem), duration_s);
        let target_duration = playlist::choose_target_duration([duration_s]);
        let content = playlist::write_media(MediaPlaylistType::Vod, target_duration, vec![segment]);
        File::from_bytes(name_playlist(&self.stem), content)
    }
}

impl MediaFile {
    fn write_playlist(&self, target_duration: u64) -> File {
        let uri = format!("{}.m4s", self.stem);
        let mut entries = Vec::new();
        let mut offset = self.init_bytes;
        for segment in &self.segments {
            entries.push(MediaSegment {
                byte_range: Some(ByteRange { length: segment.bytes, offset: Some(offset) }),
                ..playlist::create_segment(uri.clone(), segment.duration_s)
            });
            offset += segment.bytes;
        }
        if let Some(first) = entries.first_mut() {
            let byte_range = Some(ByteRange { length: self.init_bytes, offset: Some(0) });
            first.map = Some(Map { uri, byte_range, ..Map::default() });
        }

        let content = playlist::write_media(MediaPlaylistType::Vod, target_duration, entries);
        File::from_bytes(name_playlist(&self.stem), content)
    }

    fn average_bitrate(&self) -> u64 {
        self.segments.iter().fold(SegmentSize::default(), SegmentSize::join).bits_per_s()
    }

    /// Returns the highest bitrate of any run of segments that lasts 0.5 to 1.5 target durations
    /// (section 4.1), but at least the average.
    fn peak_bitrate(&self, target_duration: u64) -> u64 {
        let mut peak = self.average_bitrate();
        for first in 0..self.segments.len() {
            let mut run = SegmentSize::default();
            for segment in &self.segments[first..] {
                run = run.join(segment);
                if run.duration_s > 1.5 * target_duration as f64 {
                    break;
                }
                if run.duration_s >= 0.5 * target_duration as f64 {
                    peak = peak.max(run.bits_per_s());
                }
            }
        }
        peak
    }
}

impl SegmentSize {
    fn join(self, next: &Self) -> Self {
        Self { duration_s: self.duration_s + next.duration_s, bytes: self.bytes + next.bytes }
    }

    fn bits_per_s(self) -> u64 {
        (8.0 * self.bytes as f64 / self.duration_s.max(0.001)).ceil() as u64
    }
}

/// Writes the WebVTT header line that relates the times of cues to those of the segments.
pub fn write_timestamp_map() -> String {
    format!("X-TIMESTAMP-MAP=MPEGTS:{},LOCAL:00:00:00.000\n", SEGMENT_OFFSET_S * 90_000)
}

fn name_playlist(stem: &str) -> String {
    format!("{stem}.m3u8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_last_segment_does_not_decide_the_peak() {
        let segment = |duration_s, bytes| SegmentSize { duration_s, bytes };
        let segments = vec![segment(8.0, 8000), segment(8.0, 16_000), segment(0.04, 4000)];
        let media = MediaFile { stem: String::new(), init_bytes: 0, segments };

        assert_eq!(media.peak_bitrate(8), 19_901);
        assert_eq!(media.average_bitrate(), 13_966);
    }
}
