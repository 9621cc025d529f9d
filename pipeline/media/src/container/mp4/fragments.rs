//! Lets several tasks fetch the boxes of a fragmented MP4, which one reader could only follow with
//! a request for each fragment.
//!
//! The tasks merely copy *excerpts* of the file, and [`super::Movie::read`] still follows the boxes
//! from its start. So a task that mistakes media data for a fragment costs time, but does no harm.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use super::read::{BoxLocation, MAX_BOX_HEADER_BYTES, locate_box};
use crate::container::bytes::{ReadAt, read_up_to};
use crate::error::MediaError;

/// These bytes follow the size of a `moof` box, whose first child is always the same.
pub(super) const FRAGMENT_SIGNATURE: &[u8] = b"moof\0\0\0\x10mfhd";
const BOX_SIZE_BYTES: usize = 4;
const MAX_SEARCHED_BYTES: u64 = 64 << 20;
const MAX_EXCERPTS_BYTES: usize = 32 << 20;
/// An excerpt takes memory even if it is empty. Two days of one-second fragments have fewer.
const MAX_EXCERPTS: usize = 500_000;
/// The first fragment follows the `moov` box, and a few others such as `free` and `sidx`.
const MAX_LEADING_BOXES: usize = 16;

/// Returns whether one of the first boxes is a fragment.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn is_fragmented(file: &mut dyn ReadAt) -> Result<bool, MediaError> {
    let mut position = 0;
    for _ in 0..MAX_LEADING_BOXES {
        let Some(BoxLocation { kind, content }) = locate_box(file, position)? else { break };
        if &kind == b"moof" {
            return Ok(true);
        }
        position = content.end;
    }
    Ok(false)
}

/// Copies the `moof` boxes and the headers of all others from a `part` that begins at `offset` in
/// its file. Each excerpt is preceded by its position in that file and by its size.
///
/// # Errors
/// Fails if the part cannot be read.
pub fn copy_excerpts(part: &mut dyn ReadAt, offset: u64) -> Result<Vec<u8>, MediaError> {
    let mut excerpts = Vec::new();
    let Some(mut position) = find_first_fragment(part)? else { return Ok(excerpts) };

    while let Some(BoxLocation { kind, content }) = locate_box(part, position)? {
        let size = if &kind == b"moof" { content.end - position } else { MAX_BOX_HEADER_BYTES };
        if size > MAX_EXCERPTS_BYTES.saturating_sub(excerpts.len()) as u64 {
            break;
        }
        let bytes = read_up_to(part, position, size)?;
        excerpts.extend((offset + position).to_be_bytes());
        excerpts.extend((bytes.len() as u32).to_be_bytes());
        excerpts.extend(bytes);
        position = content.end;
    }
    Ok(excerpts)
}

fn find_first_fragment(part: &mut dyn ReadAt) -> io::Result<Option<u64>> {
    let bytes = read_up_to(part, 0, MAX_SEARCHED_BYTES)?;
    // Skipping the size makes the index of the signature that of its box.
    let mut windows = bytes.windows(FRAGMENT_SIGNATURE.len()).skip(BOX_SIZE_BYTES);
    Ok(windows.position(|window| window == FRAGMENT_SIGNATURE).map(|index| index as u64))
}

/// A file that is read from its excerpts where possible.
pub struct Prefetched<F> {
    file: F,
    /// The key is the position in the file.
    excerpts: BTreeMap<u64, Vec<u8>>,
}

impl<F> Prefetched<F> {
    pub fn new(file: F) -> Self {
        Self { file, excerpts: BTreeMap::new() }
    }

    /// Adds what [`copy_excerpts`] has returned. Parts must be added in their order, so that an
    /// excerpt which the end of one has cut off is replaced. Beyond a limit, they are ignored.
    pub fn add_excerpts(&mut self, mut bytes: &[u8]) {
        while self.excerpts.len() < MAX_EXCERPTS
            && let Some((position, rest)) = bytes.split_first_chunk()
            && let Some((size, rest)) = rest.split_first_chunk()
            && let Some((excerpt, rest)) = rest.split_at_checked(u32::from_be_bytes(*size) as usize)
        {
            self.excerpts.insert(u64::from_be_bytes(*position), excerpt.to_vec());
            bytes = rest;
        }
    }

    fn find(&self, range: &Range<u64>) -> Option<&[u8]> {
        let (position, excerpt) = self.excerpts.range(..=range.start).next_back()?;
        excerpt.get((range.start - position) as usize..(range.end - position) as usize)
    }
}

impl<F: ReadAt> ReadAt for Prefetched<F> {
    fn size(&self) -> u64 {
        self.file.size()
    }

    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
        match self.find(&range) {
            Some(bytes) => Ok(bytes.to_vec()),
            None => self.file.read(range),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::InMemory;
    use crate::container::mp4::{find_incomplete_fragment, wrap};

    struct Counted<'a> {
        file: InMemory<'a>,
        reads: usize,
    }

    impl ReadAt for Counted<'_> {
        fn size(&self) -> u64 {
            self.file.size()
        }

        fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
            self.reads += usize::from(!range.is_empty());
            self.file.read(range)
        }
    }

    /// Follows the boxes of 100 fragments, and counts the reads that the excerpts have not served.
    fn count_misses(media: &[u8]) -> usize {
        let moof = wrap(b"moof", &[&wrap(b"mfhd", &[&[0; 8]]), &[1; 40]]);
        let fragment = [moof, wrap(b"mdat", &[media])].concat();
        let bytes = [wrap(b"ftyp", &[b"isom"]), fragment.repeat(100)].concat();
        assert!(is_fragmented(&mut InMemory(&bytes)).unwrap());

        let mut file = Prefetched::new(Counted { file: InMemory(&bytes), reads: 0 });
        for start in (0..bytes.len()).step_by(1000) {
            let part = &bytes[start..bytes.len().min(start + 1100)];
            file.add_excerpts(&copy_excerpts(&mut InMemory(part), start as u64).unwrap());
        }
        assert_eq!(find_incomplete_fragment(&mut file).unwrap(), None);
        let misses = file.file.reads;

        for start in 0..bytes.len() - 16 {
            let excerpt = file.read(start as u64..start as u64 + 16).unwrap();
            assert_eq!(excerpt, bytes[start..start + 16]);
        }
        misses
    }

    #[test]
    fn only_the_boxes_before_the_first_fragment_are_read_from_the_file() {
        assert_eq!(count_misses(&[2; 77]), 1);
    }

    #[test]
    fn media_that_looks_like_a_fragment_only_costs_requests() {
        assert!(count_misses(&[&[0xff; 77], FRAGMENT_SIGNATURE].concat()) > 1);
    }

    #[test]
    fn the_number_of_excerpts_is_limited() {
        let mut file = Prefetched::new(());
        file.excerpts = (1..MAX_EXCERPTS as u64).map(|position| (position, Vec::new())).collect();
        for position in [0, u64::MAX] {
            file.add_excerpts(&[&position.to_be_bytes()[..], &[0; 4]].concat());
        }
        assert_eq!(file.excerpts.len(), MAX_EXCERPTS);
    }
}
