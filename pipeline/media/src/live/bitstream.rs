//! Reads and rewrites H.264 and HEVC as they are stored in MP4 (ISO 14496-15), without decoding.
//!
//! A frame is a list of *NAL units*. Besides its slices, it can have *parameter sets*, which
//! configure the decoder, and *SEI* messages, which can say anything, such as where the camera is.

use mp4_atom::{Atom, Avcc, Hvcc};

use crate::container::mp4::write::encode_description;
use crate::container::mp4::{
    VISUAL_FIELDS_BYTES, encode, parse_boxes, sample_entry, video_configuration, wrap,
};

const LENGTH_BYTES: u8 = 4;
const START_CODE: &[u8] = &[0, 0, 0, 1];
const H264_IDR_SLICE: u8 = 5;
const HEVC_PARAMETER_SETS: [u8; 3] = [32, 33, 34];

/// These SEI messages affect what a viewer sees: buffering, timing, recovery points, 3D packing,
/// orientation, and three for HDR (ITU-T H.264 and H.265, annex D).
const DISPLAY_MESSAGES: [usize; 8] = [0, 1, 6, 45, 47, 137, 144, 147];
const REGISTERED_MESSAGE: usize = 4;
/// A registered message with CEA-608 captions begins like this (ATSC A/72).
const CAPTIONS_PREFIX: &[u8] = b"\xb5\x00\x31GA94\x03";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Codec {
    H264,
    Hevc,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Slice,
    ParameterSet,
    Sei,
    EndOfSequence,
    Other,
}

/// The codec and the parameter sets of a sample description.
pub(super) struct Bitstream {
    codec: Codec,
    parameter_sets: Vec<Vec<u8>>,
}

/// A frame without private data.
pub(super) struct CleanFrame {
    pub data: Vec<u8>,
    pub has_closed_captions: bool,
    /// Whether it is an H.264 keyframe but no IDR frame, so later frames may refer to earlier ones.
    pub is_recovery_point: bool,
}

impl Bitstream {
    /// Returns `None` for another codec.
    pub fn read(description: &[u8]) -> Option<Self> {
        let mut record = video_configuration(description)?;
        match &sample_entry(description)?.0 {
            b"avc1" => {
                let record = Avcc::decode_body(&mut record).ok()?;
                let sets = [record.sequence_parameter_sets, record.picture_parameter_sets];
                (record.length_size == LENGTH_BYTES)
                    .then(|| Self { codec: Codec::H264, parameter_sets: sets.concat() })
            }
            b"hev1" | b"hvc1" => {
                let record = read_hevc_record(record)?;
                let parameter_sets = record.arrays.into_iter().flat_map(|array| array.nalus);
                (record.length_size_minus_one + 1 == LENGTH_BYTES)
                    .then(|| Self { codec: Codec::Hevc, parameter_sets: parameter_sets.collect() })
            }
            _ => None,
        }
    }

    /// Names ffmpeg's demuxer for the result of [`Self::isolate`].
    pub fn name_demuxer(&self) -> &'static str {
        match self.codec {
            Codec::H264 => "h264",
            Codec::Hevc => "hevc",
        }
    }

    /// Returns whether a frame has parameter sets that the description lacks.
    pub fn is_reconfigured_by(&self, frame: &[u8]) -> bool {
        let is_known = |unit: &[u8]| self.parameter_sets.iter().any(|set| trim(set) == unit);
        !self.list_parameter_sets(frame).into_iter().all(is_known)
    }

    pub fn list_parameter_sets<'a>(&self, frame: &'a [u8]) -> Vec<&'a [u8]> {
        split_units(frame).filter(|unit| self.find_role(unit) == Role::ParameterSet).collect()
    }

    /// Writes a keyframe as a stream of its own, with start codes.
    pub fn isolate(&self, keyframe: &[u8]) -> Vec<u8> {
        let frame = self.clean(keyframe, true).map(|frame| frame.data).unwrap_or_default();
        split_units(&frame).flat_map(|unit| [START_CODE, unit]).collect::<Vec<_>>().concat()
    }

    /// Keeps what viewers need, and gives a keyframe all its parameter sets, so that it can follow
    /// video that had others. Returns `None` if the frame is so damaged that it has no slice.
    pub fn clean(&self, frame: &[u8], is_keyframe: bool) -> Option<CleanFrame> {
        let mut sets = self.list_parameter_sets(frame);
        if is_keyframe {
            let own_types: Vec<u8> = sets.iter().map(|unit| self.read_type(unit)).collect();
            let known = self.parameter_sets.iter().map(|set| trim(set));
            sets.extend(known.filter(|set| !own_types.contains(&self.read_type(set))));
            sets.sort_by_key(|unit| self.read_type(unit));
        }

        let mut data = Vec::with_capacity(frame.len());
        sets.into_iter().for_each(|unit| push_unit(&mut data, unit));
        let mut has_closed_captions = false;
        let mut slice_type = None;
        for unit in split_units(frame) {
            match self.find_role(unit) {
                Role::Slice => {
                    slice_type = Some(self.read_type(unit));
                    push_unit(&mut data, unit);
                }
                Role::EndOfSequence => push_unit(&mut data, unit),
                Role::Sei => has_closed_captions |= self.push_public_messages(&mut data, unit),
                Role::ParameterSet | Role::Other => {}
            }
        }

        let is_idr = slice_type? == H264_IDR_SLICE;
        let is_recovery_point = self.codec == Codec::H264 && is_keyframe && !is_idr;
        Some(CleanFrame { data, has_closed_captions, is_recovery_point })
    }

    /// Returns whether the SEI unit has closed captions.
    fn push_public_messages(&self, data: &mut Vec<u8>, unit: &[u8]) -> bool {
        let header_bytes = if self.codec == Codec::H264 { 1 } else { 2 };
        let Some((header, body)) = unit.split_at_checked(header_bytes) else { return false };
        let body = unescape(body);

        let mut kept = Vec::new();
        let mut has_closed_captions = false;
        let mut rest = &body[..];
        loop {
            let message = rest;
            let Some((kind, payload)) = take_message(&mut rest) else { break };
            let is_captions = kind == REGISTERED_MESSAGE && payload.starts_with(CAPTIONS_PREFIX);
            has_closed_captions |= is_captions;
            if is_captions || DISPLAY_MESSAGES.contains(&kind) {
                kept.extend(&message[..message.len() - rest.len()]);
            }
        }

        if !kept.is_empty() {
            let stop_bit = [0x80];
            push_unit(data, &[header, &escape(&kept), &stop_bit].concat());
        }
        has_closed_captions
    }

    fn read_type(&self, unit: &[u8]) -> u8 {
        let header = unit.first().copied().unwrap_or_default();
        match self.codec {
            Codec::H264 => header & 0x1f,
            Codec::Hevc => (header >> 1) & 0x3f,
        }
    }

    /// The types are in table 7-1 of both standards.
    fn find_role(&self, unit: &[u8]) -> Role {
        match (self.codec, self.read_type(unit)) {
            (Codec::H264, 1..=5) | (Codec::Hevc, 0..=21) => Role::Slice,
            (Codec::H264, 7 | 8) | (Codec::Hevc, 32..=34) => Role::ParameterSet,
            (Codec::H264, 6) | (Codec::Hevc, 39 | 40) => Role::Sei,
            (Codec::H264, 10) | (Codec::Hevc, 36) => Role::EndOfSequence,
            _ => Role::Other,
        }
    }
}

/// Gives HEVC the tag that Apple's players demand, and leaves out its SEI messages, and the bit
/// rate, which differs from one recording to the next.
pub(super) fn clean_description(description: &[u8]) -> Option<Vec<u8>> {
    let (kind, entry) = sample_entry(description)?;
    let (fields, children) = entry.split_at_checked(VISUAL_FIELDS_BYTES)?;

    let mut content = fields.to_vec();
    for (child, body) in parse_boxes(children) {
        match &child {
            b"hvcC" => content.extend(encode(&read_hevc_record(body)?)),
            b"btrt" => {}
            _ => content.extend(wrap(&child, &[body])),
        }
    }
    let kind = if &kind == b"hev1" { b"hvc1" } else { &kind };
    Some(encode_description(&wrap(kind, &[&content])))
}

fn read_hevc_record(mut body: &[u8]) -> Option<Hvcc> {
    let mut record = Hvcc::decode_body(&mut body).ok()?;
    record.arrays.retain(|array| HEVC_PARAMETER_SETS.contains(&array.nal_unit_type));
    record.arrays.iter_mut().for_each(|array| array.completeness = true);
    Some(record)
}

/// Iterates over the NAL units of a frame, until one is incomplete.
fn split_units(mut frame: &[u8]) -> impl Iterator<Item = &[u8]> {
    let units = std::iter::from_fn(move || {
        let (length, rest) = frame.split_first_chunk()?;
        frame = rest;
        frame.split_off(..u32::from_be_bytes(*length) as usize)
    });
    units.map(trim).filter(|unit| !unit.is_empty())
}

/// A NAL unit never ends in a zero, so those are padding.
fn trim(unit: &[u8]) -> &[u8] {
    &unit[..unit.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

fn push_unit(frame: &mut Vec<u8>, unit: &[u8]) {
    frame.extend((unit.len() as u32).to_be_bytes());
    frame.extend(unit);
}

/// Returns the type and the payload of the next SEI message.
fn take_message<'a>(bytes: &mut &'a [u8]) -> Option<(usize, &'a [u8])> {
    let mut take_number = || {
        let last = bytes.iter().position(|byte| *byte != u8::MAX)?;
        Some(bytes.split_off(..=last)?.iter().map(|byte| usize::from(*byte)).sum::<usize>())
    };
    let kind = take_number()?;
    let size = take_number()?;
    Some((kind, bytes.split_off(..size)?))
}

/// Removes the bytes that keep a payload from looking like a start code (H.264, 7.4.1).
fn unescape(escaped: &[u8]) -> Vec<u8> {
    let is_payload = |index: &usize| !escaped[..=*index].ends_with(&[0, 0, 3]);
    (0..escaped.len()).filter(is_payload).map(|index| escaped[index]).collect()
}

fn escape(payload: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::new();
    for &byte in payload {
        if byte <= 3 && escaped.ends_with(&[0, 0]) {
            escaped.push(3);
        }
        escaped.push(byte);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPS: &[u8] = b"\x67s";
    const PPS: &[u8] = b"\x68p";
    const OTHER_PPS: &[u8] = b"\x68q";
    const IDR: &[u8] = b"\x65i";
    const PLACE: &[u8] = b"\x06\x05\x0b+48.1+11.5/\x80";
    const CAPTIONS: &[u8] = b"\x06\x04\x0b\xb5\x00\x31GA94\x03\x00\x00\x03\x01\x80";
    const BOTH: &[u8] = b"\x06\x05\x02id\x04\x0b\xb5\x00\x31GA94\x03\x00\x00\x03\x01\x80";
    const VENDOR_UNIT: &[u8] = b"\x1eserial number";

    fn join(units: &[&[u8]]) -> Vec<u8> {
        let mut frame = Vec::new();
        units.iter().for_each(|unit| push_unit(&mut frame, unit));
        frame
    }

    #[test]
    fn a_keyframe_loses_its_private_data_and_gets_its_parameter_sets() {
        let bitstream =
            Bitstream { codec: Codec::H264, parameter_sets: vec![SPS.into(), PPS.into()] };
        type Units = &'static [&'static [u8]];
        let cases: [(Units, Option<Units>); 4] = [
            (&[PLACE, IDR, VENDOR_UNIT], Some(&[SPS, PPS, IDR])),
            (&[BOTH, IDR], Some(&[SPS, PPS, CAPTIONS, IDR])),
            (&[OTHER_PPS, IDR], Some(&[SPS, OTHER_PPS, IDR])),
            (&[PLACE], None),
        ];
        for (sent, expected) in cases {
            let frame = bitstream.clean(&join(sent), true);
            assert_eq!(frame.map(|frame| frame.data), expected.map(join), "{sent:?}");
            assert_eq!(bitstream.is_reconfigured_by(&join(sent)), sent[0] == OTHER_PPS);
        }
    }
}
