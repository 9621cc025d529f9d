//! Finds, decodes and encodes boxes in memory. The *content* of a box is what follows its header.

use mp4_atom::{Atom, Decode, Encode, Header};

use crate::error::{BadVideo, MediaError};

/// A four-character code, such as the type of a box.
pub type FourCc = [u8; 4];

/// The content of a full box starts with these bytes if it has version 0 and no flags.
pub const VERSION_0: &[u8] = &[0; 4];

pub fn reject_index(reason: &str) -> MediaError {
    BadVideo(format!("The index of the MP4 cannot be used: {reason}.")).into()
}

impl From<mp4_atom::Error> for MediaError {
    fn from(error: mp4_atom::Error) -> Self {
        reject_index(&error.to_string())
    }
}

/// Iterates over the type and content of consecutive boxes, until one is incomplete.
pub fn parse_boxes(mut bytes: &[u8]) -> impl Iterator<Item = (FourCc, &[u8])> {
    std::iter::from_fn(move || {
        let header = Header::decode(&mut bytes).ok()?;
        let (content, rest) = bytes.split_at_checked(header.size.unwrap_or(bytes.len()))?;
        bytes = rest;
        Some((header.kind.into(), content))
    })
}

/// Follows a path of nested box types, and returns the content of the innermost box.
pub fn find<'a>(mut content: &'a [u8], path: &[&FourCc]) -> Option<&'a [u8]> {
    for &step in path {
        let (_, child) = parse_boxes(content).find(|(kind, _)| kind == step)?;
        content = child;
    }
    Some(content)
}

/// Decodes the first child of type `T`, if there is one.
pub fn decode<T: Atom>(parent: &[u8]) -> mp4_atom::Result<Option<T>> {
    find(parent, &[&T::KIND.into()]).map(|mut content| T::decode_body(&mut content)).transpose()
}

pub fn decode_required<T: Atom>(parent: &[u8]) -> Result<T, MediaError> {
    decode(parent)?.ok_or_else(|| reject_index(&format!("it has no {}", T::KIND)))
}

pub fn encode(atom: &impl Encode) -> Vec<u8> {
    let mut bytes = Vec::new();
    // Encoding fails only for a box of 4 GiB, or for a number that our own types cannot hold.
    atom.encode(&mut bytes).expect("the box is valid");
    bytes
}

pub fn encode_box_header(kind: &FourCc, content_bytes: u64) -> Vec<u8> {
    encode(&Header { kind: kind.into(), size: Some(content_bytes as usize) })
}

/// Builds a box whose content is the concatenation of `parts`.
pub fn wrap(kind: &FourCc, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    [encode_box_header(kind, content.len() as u64), content].concat()
}
