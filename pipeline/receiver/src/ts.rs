//! Holds back the beginning of MPEG-TS until its program map table (PMT) shows its tracks, and
//! whether the recorder can copy the audio. ffmpeg does not notice if copied AAC changes its
//! format, so that begins a new file.
//! The formats are in section 2.4 of ITU-T H.222.0.

use std::mem;
use std::ops::RangeInclusive;

use vp_media::live::AudioMode;

use crate::report::Report;
use crate::rtmp::take_number;

const PACKET_BYTES: usize = 188;
const SYNC_BYTE: u8 = 0x47;
const PMT_TABLE_ID: u32 = 2;
const CRC_BYTES: usize = 4;
/// Encoders repeat the PMT several times a second.
const MAX_HELD_BYTES: usize = 1 << 20;

const STREAM_TYPE_ADTS: u32 = 0x0f;
/// These are MPEG-1, MPEG-2 and MPEG-4 video, metadata, H.264 and HEVC. Any other type may be
/// audio, even private data, as which Opus and AC-3 are sent.
const STREAM_TYPES_WITHOUT_AUDIO: [u32; 6] = [0x01, 0x02, 0x10, 0x15, 0x1b, 0x24];

/// Turns the payload of one SRT connection into reports.
#[derive(Default)]
pub struct TsWriter {
    held: Vec<u8>,
    /// No PMT begins in this many of the held bytes.
    searched_bytes: usize,
    /// It is `None` while the beginning is held back.
    audio_mode: Option<AudioMode>,
    /// This is of the first AAC track that has appeared.
    aac: Option<Aac>,
}

#[derive(Clone, Copy, PartialEq)]
struct Aac {
    pid: u32,
    /// The profile, the sample rate and the channels in the ADTS header.
    format: u32,
}

impl TsWriter {
    /// Returns what to report now. The bytes of a [`Report::Media`] can have any length.
    pub fn write(&mut self, payload: Vec<u8>) -> Vec<Report> {
        if payload.is_empty() {
            return vec![];
        }
        if self.audio_mode.is_some() {
            return self.pass_on(payload);
        }

        self.held.extend(payload);
        match self.find_stream_types() {
            Some(types) => {
                let tracks = Report::Tracks(types.iter().flatten().count() as u8);
                [vec![tracks], self.open_file(choose_audio_mode(&types))].concat()
            }
            None if self.held.len() > MAX_HELD_BYTES => self.open_file(AudioMode::Encode),
            None => vec![Report::Waiting],
        }
    }

    /// Returns what is still held back at the end of the connection.
    pub fn finish(mut self) -> Vec<Report> {
        // ffmpeg would take a connection without payload for a damaged stream.
        if self.held.is_empty() { vec![] } else { self.open_file(AudioMode::Encode) }
    }

    /// The last type is `None` if the table goes on in another packet.
    fn find_stream_types(&mut self) -> Option<Vec<Option<u32>>> {
        loop {
            let packet = self.held.get(self.searched_bytes..self.searched_bytes + PACKET_BYTES)?;
            if packet[0] != SYNC_BYTE {
                self.searched_bytes += 1;
                continue;
            }
            if let Some(table) = find_pmt(packet) {
                let mut types = Vec::new();
                let is_complete = list_stream_types(table, &mut types).is_some();
                let unknown_rest = (!is_complete).then_some(None);
                return Some(types.into_iter().map(Some).chain(unknown_rest).collect());
            }
            self.searched_bytes += PACKET_BYTES;
        }
    }

    fn open_file(&mut self, audio_mode: AudioMode) -> Vec<Report> {
        self.audio_mode = Some(audio_mode);
        let held = mem::take(&mut self.held);
        [vec![Report::NewFile(audio_mode)], self.pass_on(held)].concat()
    }

    /// A packet that spans two payloads is not looked at, but the next one with audio is.
    fn pass_on(&mut self, mut payload: Vec<u8>) -> Vec<Report> {
        let is_change = |packet: &[u8; PACKET_BYTES]| {
            find_aac(packet).is_some_and(|next| {
                let known = self.aac.get_or_insert(next);
                known.pid == next.pid && mem::replace(known, next) != next
            })
        };
        let is_aligned = |start: &usize| {
            payload[*start..].iter().step_by(PACKET_BYTES).take(3).all(|byte| *byte == SYNC_BYTE)
        };
        let start = (0..payload.len().min(PACKET_BYTES)).find(is_aligned).unwrap_or(0);
        let change = payload[start..].as_chunks().0.iter().position(is_change);
        let Some(index) = change.filter(|_| self.audio_mode == Some(AudioMode::Copy)) else {
            return vec![Report::Media(payload)];
        };
        let rest = payload.split_off(start + index * PACKET_BYTES);
        vec![Report::Media(payload), Report::NewFile(AudioMode::Copy), Report::Media(rest)]
    }
}

/// Returns the PID and the payload, if a table or a PES packet begins in this packet.
fn find_unit(mut packet: &[u8]) -> Option<(u32, &[u8])> {
    const UNIT_START: u32 = 1 << 22;
    const HAS_ADAPTATION_FIELD: u32 = 1 << 5;

    let header = take_number(&mut packet, 4)?;
    if header & HAS_ADAPTATION_FIELD != 0 {
        skip_field(&mut packet, 1)?;
    }
    let is_start = header >> 24 == u32::from(SYNC_BYTE) && header & UNIT_START != 0;
    is_start.then_some((header >> 8 & 0x1fff, packet))
}

/// Returns what follows the table id, if a PMT begins in this packet. The packet's PID does not
/// matter, because the start code of audio and video reads as the table id 0.
fn find_pmt(packet: &[u8]) -> Option<&[u8]> {
    let (_, mut payload) = find_unit(packet)?;
    // The pointer field skips the end of the previous section.
    skip_field(&mut payload, 1)?;
    (take_number(&mut payload, 1)? == PMT_TABLE_ID).then_some(payload)
}

fn find_aac(packet: &[u8]) -> Option<Aac> {
    const AUDIO_START_CODES: RangeInclusive<u32> = 0x1c0..=0x1df;

    let (pid, mut payload) = find_unit(packet)?;
    let is_audio = AUDIO_START_CODES.contains(&take_number(&mut payload, 4)?);
    let _length_and_flags = take_number(&mut payload, 4)?;
    skip_field(&mut payload, 1)?;
    let is_adts = take_number(&mut payload, 2)? & 0xfff6 == 0xfff0;
    let format = take_number(&mut payload, 2)? & 0xfdc0;
    (is_audio && is_adts).then_some(Aac { pid, format })
}

/// The encoder takes any audio, so it gets all that may not be AAC.
fn choose_audio_mode(types: &[Option<u32>]) -> AudioMode {
    let may_be_audio =
        |kind: &&Option<u32>| kind.is_none_or(|own| !STREAM_TYPES_WITHOUT_AUDIO.contains(&own));
    match types.iter().find(may_be_audio) {
        None | Some(Some(STREAM_TYPE_ADTS)) => AudioMode::Copy,
        Some(_) => AudioMode::Encode,
    }
}

/// Returns `None` if the packet ends before the table.
fn list_stream_types(mut table: &[u8], types: &mut Vec<u32>) -> Option<()> {
    let section_bytes = take_length(&mut table, 2)?;
    let available_bytes = table.len();
    let _program_version_and_clock = table.split_off(..7)?;
    skip_field(&mut table, 2)?;

    while available_bytes - table.len() + CRC_BYTES < section_bytes {
        types.push(take_number(&mut table, 1)?);
        let _pid = take_number(&mut table, 2)?;
        skip_field(&mut table, 2)?;
    }
    Some(())
}

/// A length has at most 12 bits, and any others are reserved.
fn take_length(input: &mut &[u8], length_bytes: usize) -> Option<usize> {
    Some(take_number(input, length_bytes)? as usize & 0xfff)
}

/// Removes a length, and as many bytes as it says.
fn skip_field(input: &mut &[u8], length_bytes: usize) -> Option<()> {
    let length = take_length(input, length_bytes)?;
    input.split_off(..length)?;
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pad(beginning: &[u8]) -> Vec<u8> {
        let mut packet = beginning.to_vec();
        packet.resize(PACKET_BYTES, 0xff);
        packet
    }

    /// Each stream has a descriptor, whose bytes could be mistaken for the type of AAC.
    fn build_pmt(stream_types: &[u8]) -> Vec<u8> {
        let mut packet = b"\x47\x50\0\x10\0\x02\xb0".to_vec();
        packet.push(13 + 7 * stream_types.len() as u8);
        packet.extend(b"\0\x01\xc1\0\0\xe1\0\xf0\0");
        for stream_type in stream_types {
            packet.extend([*stream_type, 0xe1, 0, 0xf0, 2, 0x0f, 0]);
        }
        pad(&packet)
    }

    #[test]
    fn only_adts_or_no_audio_is_copied() {
        let cases: [(&str, &[u8], AudioMode); 7] = [
            ("AAC", &[0x1b, 0x0f], AudioMode::Copy),
            ("no audio", &[0x24, 0x15], AudioMode::Copy),
            ("AAC before MP3", &[0x0f, 0x03, 0x1b], AudioMode::Copy),
            ("MP3 before AAC", &[0x1b, 0x03, 0x0f], AudioMode::Encode),
            ("AAC in LATM", &[0x1b, 0x11], AudioMode::Encode),
            ("Opus", &[0x1b, 0x06], AudioMode::Encode),
            ("a table of two packets", &[0x1b; 30], AudioMode::Encode),
        ];
        for (case, stream_types, audio_mode) in cases {
            let pmt = build_pmt(stream_types);
            let reports = TsWriter::default().write(pmt.clone());
            assert_eq!(reports[1..], [Report::NewFile(audio_mode), Report::Media(pmt)], "{case}");
        }
    }

    #[test]
    fn nothing_is_lost_while_the_table_is_awaited() {
        let video = pad(b"\x47\x41\0\x10\0\0\x01\xe0");
        let sent = [b"junk".to_vec(), video.clone(), build_pmt(&[0x1b, 0x0f])].concat();
        let (early, late) = sent.split_at(200);

        let mut writer = TsWriter::default();
        assert!(writer.write(Vec::new()).is_empty());
        assert_eq!(writer.write(early.to_vec()), [Report::Waiting]);
        let reports = writer.write(late.to_vec());
        assert_eq!(
            reports,
            [Report::Tracks(2), Report::NewFile(AudioMode::Copy), Report::Media(sent)]
        );
        assert_eq!(writer.write(video.clone()), [Report::Media(video)]);
        assert!(writer.finish().is_empty());
    }

    #[test]
    fn a_stream_without_a_table_is_passed_on_at_the_limit_or_at_its_end() {
        let opening = Report::NewFile(AudioMode::Encode);
        assert_eq!(TsWriter::default().write(vec![SYNC_BYTE; MAX_HELD_BYTES + 1])[0], opening);

        let mut writer = TsWriter::default();
        assert_eq!(writer.write(vec![7]), [Report::Waiting]);
        assert_eq!(writer.finish(), [opening, Report::Media(vec![7])]);
    }
}
