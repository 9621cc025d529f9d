//! Makes each video message of H.264 or HEVC one *access unit*: a frame with its metadata.
//!
//! DJI's drones send an SEI in a message of its own, which would count as a frame. Some cameras
//! separate NAL units with start codes (annex B of H.264), where FLV requires their lengths.

use std::mem;

use crate::rtmp::{Message, take_number};

pub(crate) const CODEC_H264: u8 = 7;
const START_CODE: [u8; 3] = [0, 0, 1];
/// No encoder sends nearly this much between two frames.
const MAX_PREFIX_BYTES: usize = 1 << 20;

#[derive(Clone, Copy)]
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
}

impl AccessUnits {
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

        for unit in &units {
            self.prefix.extend((unit.len() as u32).to_be_bytes());
            self.prefix.extend_from_slice(unit);
        }
        let has_slice = units.iter().any(|unit| codec.is_slice(unit));
        if !has_slice && self.prefix.len() <= MAX_PREFIX_BYTES {
            return None;
        }

        let body = [header, &mem::take(&mut self.prefix)].concat();
        Some(Message { body, ..message })
    }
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
}
