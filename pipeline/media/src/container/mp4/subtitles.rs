//! Adds subtitle tracks to a progressive MP4 that vp has written, without reading its media.

use std::ops::Range;

use mp4_atom::{Co64, Hdlr, Mdhd, Mvhd, Tkhd};

use super::boxes::{FourCc, decode_required, encode, encode_box_header, find, parse_boxes, wrap};
use super::read::{BoxLocation, Movie, locate_box};
use super::slice::replace_box;
use super::write::{MOVIE_TIMESCALE, Track, encode_with_own_size};
use crate::container::bytes::{ReadAt, Slice};
use crate::error::{BadVideo, MediaError};
use crate::model::source::Label;

const SAMPLE_TABLE: [&FourCc; 3] = [b"mdia", b"minf", b"stbl"];

/// The index of such a file, which consists of `ftyp`, `moov` and `mdat`.
pub struct FinishedMp4 {
    ftyp: Vec<u8>,
    mvhd: Mvhd,
    traks: Vec<Trak>,
    /// The boxes that follow the tracks in `moov`.
    other_boxes: Vec<u8>,
    /// The byte range of the content of `mdat`.
    data: Range<u64>,
}

struct Trak {
    id: u32,
    content: Vec<u8>,
    chunk_offsets: Vec<u64>,
    /// Only subtitles have this.
    text: Option<Text>,
}

struct Text {
    label: Label,
    bytes: Range<u64>,
}

fn refuse() -> MediaError {
    BadVideo("The file is not an MP4 as vp writes them. Transcode it first.".to_owned()).into()
}

impl FinishedMp4 {
    /// # Errors
    /// The file cannot be read, or has another layout.
    pub fn read(file: &mut dyn ReadAt) -> Result<Self, MediaError> {
        let ftyp = require_box(file, 0, *b"ftyp")?;
        let moov = require_box(file, ftyp.end, *b"moov")?;
        let data = require_box(file, moov.end, *b"mdat")?;
        let movie = Movie::read(file)?;
        let mvhd: Mvhd = decode_required(&movie.moov)?;
        if data.end != file.size() || mvhd.timescale != MOVIE_TIMESCALE {
            return Err(refuse());
        }

        let mut traks = Vec::new();
        let mut other_boxes = Vec::new();
        for (kind, content) in parse_boxes(&movie.moov) {
            match &kind {
                b"mvhd" => {}
                b"trak" => traks.push(Trak::parse(content, &movie, &data)?),
                _ => other_boxes.extend(wrap(&kind, &[content])),
            }
        }
        Ok(Self { ftyp: file.read(0..ftyp.end)?, mvhd, traks, other_boxes, data })
    }

    pub fn duration_s(&self) -> f64 {
        self.mvhd.duration as f64 / f64::from(MOVIE_TIMESCALE)
    }

    /// Describes the file with these tracks, whose samples are in `text_data`. Each one replaces
    /// the last track that [`Label::is_replaced_by`] it, or else follows all others.
    pub fn put_subtitles(&self, tracks: &[Track<'_>], text_data: &[u8]) -> Slice {
        let mut ids = Vec::new();
        let mut removed = Vec::new();
        let mut mvhd = self.mvhd.clone();
        for track in tracks {
            let replaced = self.traks.iter().rev().find_map(|trak| {
                let text = trak.text.as_ref()?;
                text.label.is_replaced_by(&track.label).then_some((trak.id, text.bytes.clone()))
            });
            if let Some((id, bytes)) = replaced {
                ids.push(id);
                removed.push(bytes);
            } else {
                ids.push(mvhd.next_track_id);
                mvhd.next_track_id = mvhd.next_track_id.saturating_add(1);
            }
        }

        let ranges = subtract(&self.data, removed);
        let kept_bytes = count_bytes_before(&ranges, self.data.end);
        let header = encode_with_own_size(|data_start| {
            let encode_new =
                |index: usize| tracks[index].encode_progressive_trak(ids[index], data_start, &[]);
            let kept_start = data_start + text_data.len() as u64;

            let mut moov = encode(&mvhd);
            for trak in &self.traks {
                moov.extend(match ids.iter().position(|id| *id == trak.id) {
                    Some(index) => encode_new(index),
                    None => trak.relocate(&ranges, kept_start),
                });
            }
            let added = (0..tracks.len()).filter(|index| ids[*index] >= self.mvhd.next_track_id);
            moov.extend(added.flat_map(encode_new));

            let mdat = encode_box_header(b"mdat", text_data.len() as u64 + kept_bytes);
            [self.ftyp.clone(), wrap(b"moov", &[&moov, &self.other_boxes]), mdat].concat()
        });
        Slice { header: [&header, text_data].concat(), ranges }
    }
}

impl Trak {
    fn parse(content: &[u8], movie: &Movie, data: &Range<u64>) -> Result<Self, MediaError> {
        let id = decode_required::<Tkhd>(content)?.track_id;
        let stbl = find(content, &SAMPLE_TABLE).unwrap_or_default();
        let chunk_offsets = decode_required::<Co64>(stbl).map_err(|_| refuse())?.entries;

        let mut text = None;
        if let Some(track) = movie.find_track(id).filter(|track| track.has_handler(b"sbtl")) {
            let samples = &track.samples;
            let (first, last) = samples.first().zip(samples.last()).ok_or_else(refuse)?;
            let has_gap = samples.windows(2).any(|pair| pair[0].bytes().end != pair[1].position);
            if has_gap || first.position < data.start {
                return Err(refuse());
            }

            let mdia = find(content, &[b"mdia"]).unwrap_or_default();
            let label = Label {
                language: Some(decode_required::<Mdhd>(mdia)?.language),
                title: Some(decode_required::<Hdlr>(mdia)?.name).filter(|name| !name.is_empty()),
                ..Label::default()
            };
            text = Some(Text { label, bytes: first.position..last.bytes().end });
        }
        Ok(Self { id, content: content.to_vec(), chunk_offsets, text })
    }

    /// Encodes the box for a file that has these byte ranges of the old one from `start` on.
    fn relocate(&self, ranges: &[Range<u64>], start: u64) -> Vec<u8> {
        let move_chunk = |offset: &u64| start + count_bytes_before(ranges, *offset);
        let co64 = Co64 { entries: self.chunk_offsets.iter().map(move_chunk).collect() };

        let mut stbl = Vec::new();
        for (kind, content) in parse_boxes(find(&self.content, &SAMPLE_TABLE).unwrap_or_default()) {
            stbl.extend(if &kind == b"co64" { encode(&co64) } else { wrap(&kind, &[content]) });
        }
        wrap(b"trak", &[&replace_box(&self.content, &SAMPLE_TABLE, &stbl, |_| true)])
    }
}

/// Returns the byte range of the content of the box at `position`.
fn require_box(
    file: &mut dyn ReadAt,
    position: u64,
    wanted: FourCc,
) -> Result<Range<u64>, MediaError> {
    match locate_box(file, position)? {
        Some(BoxLocation { kind, content }) if kind == wanted => Ok(content),
        _ => Err(refuse()),
    }
}

/// Returns the parts of `whole` that are outside of all `removed` ranges.
fn subtract(whole: &Range<u64>, mut removed: Vec<Range<u64>>) -> Vec<Range<u64>> {
    removed.sort_by_key(|range| range.start);
    let mut kept = Vec::new();
    let mut start = whole.start;
    for range in removed {
        kept.push(start..range.start);
        start = range.end;
    }
    kept.push(start..whole.end);
    kept.retain(|range| !range.is_empty());
    kept
}

fn count_bytes_before(ranges: &[Range<u64>], position: u64) -> u64 {
    ranges.iter().map(|range| range.end.min(position).saturating_sub(range.start)).sum()
}
