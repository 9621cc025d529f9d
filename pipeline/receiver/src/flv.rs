//! Writes the audio and video messages of RTMP as FLV for ffmpeg, without I/O. The formats are in
//! annex E of Adobe's FLV specification 10.1, and in Enhanced RTMP.

use std::collections::BTreeMap;

use anyhow::bail;
use vp_media::live::CODEC_ADVICE;

use crate::rtmp::{AUDIO, Message, VIDEO};

/// This header announces both audio and video.
const FILE_HEADER: &[u8] = b"FLV\x01\x05\0\0\0\x09\0\0\0\0";
const TAG_HEADER_BYTES: u32 = 11;

const CODEC_H264: u8 = 7;
const CODEC_AAC: u8 = 10;
const CODEC_MP3: u8 = 2;
/// A packet of this type holds the configuration of its codec.
const SEQUENCE_HEADER: u8 = 0;

/// The FLV tags that one message becomes.
#[derive(Debug, PartialEq, Eq)]
pub struct Tags {
    /// Whether `bytes` begin with a file header, so that they need a new run of ffmpeg.
    pub begins_file: bool,
    pub bytes: Vec<u8>,
}

impl Tags {
    fn push(&mut self, message: &Message, timestamp_ms: u32) {
        let body_bytes = message.body.len() as u32;
        let stream_id = [0; 3];

        self.bytes.push(message.kind);
        self.bytes.extend(&body_bytes.to_be_bytes()[1..]);
        // The highest byte of the timestamp comes last.
        self.bytes.extend(timestamp_ms.rotate_left(8).to_be_bytes());
        self.bytes.extend(stream_id);
        self.bytes.extend_from_slice(&message.body);
        self.bytes.extend((TAG_HEADER_BYTES + body_bytes).to_be_bytes());
    }
}

/// Begins a new file whenever a sequence header changes, because ffmpeg would keep the first one
/// when it copies the packets.
#[derive(Default)]
pub struct FlvWriter {
    /// The newest sequence header of each message type.
    sequence_headers: BTreeMap<u8, Message>,
    is_file_open: bool,
}

impl FlvWriter {
    /// Returns `None` if there is nothing to write yet, and fails if the codec is not supported.
    pub fn write(&mut self, message: Message) -> anyhow::Result<Option<Tags>> {
        let is_sequence_header = match (message.kind, message.body.as_slice()) {
            (VIDEO, [enhanced @ 0x80..=0xff, ..]) => enhanced & 0x0f == SEQUENCE_HEADER,
            (VIDEO, [format, kind, ..]) if format & 0x0f == CODEC_H264 => *kind == SEQUENCE_HEADER,
            (VIDEO, [_, _, ..]) => bail!("Its video codec is not supported. {CODEC_ADVICE}"),
            (AUDIO, [format, kind, ..]) if format >> 4 == CODEC_AAC => *kind == SEQUENCE_HEADER,
            (AUDIO, [format, ..]) if format >> 4 == CODEC_MP3 => false,
            (AUDIO, [_, _, ..]) => bail!("Its audio codec is not supported. {CODEC_ADVICE}"),
            _ => return Ok(None),
        };

        if is_sequence_header {
            let previous = self.sequence_headers.insert(message.kind, message.clone());
            if previous.as_ref().is_some_and(|previous| previous.body != message.body) {
                self.is_file_open = false;
            }
            let adds_track_to_file = previous.is_none() && self.is_file_open;
            if !adds_track_to_file {
                return Ok(None);
            }
        }

        let mut tags = Tags { begins_file: !self.is_file_open, bytes: Vec::new() };
        if tags.begins_file {
            tags.bytes.extend(FILE_HEADER);
            for header in self.sequence_headers.values() {
                tags.push(header, message.timestamp_ms);
            }
        }
        tags.push(&message, message.timestamp_ms);
        self.is_file_open = true;
        Ok(Some(tags))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_sequence_header_begins_a_file_and_old_codecs_are_refused() {
        let steps: [(&str, u8, &[u8], _); 10] = [
            ("a sequence header", VIDEO, b"\x17\0a", Ok(None)),
            ("the first frame", VIDEO, b"\x17\x01", Ok(Some(true))),
            ("a late audio header", AUDIO, b"\xaf\0a", Ok(Some(false))),
            ("the same sequence header", VIDEO, b"\x17\0a", Ok(None)),
            ("MP3", AUDIO, b"\x2f\xff", Ok(Some(false))),
            ("another sequence header", VIDEO, b"\x90hvc1", Ok(None)),
            ("its first frame", VIDEO, b"\x91hvc1", Ok(Some(true))),
            ("metadata", 18, b"\x02\0", Ok(None)),
            ("Sorenson", VIDEO, b"\x12\0", Err(())),
            ("G.711", AUDIO, b"\x72\0", Err(())),
        ];
        let mut writer = FlvWriter::default();
        for (name, kind, body, expected) in steps {
            let written = writer.write(Message { kind, timestamp_ms: 0, body: body.into() });
            let begins_file = written.map(|tags| tags.map(|tags| tags.begins_file));
            assert_eq!(begins_file.map_err(drop), expected, "{name}");
        }
    }
}
