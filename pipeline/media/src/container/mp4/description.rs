//! Getters for a track's *sample description*, which is the content of its `stsd` box.

use super::boxes::{FourCc, VERSION_0, find, parse_boxes};
use crate::model::source::Size;

/// A list of boxes such as `stsd` or `dref` has this entry count if it holds a single entry.
pub const ONE_ENTRY: &[u8] = &1_u32.to_be_bytes();
/// In a visual sample entry, the child boxes follow this many bytes.
pub const VISUAL_FIELDS_BYTES: usize = 78;

/// Returns the type and content of the sample entry, or `None` unless there is exactly one.
pub fn sample_entry(description: &[u8]) -> Option<(FourCc, &[u8])> {
    parse_boxes(description.strip_prefix(VERSION_0)?.strip_prefix(ONE_ENTRY)?).next()
}

pub fn is_av1(description: &[u8]) -> bool {
    sample_entry(description).is_some_and(|(kind, _)| &kind == b"av01")
}

/// Returns the decoder configuration record of H.264 or HEVC (ISO 14496-15, 5.3.3.1 and 8.3.3.1),
/// or of AV1 (AV1 Codec ISO Media File Format Binding, 2.3).
pub fn video_configuration(description: &[u8]) -> Option<&[u8]> {
    let (_, entry) = sample_entry(description)?;
    let children = entry.get(VISUAL_FIELDS_BYTES..)?;
    [b"avcC", b"hvcC", b"av1C"].into_iter().find_map(|kind| find(children, &[kind]))
}

/// Returns whether a decoder that was set up by one description can go on with the video of the
/// next. If its keyframes have their parameter sets, these may differ.
pub fn can_follow(one: &[u8], next: &[u8], has_parameter_sets: bool) -> bool {
    let describe = |description| {
        let record = video_configuration(description).unwrap_or_default();
        // The second byte has the profile, which limits the bit depth and the chroma format.
        let fixed_part = if has_parameter_sets { record.get(1..2) } else { Some(record) };
        let codec = sample_entry(description).map(|(kind, _)| kind);
        (codec, coded_size(description), display_size(description), fixed_part)
    };
    describe(one) == describe(next)
}

/// Returns the RFC 6381 codec string of H.264, HEVC or AV1, such as `avc1.64001f`.
pub fn codec_name(description: &[u8]) -> Option<String> {
    let record = video_configuration(description)?;
    let [_, first, second, third] = *record.first_chunk()?;
    match &sample_entry(description)?.0 {
        b"av01" => {
            let tier = if second >> 7 == 0 { 'M' } else { 'H' };
            let bits = if second & 0x40 == 0 { 8 } else { 10 };
            Some(format!("av01.{}.{:02}{tier}.{bits:02}", first >> 5, first & 0x1f))
        }
        b"hvc1" => {
            let compatibility = read_u32(record, 2)?.reverse_bits();
            let tier = if first & 0x20 == 0 { 'L' } else { 'H' };
            let constraints = record.get(6)?;
            let level = record.get(12)?;
            Some(format!("hvc1.{}.{compatibility:X}.{tier}{level}.{constraints:X}", first & 0x1f))
        }
        _ => Some(format!("avc1.{first:02x}{second:02x}{third:02x}")),
    }
}

/// Returns the frame size after the pixel aspect ratio is applied.
pub fn display_size(description: &[u8]) -> Option<Size> {
    let size = coded_size(description)?;
    let (_, entry) = sample_entry(description)?;
    let aspect = find(entry.get(VISUAL_FIELDS_BYTES..)?, &[b"pasp"]).unwrap_or_default();
    let stretch = || {
        let scaled_width = u64::from(size.width) * u64::from(read_u32(aspect, 0)?);
        u16::try_from(scaled_width.checked_div(read_u32(aspect, 4)?.into())?).ok()
    };
    let width = stretch().filter(|width| *width > 0).map_or(size.width, u32::from);
    Some(Size { width, ..size })
}

/// Returns the frame size in a visual sample entry (ISO 14496-12, 12.1.3.2).
pub fn coded_size(description: &[u8]) -> Option<Size> {
    let (_, entry) = sample_entry(description)?;
    Some(Size { width: read_u16(entry, 24)?.into(), height: read_u16(entry, 26)?.into() })
}

/// Returns the size of one PCM sample of all channels, from a QuickTime audio description.
pub fn pcm_frame_bytes(description: &[u8]) -> Option<u32> {
    let (format, entry) = sample_entry(description)?;
    let version = read_u16(entry, 8)?;
    match version {
        0 if matches!(&format, b"twos" | b"sowt" | b"raw ") => {
            let channels = u32::from(read_u16(entry, 16)?);
            let bits_per_sample = u32::from(read_u16(entry, 18)?);
            Some(channels * bits_per_sample / 8)
        }
        1 => {
            let samples_per_packet = read_u32(entry, 28)?;
            let bytes_per_frame = read_u32(entry, 36)?;
            (samples_per_packet == 1).then_some(bytes_per_frame)
        }
        _ => None,
    }
}

fn read_u16(bytes: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*bytes.get(offset..)?.first_chunk()?))
}

fn read_u32(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(offset..)?.first_chunk()?))
}
