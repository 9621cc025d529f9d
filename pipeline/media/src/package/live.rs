//! Packages the tracks of a live chunk as CMAF, from nothing but their samples and descriptions.

use std::ops::Range;

use crate::container::mp4::write::{self, Content, Track};
use crate::container::mp4::{AacFormat, Sample, codec_name, display_size};
use crate::model::live_chunk::CLOCK;
use crate::model::source::{Label, Size};
use crate::model::task::RenditionId;
use crate::model::time::SEGMENT_OFFSET_S;
use crate::package::report::{EncodedRendition, Segment};

/// The name of a broadcast's master playlist.
pub const LIVE: &str = "live.m3u8";
/// The names of a broadcast's media playlists and segments begin with this.
pub const LIVE_PREFIX: &str = "live";

/// One track of one chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedTrack {
    /// It has one segment, which names no artifact.
    pub encoded: EncodedRendition,
    pub init_segment: Vec<u8>,
    pub media_segment: Vec<u8>,
}

impl PackedTrack {
    /// Returns `None` if there are no samples, or if the description is damaged.
    pub(crate) fn new(
        rendition: RenditionId,
        description: &[u8],
        number: u64,
        packets: Vec<(Sample, &[u8])>,
    ) -> Option<Self> {
        let track = describe_track(rendition, description)?;
        let (samples, payloads): (Vec<Sample>, Vec<&[u8]>) = packets
            .into_iter()
            .map(|(sample, data)| (Sample { size: data.len() as u32, ..sample }, data))
            .unzip();

        let decode_time = samples.first()?.dts + SEGMENT_OFFSET_S * i64::from(track.timescale);
        let header =
            write::encode_segment_header(number as u32, decode_time.cast_unsigned(), &samples);
        let segments = vec![Segment::new(String::new(), header.len() as u64, &samples)];
        Some(Self {
            encoded: EncodedRendition { rendition, description: description.to_vec(), segments },
            init_segment: write::encode_init_segment(&track),
            media_segment: [header, payloads.concat()].concat(),
        })
    }

    /// Packages frames that are in decoding order and fill `ticks`. Only the presentation times and
    /// the keyframe flags of their samples matter.
    ///
    /// Decoding times equal the sorted presentation times, which makes some composition offsets
    /// negative. Segments then join although the reordering of frames is not known in advance.
    pub(crate) fn from_frames(
        rendition: RenditionId,
        description: &[u8],
        number: u64,
        ticks: &Range<i64>,
        mut frames: Vec<(Sample, &[u8])>,
    ) -> Option<Self> {
        let mut times: Vec<i64> = frames.iter().map(|(sample, _)| sample.pts()).collect();
        times.sort_unstable();
        *times.first_mut()? = ticks.start;
        times.push(ticks.end);
        for index in 1..times.len() {
            times[index] = times[index].max(times[index - 1] + 1);
        }

        for ((sample, _), interval) in frames.iter_mut().zip(times.windows(2)) {
            sample.composition_offset = (sample.pts() - interval[0]) as i32;
            sample.dts = interval[0];
            sample.duration = (interval[1] - interval[0]) as u32;
        }
        Self::new(rendition, description, number, frames)
    }

    pub fn count_samples(&self) -> u64 {
        self.encoded.segments.iter().map(|segment| segment.samples().count() as u64).sum()
    }

    /// Returns the name in HLS's `CODECS`, if vp knows it.
    pub fn name_codec(&self) -> Option<String> {
        let description = &self.encoded.description;
        match AacFormat::read(description) {
            Some(format) => Some(format!("mp4a.40.{}", format.object_type)),
            None => codec_name(description),
        }
    }

    /// Returns the size at which video is shown.
    pub fn size(&self) -> Option<Size> {
        let is_video = matches!(self.encoded.rendition, RenditionId::Video(_));
        display_size(&self.encoded.description).filter(|_| is_video)
    }
}

/// Creates a track without samples. Returns `None` if the description is damaged.
pub(super) fn describe_track(rendition: RenditionId, description: &[u8]) -> Option<Track<'static>> {
    let (content, timescale) = match rendition {
        RenditionId::Video(_) => {
            (Content::LiveVideo(display_size(description)?), CLOCK.ticks(1.0) as u32)
        }
        RenditionId::Audio(_) => (Content::Audio, AacFormat::read(description)?.sample_rate),
    };
    let label = Label { is_default: true, ..Label::default() };
    Some(Track { content, label, timescale, description: description.into(), samples: Vec::new() })
}
