//! MP4 and QuickTime files (ISO 14496-12).
//!
//! `mp4_atom` reads and writes the boxes whose fields matter here. All others are copied as bytes,
//! above all the sample description: so every codec that ffmpeg knows survives.

mod read;
mod slice;
pub(crate) mod write;

use mp4_atom::{Atom, Decode, Encode, Header};

use crate::source::Size;

pub use read::{Movie, Track, begins_as_mp4, incomplete_fragment};

/// A frame of video, a frame of sound or a line of text. Times are ticks of its track.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// In the file, bytes.
    pub position: u64,
    pub size: u32,
    pub dts: i64,
    pub duration: u32,
    /// Its pts minus its dts.
    pub offset: i32,
    pub is_key: bool,
}

impl Sample {
    pub fn pts(&self) -> i64 {
        self.dts + i64::from(self.offset)
    }

    pub fn bytes(&self) -> std::ops::Range<u64> {
        self.position..self.position + u64::from(self.size)
    }
}

/// Bit `sample_is_non_sync_sample` of a sample's flags in a fragment.
const NOT_KEY: u32 = 1 << 16;

/// The type and the content of each box, up to the first that is incomplete.
fn children(mut rest: &[u8]) -> impl Iterator<Item = ([u8; 4], &[u8])> {
    std::iter::from_fn(move || {
        let header = Header::decode(&mut rest).ok()?;
        let (content, after) = rest.split_at_checked(header.size.unwrap_or(rest.len()))?;
        rest = after;
        Some((header.kind.into(), content))
    })
}

/// The content of the box at the end of this path.
fn find<'a>(content: &'a [u8], path: &[&[u8; 4]]) -> Option<&'a [u8]> {
    let child = |content, kind: &&[u8; 4]| Some(children(content).find(|one| one.0 == **kind)?.1);
    path.iter().try_fold(content, child)
}

/// The first child of type `T`, if there is one.
fn decode<T: Atom>(parent: &[u8]) -> mp4_atom::Result<Option<T>> {
    find(parent, &[&T::KIND.into()]).map(|mut content| T::decode_body(&mut content)).transpose()
}

fn encode(atom: &impl Encode) -> Vec<u8> {
    let mut bytes = Vec::new();
    // It fails only for a box of 4 GiB, or a number that our own types cannot hold.
    atom.encode(&mut bytes).expect("the box is valid");
    bytes
}

/// The beginning of a box with so many bytes of content.
fn box_header(kind: &[u8; 4], bytes: u64) -> Vec<u8> {
    encode(&Header { kind: kind.into(), size: Some(bytes as usize) })
}

/// A box with this content.
pub(crate) fn wrap(kind: &[u8; 4], parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    [box_header(kind, content.len() as u64), content].concat()
}

/// The only sample entry in the content of a box `stsd`.
fn sample_entry(description: &[u8]) -> Option<([u8; 4], &[u8])> {
    children(description.strip_prefix(&[0, 0, 0, 0, 0, 0, 0, 1])?).next()
}

/// The decoder configuration of H.264 in a sample description (ISO 14496-15, 5.3.3.1).
pub(crate) fn avc_configuration(description: &[u8]) -> Option<&[u8]> {
    const VISUAL_FIELDS_BYTES: usize = 78;
    find(sample_entry(description)?.1.get(VISUAL_FIELDS_BYTES..)?, &[b"avcC"])
}

/// The size of the pictures in a sample description of video (ISO 14496-12, 12.1.3.2).
pub(crate) fn coded_size(description: &[u8]) -> Option<Size> {
    let [a, b, c, d] = *sample_entry(description)?.1.get(24..)?.first_chunk()?;
    let [width, height] = [[a, b], [c, d]].map(|side| u16::from_be_bytes(side).into());
    Some(Size { width, height })
}
