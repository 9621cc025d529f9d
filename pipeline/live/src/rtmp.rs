//! Turns the bytes that an RTMP publisher sends into FLV, without I/O. MediaMTX answers them.
//! Section numbers are those of Adobe's RTMP specification 1.0.

use std::collections::BTreeMap;
use std::mem;

use anyhow::{bail, ensure};
use vp_media::live::SUPPORTED_CODECS;

/// C0, C1 and C2 (5.2).
const HANDSHAKE_BYTES: usize = 1 + 2 * 1536;
/// Of all incomplete messages together. One message can have half of it.
const MAX_BUFFERED_BYTES: usize = 32 << 20;
/// In the place of a timestamp, it says that one of 32 bits follows.
const EXTENDED: u32 = 0xff_ffff;

const SET_CHUNK_SIZE: u8 = 1;
const ABORT: u8 = 2;
const AUDIO: u8 = 8;
const VIDEO: u8 = 9;

/// It announces audio and video.
const FLV_HEADER: &[u8] = b"FLV\x01\x05\0\0\0\x09\0\0\0\0";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    kind: u8,
    time_ms: u32,
    body: Vec<u8>,
}

/// A chunk leaves out the fields that equal those of the last chunk of its chunk stream (5.3.1.2).
#[derive(Clone, Copy, Default)]
struct Header {
    kind: u8,
    length: usize,
    time_ms: u32,
    delta_ms: u32,
    is_extended: bool,
}

/// Joins chunks into messages (5.3).
pub struct Parser {
    input: Vec<u8>,
    /// Of the next chunk in `input`.
    position: usize,
    chunk_size: usize,
    /// The last header of each chunk stream, and its incomplete message.
    streams: BTreeMap<u32, (Header, Vec<u8>)>,
    buffered_bytes: usize,
}

/// Takes a big-endian number of so many bytes.
fn take_number(input: &mut &[u8], bytes: usize) -> Option<u32> {
    Some(input.split_off(..bytes)?.iter().fold(0, |number, byte| (number << 8) | u32::from(*byte)))
}

impl Parser {
    pub fn new() -> Self {
        Self {
            input: Vec::new(),
            position: HANDSHAKE_BYTES,
            chunk_size: 128,
            streams: BTreeMap::new(),
            buffered_bytes: 0,
        }
    }

    /// Returns the messages that these bytes complete. Fails if too many stay incomplete.
    pub fn push(&mut self, bytes: &[u8]) -> anyhow::Result<Vec<Message>> {
        self.input.extend_from_slice(bytes);
        let mut messages = Vec::new();
        while self.read_chunk(&mut messages).is_some() {}

        let consumed = self.position.min(self.input.len());
        self.input.drain(..consumed);
        self.position -= consumed;
        ensure!(self.buffered_bytes <= MAX_BUFFERED_BYTES, "Its RTMP messages are too large.");
        Ok(messages)
    }

    /// `None` if the next chunk is incomplete.
    fn read_chunk(&mut self, messages: &mut Vec<Message>) -> Option<()> {
        let rest = &mut self.input.get(self.position..)?;
        let first = take_number(rest, 1)?;
        let format = first >> 6;
        let id = match first & 0x3f {
            0 => 64 + take_number(rest, 1)?,
            1 => 64 + take_number(rest, 1)? + 256 * take_number(rest, 1)?,
            id => id,
        };
        let (last, body) = self.streams.entry(id).or_default();
        let header = last.read_next(format, body.is_empty(), rest)?;
        let size = header.length.saturating_sub(body.len()).min(self.chunk_size);
        body.extend_from_slice(rest.split_off(..size)?);

        *last = header;
        self.position = self.input.len() - rest.len();
        self.buffered_bytes += size;
        if body.len() < header.length {
            return Some(());
        }

        let body = mem::take(body);
        self.buffered_bytes -= body.len();
        match (header.kind, take_number(&mut &body[..], 4)) {
            (SET_CHUNK_SIZE, Some(size)) => self.chunk_size = size as usize,
            (ABORT, Some(id)) => {
                let aborted = self.streams.get_mut(&id).map(|(_, body)| mem::take(body));
                self.buffered_bytes -= aborted.unwrap_or_default().len();
            }
            (kind, _) => messages.push(Message { kind, time_ms: header.time_ms, body }),
        }
        Some(())
    }
}

impl Header {
    fn read_next(mut self, format: u32, begins_message: bool, input: &mut &[u8]) -> Option<Self> {
        if format <= 2 {
            self.delta_ms = take_number(input, 3)?;
            self.is_extended = self.delta_ms == EXTENDED;
        }
        if format <= 1 {
            self.length = take_number(input, 3)? as usize;
            self.kind = take_number(input, 1)? as u8;
        }
        if format == 0 {
            let _message_stream = take_number(input, 4)?;
        }
        if self.is_extended {
            self.delta_ms = take_number(input, 4)?;
        }
        if begins_message {
            let base_ms = if format == 0 { 0 } else { self.time_ms };
            self.time_ms = base_ms.wrapping_add(self.delta_ms);
        }
        Some(self)
    }
}

/// The `PATH?QUERY` that the commands `connect` and `publish` name (7.2), from the first bytes of a
/// connection.
pub fn find_target(bytes: &[u8]) -> Option<String> {
    let messages = Parser::new().push(bytes).ok()?;
    // A string of AMF0 is the byte 2, a length of two bytes, and the text.
    let find_string = |marker: &[u8], skipped: usize| {
        messages.iter().find_map(|Message { body, .. }| {
            let at = body.windows(marker.len()).position(|window| window == marker)?;
            let mut rest = body.get(at + marker.len() + skipped..)?.strip_prefix(&[2])?;
            let length = take_number(&mut rest, 2)? as usize;
            str::from_utf8(rest.get(..length)?).ok()
        })
    };
    let application = find_string(b"\0\x03app", 0)?;
    // A transaction number and a null come before the name.
    let name = find_string(b"\x02\0\x07publish", 10)?;
    Some(format!("{application}/{name}"))
}

/// Bytes of FLV.
#[derive(Debug, PartialEq, Eq)]
pub struct Tags {
    /// The file before has ended, if there was one.
    pub begins_file: bool,
    pub bytes: Vec<u8>,
}

/// Begins a new file when the configuration of a codec changes, because ffmpeg would keep the
/// first one when it copies the packets.
#[derive(Default)]
pub struct FlvWriter {
    /// The newest sequence header of audio and of video.
    configurations: BTreeMap<u8, Message>,
    is_open: bool,
}

impl FlvWriter {
    /// `None` if there is nothing to write yet. Fails if the codec cannot be recorded.
    pub fn write(&mut self, message: Message) -> anyhow::Result<Option<Tags>> {
        // The codec and the type of the packet (FLV 10.1, E.4.2 and E.4.3; Enhanced RTMP).
        let is_configuration = match (message.kind, message.body.as_slice()) {
            (VIDEO, [enhanced @ 0x80..=0xff, ..]) => enhanced & 0x0f == 0,
            (VIDEO, [h264, packet_type, ..]) if h264 & 0x0f == 7 => *packet_type == 0,
            (VIDEO, [_, _, ..]) => bail!("Its video codec is not supported. {SUPPORTED_CODECS}"),
            (AUDIO, [aac, packet_type, ..]) if aac >> 4 == 10 => *packet_type == 0,
            (AUDIO, [mp3, ..]) if mp3 >> 4 == 2 => false,
            (AUDIO, [_, _, ..]) => bail!("Its audio codec is not supported. {SUPPORTED_CODECS}"),
            _ => return Ok(None),
        };
        if is_configuration {
            let old = self.configurations.insert(message.kind, message.clone());
            self.is_open &= old.as_ref().is_none_or(|old| old.body == message.body);
            if old.is_some() || !self.is_open {
                return Ok(None);
            }
        }

        let mut tags = Tags { begins_file: !self.is_open, bytes: Vec::new() };
        if tags.begins_file {
            tags.bytes.extend(FLV_HEADER);
            for configuration in self.configurations.values() {
                tags.push(configuration, message.time_ms);
            }
        }
        tags.push(&message, message.time_ms);
        self.is_open = true;
        Ok(Some(tags))
    }
}

impl Tags {
    fn push(&mut self, Message { kind, body, .. }: &Message, time_ms: u32) {
        const TAG_HEADER_BYTES: u32 = 11;
        let length = body.len() as u32;
        self.bytes.push(*kind);
        self.bytes.extend(&length.to_be_bytes()[1..]);
        // The highest byte of the time comes last.
        self.bytes.extend(time_ms.rotate_left(8).to_be_bytes());
        self.bytes.extend([0; 3]);
        self.bytes.extend_from_slice(body);
        self.bytes.extend((TAG_HEADER_BYTES + length).to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_become_messages_however_the_bytes_arrive() {
        let chunks: [&[u8]; 8] = [
            &[0; HANDSHAKE_BYTES],
            // The chunk size becomes 2.
            b"\x02\0\0\0\0\0\x04\x01\0\0\0\0\0\0\0\x02",
            // Video with an extended timestamp, and audio between its two chunks.
            b"\x06\xff\xff\xff\0\0\x03\x09\x01\0\0\0\x01\0\0\0ab",
            b"\x04\0\0\x05\0\0\x01\x08\x01\0\0\0x",
            b"\xc6\x01\0\0\0c",
            // Headers with only a delta, with nothing, and with a delta and a length.
            b"\x84\0\0\x17y",
            b"\xc4z",
            b"\x46\0\0\x28\0\0\x01\x09d",
        ];
        let expected = [
            (AUDIO, 5, "x"),
            (VIDEO, 1 << 24, "abc"),
            (AUDIO, 28, "y"),
            (AUDIO, 51, "z"),
            (VIDEO, (1 << 24) + 40, "d"),
        ]
        .map(|(kind, time_ms, body)| Message { kind, time_ms, body: body.into() });

        let bytes = chunks.concat();
        for size in [1, 7, bytes.len()] {
            let mut parser = Parser::new();
            let found = bytes.chunks(size).flat_map(|part| parser.push(part).unwrap());
            assert_eq!(Vec::from_iter(found), expected, "{size} bytes at a time");
        }
    }

    #[test]
    fn a_new_configuration_begins_a_file_and_old_codecs_are_refused() {
        let steps: [(&str, u8, &[u8], _); 10] = [
            ("a configuration", VIDEO, b"\x17\0a", Ok(None)),
            ("the first frame", VIDEO, b"\x17\x01", Ok(Some(true))),
            ("the first of audio", AUDIO, b"\xaf\0a", Ok(Some(false))),
            ("the same configuration", VIDEO, b"\x17\0a", Ok(None)),
            ("MP3", AUDIO, b"\x2f\xff", Ok(Some(false))),
            ("another configuration", VIDEO, b"\x90hvc1", Ok(None)),
            ("its first frame", VIDEO, b"\x91hvc1", Ok(Some(true))),
            ("metadata", 18, b"\x02\0", Ok(None)),
            ("Sorenson", VIDEO, b"\x12\0", Err(())),
            ("G.711", AUDIO, b"\x72\0", Err(())),
        ];
        let mut writer = FlvWriter::default();
        for (name, kind, body, expected) in steps {
            let written = writer.write(Message { kind, time_ms: 0, body: body.into() });
            let begins_file = written.map(|tags| tags.map(|tags| tags.begins_file));
            assert_eq!(begins_file.map_err(drop), expected, "{name}");
        }
    }
}
