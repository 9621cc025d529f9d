//! MP4 and QuickTime files (ISO 14496-12).
//!
//! `mp4_atom` reads and writes the boxes whose fields matter here. All others are copied as bytes,
//! above all the sample description: so every codec that ffmpeg knows survives.

mod read;
mod slice;
pub(crate) mod write;

use mp4_atom::{Atom, Decode, Encode, Header};

use crate::model::source::Size;

pub use read::{Movie, Track, begins_as_mp4, incomplete_fragment};

/// A frame of video, a frame of audio or a line of text. Times are ticks of its track.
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
pub(crate) fn find<'a>(content: &'a [u8], path: &[&[u8; 4]]) -> Option<&'a [u8]> {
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
pub(crate) fn sample_entry(description: &[u8]) -> Option<([u8; 4], &[u8])> {
    children(description.strip_prefix(&[0, 0, 0, 0, 0, 0, 0, 1])?).next()
}

fn is_av1(description: &[u8]) -> bool {
    sample_entry(description).is_some_and(|(kind, _)| &kind == b"av01")
}

/// The decoder configuration in a sample description of H.264 (ISO 14496-15, 5.3.3.1) or of AV1
/// (AV1 Codec ISO Media File Format Binding, 2.3).
pub(crate) fn video_configuration(description: &[u8]) -> Option<&[u8]> {
    const VISUAL_FIELDS_BYTES: usize = 78;
    let kind = if is_av1(description) { b"av1C" } else { b"avcC" };
    find(sample_entry(description)?.1.get(VISUAL_FIELDS_BYTES..)?, &[kind])
}

/// The codec of such a description as RFC 6381 names it. Our AV1 has 8 bits.
pub(crate) fn codec_name(description: &[u8]) -> Option<String> {
    let [_, a, b, c] = *video_configuration(description)?.first_chunk()?;
    Some(if is_av1(description) {
        let profile = a >> 5;
        let level = a & 31;
        let tier = if b >> 7 == 0 { 'M' } else { 'H' };
        format!("av01.{profile}.{level:02}{tier}.08")
    } else {
        format!("avc1.{a:02x}{b:02x}{c:02x}")
    })
}

/// The size of the pictures in a sample description of video (ISO 14496-12, 12.1.3.2).
pub(crate) fn coded_size(description: &[u8]) -> Option<Size> {
    let [a, b, c, d] = *sample_entry(description)?.1.get(24..)?.first_chunk()?;
    let [width, height] = [[a, b], [c, d]].map(|side| u16::from_be_bytes(side).into());
    Some(Size { width, height })
}
