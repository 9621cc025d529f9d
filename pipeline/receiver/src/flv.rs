//! Writes the audio and video messages of RTMP as FLV for ffmpeg, without I/O. The formats are in
//! annex E of Adobe's FLV specification 10.1, and in Enhanced RTMP.

use std::collections::BTreeMap;
use std::mem;

use anyhow::{bail, ensure};
use vp_media::live::{AudioMode, CODEC_ADVICE, FLV_PROBE_MS, MAX_KEYFRAME_WAIT_S, NO_VIDEO};

use crate::access_units::{AccessUnits, CODEC_H264};
use crate::report::Report;
use crate::rtmp::{AUDIO, Message, VIDEO};

/// This header announces both audio and video.
const FILE_HEADER: &[u8] = b"FLV\x01\x05\0\0\0\x09\0\0\0\0";
const TAG_HEADER_BYTES: u32 = 11;
/// This is more than a minute of uncompressed audio.
const MAX_HELD_BYTES: usize = 16 << 20;

const CODEC_AAC: u8 = 10;
/// The recorder turns these into AAC: PCM, ADPCM, MP3, Nellymoser, G.711 and Speex.
const CODECS_TO_ENCODE: [u8; 10] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 11];

/// A packet of this type holds the configuration of its codec.
const SEQUENCE_HEADER: u8 = 0;
const SEQUENCE_END: u8 = 2;
const VIDEO_METADATA: u8 = 4;
const KEYFRAME: u8 = 1;
const COMMAND_FRAME: u8 = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    SequenceHeader,
    Frame { is_keyframe: bool },
    Audio { codec: u8 },
    Other,
}

impl Content {
    fn classify(message: &Message) -> anyhow::Result<Self> {
        let classify_video = |format: u8, packet_type| match ((format >> 4) & 7, packet_type) {
            (COMMAND_FRAME, _) | (_, SEQUENCE_END | VIDEO_METADATA) => Self::Other,
            (_, SEQUENCE_HEADER) => Self::SequenceHeader,
            (frame_type, _) => Self::Frame { is_keyframe: frame_type == KEYFRAME },
        };

        Ok(match (message.kind, message.body.as_slice()) {
            (VIDEO, &[enhanced @ 0x80..=0xff, ..]) => classify_video(enhanced, enhanced & 0x0f),
            (VIDEO, &[format, packet_type, ..]) if format & 0x0f == CODEC_H264 => {
                classify_video(format, packet_type)
            }
            (VIDEO, [_, _, ..]) => bail!("Its video codec is not supported. {CODEC_ADVICE}"),
            (AUDIO, &[format, packet_type, ..]) => match format >> 4 {
                CODEC_AAC if packet_type == SEQUENCE_HEADER => Self::SequenceHeader,
                CODEC_AAC => Self::Audio { codec: CODEC_AAC },
                codec if CODECS_TO_ENCODE.contains(&codec) => Self::Audio { codec },
                _ => bail!("Its audio codec is not supported. {CODEC_ADVICE}"),
            },
            _ => Self::Other,
        })
    }
}

/// The beginning of a file, which waits until it is clear what tracks the file has.
#[derive(Default)]
struct Opening {
    first_frame: Option<Message>,
    /// These are the FLV tags of all other messages.
    tags: Vec<u8>,
    audio_codec: Option<u8>,
    first_audio_ms: Option<u32>,
}

enum File {
    Opening(Opening),
    Open { audio_codec: u8 },
}

impl Default for File {
    fn default() -> Self {
        Self::Opening(Opening::default())
    }
}

/// Begins a new file whenever a codec or its sequence header changes, because ffmpeg would keep the
/// first one when it copies the packets. That interrupts the audio, so new parameter sets of H.264
/// and HEVC travel with the next frame instead.
#[derive(Default)]
pub struct FlvWriter {
    access_units: AccessUnits,
    /// The newest sequence header of each message type.
    sequence_headers: BTreeMap<u8, Message>,
    file: File,
    /// Whether audio is being dropped, because it needs a new file, which needs a keyframe.
    awaits_keyframe: bool,
    has_sent_video: bool,
}

impl FlvWriter {
    /// Returns what to report now. The bytes of a [`Report::Media`] can have any length.
    ///
    /// # Errors
    /// A codec is not supported, or no video arrives. The message is a sentence for the user.
    pub fn write(&mut self, message: Message) -> anyhow::Result<Vec<Report>> {
        let content = Content::classify(&message)?;
        match content {
            Content::SequenceHeader => Ok(self.write_sequence_header(&message)),
            Content::Frame { is_keyframe } => {
                let Some(frame) = self.access_units.complete(message) else { return Ok(vec![]) };
                if is_keyframe && mem::take(&mut self.awaits_keyframe) {
                    self.file = File::default();
                }
                self.write_media(frame, content)
            }
            Content::Audio { .. } => self.write_media(message, content),
            Content::Other => Ok(vec![]),
        }
    }

    /// Returns what is still held back at the end of the connection.
    ///
    /// # Errors
    /// The connection has had only audio.
    pub fn finish(mut self) -> anyhow::Result<Vec<Report>> {
        let has_audio = matches!(&self.file, File::Opening(opening) if !opening.tags.is_empty());
        let reports = self.open_file();
        ensure!(self.has_sent_video || !has_audio, "{NO_VIDEO} {CODEC_ADVICE}");
        Ok(reports)
    }

    fn write_sequence_header(&mut self, header: &Message) -> Vec<Report> {
        let previous = self.sequence_headers.get(&header.kind);
        let replaced = previous.filter(|previous| previous.body != header.body);
        let is_changed = replaced.is_some();
        let is_in_band = replaced.is_some_and(|replaced| {
            header.kind == VIDEO && self.access_units.change_header(replaced, header)
        });
        let adds_track = previous.is_none() && matches!(self.file, File::Open { .. });

        let mut reports = Vec::new();
        if is_changed {
            // The frames that are held back need the old header.
            reports = self.open_file();
            if !is_in_band {
                self.file = File::default();
            }
        } else if adds_track {
            reports.push(Report::Media(encode_tag(header, header.timestamp_ms)));
        }
        self.sequence_headers.insert(header.kind, header.clone());
        reports
    }

    fn write_media(&mut self, message: Message, content: Content) -> anyhow::Result<Vec<Report>> {
        let now_ms = message.timestamp_ms;
        let tag = encode_tag(&message, now_ms);
        let opening = match (&mut self.file, content) {
            (File::Open { audio_codec }, Content::Audio { codec }) if codec != *audio_codec => {
                self.awaits_keyframe = true;
                return Ok(vec![]);
            }
            (File::Open { .. }, _) => return Ok(vec![Report::Media(tag)]),
            (File::Opening(opening), _) => opening,
        };

        if let Content::Audio { codec } = content {
            opening.audio_codec = Some(codec);
            opening.first_audio_ms.get_or_insert(now_ms);
        }
        if message.kind == VIDEO && opening.first_frame.is_none() {
            opening.first_frame = Some(message);
        } else {
            opening.tags.extend(tag);
        }

        let measure_age_ms = |start_ms: u32| now_ms.wrapping_sub(start_ms).cast_signed();
        let is_full = opening.tags.len() > MAX_HELD_BYTES;
        let Some(first_frame) = &opening.first_frame else {
            let waited_s = f64::from(opening.first_audio_ms.map_or(0, measure_age_ms)) / 1000.0;
            ensure!(waited_s <= MAX_KEYFRAME_WAIT_S && !is_full, "{NO_VIDEO} {CODEC_ADVICE}");
            return Ok(vec![Report::Waiting]);
        };

        let is_silent = measure_age_ms(first_frame.timestamp_ms) >= FLV_PROBE_MS;
        let knows_tracks = opening.audio_codec.is_some() || is_silent || is_full;
        Ok(if knows_tracks { self.open_file() } else { vec![Report::Waiting] })
    }

    /// Does nothing unless a frame is held back.
    fn open_file(&mut self) -> Vec<Report> {
        let File::Opening(opening) = &mut self.file else { return vec![] };
        let Some(first_frame) = opening.first_frame.take() else { return vec![] };

        // The frame precedes any earlier audio, during which ffmpeg would stop looking for video.
        let mut bytes = FILE_HEADER.to_vec();
        for message in self.sequence_headers.values().chain([&first_frame]) {
            bytes.extend(encode_tag(message, first_frame.timestamp_ms));
        }
        bytes.append(&mut opening.tags);

        // Only AAC can join a file later, because it describes itself in a sequence header.
        let audio_codec = opening.audio_codec.unwrap_or(CODEC_AAC);
        let needs_encoder = CODECS_TO_ENCODE.contains(&audio_codec);
        let audio_mode = if needs_encoder { AudioMode::Encode } else { AudioMode::Copy };

        self.file = File::Open { audio_codec };
        self.has_sent_video = true;
        vec![Report::NewFile(audio_mode), Report::Media(bytes)]
    }
}

fn encode_tag(message: &Message, timestamp_ms: u32) -> Vec<u8> {
    let body_bytes = message.body.len() as u32;
    let stream_id = [0; 3];

    let mut tag = vec![message.kind];
    tag.extend(&body_bytes.to_be_bytes()[1..]);
    // The highest byte of the timestamp comes last.
    tag.extend(timestamp_ms.rotate_left(8).to_be_bytes());
    tag.extend(stream_id);
    tag.extend_from_slice(&message.body);
    tag.extend((TAG_HEADER_BYTES + body_bytes).to_be_bytes());
    tag
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rtmp::split_tags;

    /// Each message is named by a letter, followed by its timestamp in milliseconds.
    const MESSAGES: [(char, u8, &[u8]); 13] = [
        ('A', VIDEO, b"\x17\0\0\0\0\x01abc\xff\xe1\0\x02\x67A\0"),
        ('B', VIDEO, b"\x17\0\0\0\0\x01abc\xff\xe1\0\x02\x67B\0"),
        // This is K with the parameter set of B.
        ('L', VIDEO, b"\x17\x01\0\0\0\0\0\0\x02\x67B\0\0\0\x01\x65"),
        ('H', VIDEO, b"\x17\0first"),
        ('J', VIDEO, b"\x90hvc1"),
        ('K', VIDEO, b"\x17\x01\0\0\0\0\0\0\x01\x65"),
        ('P', VIDEO, b"\x27\x01\0\0\0\0\0\0\x01\x41"),
        ('S', VIDEO, b"\x12\0"),
        ('h', AUDIO, b"\xaf\0first"),
        ('a', AUDIO, b"\xaf\x01"),
        ('m', AUDIO, b"\x2f\xff"),
        ('g', AUDIO, b"\x72\0"),
        ('x', 18, b"\x02\0"),
    ];

    fn parse_message(word: &str) -> Message {
        let (_, kind, body) = MESSAGES.iter().find(|(name, ..)| word.starts_with(*name)).unwrap();
        Message { kind: *kind, timestamp_ms: word[1..].parse().unwrap(), body: body.to_vec() }
    }

    fn name_message(message: Message) -> String {
        let (name, ..) = MESSAGES.iter().find(|(.., body)| *body == message.body).unwrap();
        format!("{name}{}", message.timestamp_ms)
    }

    fn convert(sent: &str) -> anyhow::Result<String> {
        let mut writer = FlvWriter::default();
        let mut reports = Vec::new();
        for word in sent.split(' ') {
            reports.extend(writer.write(parse_message(word))?);
        }
        reports.extend(writer.finish()?);

        let mut words = Vec::new();
        for report in reports {
            match report {
                Report::Media(bytes) => {
                    let tags = bytes.strip_prefix(FILE_HEADER).unwrap_or(&bytes);
                    words.extend(split_tags(tags).into_iter().map(name_message));
                }
                Report::NewFile(audio_mode) => words.push(format!("{audio_mode:?}:")),
                report => assert_eq!(report, Report::Waiting),
            }
        }
        Ok(words.join(" "))
    }

    #[test]
    fn each_file_begins_with_a_frame_and_keeps_its_formats() {
        for (case, sent, expected) in [
            ("the usual", "x0 H0 h0 K0 a5 H9 P40", "Copy: h0 H0 K0 a5 P40"),
            ("a short stream without audio", "H0 K0 P40", "Copy: H0 K0 P40"),
            ("late video", "h0 a0 a9000 H9005 K9005", "Copy: h9005 H9005 K9005 a0 a9000"),
            ("G.711", "H0 K0 g20 P40", "Encode: H0 K0 g20 P40"),
            ("late AAC", "H0 K0 P3000 h3005 a3005", "Copy: H0 K0 P3000 h3005 a3005"),
            (
                "late MP3",
                "H0 K0 P3000 m3005 P3040 K4000 m4005",
                "Copy: H0 K0 P3000 P3040 Encode: H4000 K4000 m4005",
            ),
            ("new parameter sets", "A0 h0 K0 a5 B40 K40 a45 P80", "Copy: h0 A0 K0 a5 L40 a45 P80"),
            ("the same after a held frame", "A0 K0 B40 K40", "Copy: A0 K0 L40"),
            (
                "the same before a new file",
                "A0 K0 B40 K40 m45 K80 m85",
                "Copy: A0 K0 L40 Encode: B80 K80 m85",
            ),
            ("a damaged header", "A0 K0 H40 K40", "Copy: A0 K0 Copy: H40 K40"),
            ("another video codec", "H0 K0 J40 K40", "Copy: H0 K0 Copy: J40 K40"),
        ] {
            assert_eq!(convert(sent).unwrap(), expected, "{case}");
        }
    }

    #[test]
    fn a_stream_without_usable_video_is_refused() {
        for (sent, reason) in
            [("S0", "not supported"), ("m0", NO_VIDEO), ("m0 m66000 H66000 K66000", NO_VIDEO)]
        {
            assert!(convert(sent).unwrap_err().to_string().contains(reason), "{sent}");
        }
    }
}
