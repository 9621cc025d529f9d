//! Format of a log segment: frames (one per synced write) that contain records. Pure encoding and
//! detection of damage; no files.
//!
//! ```text
//! frame:  magic 4 | payload length 4 | sequence 8 | header crc 4 | payload crc 4 |
//!         payload … | end 0xA5
//! record: kind 1 | length 4 | bytes …
//! ```
//!
//! A frame is written only after the previous one was synced, into preallocated space of zeros. So
//! an interrupted write can only be the last frame, and it is recognizable: a killed process leaves
//! the beginning followed by zeros, so at least the end byte is missing; a power failure leaves
//! some disk sector zero. Any other mismatch is damage to acknowledged data.

use super::Identity;

/// The number of bytes before a frame's payload.
pub const HEADER: usize = 24;
const MAGIC: u32 = 0x5650_4C31;
const END: u8 = 0xA5;
const SECTOR: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A segment's first record has its number (u64), the member id (u64) and the cluster (UTF-8).
    Identity = 1,
    /// The index and the term (u64 each) of the log's base when the segment began.
    Base = 2,
    HardState = 3,
    /// An encoded `Entry`, which replaces the entries at or after its index.
    Entry = 4,
    /// Everything up to this index and term is in the snapshot and was dropped.
    Compact = 5,
    /// All entries were dropped, and the log continues after this index and term.
    Reset = 6,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Kind> {
        [Kind::Identity, Kind::Base, Kind::HardState, Kind::Entry, Kind::Compact, Kind::Reset]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }
}

pub struct FrameBuilder(Vec<u8>);

impl Default for FrameBuilder {
    fn default() -> Self {
        FrameBuilder(vec![0; HEADER])
    }
}

impl FrameBuilder {
    /// Adds a record. `bytes` is far below 4 GiB (messages are limited to megabytes).
    pub fn record(&mut self, kind: Kind, bytes: &[u8]) -> &mut Self {
        self.0.push(kind as u8);
        self.0.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        self.0.extend_from_slice(bytes);
        self
    }

    /// Adds a record of two numbers.
    pub fn pair(&mut self, kind: Kind, index: u64, term: u64) -> &mut Self {
        self.record(kind, [index.to_le_bytes(), term.to_le_bytes()].as_flattened())
    }

    /// Returns how many bytes the finished frame will have.
    pub fn finish_length(&self) -> usize {
        self.0.len() + 1
    }

    /// Returns the finished frame with its sequence number.
    pub fn finish(mut self, sequence: u64) -> Vec<u8> {
        let payload_crc = crc32fast::hash(&self.0[HEADER..]);
        let length = (self.0.len() - HEADER) as u32;
        self.0[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        self.0[4..8].copy_from_slice(&length.to_le_bytes());
        self.0[8..16].copy_from_slice(&sequence.to_le_bytes());
        let header_crc = crc32fast::hash(&self.0[..16]);
        self.0[16..20].copy_from_slice(&header_crc.to_le_bytes());
        self.0[20..24].copy_from_slice(&payload_crc.to_le_bytes());
        self.0.push(END);
        self.0
    }
}

/// The content at an offset of a segment.
#[derive(Debug, PartialEq, Eq)]
pub enum Content<'a> {
    /// A complete frame. The next one begins at `next`.
    Frame { sequence: u64, payload: &'a [u8], next: usize },
    /// Only zeros follow.
    End,
    /// The last write was interrupted, so it was never acknowledged.
    Torn,
    /// Synced bytes have changed.
    Damaged(String),
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..at + 4).and_then(|b| b.try_into().ok()).map_or(0, u32::from_le_bytes)
}

/// Reads the little-endian number at `at`, or returns 0 if that is out of range.
pub fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..at + 8).and_then(|b| b.try_into().ok()).map_or(0, u64::from_le_bytes)
}

/// Parses a [`Kind::Identity`] record of at least 16 bytes.
pub fn identity(record: &[u8]) -> Identity {
    Identity {
        cluster: String::from_utf8_lossy(&record[16..]).into_owned(),
        member: u64_at(record, 8),
    }
}

/// Parses the frame at `at`, if its checksums are right.
fn parse_intact(segment: &[u8], at: usize) -> Option<(u64, &[u8], usize)> {
    let header = segment.get(at..at + HEADER)?;
    if u32_at(header, 0) != MAGIC || u32_at(header, 16) != crc32fast::hash(&header[..16]) {
        return None;
    }
    let end = at + HEADER + u32_at(header, 4) as usize;
    let payload = segment.get(at + HEADER..end)?;
    let intact = u32_at(header, 20) == crc32fast::hash(payload) && segment.get(end) == Some(&END);
    intact.then(|| (u64_at(header, 8), payload, end + 1))
}

/// Reads the frame at `at`, which must have number `sequence`. `segment` is the whole file.
pub fn read(segment: &[u8], at: usize, sequence: u64) -> Content<'_> {
    if let Some((actual, payload, next)) = parse_intact(segment, at) {
        if actual != sequence {
            return Content::Damaged(format!("found frame {actual}, expected frame {sequence}"));
        }
        return Content::Frame { sequence, payload, next };
    }
    let rest = segment.get(at..).unwrap_or_default();
    if is_zeroed(rest) {
        return Content::End;
    }
    // A later frame exists only if this one was synced completely.
    if let Some(later) = (at + 1..segment.len().saturating_sub(HEADER)).find(|offset| {
        u32_at(segment, *offset) == MAGIC
            && parse_intact(segment, *offset)
                .is_some_and(|f| f.0 > sequence && f.0 < sequence + 1_000_000)
    }) {
        return Content::Damaged(format!(
            "checksum mismatch, and a later frame follows at byte {later}"
        ));
    }
    let header = rest.get(..HEADER).unwrap_or(rest);
    let has_header = header.len() == HEADER && u32_at(header, 16) == crc32fast::hash(&header[..16]);
    // The length of the frame or, if its header was cut off, the shortest length that it can have.
    let (length, is_cut_off) = if has_header {
        let length = HEADER + u32_at(header, 4) as usize + 1;
        (length, rest.get(length - 1) == Some(&0))
    } else {
        (header.len(), is_zeroed(&rest[header.len()..]))
    };
    if is_cut_off || has_zero_sector(segment, at, (at + length).min(segment.len())) {
        Content::Torn
    } else {
        Content::Damaged("checksum mismatch in a frame that was written completely".to_owned())
    }
}

/// Whether the part of some disk sector within `from..to` is all zeros, as an interrupted write
/// leaves it.
fn has_zero_sector(segment: &[u8], from: usize, to: usize) -> bool {
    let mut start = from;
    while start < to {
        let end = to.min((start / SECTOR + 1) * SECTOR);
        if is_zeroed(&segment[start..end]) {
            return true;
        }
        start = end;
    }
    false
}

/// Parses the records of a payload with a valid checksum.
pub fn records(mut payload: &[u8]) -> Result<Vec<(Kind, &[u8])>, String> {
    let mut records = Vec::new();
    while !payload.is_empty() {
        let kind =
            Kind::from_byte(payload[0]).ok_or_else(|| format!("unknown record {}", payload[0]))?;
        let end = 5 + u32_at(payload, 1) as usize;
        let bytes = payload.get(5..end).ok_or_else(|| "record longer than its frame".to_owned())?;
        records.push((kind, bytes));
        payload = &payload[end..];
    }
    Ok(records)
}

/// Compares whole sectors, because the unused part of a segment has megabytes.
fn is_zeroed(bytes: &[u8]) -> bool {
    bytes.chunks(SECTOR).all(|chunk| chunk == &[0; SECTOR][..chunk.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(frames: &[(u64, usize)]) -> (Vec<u8>, Vec<usize>) {
        let mut bytes = Vec::new();
        let mut starts = Vec::new();
        for (sequence, size) in frames {
            let mut frame = FrameBuilder::default();
            frame.record(Kind::Entry, &vec![7; *size]);
            starts.push(bytes.len());
            bytes.extend(frame.finish(*sequence));
        }
        bytes.resize(bytes.len() + 4096, 0);
        (bytes, starts)
    }

    #[test]
    fn frames_read_back_and_end_in_zeros() {
        let (bytes, starts) = segment(&[(4, 100), (5, 3000)]);
        let Content::Frame { next, payload, .. } = read(&bytes, 0, 4) else { panic!("no frame") };
        assert_eq!(next, starts[1]);
        assert_eq!(records(payload).unwrap(), vec![(Kind::Entry, &[7u8; 100][..])]);
        let Content::Frame { next, .. } = read(&bytes, next, 5) else { panic!("no frame") };
        assert_eq!(read(&bytes, next, 6), Content::End);
    }

    #[test]
    fn every_flipped_bit_is_noticed_wherever_it_is() {
        let (bytes, starts) = segment(&[(1, 40), (2, 40)]);
        for at in 0..bytes.len() - 4096 {
            for bit in [0, 3, 7] {
                let mut flipped = bytes.clone();
                flipped[at] ^= 1 << bit;
                let (start, sequence) = if at < starts[1] { (0, 1) } else { (starts[1], 2) };
                let actual = read(&flipped, start, sequence);
                assert!(matches!(actual, Content::Damaged(_)), "byte {at} bit {bit}: {actual:?}");
            }
        }
    }

    #[test]
    fn a_last_frame_cut_at_any_byte_is_torn() {
        let (bytes, starts) = segment(&[(1, 40), (2, 300)]);
        for cut in starts[1] + 1..bytes.len() - 4096 {
            let mut cut_off = bytes.clone();
            cut_off[cut..].fill(0);
            assert_eq!(read(&cut_off, starts[1], 2), Content::Torn, "prefix up to {cut}");
            assert!(
                matches!(read(&cut_off, 0, 1), Content::Frame { .. }),
                "the frame before it is kept"
            );
        }
    }

    #[test]
    fn a_frame_that_others_follow_is_never_taken_for_a_cut_one() {
        let (bytes, starts) = segment(&[(1, 40), (2, 300), (3, 40)]);
        for cut in starts[1] + 1..starts[2] {
            let mut holed = bytes.clone();
            holed[cut..starts[2]].fill(0);
            assert!(matches!(read(&holed, starts[1], 2), Content::Damaged(_)), "hole from {cut}");
        }
    }

    #[test]
    fn a_last_frame_cut_at_any_sector_is_torn() {
        let (bytes, starts) = segment(&[(1, 700), (2, 3000)]);
        let end = bytes.len() - 4096;
        for cut in (starts[1] + 1..end).filter(|at| at % SECTOR == 0) {
            let mut cut_off = bytes.clone();
            cut_off[cut..].fill(0);
            assert_eq!(read(&cut_off, starts[1], 2), Content::Torn, "prefix up to {cut}");
            // Sectors may reach the disk in any order, so the hole may also be at the front.
            let mut hole = bytes.clone();
            hole[starts[1]..cut].fill(0);
            assert_eq!(read(&hole, starts[1], 2), Content::Torn, "hole up to {cut}");
        }
    }
}
