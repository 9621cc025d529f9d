//! Lays out a progressive MP4: `moov` first, and then the interleaved samples of all tracks.

use crate::container::mp4::Sample;
use crate::container::mp4::write::{self, Content, Track};
use crate::model::cue::Cue;
use crate::model::source::Label;
use crate::model::task::Extent;
use crate::package::file::File;
use crate::package::text::{self, SubtitleTrack, TextSample};
use crate::package::tracks::SegmentedTrack;

pub(super) struct ProgressiveMp4<'a> {
    /// The video track, if there is one, and then the audio tracks.
    pub media: Vec<SegmentedTrack<'a>>,
    pub subtitles: Vec<SubtitleTrack>,
    pub chapters: Vec<Cue>,
    /// The video of an excerpt is moved so that it starts at 0.
    pub is_excerpt: bool,
}

impl ProgressiveMp4<'_> {
    pub fn into_file(mut self, name: &str) -> File {
        // Text is small and is in no artifact. It comes first in `mdat`, so that it can be a part
        // of the file's header.
        let mut text_data = Vec::new();
        let text_tracks = self.write_text_tracks(&mut text_data);
        let extents = interleave(&mut self.media, text_data.len() as u64);

        let mut tracks: Vec<Track> = self.media.into_iter().map(|media| media.track).collect();
        tracks.iter_mut().for_each(remove_negative_offsets);
        tracks.extend(text_tracks);
        if self.is_excerpt {
            let frames = &mut tracks[0].samples;
            let start = frames[0].pts();
            for frame in frames {
                frame.dts -= start;
            }
        }

        let mdat = File { name: name.to_owned(), header: text_data, extents };
        let mut header = write::encode_movie_header(&tracks, &self.chapters, mdat.bytes());
        header.extend(&mdat.header);
        File { header, ..mdat }
    }

    /// Creates the tracks for subtitles and chapters, and appends their samples to `data`.
    fn write_text_tracks(&self, data: &mut Vec<u8>) -> Vec<Track<'static>> {
        let mut tracks = Vec::new();
        for SubtitleTrack { label, cues } in &self.subtitles {
            tracks.push(write_text_track(Content::Subtitles, label, cues, data));
        }

        if let Some(first_chapter) = self.chapters.first() {
            let mut track =
                write_text_track(Content::Chapters, &Label::default(), &self.chapters, data);
            // Players would list the empty sample before the first title as a chapter.
            if first_chapter.start_ms > 0 {
                track.samples.remove(0);
            }
            tracks.push(track);
        }
        tracks
    }
}

/// Copied video has negative composition offsets, which not all players accept in such a file.
fn remove_negative_offsets(track: &mut Track) {
    let offsets = track.samples.iter().map(|sample| sample.composition_offset);
    let lowest_offset = offsets.fold(0, i32::min);
    for sample in &mut track.samples {
        sample.dts += i64::from(lowest_offset);
        sample.composition_offset -= lowest_offset;
    }
}

pub(super) fn write_text_track<'a>(
    content: Content<'a>,
    label: &Label,
    cues: &[Cue],
    data: &mut Vec<u8>,
) -> Track<'a> {
    let mut samples = Vec::new();
    let mut dts = 0;
    for TextSample { duration_ms, bytes } in text::encode_tx3g_samples(cues) {
        samples.push(Sample {
            position: data.len() as u64,
            size: bytes.len() as u32,
            dts,
            duration: duration_ms,
            composition_offset: 0,
            is_keyframe: true,
        });
        data.extend(bytes);
        dts += i64::from(duration_ms);
    }

    let description = write::encode_description(&text::encode_tx3g_sample_entry());
    Track { content, label: label.clone(), timescale: 1000, description, samples }
}

/// The samples of one segment that are decoded within the same second.
struct Run {
    second: i64,
    track_index: usize,
    extent: Extent,
    samples: Vec<Sample>,
}

/// Interleaves the tracks second by second, so that a player can read the file without seeking.
/// Each track gets its samples, which are placed in `mdat` from `position` on. Returns the extents
/// that must be copied there.
fn interleave(media: &mut [SegmentedTrack], mut position: u64) -> Vec<Extent> {
    let mut runs = split_into_runs(media);
    // The sort is stable, so the runs of a track stay in order.
    runs.sort_by_key(|run| (run.second, run.track_index));

    let mut extents = Vec::new();
    for run in runs {
        for sample in run.samples {
            media[run.track_index].track.samples.push(Sample { position, ..sample });
            position += u64::from(sample.size);
        }
        extents.push(run.extent);
    }
    extents
}

fn split_into_runs(media: &[SegmentedTrack]) -> Vec<Run> {
    let mut runs = Vec::new();
    for (track_index, SegmentedTrack { track, segments }) in media.iter().enumerate() {
        let to_second = |sample: &Sample| sample.dts / i64::from(track.timescale);
        for segment in segments {
            let artifact = segment.extent();
            let samples: Vec<Sample> = segment.samples().collect();

            for run in samples.chunk_by(|a, b| to_second(a) == to_second(b)) {
                let bytes = run[0].position..run[run.len() - 1].bytes().end;
                runs.push(Run {
                    second: to_second(&run[0]),
                    track_index,
                    extent: Extent { bytes, ..artifact.clone() },
                    samples: run.to_vec(),
                });
            }
        }
    }
    runs
}
