//! Joins the chunks that a publisher sends into messages, and writes those of the server (5.3).

use std::collections::BTreeMap;
use std::mem;

use anyhow::ensure;

/// The handshake consists of C0, C1 and C2 (5.2).
pub const HANDSHAKE_BYTES: usize = 1 + 2 * 1536;
/// All incomplete messages together may hold this much, which is twice the largest message.
const MAX_BUFFERED_BYTES: usize = 32 << 20;
/// This value in a timestamp field says that the real timestamp follows in 32 bits.
const EXTENDED_TIMESTAMP: u32 = 0xff_ffff;

pub const SET_CHUNK_SIZE: u8 = 1;
const ABORT: u8 = 2;
pub const AUDIO: u8 = 8;
pub const VIDEO: u8 = 9;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The message type, such as [`AUDIO`] or [`VIDEO`].
    pub kind: u8,
    pub timestamp_ms: u32,
    pub body: Vec<u8>,
}

/// Writes a message as a single chunk, so `body` must fit into the chunk size that we have set.
pub fn write_message(chunk_stream: u8, kind: u8, message_stream: u32, body: &[u8]) -> Vec<u8> {
    let timestamp = [0; 3];
    let length = (body.len() as u32).to_be_bytes();
    [&[chunk_stream][..], &timestamp, &length[1..], &[kind], &message_stream.to_le_bytes(), body]
        .concat()
}

/// A chunk leaves out the fields that equal those of the last chunk of its chunk stream (5.3.1.2).
#[derive(Clone, Copy, Default)]
struct Header {
    kind: u8,
    length: usize,
    timestamp_ms: u32,
    delta_ms: u32,
    is_extended: bool,
}

#[derive(Default)]
struct ChunkStream {
    last_header: Header,
    /// The body of the current message, as far as it has arrived.
    body: Vec<u8>,
}

/// Skips the handshake, and joins the chunks after it into messages.
pub struct Parser {
    input: Vec<u8>,
    /// Where the next chunk begins in `input`.
    position: usize,
    chunk_size: usize,
    streams: BTreeMap<u32, ChunkStream>,
    buffered_bytes: usize,
}

/// Removes a big-endian number from the front of `input`, unless that has too few bytes.
pub fn take_number(input: &mut &[u8], bytes: usize) -> Option<u32> {
    let digits = input.split_off(..bytes)?;
    Some(digits.iter().fold(0, |number, byte| (number << 8) | u32::from(*byte)))
}

impl Default for Parser {
    fn default() -> Self {
        Self {
            input: Vec::new(),
            position: HANDSHAKE_BYTES,
            chunk_size: 128,
            streams: BTreeMap::new(),
            buffered_bytes: 0,
        }
    }
}

impl Parser {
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

    /// Reads a chunk, and adds any message that it completes. Returns `None` if bytes are missing.
    fn read_chunk(&mut self, messages: &mut Vec<Message>) -> Option<()> {
        let rest = &mut self.input.get(self.position..)?;
        let basic_header = take_number(rest, 1)?;
        let format = basic_header >> 6;
        let id = match basic_header & 0x3f {
            0 => 64 + take_number(rest, 1)?,
            1 => 64 + take_number(rest, 1)? + 256 * take_number(rest, 1)?,
            id => id,
        };

        let ChunkStream { last_header, body } = self.streams.entry(id).or_default();
        let header = last_header.read_next(format, body.is_empty(), rest)?;
        let size = header.length.saturating_sub(body.len()).min(self.chunk_size);
        body.extend_from_slice(rest.split_off(..size)?);

        *last_header = header;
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
                if let Some(aborted) = self.streams.get_mut(&id) {
                    self.buffered_bytes -= mem::take(&mut aborted.body).len();
                }
            }
            (kind, _) => messages.push(Message { kind, timestamp_ms: header.timestamp_ms, body }),
        }
        Some(())
    }
}

impl Header {
    /// Reads the header that follows this one. The higher `format` is, the fewer fields it has.
    fn read_next(mut self, format: u32, begins_message: bool, input: &mut &[u8]) -> Option<Self> {
        if format <= 2 {
            self.delta_ms = take_number(input, 3)?;
            self.is_extended = self.delta_ms == EXTENDED_TIMESTAMP;
        }
        if format <= 1 {
            self.length = take_number(input, 3)? as usize;
            self.kind = take_number(input, 1)? as u8;
        }
        if format == 0 {
            let _message_stream = take_number(input, 4)?;
        }
        if self.is_extended && (format <= 2 || begins_message) {
            self.delta_ms = take_number(input, 4)?;
        } else if self.is_extended {
            // Adobe's encoders and ffmpeg repeat the field in each chunk of a message, whereas
            // librtmp and many cameras do not. Like SRS, we tell them apart by the next bytes.
            let mut rest = *input;
            if [self.delta_ms, self.timestamp_ms].contains(&take_number(&mut rest, 4)?) {
                *input = rest;
            }
        }
        if begins_message {
            let base_ms = if format == 0 { 0 } else { self.timestamp_ms };
            self.timestamp_ms = base_ms.wrapping_add(self.delta_ms);
        }
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_chunks_of_a_message_may_repeat_its_extended_timestamp_or_not() {
        let timestamp = b"\x01\0\0\0";
        let body = [7; 128 + 5];
        for repeated in [&timestamp[..], &[]] {
            let header = b"\x06\xff\xff\xff\0\0\x85\x09\x01\0\0\0";
            let first = [&header[..], timestamp, &body[..128]].concat();
            let second = [&[0xc6], repeated, &body[128..]].concat();

            let bytes = [vec![0; HANDSHAKE_BYTES], first, second].concat();
            let expected = Message { kind: VIDEO, timestamp_ms: 1 << 24, body: body.into() };
            assert_eq!(Parser::default().push(&bytes).unwrap(), [expected]);
        }
    }

    #[test]
    fn chunks_become_messages_however_the_bytes_arrive() {
        let chunks: [&[u8]; 8] = [
            &[0; HANDSHAKE_BYTES],
            // The chunk size becomes 2.
            b"\x02\0\0\0\0\0\x04\x01\0\0\0\0\0\0\0\x02",
            // The video has an extended timestamp, and audio comes between its two chunks.
            b"\x06\xff\xff\xff\0\0\x03\x09\x01\0\0\0\x01\0\0\0ab",
            b"\x04\0\0\x05\0\0\x01\x08\x01\0\0\0x",
            b"\xc6\x01\0\0\0c",
            // These headers have only a delta, then nothing, then a delta and a length.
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
        .map(|(kind, timestamp_ms, body)| Message {
            kind,
            timestamp_ms,
            body: body.into(),
        });

        let bytes = chunks.concat();
        for size in [1, 7, bytes.len()] {
            let mut parser = Parser::default();
            let messages: Vec<_> =
                bytes.chunks(size).flat_map(|part| parser.push(part).unwrap()).collect();
            assert_eq!(messages, expected, "{size} bytes at a time");
        }
    }
}
