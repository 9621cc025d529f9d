//! Describes a rendition as an MP4 track, and joins the segments that all tasks have made for it.

use std::ops::Range;

use crate::container::mp4::coded_size;
use crate::container::mp4::video_configuration;
use crate::container::mp4::write::{self, Content, Track};
use crate::error::{BadVideo, bad};
use crate::model::renditions::Renditions;
use crate::model::source::{Label, Source};
use crate::model::task::RenditionId;
use crate::model::time::TimeBase;
use crate::package::file::File;
use crate::package::report::{EncodedRendition, Report, Segment};

/// Creates the track of a rendition, without samples. Returns `None` if the source lacks it.
pub(super) fn create_track<'a>(
    source: &'a Source,
    renditions: &Renditions,
    rendition: RenditionId,
    description: &[u8],
) -> Option<Track<'a>> {
    match rendition {
        RenditionId::Video(index) => {
            let video_track = source.video_track.as_ref()?;
            let copied_size = coded_size(description).filter(|_| renditions.copies_video());
            Some(Track {
                content: Content::Video(
                    video_track,
                    copied_size.unwrap_or(renditions.videos[index].size),
                ),
                label: Label { is_default: true, ..Label::default() },
                timescale: video_track.timing.timescale(),
                description: description.to_vec(),
                samples: Vec::new(),
            })
        }
        RenditionId::Audio(index) => {
            let track_index = renditions.audios[index].track_index;
            let audio_track = &source.audio_tracks[track_index];
            Some(Track {
                content: Content::Audio,
                label: Label { is_default: track_index == 0, ..audio_track.label.clone() },
                timescale: audio_track.output_rate(),
                description: description.to_vec(),
                samples: Vec::new(),
            })
        }
    }
}

/// A rendition with all of its segments. The samples are in `segments`, not in `track`.
pub(super) struct SegmentedTrack<'a> {
    pub track: Track<'a>,
    pub segments: Vec<&'a Segment>,
}

impl<'a> SegmentedTrack<'a> {
    /// Gathers the segments of a rendition. Returns `None` if no task has made any.
    ///
    /// # Errors
    /// The chunks have different decoder configurations, or do not follow each other exactly.
    pub fn join(
        source: &'a Source,
        renditions: &Renditions,
        reports: &'a [Report],
        rendition: RenditionId,
    ) -> Result<Option<Self>, BadVideo> {
        let chunks: Vec<&EncodedRendition> = reports
            .iter()
            .flat_map(|report| &report.encoded)
            .filter(|encoded| encoded.rendition == rendition)
            .collect();
        let Some(first) = chunks.first() else { return Ok(None) };
        let configuration = find_configuration(&first.description);
        if chunks.iter().any(|chunk| find_configuration(&chunk.description) != configuration) {
            return bad("The format changes from one chunk to the next.");
        }

        let segments: Vec<&Segment> = chunks.iter().flat_map(|chunk| &chunk.segments).collect();
        let has_gap = |pair: &[&Segment]| pair[0].dts + pair[0].duration() != pair[1].dts;
        if chunks.len() > 1 && segments.windows(2).any(has_gap) {
            return bad("There is a gap between two chunks.");
        }

        let track = create_track(source, renditions, rendition, &first.description);
        Ok(track.map(|track| Self { track, segments }))
    }

    pub fn count_samples(&self) -> u64 {
        self.segments.iter().map(|segment| segment.samples().count() as u64).sum()
    }

    pub fn clock(&self) -> TimeBase {
        TimeBase::per_second(self.track.timescale)
    }

    /// Returns the interval of the timeline in which the track is presented, in its ticks.
    pub fn span(&self) -> Range<i64> {
        let first_sample = self.segments.iter().find_map(|segment| segment.samples().next());
        let start = first_sample.unwrap_or_default().pts();
        start..start + self.segments.iter().map(|segment| segment.duration()).sum::<i64>()
    }

    /// Lays out one file with the initialization segment and the unchanged media segments.
    pub fn to_fragmented_mp4(&self, name: &str) -> File {
        self.lay_out(name, &self.segments)
    }

    /// Works like [`Self::to_fragmented_mp4`], with only these segments.
    pub fn lay_out(&self, name: &str, segments: &[&Segment]) -> File {
        let extents = segments.iter().map(|segment| segment.extent()).collect();
        File { name: name.to_owned(), header: write::encode_init_segment(&self.track), extents }
    }
}

/// Returns the part of the sample description that all chunks must share. For video that is only
/// the decoder configuration, because the other boxes can depend on a chunk's first frame.
pub(super) fn find_configuration(description: &[u8]) -> &[u8] {
    video_configuration(description).unwrap_or(description)
}
