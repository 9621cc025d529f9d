//! The report in which a task describes its artifacts. It has everything that assembly needs to lay
//! out the output files without reading any media.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::container::mp4::Sample;
use crate::encode::loudness::Blocks;
use crate::error::{BadVideo, bad};
use crate::model::cue::Cue;
use crate::model::flaw::Flaw;
use crate::model::losses::Losses;
use crate::model::source::Source;
use crate::model::task::{Extent, RenditionId};
use crate::package::embedded_subtitles::UndecodedText;

/// The results of one encoding task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Only the unchunked task sets this, because it probes the file again.
    pub source: Option<Source>,
    /// Only the task of a video chunk sets this.
    pub boundaries: Option<BoundaryFrames>,
    pub encoded: Vec<EncodedRendition>,
    pub stills: Vec<Still>,
    /// The subtitle cues, by the index of their track.
    pub cues: BTreeMap<usize, Vec<Cue>>,
    /// These tracks have no `cues` yet, because their code page is guessed from all reports.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub undecoded_subtitles: BTreeMap<usize, UndecodedText>,
    /// What the results lack of the source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub flaws: Vec<Flaw>,
    /// What the task of a live chunk could not read or decode.
    pub losses: Losses,
    /// Whether the frames that the task has decoded carry CEA-608 captions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_closed_captions: bool,
    /// Whether the transform of a live chunk has left out such captions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_closed_captions: bool,
    /// The loudness of each encoded audio rendition, if the job normalizes loudness.
    pub loudness: Vec<Blocks>,
    /// The rows of each function that has yielded any, by its index.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rows: BTreeMap<usize, Extent>,
    /// Why a live chunk has black frames or a gap in its rows, as a sentence for the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function_failure: Option<String>,
}

impl Report {
    pub fn find_rendition(&self, rendition: RenditionId) -> Option<&EncodedRendition> {
        self.encoded.iter().find(|encoded| encoded.rendition == rendition)
    }
}

/// The first frame of a video chunk, and the first frame after it.
///
/// Two tasks decode the frame at each boundary. If they disagree, the later one has started
/// decoding at a frame that only claims to be a keyframe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundaryFrames {
    /// The number of the chunk.
    pub number: u32,
    pub(super) first: FrameChecksum,
    pub(super) next: Option<FrameChecksum>,
}

impl BoundaryFrames {
    /// Compares the common frame with that of a later chunk, if the two are adjacent.
    ///
    /// # Errors
    /// The two chunks have decoded that frame differently.
    pub fn check(&self, later: &Self) -> Result<(), BadVideo> {
        let is_adjacent = later.number == self.number + 1;
        if is_adjacent && self.next.as_ref() != Some(&later.first) {
            return bad(format!(
                "Chunks {} and {} differ in their common frame.",
                self.number, later.number
            ));
        }
        Ok(())
    }
}

/// One line of ffmpeg's `framecrc` format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FrameChecksum {
    pub pts: i64,
    pub checksum: String,
}

/// The segments that one task has encoded for one rendition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncodedRendition {
    pub rendition: RenditionId,
    /// The sample description, which is the content of the `stsd` box.
    pub description: Vec<u8>,
    pub segments: Vec<Segment>,
}

/// A CMAF segment that is stored as an artifact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    pub artifact: String,
    /// The number of bytes before the first sample.
    pub header_bytes: u64,
    /// Only an archived segment shares its artifact with others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
    /// The decoding time of the first sample on the timeline, in ticks of the track.
    pub dts: i64,
    /// The size, duration, composition offset and keyframe flag of each sample. Tuples keep the
    /// JSON small, which matters because a job can have millions of samples.
    samples: Vec<(u32, u32, i32, bool)>,
}

/// Where a segment is in its artifact.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub start: u64,
    pub artifact_bytes: u64,
}

impl Segment {
    /// Describes a segment with at least one sample.
    pub(crate) fn new(artifact: String, header_bytes: u64, samples: &[Sample]) -> Self {
        let pack = |sample: &Sample| {
            (sample.size, sample.duration, sample.composition_offset, sample.is_keyframe)
        };
        Self {
            artifact,
            header_bytes,
            place: None,
            dts: samples[0].dts,
            samples: samples.iter().map(pack).collect(),
        }
    }

    /// Returns the samples in decoding order, with their positions in the artifact.
    pub fn samples(&self) -> impl Iterator<Item = Sample> {
        let mut position = self.place.map_or(0, |place| place.start) + self.header_bytes;
        let mut dts = self.dts;
        self.samples.iter().map(move |&(size, duration, composition_offset, is_keyframe)| {
            let sample = Sample { position, size, dts, duration, composition_offset, is_keyframe };
            position += u64::from(size);
            dts += i64::from(duration);
            sample
        })
    }

    /// Returns the bytes of the segment in its artifact.
    pub fn extent(&self) -> Extent {
        let Some(Place { start, artifact_bytes }) = self.place else {
            return Extent::from_artifact(&self.artifact, self.bytes());
        };
        Extent {
            artifact: self.artifact.clone(),
            artifact_bytes,
            bytes: start..start + self.bytes(),
        }
    }

    /// Returns a segment for a progressive MP4 with some consecutive samples of this one, whose
    /// times may have been changed. There must be at least one.
    pub(super) fn select(&self, samples: &[Sample]) -> Self {
        let artifact_bytes = self.extent().artifact_bytes;
        let place = Place { start: samples[0].position, artifact_bytes };
        Self { place: Some(place), ..Self::new(self.artifact.clone(), 0, samples) }
    }

    /// Lets the last sample last until `end`, or as briefly as possible if that is too early.
    pub(super) fn extend_to(&mut self, end: i64) {
        let missing = end - self.dts - self.duration();
        if let Some((_, duration, ..)) = self.samples.last_mut() {
            *duration = (i64::from(*duration) + missing).clamp(1, i32::MAX.into()) as u32;
        }
    }

    /// Returns the size of the segment.
    pub fn bytes(&self) -> u64 {
        self.header_bytes + self.samples().map(|sample| u64::from(sample.size)).sum::<u64>()
    }

    /// Returns the duration in ticks of the track.
    pub fn duration(&self) -> i64 {
        self.samples().map(|sample| i64::from(sample.duration)).sum()
    }
}

/// A raw image that is stored as an artifact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Still {
    /// The index of its series in [`crate::model::renditions::Renditions::stills`].
    pub series: usize,
    /// Its position in the series, counted from 0.
    pub number: u64,
    pub artifact: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_chunks_must_agree_on_their_common_frame() {
        let frame = |pts, checksum: &str| FrameChecksum { pts, checksum: checksum.to_owned() };
        let earlier = BoundaryFrames { number: 0, first: frame(0, "a"), next: Some(frame(9, "b")) };

        for (case, number, first, is_ok) in [
            ("the same frame", 1, frame(9, "b"), true),
            ("other pixels", 1, frame(9, "c"), false),
            ("another time", 1, frame(10, "b"), false),
            ("not adjacent", 2, frame(18, "c"), true),
        ] {
            let later = BoundaryFrames { number, first, next: None };
            assert_eq!(earlier.check(&later).is_ok(), is_ok, "{case}");
        }
    }
}
