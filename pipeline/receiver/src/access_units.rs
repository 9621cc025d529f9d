//! Makes each video message of H.264 or HEVC one *access unit*: a frame with its metadata.
//!
//! DJI's drones send an SEI in a message of its own, which would count as a frame. Some cameras
//! separate NAL units with start codes (annex B of H.264), where FLV requires their lengths.
//! Others send a new sequence header with each keyframe, when they adapt their bitrate.

use std::mem;

use crate::rtmp::{Message, take_number};

pub(crate) const CODEC_H264: u8 = 7;
const START_CODE: [u8; 3] = [0, 0, 1];
/// No encoder sends nearly this much between two frames.
const MAX_PREFIX_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Codec {
    H264,
    Hevc,
}

impl Codec {
    fn is_slice(self, unit: &[u8]) -> bool {
        unit.first().is_some_and(|header| match self {
            Self::H264 => (1..=5).contains(&(header & 0x1f)),
            Self::Hevc => (header >> 1) & 0x3f < 32,
        })
    }
}

#[derive(Default)]
pub struct AccessUnits {
    /// The NAL units since the last slice, each with its length.
    prefix: Vec<u8>,
    /// The NAL units of a changed sequence header that no frame has got yet, each with its length.
    parameter_sets: Vec<u8>,
}

impl AccessUnits {
    /// Puts the parameter sets of a changed sequence header in front of the next frame. Returns
    /// `false` if they cannot replace the previous ones, so that the frames need a new file.
    pub fn change_header(&mut self, previous: &Message, header: &Message) -> bool {
        self.parameter_sets.clear();
        let Some((previous_codec, _)) = parse_sequence_header(&previous.body) else { return false };
        let Some((codec, units)) = parse_sequence_header(&header.body) else { return false };
        if codec != previous_codec {
            return false;
        }

        append_with_lengths(&mut self.parameter_sets, &units);
        true
    }

    /// Returns `None` if the message has no slice. The next one then gets its NAL units.
    pub fn complete(&mut self, message: Message) -> Option<Message> {
        let Some((codec, header, payload)) = split_header(&message.body) else {
            return Some(message);
        };
        let Some(units) = split_at_lengths(payload).or_else(|| split_at_start_codes(payload))
        else {
            // The decoder decides what to make of it.
            return Some(message);
        };

        append_with_lengths(&mut self.prefix, &units);
        let has_slice = units.iter().any(|unit| codec.is_slice(unit));
        if !has_slice && self.prefix.len() <= MAX_PREFIX_BYTES {
            return None;
        }

        let parameter_sets = mem::take(&mut self.parameter_sets);
        let body = [header, &parameter_sets, &mem::take(&mut self.prefix)].concat();
        Some(Message { body, ..message })
    }
}

fn append_with_lengths(bytes: &mut Vec<u8>, units: &[&[u8]]) {
    for unit in units {
        bytes.extend((unit.len() as u32).to_be_bytes());
        bytes.extend_from_slice(unit);
    }
}

/// Returns the NAL units of an `avcC` or `hvcC` record (ISO/IEC 14496-15), or `None` if it is
/// damaged, has no units, or announces frames whose lengths do not have four bytes.
fn parse_sequence_header(body: &[u8]) -> Option<(Codec, Vec<&[u8]>)> {
    let (codec, _, mut record) = split_header(body)?;
    let fixed_bytes = match codec {
        Codec::H264 => 5,
        Codec::Hevc => 22,
    };
    let fixed_fields = record.split_off(..fixed_bytes)?;
    let length_bytes = 1 + (fixed_fields.last()? & 3);

    let mut units = Vec::new();
    match codec {
        Codec::H264 => {
            let sps_count = take_number(&mut record, 1)? & 0x1f;
            units.extend(take_units(&mut record, sps_count)?);
            let pps_count = take_number(&mut record, 1)?;
            units.extend(take_units(&mut record, pps_count)?);
        }
        Codec::Hevc => {
            for _ in 0..take_number(&mut record, 1)? {
                let _unit_type = take_number(&mut record, 1)?;
                let count = take_number(&mut record, 2)?;
                units.extend(take_units(&mut record, count)?);
            }
        }
    }
    (length_bytes == 4 && !units.is_empty()).then_some((codec, units))
}

/// Removes NAL units from the front of a record, in which their lengths have two bytes.
fn take_units<'a>(record: &mut &'a [u8], count: u32) -> Option<Vec<&'a [u8]>> {
    let mut units = Vec::new();
    for _ in 0..count {
        let length = take_number(record, 2).filter(|length| *length > 0)?;
        units.push(record.split_off(..length as usize)?);
    }
    Some(units)
}

/// Returns `None` for another codec.
fn split_header(body: &[u8]) -> Option<(Codec, &[u8], &[u8])> {
    // In Enhanced RTMP, only this type of packet has a composition time.
    const CODED_FRAMES: u8 = 1;

    let format = *body.first()?;
    let enhanced_bytes = if format & 0x0f == CODED_FRAMES { 8 } else { 5 };
    let (codec, header_bytes) = match body.get(1..5)? {
        _ if format & 0x8f == CODEC_H264 => (Codec::H264, 5),
        b"avc1" => (Codec::H264, enhanced_bytes),
        b"hvc1" => (Codec::Hevc, enhanced_bytes),
        _ => return None,
    };
    let (header, payload) = body.split_at_checked(header_bytes)?;
    Some((codec, header, payload))
}

/// Returns `None` unless the lengths add up to exactly the payload.
fn split_at_lengths(mut payload: &[u8]) -> Option<Vec<&[u8]>> {
    let mut units = Vec::new();
    while !payload.is_empty() {
        let length = take_number(&mut payload, 4)? as usize;
        units.push(payload.split_off(..length)?);
    }
    Some(units)
}

/// Returns `None` unless the payload begins with a start code.
fn split_at_start_codes(payload: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest =
        payload.strip_prefix(&[0, 0, 0, 1]).or_else(|| payload.strip_prefix(&START_CODE))?;
    let mut units = Vec::new();
    while let Some(end) = rest.windows(START_CODE.len()).position(|bytes| bytes == START_CODE) {
        // A NAL unit never ends in a zero, so that belongs to a start code of four bytes.
        units.push(rest[..end].strip_suffix(&[0]).unwrap_or(&rest[..end]));
        rest = &rest[end + START_CODE.len()..];
    }
    units.push(rest);
    Some(units)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rtmp::VIDEO;

    #[test]
    fn each_message_becomes_one_frame_whose_units_have_lengths() {
        const H264: &[u8] = b"\x17\x01\0\0\0";
        const SEI_AND_SLICE: &[u8] = b"\0\0\0\x02\x06s\0\0\0\x02\x65i";
        const HEVC: &[u8] = b"\x93hvc1";
        type Case = (&'static str, &'static [u8], &'static [&'static [u8]], &'static [u8]);
        let cases: [Case; 5] = [
            ("the usual", H264, &[SEI_AND_SLICE], SEI_AND_SLICE),
            ("a separate SEI", H264, &[b"\0\0\0\x02\x06s", b"\0\0\0\x02\x65i"], SEI_AND_SLICE),
            ("start codes", H264, &[b"\0\0\x01\x06s\0\0\0\x01\x65i"], SEI_AND_SLICE),
            ("damage", H264, &[b"\0\0\0\x09\x06"], b"\0\0\0\x09\x06"),
            (
                "HEVC",
                HEVC,
                &[b"\0\0\0\x01\x4e", b"\0\0\0\x01\x26"],
                b"\0\0\0\x01\x4e\0\0\0\x01\x26",
            ),
        ];
        for (case, header, payloads, expected) in cases {
            let wrap = |payload: &[u8]| Message {
                kind: VIDEO,
                timestamp_ms: 0,
                body: [header, payload].concat(),
            };
            let mut units = AccessUnits::default();
            let frames: Vec<_> =
                payloads.iter().filter_map(|payload| units.complete(wrap(payload))).collect();
            assert_eq!(frames, [wrap(expected)], "{case}");
        }
    }

    #[test]
    fn only_a_complete_header_of_the_same_codec_gives_the_next_frame_its_parameter_sets() {
        let join = |parts: &[&[u8]]| Message { kind: VIDEO, timestamp_ms: 0, body: parts.concat() };
        let h264 = join(&[b"\x17\0\0\0\0\x01abc\xff\xe1\0\x01\x67\x01\0\x01\x68"]);
        let arrays = b"\x02\xa1\0\x01\0\x01\x42\xa2\0\x01\0\x01\x44";
        let hevc = join(&[b"\x90hvc1", &[3; 22], arrays]);
        let short_lengths = join(&[b"\x90hvc1", &[1; 22], arrays]);

        let mut units = AccessUnits::default();
        assert!(!units.change_header(&h264, &hevc));
        assert!(!units.change_header(&hevc, &short_lengths));
        for header in [&h264, &hevc] {
            for end in 0..header.body.len() {
                assert!(!units.change_header(header, &join(&[&header.body[..end]])), "{end}");
            }
            assert!(units.change_header(header, header));
        }

        let frame = join(&[b"\x93hvc1\0\0\0\x01\x26"]);
        let expected = join(&[b"\x93hvc1\0\0\0\x01\x42\0\0\0\x01\x44\0\0\0\x01\x26"]);
        assert_eq!(units.complete(frame.clone()), Some(expected));
        assert_eq!(units.complete(frame.clone()), Some(frame));
    }
}
