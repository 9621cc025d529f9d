//! The structure of Matroska and WebM files (RFC 9559): the header, the clusters and the cues.
//!
//! The header and any run of clusters are a valid file. ffmpeg reads everything else.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::probe::index::ReadAt;
use crate::{BadVideo, MediaError};

const EBML: u64 = 0x1A45_DFA3;
const SEGMENT: u64 = 0x1853_8067;
const SEEK_HEAD: u64 = 0x114D_9B74;
const SEEK_ID: u64 = 0x53AB;
const SEEK_POSITION: u64 = 0x53AC;
const INFO: u64 = 0x1549_A966;
const TRACKS: u64 = 0x1654_AE6B;
const TRACK_ENTRY: u64 = 0xAE;
const TRACK_NUMBER: u64 = 0xD7;
const CLUSTER: u64 = 0x1F43_B675;
const CHAPTERS: u64 = 0x1043_A770;
const CUES: u64 = 0x1C53_BB6B;
const CUE_TIME: u64 = 0xB3;
const CUE_TRACK_POSITIONS: u64 = 0xB7;
const CUE_DURATION: u64 = 0xB2;
const CUE_TRACK: u64 = 0xF7;
const CUE_CLUSTER_POSITION: u64 = 0xF1;
/// The beginning of a segment of unknown size.
const OPEN_SEGMENT: [u8; 5] = [0x18, 0x53, 0x80, 0x67, 0xFF];
const MAX_ELEMENT_BYTES: u64 = 64 << 20;

fn invalid(what: &str) -> MediaError {
    BadVideo(format!("The index of the Matroska file cannot be used: {what}.")).into()
}

/// The id of the element that begins with these bytes, the size of its content if it is known, and
/// the bytes after both (RFC 8794, 4).
fn split_element(bytes: &[u8]) -> Option<(u64, Option<u64>, &[u8])> {
    let length =
        |bytes: &[u8]| Some(bytes.first()?.leading_zeros() as usize + 1).filter(|n| *n <= 8);
    let (id, rest) = bytes.split_at_checked(length(bytes)?)?;
    let (size, rest) = rest.split_at_checked(length(rest)?)?;
    let unknown = (1 << (7 * size.len())) - 1;
    Some((number(id), Some(number(size) & unknown).filter(|size| *size != unknown), rest))
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// The id and the content of each element.
fn children(mut rest: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    std::iter::from_fn(move || {
        let (id, size, after) = split_element(rest)?;
        let (content, after) = after.split_at_checked(size? as usize)?;
        rest = after;
        Some((id, content))
    })
}

fn field(parent: &[u8], id: u64) -> Option<u64> {
    children(parent).find(|child| child.0 == id).map(|child| number(child.1))
}

/// The children of an element that is given with its id and size.
fn inside(element: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    children(element).flat_map(|(_, content)| children(content))
}

/// The id of the element at `position`, and where its content is. That of unknown size is empty, so
/// that its children come next.
fn element(file: &mut dyn ReadAt, position: u64) -> Result<Option<(u64, Range<u64>)>, MediaError> {
    let size = file.size();
    let bytes = file.read(position.min(size)..position.saturating_add(12).min(size))?;
    Ok(split_element(&bytes).map(|(id, content_bytes, rest)| {
        let start = position + (bytes.len() - rest.len()) as u64;
        (id, start..start + content_bytes.unwrap_or(0))
    }))
}

/// An entry of the file's index. Times are ticks of its stream.
pub struct CuePoint {
    pub time: i64,
    /// Muxers write it for subtitles.
    pub duration: Option<i64>,
    /// Where its cluster begins in the file.
    pub position: u64,
}

/// With this limit no sum of a few timestamps overflows.
fn read_ticks(parent: &[u8], id: u64) -> Option<i64> {
    field(parent, id).filter(|ticks| *ticks < 1 << 56).map(u64::cast_signed)
}

pub struct Matroska {
    /// Where the content of the segment is.
    segment: Range<u64>,
    pub first_cluster: u64,
    /// Where elements begin, by their ids.
    positions: BTreeMap<u64, u64>,
}

impl Matroska {
    /// `None` if the file has another format.
    pub fn read(file: &mut dyn ReadAt) -> Result<Option<Self>, MediaError> {
        let Some((EBML, ebml)) = element(file, 0)? else { return Ok(None) };
        let Some((SEGMENT, segment)) = element(file, ebml.end)? else { return Ok(None) };
        let mut position = segment.start;
        let positions = [(EBML, 0)].into();
        let mut found = Self { segment, first_cluster: 0, positions };
        loop {
            let (id, content) = element(file, position)?.ok_or_else(|| invalid("it is damaged"))?;
            if id == CLUSTER {
                break;
            }
            if [SEEK_HEAD, INFO, TRACKS, CHAPTERS, CUES].contains(&id) {
                found.positions.entry(id).or_insert(position);
            }
            position = content.end;
        }
        found.first_cluster = position;
        // The first seek head can name a second one.
        for _ in 0..2 {
            let seek_head = found.whole(file, SEEK_HEAD)?;
            for (_, seek) in inside(&seek_head) {
                if let Some((id, offset)) = field(seek, SEEK_ID).zip(field(seek, SEEK_POSITION)) {
                    found.positions.insert(id, found.segment.start.saturating_add(offset));
                }
            }
        }
        Ok(Some(found))
    }

    /// An element with its id and size. Empty if the file has none.
    fn whole(&self, file: &mut dyn ReadAt, id: u64) -> Result<Vec<u8>, MediaError> {
        let Some(&position) = self.positions.get(&id) else { return Ok(Vec::new()) };
        match element(file, position)? {
            Some((found, Range { end, .. }))
                if found == id && end <= file.size().min(position + MAX_ELEMENT_BYTES) =>
            {
                Ok(file.read(position..end)?)
            }
            _ => Err(invalid("an element is missing")),
        }
    }

    /// What a decoder needs before the clusters.
    pub fn header(&self, file: &mut dyn ReadAt) -> Result<Vec<u8>, MediaError> {
        let ebml = self.whole(file, EBML)?;
        let info = self.whole(file, INFO)?;
        Ok([ebml, OPEN_SEGMENT.into(), info, self.whole(file, TRACKS)?].concat())
    }

    pub fn chapters(&self, file: &mut dyn ReadAt) -> Result<Vec<u8>, MediaError> {
        self.whole(file, CHAPTERS)
    }

    /// The cue points of each stream, in ffmpeg's order of streams.
    pub fn cues(&self, file: &mut dyn ReadAt) -> Result<Vec<Vec<CuePoint>>, MediaError> {
        if self.segment.end > file.size() {
            return Err(invalid("the file is cut off"));
        }
        let tracks = self.whole(file, TRACKS)?;
        let cues = self.whole(file, CUES)?;
        let mut by_track = BTreeMap::<_, Vec<_>>::new();
        for (_, point) in inside(&cues) {
            let time = read_ticks(point, CUE_TIME);
            for (_, place) in children(point).filter(|child| child.0 == CUE_TRACK_POSITIONS) {
                let cluster = field(place, CUE_CLUSTER_POSITION)
                    .map(|at| self.segment.start.saturating_add(at));
                let Some((time, position)) = time.zip(cluster) else { continue };
                let cue = CuePoint { time, duration: read_ticks(place, CUE_DURATION), position };
                by_track.entry(field(place, CUE_TRACK)).or_default().push(cue);
            }
        }
        let entries = inside(&tracks).filter(|child| child.0 == TRACK_ENTRY);
        Ok(entries
            .map(|(_, entry)| by_track.remove(&field(entry, TRACK_NUMBER)).unwrap_or_default())
            .collect())
    }

    /// The positions of all clusters. It reads all over the file.
    pub fn clusters(&self, file: &mut dyn ReadAt) -> Result<Vec<u64>, MediaError> {
        let mut clusters = Vec::new();
        let mut position = self.first_cluster;
        while let Some((id, content)) = element(file, position)? {
            clusters.extend((id == CLUSTER).then_some(position));
            position = content.end;
        }
        Ok(clusters)
    }
}
