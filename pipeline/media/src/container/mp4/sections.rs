//! Cuts an MP4 where another header begins, where its clock goes back, and after damaged boxes.

use std::collections::BTreeMap;
use std::ops::Range;

use mp4_atom::{Atom, Moof};

use super::boxes::FourCc;
use super::fragments::FRAGMENT_SIGNATURE;
use super::read::{BoxLocation, has_same_tracks, locate_box, read_index_box};
use crate::container::bytes::{ReadAt, read_up_to};
use crate::container::changes::{Cutter, MAX_SECTIONS, Section};
use crate::error::MediaError;

const SEARCH_BYTES: u64 = 64 << 10;
const BOX_SIZE_BYTES: usize = 4;

/// A `moov` box.
struct InitSegment {
    bytes: Range<u64>,
    content: Vec<u8>,
}

#[derive(Default)]
struct Walk {
    cutter: Cutter,
    /// This is the one with which the current section began.
    current: Option<InitSegment>,
    /// A later one, which no fragment has followed yet.
    next: Option<InitSegment>,
    /// Where the headers since the last media data begin.
    headers_start: Option<u64>,
    /// The start time of the latest fragment of each track in the current section.
    times: BTreeMap<u32, u64>,
    is_fragmented: bool,
    follows_damage: bool,
}

/// Returns no sections if ffmpeg can read the file as it is.
///
/// # Errors
/// Fails if the file cannot be read, or if an index is too large.
pub fn find_sections(file: &mut dyn ReadAt) -> Result<Vec<Section>, MediaError> {
    let mut walk = Walk::default();
    let mut position = 0;
    let mut previous_content = 0;
    let mut searches = 0;
    while position < file.size() {
        let location = locate_box(file, position)?;
        match location.filter(|location| location.is_plausible(file.size())) {
            Some(BoxLocation { kind, content }) => {
                walk.add_box(file, kind, position, &content)?;
                previous_content = content.start;
                position = content.end;
            }
            // An interrupted recorder leaves a box that is shorter than it says.
            None if walk.is_fragmented && searches < MAX_SECTIONS => {
                searches += 1;
                let Some(next) = find_next_start(file, previous_content, position)? else { break };
                walk.follows_damage = true;
                previous_content = next + 1;
                position = next;
            }
            None => break,
        }
    }
    Ok(walk.cutter.finish(file.size()))
}

impl Walk {
    fn add_box(
        &mut self,
        file: &mut dyn ReadAt,
        kind: FourCc,
        position: u64,
        content: &Range<u64>,
    ) -> Result<(), MediaError> {
        match &kind {
            b"ftyp" if self.current.is_some() => self.headers_start = Some(position),
            b"moov" => {
                let bytes = position..content.end;
                let init = Some(InitSegment { bytes, content: read_index_box(file, content)? });
                if self.current.is_none() {
                    self.current = init;
                } else if self.is_fragmented {
                    self.headers_start.get_or_insert(position);
                    self.next = init;
                } else if let Some(start) = self.headers_start.take() {
                    // Without its own `ftyp`, it would be an old index that an editor has left.
                    self.cutter.cut(start, None);
                    self.current = init;
                }
            }
            b"moof" => {
                let moof = Moof::decode_body(&mut read_index_box(file, content)?.as_slice());
                self.add_fragment(&moof.unwrap_or_default(), position);
            }
            _ => {}
        }
        Ok(())
    }

    fn add_fragment(&mut self, moof: &Moof, position: u64) {
        let Some(current) = &self.current else { return };
        let starts = moof.traf.iter().filter_map(|traf| {
            Some((traf.tfhd.track_id, traf.tfdt.as_ref()?.base_media_decode_time))
        });
        let starts: BTreeMap<u32, u64> = starts.collect();

        let next = self.next.take();
        let headers_start = self.headers_start.take().filter(|_| next.is_some());
        // ffmpeg drops a fragment that is merely repeated, as it should.
        let goes_back = starts.iter().any(|(track, start)| {
            self.times.get(track).is_some_and(|old| start < old || (start == old && next.is_some()))
        });
        let has_new_tracks =
            next.as_ref().is_some_and(|next| !has_same_tracks(&current.content, &next.content));

        if goes_back || has_new_tracks || self.follows_damage {
            match headers_start {
                Some(start) => self.cutter.cut(start, None),
                None => self.cutter.cut(position, Some(current.bytes.clone())),
            }
            if self.follows_damage {
                self.cutter.blame_damage();
            }
            self.times.clear();
            self.current = next.or(self.current.take());
        }
        self.times.extend(starts);
        self.is_fragmented = true;
        self.follows_damage = false;
    }
}

/// Searches from `start` for the first `ftyp` or `moof` box other than the one at `damaged`.
fn find_next_start(
    file: &mut dyn ReadAt,
    mut start: u64,
    damaged: u64,
) -> Result<Option<u64>, MediaError> {
    let window_bytes = BOX_SIZE_BYTES + FRAGMENT_SIGNATURE.len();
    let is_start = |window: &[u8]| {
        matches!(window, [0, 0, 0, _, b'f', b't', b'y', b'p', ..])
            || window[BOX_SIZE_BYTES..] == *FRAGMENT_SIGNATURE
    };
    while start < file.size() {
        let bytes = read_up_to(file, start, SEARCH_BYTES + window_bytes as u64 - 1)?;
        let mut windows = (start..).zip(bytes.windows(window_bytes));
        if let Some((position, _)) = windows.find(|(at, window)| *at != damaged && is_start(window))
        {
            return Ok(Some(position));
        }
        start += SEARCH_BYTES;
    }
    Ok(None)
}
