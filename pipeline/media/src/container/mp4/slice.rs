//! Describes a small MP4 that holds some samples of a large one, without reading those samples.

use std::ops::Range;

use mp4_atom::{Elst, ElstEntry, FixedPoint, Tkhd};

use super::boxes::{FourCc, decode, encode, find, parse_boxes, wrap};
use super::read::Movie;
use super::sample::Sample;
use super::sample_table::SampleTable;
use super::track::Track;
use super::write::encode_file_header;
use crate::container::bytes::Slice;
use crate::model::source::MAX_CHAPTERS;

/// Downloading a gap of up to this size between two samples is faster than a second request.
const TASK_GAP_BYTES: u64 = 4 << 20;
/// Probing bridges only small gaps, because its samples are few and far apart.
const PROBE_GAP_BYTES: u64 = 64 << 10;
const PROBE_SAMPLES: usize = 64;
/// This is ffmpeg's default `probesize`.
const PROBE_BYTES: u64 = 5_000_000;

/// Decides which children of `moov` and `trak` are copied into a slice.
pub(super) type BoxFilter = fn(&FourCc) -> bool;

/// The samples that a slice takes from one track.
struct Selection<'a> {
    track: &'a Track,
    samples: &'a [Sample],
}

impl Movie {
    /// Builds the slice for a task from pairs of a track id and a range of sample indexes. Edit
    /// lists are dropped, so each track starts at DTS 0 and no sample is hidden.
    pub(crate) fn slice(&self, sample_ranges: impl Iterator<Item = (u32, Range<usize>)>) -> Slice {
        let selections: Vec<Selection> = sample_ranges
            .filter_map(|(id, range)| {
                let track = self.find_track(id)?;
                Some(Selection { track, samples: &track.samples[range] })
            })
            .collect();
        let keep: BoxFilter = |kind| matches!(kind, b"mvhd" | b"tkhd" | b"mdia");
        self.build_slice(&selections, TASK_GAP_BYTES, keep)
    }

    /// Builds the slice that ffprobe needs to describe the streams and the chapters.
    pub(crate) fn slice_beginning(&self) -> Slice {
        let chapter_track_ids = self.list_chapter_track_ids();
        let mut selections = Vec::new();
        for track in &self.tracks {
            let count = if chapter_track_ids.contains(&track.id) {
                // One more reveals that the limit is exceeded.
                MAX_CHAPTERS + 1
            } else if track.is_text() {
                1
            } else {
                count_probe_samples(&track.samples)
            };
            let samples = &track.samples[..count.min(track.samples.len())];
            selections.push(Selection { track, samples });
        }
        let keep: BoxFilter = |kind| !matches!(kind, b"edts" | b"mvex");
        self.build_slice(&selections, PROBE_GAP_BYTES, keep)
    }

    /// Lists the tracks whose samples are chapter titles.
    fn list_chapter_track_ids(&self) -> Vec<u32> {
        parse_boxes(&self.moov)
            .filter_map(|(_, trak)| find(trak, &[b"tref", b"chap"]))
            .flat_map(|ids| ids.as_chunks().0)
            .map(|id| u32::from_be_bytes(*id))
            .collect()
    }

    fn build_slice(&self, selections: &[Selection], max_gap_bytes: u64, keep: BoxFilter) -> Slice {
        let samples = selections.iter().flat_map(|selection| selection.samples);
        let ranges = merge_ranges(samples.map(Sample::bytes).collect(), max_gap_bytes);
        let layout = MdatLayout::new(ranges);

        let encode_moov = |data_start: u64| {
            let mut moov = Vec::new();
            for (kind, content) in parse_boxes(&self.moov) {
                if &kind == b"trak" {
                    if let Some(Selection { track, samples }) = find_selection(selections, content)
                    {
                        let samples = layout.relocate(samples, data_start);
                        moov.extend(rewrite_trak(content, track, samples, keep));
                    }
                } else if keep(&kind) {
                    moov.extend(wrap(&kind, &[content]));
                }
            }
            moov
        };
        let header = encode_file_header(b"avc1", encode_moov, layout.total_bytes);
        Slice { header, ranges: layout.ranges }
    }
}

/// Counts the first samples that stay within the limits for probing, plus the one that does not.
fn count_probe_samples(samples: &[Sample]) -> usize {
    let mut total_bytes = 0;
    let within_limits = samples.iter().take(PROBE_SAMPLES).take_while(|sample| {
        total_bytes += u64::from(sample.size);
        total_bytes < PROBE_BYTES
    });
    within_limits.count() + 1
}

fn find_selection<'a>(selections: &'a [Selection], trak: &[u8]) -> Option<&'a Selection<'a>> {
    let tkhd: Tkhd = decode(trak).ok().flatten()?;
    selections.iter().find(|selection| selection.track.id == tkhd.track_id)
}

/// Sorts byte ranges, and merges those that are at most `max_gap_bytes` apart.
fn merge_ranges(mut ranges: Vec<Range<u64>>, max_gap_bytes: u64) -> Vec<Range<u64>> {
    ranges.sort_by_key(|range| range.start);
    let mut merged: Vec<Range<u64>> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(last) if range.start <= last.end + max_gap_bytes => {
                last.end = last.end.max(range.end)
            }
            _ => merged.push(range),
        }
    }
    merged
}

/// The byte ranges of the source that are concatenated to form the `mdat` box of a slice.
struct MdatLayout {
    ranges: Vec<Range<u64>>,
    /// The offset of each range within the content of `mdat`.
    offsets: Vec<u64>,
    total_bytes: u64,
}

impl MdatLayout {
    fn new(ranges: Vec<Range<u64>>) -> Self {
        let mut offsets = Vec::new();
        let mut total_bytes = 0;
        for range in &ranges {
            offsets.push(total_bytes);
            total_bytes += range.end - range.start;
        }
        Self { ranges, offsets, total_bytes }
    }

    /// Gives samples of the source their positions in a slice whose data starts at `data_start`.
    fn relocate(&self, samples: &[Sample], data_start: u64) -> Vec<Sample> {
        samples
            .iter()
            .map(|sample| {
                let index = self.ranges.partition_point(|range| range.start <= sample.position) - 1;
                let offset_in_range = sample.position - self.ranges[index].start;
                Sample { position: data_start + self.offsets[index] + offset_in_range, ..*sample }
            })
            .collect()
    }
}

/// Copies a `trak` box, with a new sample table that lists only `samples`.
fn rewrite_trak(trak: &[u8], track: &Track, samples: Vec<Sample>, keep: BoxFilter) -> Vec<u8> {
    let stbl = SampleTable { samples, pcm_size: track.pcm_size }.encode(&track.description);
    let mut content = replace_box(trak, &[b"mdia", b"minf", b"stbl"], &stbl, keep);
    if track.is_text() {
        content.extend(encode_identity_edit_list());
    }
    wrap(b"trak", &[&content])
}

/// Copies the children of `parent` that `keep` accepts, and replaces the content of the descendant
/// at the end of `path`.
pub(super) fn replace_box(
    parent: &[u8],
    path: &[&FourCc],
    replacement: &[u8],
    keep: BoxFilter,
) -> Vec<u8> {
    let Some((&step, rest)) = path.split_first() else { return replacement.to_vec() };
    let mut copy = Vec::new();
    for (kind, content) in parse_boxes(parent).filter(|(kind, _)| keep(kind)) {
        if &kind == step {
            copy.extend(wrap(&kind, &[&replace_box(content, rest, replacement, |_| true)]));
        } else {
            copy.extend(wrap(&kind, &[content]));
        }
    }
    copy
}

/// Encodes an edit list that changes nothing. Without one, ffmpeg shows the last subtitle of a
/// track until the end of the file.
fn encode_identity_edit_list() -> Vec<u8> {
    let everything = ElstEntry {
        segment_duration: 1 << 38,
        media_time: Some(0),
        media_rate: FixedPoint::new(1, 0),
    };
    wrap(b"edts", &[&encode(&Elst { entries: vec![everything] })])
}
