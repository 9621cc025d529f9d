//! Recognizes an MPEG transport stream (ISO 13818-1), and follows the tables that announce its
//! streams. Only ffprobe reads their content.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use crc_fast::{CrcAlgorithm, checksum};

use super::bytes::{ReadAt, read_up_to};
use super::changes::{Changes, Cutter};

const SYNC_BYTE: u8 = 0x47;
const PLAIN_PACKET_BYTES: usize = 188;
/// M2TS adds a timestamp to each packet, and DVB can add an error correction.
const PACKET_BYTES: [usize; 3] = [PLAIN_PACKET_BYTES, 192, 204];
const CHECKED_PACKETS: usize = 16;
const CHECKED_BYTES: u64 = 4096;
const READ_BYTES: u64 = 1 << 20;

/// A PID with fewer PES packets may stem from bit errors.
const MIN_UNITS: u64 = 10;

/// ffmpeg closes a jump of the clock, unless it goes back by this much: a frame of the old clock
/// that the demuxer still holds then looks like a pause, and the video freezes for that long.
const MISREAD_REWIND_TICKS: Range<u64> = 90_000..11 * 90_000;

const PAT_PID: u16 = 0;
const PAT_TABLE: u8 = 0;
const PMT_TABLE: u8 = 2;
/// These are MPEG-1, -2 and -4, H.264, HEVC and VC-1, and then MPEG audio, AAC, AC-3 and E-AC-3.
const MEDIA_TYPES: [u8; 12] = [1, 2, 0x10, 0x1b, 0x24, 0xea, 3, 4, 0x0f, 0x11, 0x81, 0x87];
/// DVB announces AC-3, E-AC-3 and DTS as private data with one of these (ETSI EN 300 468).
const AUDIO_DESCRIPTORS: [u8; 3] = [0x6a, 0x7a, 0x7b];

/// Returns whether the file starts with transport packets, of which the first may be incomplete.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn begins_as_transport_stream(file: &mut dyn ReadAt) -> io::Result<bool> {
    Ok(find_packet_bytes(file)?.is_some())
}

fn find_packet_bytes(file: &mut dyn ReadAt) -> io::Result<Option<usize>> {
    let bytes = read_up_to(file, 0, CHECKED_BYTES)?;
    let has_packets = |start: usize, size: usize| {
        (0..CHECKED_PACKETS).all(|number| bytes.get(start + number * size) == Some(&SYNC_BYTE))
    };
    Ok(PACKET_BYTES.into_iter().find(|&size| (0..size).any(|start| has_packets(start, size))))
}

/// Cuts the file where a stream replaces another, or the clock goes back a little.
/// A file of another format has no changes.
pub(super) fn find_changes(file: &mut dyn ReadAt) -> io::Result<Changes> {
    let Some(packet_bytes) = find_packet_bytes(file)? else { return Ok(Changes::default()) };

    let mut tables = Tables::default();
    let mut start = 0;
    while start + (packet_bytes as u64) < file.size() {
        let bytes = read_up_to(file, start, READ_BYTES)?;
        let mut offset = 0;
        while let Some(next_sync) = bytes.get(offset + packet_bytes) {
            if bytes[offset] == SYNC_BYTE && *next_sync == SYNC_BYTE {
                let position = start + offset as u64;
                let packet = &bytes[offset..offset + PLAIN_PACKET_BYTES];
                tables.add_packet(packet, position..position + packet_bytes as u64);
                offset += packet_bytes;
            } else {
                offset += 1;
            }
        }
        start += offset as u64;
    }

    tables.unit_counts.retain(|_, count| *count >= MIN_UNITS);
    let media_ids = tables.unit_counts.into_keys().map(u32::from).collect();
    Ok(Changes { sections: tables.cutter.finish(file.size()), media_ids })
}

/// The PID and the type of a video or audio stream.
type MediaStream = (u16, u8);

/// The state of the program association table (PAT) and of the program map tables (PMT).
#[derive(Default)]
struct Tables {
    cutter: Cutter,
    /// The position and the bytes so far of the table that each PID is sending.
    incomplete: BTreeMap<u16, (u64, Vec<u8>)>,
    /// Tables are repeated many times a second, and only a new one is parsed.
    latest: BTreeMap<u16, Vec<u8>>,
    latest_pat_packet: Range<u64>,
    /// The PID of the PMT of each program.
    pmt_pids: BTreeMap<u16, u16>,
    /// The streams of each program that has sent its PMT.
    programs: BTreeMap<u16, BTreeSet<MediaStream>>,
    /// All streams that were announced in the current section.
    known: BTreeSet<MediaStream>,
    announced_pids: BTreeSet<u16>,
    /// The position of the latest PMT, until a PES packet follows it.
    fresh_pmt: Option<u64>,
    /// The latest decoding time of each stream in the current section.
    times: BTreeMap<u16, u64>,
    /// How many PES packets each video or audio stream has had.
    unit_counts: BTreeMap<u16, u64>,
}

impl Tables {
    fn add_packet(&mut self, packet: &[u8], bytes: Range<u64>) {
        let pid = read_13_bits(packet[1], packet[2]);
        let begins_unit = packet[1] & 0x40 != 0;
        if !begins_unit && self.incomplete.is_empty() {
            return;
        }
        let has_adaptation_field = packet[3] & 0x20 != 0;
        let payload_start = if has_adaptation_field { 5 + usize::from(packet[4]) } else { 4 };
        let payload = packet.get(payload_start..).unwrap_or_default();

        // These ids of a PES packet stand for audio and video, even if no table announces them.
        let is_media =
            matches!(payload, [0, 0, 1, 0xc0..=0xef, ..]) || self.announced_pids.contains(&pid);
        if begins_unit && is_media {
            *self.unit_counts.entry(pid).or_default() += 1;
            self.follow_clock(pid, payload);
        }
        if pid != PAT_PID && !self.pmt_pids.values().any(|pmt_pid| *pmt_pid == pid) {
            return;
        }

        let (position, table) = match (payload, self.incomplete.remove(&pid)) {
            ([pointer, rest @ ..], _) if begins_unit => {
                (bytes.start, rest.get(usize::from(*pointer)..).unwrap_or_default().to_vec())
            }
            (_, Some((position, table))) => (position, [&table, payload].concat()),
            _ => return,
        };

        let [_, high, low, ..] = table[..] else { return };
        match table.get(..3 + read_length(high, low)) {
            Some(table) => self.add_table(pid, table, position..bytes.end),
            None => drop(self.incomplete.insert(pid, (position, table))),
        }
    }

    /// Cuts where another recording begins with its tables, if ffmpeg would misread its clock.
    fn follow_clock(&mut self, pid: u16, pes: &[u8]) {
        let fresh_pmt = self.fresh_pmt.take().filter(|_| self.programs.len() == 1);
        let Some(time) = read_decoding_time(pes) else { return };
        let rewind = self.times.get(&pid).map_or(0, |previous| previous.saturating_sub(time));
        if let Some(position) = fresh_pmt.filter(|_| MISREAD_REWIND_TICKS.contains(&rewind)) {
            self.cut(position);
        }
        self.times.insert(pid, time);
    }

    fn cut(&mut self, pmt_position: u64) {
        self.cutter.cut(pmt_position, Some(self.latest_pat_packet.clone()));
        self.times.clear();
    }

    /// `bytes` are the packets that have carried the table.
    fn add_table(&mut self, pid: u16, table: &[u8], bytes: Range<u64>) {
        let is_repeat = self.latest.get(&pid).is_some_and(|latest| latest == table);
        let [kind, _, _, high, low, version, _, _, body @ .., _, _, _, _] = table else { return };
        if *kind == PMT_TABLE {
            self.fresh_pmt = Some(bytes.start);
        }
        let is_in_force = version & 1 == 1;
        if is_repeat || !is_in_force || !has_valid_checksum(table) {
            return;
        }
        self.latest.insert(pid, table.to_vec());

        if (pid, *kind) == (PAT_PID, PAT_TABLE) {
            let (entries, _) = body.as_chunks();
            let parse = |&[a, b, c, d]: &[u8; 4]| (u16::from_be_bytes([a, b]), read_13_bits(c, d));
            self.pmt_pids = entries.iter().map(parse).collect();
            self.programs.retain(|number, _| self.pmt_pids.contains_key(number));
            self.latest.retain(|pid, _| *pid == PAT_PID);
            self.incomplete.clear();
            self.latest_pat_packet = bytes.start..bytes.end.min(bytes.start + CHECKED_BYTES);
        } else if *kind == PMT_TABLE {
            self.add_program(u16::from_be_bytes([*high, *low]), parse_streams(body), bytes.start);
        }
    }

    fn add_program(&mut self, number: u16, streams: BTreeSet<MediaStream>, position: u64) {
        if !self.pmt_pids.contains_key(&number) {
            return;
        }
        // The programs of a multiplex change independently, and only one of them is transcoded.
        let is_only_program = self.programs.keys().all(|other| *other == number);
        if is_only_program && !streams.is_subset(&self.known) && !self.known.is_subset(&streams) {
            self.cut(position);
            self.known.clear();
        }
        self.announced_pids.extend(streams.iter().map(|(pid, _)| pid));
        self.known.extend(&streams);
        self.programs.insert(number, streams);
    }
}

/// Lists the video and audio in the body of a PMT (ISO 13818-1, 2.4.4.8).
fn parse_streams(body: &[u8]) -> BTreeSet<MediaStream> {
    let mut streams = BTreeSet::new();
    let [_, _, high, low, rest @ ..] = body else { return streams };
    let mut entries = rest.get(read_length(*high, *low)..).unwrap_or_default();

    while let [stream_type, pid_high, pid_low, high, low, rest @ ..] = entries
        && let Some((mut descriptors, rest)) = rest.split_at_checked(read_length(*high, *low))
    {
        let mut format = MEDIA_TYPES.contains(stream_type).then_some(*stream_type);
        while let [tag, length, rest @ ..] = descriptors {
            format = format.or(AUDIO_DESCRIPTORS.contains(tag).then_some(*tag));
            descriptors = rest.get(usize::from(*length)..).unwrap_or_default();
        }
        streams.extend(format.map(|format| (read_13_bits(*pid_high, *pid_low), format)));
        entries = rest;
    }
    streams
}

/// Returns the DTS of a PES packet, or else its PTS (ISO 13818-1, 2.4.3.6).
fn read_decoding_time(pes: &[u8]) -> Option<u64> {
    let start = match pes.get(7)? >> 6 {
        0b10 => 9,
        0b11 => 14,
        _ => return None,
    };
    let [a, b, c, d, e] = pes.get(start..)?.first_chunk::<5>()?.map(u64::from);
    Some(((a >> 1) & 7) << 30 | b << 22 | (c >> 1) << 15 | d << 7 | e >> 1)
}

fn read_13_bits(high: u8, low: u8) -> u16 {
    u16::from_be_bytes([high & 0x1f, low])
}

fn read_length(high: u8, low: u8) -> usize {
    u16::from_be_bytes([high & 0x0f, low]).into()
}

/// The CRC of a table, including its last four bytes, is 0 (ISO 13818-1, annex A).
fn has_valid_checksum(table: &[u8]) -> bool {
    checksum(CrcAlgorithm::Crc32Mpeg2, table) == 0
}
