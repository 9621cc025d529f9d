//! Makes a small MP4 from some samples of a large one, without reading them.

use std::ops::Range;

use mp4_atom::{Elst, ElstEntry, FixedPoint, Tkhd};

use super::write::{header, sample_table};
use super::{Movie, Sample, Track, children, decode, encode, wrap};
use crate::probe::index::Slice;

/// One request for bytes between two samples is faster than a second request.
const TASK_GAP_BYTES: u64 = 4 << 20;
/// The samples for ffprobe are few and far apart.
const PROBE_GAP_BYTES: u64 = 64 << 10;
/// ffprobe gets the first samples of each track, up to ffmpeg's default `probesize`.
const PROBE_SAMPLES: usize = 64;
const PROBE_BYTES: u64 = 5_000_000;
const MAX_CHAPTERS: usize = 1000;

impl Movie {
    /// The samples with these indexes, of the tracks with these ids. Each track's first sample has
    /// the decoding time 0, and none is hidden.
    pub(crate) fn slice(&self, wanted: &[(u32, Range<usize>)]) -> Slice {
        self.select(wanted, TASK_GAP_BYTES, |kind| [b"mvhd", b"tkhd", b"mdia"].contains(&kind))
    }

    /// What ffprobe needs to describe the streams and the chapters.
    pub(crate) fn beginning(&self) -> Slice {
        let chapters = self.chapter_tracks();
        let first = |track: &Track| {
            let count = match &track.handler {
                _ if chapters.contains(&track.id) => MAX_CHAPTERS,
                b"vide" | b"soun" => {
                    let sums = track.samples.iter().take(PROBE_SAMPLES).scan(0, |sum, sample| {
                        *sum += u64::from(sample.size);
                        Some(*sum)
                    });
                    sums.filter(|sum| *sum < PROBE_BYTES).count() + 1
                }
                _ => 1,
            };
            (track.id, 0..count.min(track.samples.len()))
        };
        let wanted: Vec<_> = self.tracks.iter().map(first).collect();
        self.select(&wanted, PROBE_GAP_BYTES, |kind| ![b"edts", b"mvex"].contains(&kind))
    }

    /// `keeps`: which children of `moov` and `trak` are needed.
    fn select(
        &self,
        wanted: &[(u32, Range<usize>)],
        gap: u64,
        keeps: fn(&[u8; 4]) -> bool,
    ) -> Slice {
        let chosen = |id: u32| {
            let track = self.tracks.iter().find(|track| track.id == id)?;
            Some((track, &track.samples[wanted.iter().find(|one| one.0 == id)?.1.clone()]))
        };
        let samples = wanted.iter().filter_map(|one| chosen(one.0)).flat_map(|one| one.1);
        let ranges = join(samples.map(Sample::bytes).collect(), gap);
        // For each range, the bytes of those before it.
        let mut before = vec![0];
        for range in &ranges {
            before.push(before[before.len() - 1] + range.end - range.start);
        }
        let moov = |base: u64| {
            let moved = |sample: &Sample| {
                let at = ranges.partition_point(|range| range.start <= sample.position) - 1;
                Sample {
                    position: base + before[at] + sample.position - ranges[at].start,
                    ..*sample
                }
            };
            let child = |(kind, content): ([u8; 4], &[u8])| {
                if &kind != b"trak" {
                    return keeps(&kind).then(|| wrap(&kind, &[content]));
                }
                let (track, samples) = chosen(decode::<Tkhd>(content).ok()??.track_id)?;
                let samples: Vec<Sample> = samples.iter().map(moved).collect();
                let table = sample_table(&track.description, &samples, track.pcm_size);
                let trak = replace(content, &[b"mdia", b"minf", b"stbl"], &table, keeps);
                let is_text = matches!(&track.handler, b"sbtl" | b"text");
                Some(wrap(&kind, &[&trak, &if is_text { show_all() } else { Vec::new() }]))
            };
            children(&self.moov).filter_map(child).flatten().collect()
        };
        Slice { header: header(moov, before[ranges.len()], false), ranges }
    }
}

/// An edit list that changes nothing. Without one, ffmpeg shows the last subtitle of a track until
/// the end of the file.
fn show_all() -> Vec<u8> {
    let all = ElstEntry {
        segment_duration: 1 << 38,
        media_time: Some(0),
        media_rate: FixedPoint::new(1, 0),
    };
    wrap(b"edts", &[&encode(&Elst { entries: vec![all] })])
}

/// Sorts the ranges, and joins those that are at most `gap` apart.
fn join(mut ranges: Vec<Range<u64>>, gap: u64) -> Vec<Range<u64>> {
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, joined| {
        let is_near = next.start <= joined.end + gap;
        if is_near {
            joined.end = joined.end.max(next.end);
        }
        is_near
    });
    ranges
}

/// The children of a box, with a new content of the one at the end of `path`.
fn replace(content: &[u8], path: &[&[u8; 4]], new: &[u8], keeps: fn(&[u8; 4]) -> bool) -> Vec<u8> {
    let Some((next, rest)) = path.split_first() else { return new.to_vec() };
    let child = |(kind, content): ([u8; 4], &[u8])| match kind == **next {
        true => wrap(&kind, &[&replace(content, rest, new, |_| true)]),
        false => wrap(&kind, &[content]),
    };
    children(content).filter(|(kind, _)| keeps(kind)).flat_map(child).collect()
}
