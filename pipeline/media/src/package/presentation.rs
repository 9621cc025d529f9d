//! Describes a finished streaming output, from which both the HLS playlists and the DASH manifest
//! are written. Each rendition is one file, whose segments are byte ranges.

use std::ops::Range;

use num_rational::Rational64;
use serde::{Deserialize, Serialize};

use crate::model::recipe::Codec;
use crate::model::source::{Label, Size};

/// The codec of all audio renditions, as RFC 6381 names it.
pub(super) const AAC_LC: &str = "mp4a.40.2";

/// All renditions of one output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presentation {
    /// The name of the output without its extension. The names of all its files begin with this.
    pub(super) stem: String,
    pub(super) frame_rate: Option<Rational64>,
    /// Whether the variants in H.264 carry CEA-608 captions.
    pub(super) has_closed_captions: bool,
    /// The variants are ordered by codec.
    pub(super) variants: Vec<Variant>,
    pub(super) audios: Vec<Audio>,
    pub(super) subtitles: Vec<Subtitles>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Variant {
    pub media: MediaFile,
    pub size: Size,
    pub codec: Codec,
    /// The codec with its profile and level, as RFC 6381 names it.
    pub codec_name: String,
    /// This is set if it differs from that of the presentation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub frame_rate: Option<Rational64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Audio {
    pub media: MediaFile,
    pub label: Label,
    pub channels: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Subtitles {
    /// The name of the WebVTT file and of its playlist, without the extension.
    pub stem: String,
    pub label: Label,
    /// Whether speech-to-text has made them.
    pub is_generated: bool,
}

/// A fragmented MP4 with an initialization segment and all media segments of a rendition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MediaFile {
    /// The name of the file and of its playlist, without the extension.
    pub stem: String,
    pub timescale: u32,
    /// The presentation time of the first sample on the timeline.
    pub start_ticks: i64,
    pub init_bytes: u64,
    pub segments: Vec<SegmentSize>,
}

/// The duration and size of one segment, or of several consecutive ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentSize {
    pub duration_ticks: i64,
    pub bytes: u64,
}

impl Presentation {
    /// Iterates over the files of the video and audio renditions.
    pub(super) fn media_files(&self) -> impl Iterator<Item = &MediaFile> {
        let video_files = self.variants.iter().map(|variant| &variant.media);
        video_files.chain(self.audios.iter().map(|audio| &audio.media))
    }

    /// Returns the time on the timeline at which the last rendition ends. It is rounded as in the
    /// DASH manifest, from which subtitles that are added later get their duration.
    pub(super) fn end_s(&self) -> f64 {
        let find_end_s =
            |media: &MediaFile| media.to_seconds(media.start_ticks + media.total().duration_ticks);
        (self.media_files().map(find_end_s).fold(0.0, f64::max) * 1e3).round() / 1e3
    }

    /// Iterates over the durations of the segments of all renditions.
    pub(super) fn segment_durations_s(&self) -> impl Iterator<Item = f64> {
        self.media_files().flat_map(|media| {
            media.segments.iter().map(|segment| media.to_seconds(segment.duration_ticks))
        })
    }

    /// Adds a subtitle track, and returns the name that its WebVTT file must have.
    pub(super) fn add_subtitles(&mut self, label: Label, is_generated: bool) -> String {
        let subtitles = Subtitles::new(&self.stem, self.subtitles.len(), label, is_generated);
        let file_name = subtitles.file_name();
        self.subtitles.push(subtitles);
        file_name
    }
}

impl Subtitles {
    /// Describes the track with this index among the subtitles of an output.
    pub fn new(output_stem: &str, index: usize, label: Label, is_generated: bool) -> Self {
        Self { stem: format!("{output_stem}-subtitles-{}", index + 1), label, is_generated }
    }

    pub fn file_name(&self) -> String {
        format!("{}.vtt", self.stem)
    }
}

impl MediaFile {
    pub fn file_name(&self) -> String {
        format!("{}.m4s", self.stem)
    }

    pub fn to_seconds(&self, ticks: i64) -> f64 {
        ticks as f64 / f64::from(self.timescale)
    }

    /// Iterates over the positions of the media segments in the file.
    pub fn byte_ranges(&self) -> impl Iterator<Item = Range<u64>> {
        let mut end = self.init_bytes;
        self.segments.iter().map(move |segment| {
            let start = end;
            end += segment.bytes;
            start..end
        })
    }

    pub fn average_bitrate(&self) -> u64 {
        self.measure_bitrate(self.total())
    }

    /// Returns the highest bitrate of any run of segments that lasts 0.5 to 1.5 target durations
    /// (RFC 8216, section 4.1), but at least the average.
    pub fn peak_bitrate(&self, target_duration: u64) -> u64 {
        let mut peak = self.average_bitrate();
        for first in 0..self.segments.len() {
            let mut run = SegmentSize::default();
            for segment in &self.segments[first..] {
                run = run.join(segment);
                let duration_s = self.to_seconds(run.duration_ticks);
                if duration_s > 1.5 * target_duration as f64 {
                    break;
                }
                if duration_s >= 0.5 * target_duration as f64 {
                    peak = peak.max(self.measure_bitrate(run));
                }
            }
        }
        peak
    }

    fn total(&self) -> SegmentSize {
        self.segments.iter().fold(SegmentSize::default(), SegmentSize::join)
    }

    fn measure_bitrate(&self, run: SegmentSize) -> u64 {
        let duration_s = self.to_seconds(run.duration_ticks).max(0.001);
        (8.0 * run.bytes as f64 / duration_s).ceil() as u64
    }
}

impl SegmentSize {
    fn join(self, next: &Self) -> Self {
        Self {
            duration_ticks: self.duration_ticks + next.duration_ticks,
            bytes: self.bytes + next.bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_last_segment_does_not_decide_the_peak() {
        let segment = |duration_ticks, bytes| SegmentSize { duration_ticks, bytes };
        let segments = vec![segment(200, 8000), segment(200, 16_000), segment(1, 4000)];
        let media = MediaFile {
            stem: String::new(),
            timescale: 25,
            start_ticks: 0,
            init_bytes: 0,
            segments,
        };

        assert_eq!(media.peak_bitrate(8), 19_901);
        assert_eq!(media.average_bitrate(), 13_966);
    }
}
