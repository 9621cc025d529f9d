//! Finds the partitions through the random index pack at the end of the file.

use std::ops::Range;

use super::klv::{FILL, Fields, HEADER_PARTITION, RANDOM_INDEX, parse_uint, reject_index};
use crate::container::bytes::{ReadAt, read_up_to};
use crate::error::MediaError;

/// Each partition costs up to two requests. Cameras begin one every 2 to 10 s.
const MAX_PARTITIONS: u64 = 50_000;
const RANDOM_INDEX_ENTRY_BYTES: usize = 12;
/// This covers a partition pack with 50 kinds of essence, and the header of the fill after it.
const PACK_BYTES: u64 = 1024;
/// The keys of all partition packs share this many bytes.
const PACK_KEY_BYTES: usize = 13;
const FOOTER_KIND: u8 = 4;
/// The label of the operational pattern has these bytes for a single item in a single package.
const OP1A: [u8; 2] = [1, 1];

/// The byte ranges of a partition's parts, which can be empty.
pub struct Partition {
    pub metadata: Range<u64>,
    pub index: Range<u64>,
    pub essence: Range<u64>,
    /// The id of the stream of bytes to which `essence` belongs.
    pub body_sid: u32,
    /// The offset of `essence` in that stream.
    pub body_offset: u64,
    pub is_footer: bool,
    /// The end of the pack, which has the labels of the operational pattern and of the essence.
    pub labels: Vec<u8>,
}

impl Partition {
    pub fn is_op1a(&self) -> bool {
        self.labels.get(12..14) == Some(&OP1A)
    }

    /// Parses the first bytes of the partition that occupies `extent`.
    fn parse(bytes: &[u8], extent: &Range<u64>) -> Option<Self> {
        let mut rest = Fields(bytes);
        let (header, pack) = rest.take_klv()?;
        if !header.has_key(&HEADER_PARTITION[..PACK_KEY_BYTES]) {
            return None;
        }

        // The versions, the alignment and the offsets of three partitions come first.
        let mut fields = Fields(pack.get(32..)?);
        let metadata_bytes = fields.take_uint(8)?;
        let index_bytes = fields.take_uint(8)?;
        let _index_sid = fields.take(4)?;
        let body_offset = fields.take_uint(8)?;
        let body_sid = fields.take_uint(4)? as u32;

        // The sizes do not include a fill that directly follows the pack.
        let locate = |rest: &Fields<'_>| extent.start + (bytes.len() - rest.0.len()) as u64;
        let pack_end = locate(&rest);
        let metadata_start = match rest.take_header() {
            Some(next) if next.has_key(&FILL) => locate(&rest).checked_add(next.value_bytes)?,
            _ => pack_end,
        };
        let index_start = metadata_start.checked_add(metadata_bytes)?;
        let essence_start = index_start.checked_add(index_bytes)?;

        (essence_start <= extent.end).then(|| Self {
            metadata: metadata_start..index_start,
            index: index_start..essence_start,
            essence: essence_start..extent.end,
            body_sid,
            body_offset,
            is_footer: header.key[PACK_KEY_BYTES] == FOOTER_KIND,
            labels: fields.0.to_vec(),
        })
    }
}

pub fn begins_as_mxf(file: &mut dyn ReadAt) -> Result<bool, MediaError> {
    let bytes = read_up_to(file, 0, PACK_BYTES)?;
    let header = Fields(&bytes).take_header();
    Ok(header.is_some_and(|header| header.has_key(&HEADER_PARTITION[..=PACK_KEY_BYTES])))
}

/// Reads all partition packs, in the order of the file.
pub fn read_partitions(file: &mut dyn ReadAt) -> Result<Vec<Partition>, MediaError> {
    let extents = locate_partitions(file)?;
    let pack_ranges: Vec<_> = extents
        .iter()
        .map(|extent| extent.start..extent.end.min(extent.start + PACK_BYTES))
        .collect();

    let packs = file.read_many(&pack_ranges)?;
    let partitions: Option<Vec<_>> =
        packs.iter().zip(&extents).map(|(pack, extent)| Partition::parse(pack, extent)).collect();
    partitions.ok_or_else(|| reject_index("a partition is damaged"))
}

fn locate_partitions(file: &mut dyn ReadAt) -> Result<Vec<Range<u64>>, MediaError> {
    let reject_end = || reject_index("the file does not end with a list of its partitions");

    // The last four bytes of the random index pack are its size.
    let size = file.size();
    let pack_bytes = parse_uint(&file.read(size.saturating_sub(4)..size)?);
    if pack_bytes > size.min(MAX_PARTITIONS * RANDOM_INDEX_ENTRY_BYTES as u64) {
        return Err(reject_end());
    }
    let pack_start = size - pack_bytes;
    let pack = file.read(pack_start..size)?;
    let klv = Fields(&pack).take_klv().filter(|(header, _)| header.has_key(&RANDOM_INDEX));
    let (_, entries) = klv.ok_or_else(reject_end)?;

    let (entries, _) = entries.as_chunks::<RANDOM_INDEX_ENTRY_BYTES>();
    let mut starts: Vec<u64> = entries.iter().map(|entry| parse_uint(&entry[4..])).collect();
    starts.push(pack_start);
    if starts[0] != 0 || !starts.is_sorted_by(|left, right| left < right) {
        return Err(reject_index("its partitions are not in order"));
    }
    Ok(starts.array_windows().map(|&[start, end]| start..end).collect())
}
