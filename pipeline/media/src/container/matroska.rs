//! Locates the header, the clusters and the cues of Matroska and WebM files (RFC 9559).
//!
//! The header followed by any run of clusters is a valid file, so what is inside the clusters can
//! be left to ffmpeg.

use std::collections::BTreeMap;
use std::ops::Range;

use super::aperture::Aperture;
use super::bytes::{ReadAt, read_up_to};
use super::changes::{Cutter, Section};
use crate::error::{BadVideo, MediaError};
use crate::model::source::{Crop, Size};
use crate::model::time::MAX_TICKS;

const EBML: u64 = 0x1A45_DFA3;
const SEGMENT: u64 = 0x1853_8067;
const SEEK_HEAD: u64 = 0x114D_9B74;
const SEEK_ID: u64 = 0x53AB;
const SEEK_POSITION: u64 = 0x53AC;
const INFO: u64 = 0x1549_A966;
const TRACKS: u64 = 0x1654_AE6B;
const TRACK_ENTRY: u64 = 0xAE;
const TRACK_NUMBER: u64 = 0xD7;
const VIDEO: u64 = 0xE0;
const PIXEL_WIDTH: u64 = 0xB0;
const PIXEL_HEIGHT: u64 = 0xBA;
const PIXEL_CROP_BOTTOM: u64 = 0x54AA;
const PIXEL_CROP_TOP: u64 = 0x54BB;
const PIXEL_CROP_LEFT: u64 = 0x54CC;
const PIXEL_CROP_RIGHT: u64 = 0x54DD;
const DISPLAY_WIDTH: u64 = 0x54B0;
const DISPLAY_HEIGHT: u64 = 0x54BA;
const CLUSTER: u64 = 0x1F43_B675;
const CHAPTERS: u64 = 0x1043_A770;
const CUES: u64 = 0x1C53_BB6B;
const CUE_TIME: u64 = 0xB3;
const CUE_TRACK_POSITIONS: u64 = 0xB7;
const CUE_DURATION: u64 = 0xB2;
const CUE_TRACK: u64 = 0xF7;
const CUE_CLUSTER_POSITION: u64 = 0xF1;

/// These bytes start a `Segment` element of unknown size.
const OPEN_SEGMENT: [u8; 5] = [0x18, 0x53, 0x80, 0x67, 0xFF];
/// An element's id takes up to 4 bytes, and its size up to 8.
const MAX_HEADER_BYTES: u64 = 12;
const MAX_ELEMENT_BYTES: u64 = 64 << 20;

/// An entry of the file's seek index. Times are in the time base of its stream.
pub struct CuePoint {
    pub time: i64,
    /// Muxers write a duration for subtitles.
    pub duration: Option<i64>,
    /// The byte offset of the cluster in the file.
    pub position: u64,
}

/// The layout of a Matroska file. The methods fail if the file cannot be read, or if an element
/// that they need is misplaced, truncated or too large.
pub struct Matroska {
    /// The byte range of the `Segment` element's content, to which stored offsets are relative.
    segment: Range<u64>,
    /// The byte offset of the first cluster.
    pub first_cluster: u64,
    /// The byte offsets of the top-level elements, by id.
    positions: BTreeMap<u64, u64>,
}

impl Matroska {
    /// Locates the top-level elements, or returns `None` if the file has another format.
    pub fn read(file: &mut dyn ReadAt) -> Result<Option<Self>, MediaError> {
        let Some((EBML, ebml)) = locate_element(file, 0)? else { return Ok(None) };
        let Some((SEGMENT, segment)) = locate_element(file, ebml.end)? else { return Ok(None) };

        let mut positions = BTreeMap::from([(EBML, 0)]);
        let mut position = segment.start;
        loop {
            let (id, content) =
                locate_element(file, position)?.ok_or_else(|| reject_index("it is damaged"))?;
            if id == CLUSTER {
                break;
            }
            if [SEEK_HEAD, INFO, TRACKS, CHAPTERS, CUES].contains(&id) {
                positions.entry(id).or_insert(position);
            }
            position = content.end;
        }

        let mut matroska = Self { segment, first_cluster: position, positions };
        matroska.follow_seek_head(file)?;
        // The first seek head can point to a second one.
        matroska.follow_seek_head(file)?;
        Ok(Some(matroska))
    }

    /// Reads what a demuxer needs in front of the clusters.
    pub fn read_header(&self, file: &mut dyn ReadAt) -> Result<Vec<u8>, MediaError> {
        let ebml = self.read_element(file, EBML)?;
        let info = self.read_element(file, INFO)?;
        let tracks = self.read_element(file, TRACKS)?;
        Ok([ebml, OPEN_SEGMENT.into(), info, tracks].concat())
    }

    /// Reads the `Chapters` element, if any, in a form that can be appended to the header.
    pub fn read_chapters(&self, file: &mut dyn ReadAt) -> Result<Vec<u8>, MediaError> {
        self.read_element(file, CHAPTERS)
    }

    /// Lists the pixel crops of the tracks that have one.
    pub fn read_apertures(&self, file: &mut dyn ReadAt) -> Result<Vec<Aperture>, MediaError> {
        let tracks = self.read_element(file, TRACKS)?;
        let entries = find_children(strip_header(&tracks), TRACK_ENTRY).enumerate();
        Ok(entries.filter_map(|(index, entry)| parse_aperture(index, entry)).collect())
    }

    /// Reads the cue points of each stream, in ffmpeg's order of streams.
    pub fn read_cues(&self, file: &mut dyn ReadAt) -> Result<Vec<Vec<CuePoint>>, MediaError> {
        if self.segment.end > file.size() {
            return Err(reject_index("the file is cut off"));
        }
        if let Some((EBML, _)) = locate_element(file, self.segment.end)? {
            return Err(reject_index("another file follows"));
        }
        let tracks = self.read_element(file, TRACKS)?;
        let cues = self.read_element(file, CUES)?;

        let mut cues_by_track = BTreeMap::<_, Vec<_>>::new();
        for (_, point) in parse_elements(strip_header(&cues)) {
            let Some(time) = find_ticks(point, CUE_TIME) else { continue };
            for entry in find_children(point, CUE_TRACK_POSITIONS) {
                let Some(offset) = find_uint(entry, CUE_CLUSTER_POSITION) else { continue };
                cues_by_track.entry(find_uint(entry, CUE_TRACK)).or_default().push(CuePoint {
                    time,
                    duration: find_ticks(entry, CUE_DURATION),
                    position: self.segment.start.saturating_add(offset),
                });
            }
        }

        Ok(find_children(strip_header(&tracks), TRACK_ENTRY)
            .map(|track| cues_by_track.remove(&find_uint(track, TRACK_NUMBER)).unwrap_or_default())
            .collect())
    }

    /// Returns the byte offsets of all clusters. It reads once for each, so it suits local files.
    pub fn locate_clusters(&self, file: &mut dyn ReadAt) -> Result<Vec<u64>, MediaError> {
        self.locate_all(file, CLUSTER)
    }

    /// Cuts a local file where another one was appended to it.
    pub(super) fn find_sections(&self, file: &mut dyn ReadAt) -> Result<Vec<Section>, MediaError> {
        let mut cutter = Cutter::default();
        for position in self.locate_all(file, EBML)? {
            cutter.cut(position, None);
        }
        Ok(cutter.finish(file.size()))
    }

    /// Returns the byte offsets of the elements with this id, from the first cluster on.
    fn locate_all(&self, file: &mut dyn ReadAt, wanted_id: u64) -> Result<Vec<u64>, MediaError> {
        let mut positions = Vec::new();
        let mut position = self.first_cluster;
        while let Some((id, content)) = locate_element(file, position)? {
            if id == wanted_id {
                positions.push(position);
            }
            position = content.end;
        }
        Ok(positions)
    }

    /// Records the positions that the seek head lists, which include elements after the clusters.
    fn follow_seek_head(&mut self, file: &mut dyn ReadAt) -> Result<(), MediaError> {
        let seek_head = self.read_element(file, SEEK_HEAD)?;
        for (_, seek) in parse_elements(strip_header(&seek_head)) {
            if let Some(id) = find_uint(seek, SEEK_ID)
                && let Some(offset) = find_uint(seek, SEEK_POSITION)
            {
                self.positions.insert(id, self.segment.start.saturating_add(offset));
            }
        }
        Ok(())
    }

    /// Reads a top-level element including its header. The result is empty if the file has none.
    fn read_element(&self, file: &mut dyn ReadAt, id: u64) -> Result<Vec<u8>, MediaError> {
        let Some(&position) = self.positions.get(&id) else { return Ok(Vec::new()) };
        if let Some((actual_id, content)) = locate_element(file, position)?
            && actual_id == id
            && content.end <= file.size().min(position + MAX_ELEMENT_BYTES)
        {
            return Ok(file.read(position..content.end)?);
        }
        Err(reject_index("an element is missing"))
    }
}

fn parse_aperture(stream_index: usize, track_entry: &[u8]) -> Option<Aperture> {
    let video = find_children(track_entry, VIDEO).next()?;
    let read = |id| find_uint(video, id).and_then(|value| u32::try_from(value).ok());

    let frame = Size { width: read(PIXEL_WIDTH)?, height: read(PIXEL_HEIGHT)? };
    let crop = Crop {
        left: read(PIXEL_CROP_LEFT).unwrap_or(0),
        top: read(PIXEL_CROP_TOP).unwrap_or(0),
        right: read(PIXEL_CROP_RIGHT).unwrap_or(0),
        bottom: read(PIXEL_CROP_BOTTOM).unwrap_or(0),
    };
    let display = match (read(DISPLAY_WIDTH), read(DISPLAY_HEIGHT)) {
        (Some(width), Some(height)) => Some(Size { width, height }),
        _ => None,
    };
    (crop != Crop::default()).then_some(Aperture { stream_index, frame, crop, display })
}

fn reject_index(reason: &str) -> MediaError {
    BadVideo(format!("The index of the Matroska file cannot be used: {reason}.")).into()
}

/// Returns the id of the element at `position` and the byte range of its content. An element of
/// unknown size counts as empty, so that a scan continues with its children.
fn locate_element(
    file: &mut dyn ReadAt,
    position: u64,
) -> Result<Option<(u64, Range<u64>)>, MediaError> {
    let bytes = read_up_to(file, position, MAX_HEADER_BYTES)?;
    let Some((header, rest)) = split_header(&bytes) else { return Ok(None) };
    let start = position + (bytes.len() - rest.len()) as u64;
    Ok(Some((header.id, start..start + header.content_bytes.unwrap_or(0))))
}

struct ElementHeader {
    id: u64,
    /// A muxer that cannot seek back leaves the size unknown.
    content_bytes: Option<u64>,
}

/// Parses an element's header, and returns it with the bytes that follow.
fn split_header(bytes: &[u8]) -> Option<(ElementHeader, &[u8])> {
    let (id, rest) = split_vint(bytes)?;
    let (size, rest) = split_vint(rest)?;

    // Each byte contributes 7 bits to the size. If all of them are set, the size is unknown.
    let value_mask = (1 << (7 * size.len())) - 1;
    let size = parse_uint(size) & value_mask;
    let content_bytes = (size != value_mask).then_some(size);
    Some((ElementHeader { id: parse_uint(id), content_bytes }, rest))
}

/// Splits off a variable-size integer, whose leading zero bits give its length (RFC 8794, 4).
fn split_vint(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = bytes.first()?.leading_zeros() as usize + 1;
    if length > 8 {
        return None;
    }
    bytes.split_at_checked(length)
}

fn parse_uint(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |value, byte| value << 8 | u64::from(*byte))
}

/// Iterates over the id and content of consecutive elements, until one is incomplete.
fn parse_elements(mut bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    std::iter::from_fn(move || {
        let (header, rest) = split_header(bytes)?;
        let (content, rest) = rest.split_at_checked(header.content_bytes? as usize)?;
        bytes = rest;
        Some((header.id, content))
    })
}

fn strip_header(element: &[u8]) -> &[u8] {
    split_header(element).map_or(&[], |(_, content)| content)
}

fn find_children(parent: &[u8], id: u64) -> impl Iterator<Item = &[u8]> {
    parse_elements(parent).filter(move |(child_id, _)| *child_id == id).map(|(_, content)| content)
}

fn find_uint(parent: &[u8], id: u64) -> Option<u64> {
    find_children(parent, id).next().map(parse_uint)
}

fn find_ticks(parent: &[u8], id: u64) -> Option<i64> {
    find_uint(parent, id).filter(|ticks| *ticks < MAX_TICKS).map(u64::cast_signed)
}
