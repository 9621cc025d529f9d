//! Follows the tags of an FLV file (Adobe Flash Video File Format 10.1, annex E).

use std::io;

use super::bytes::{ReadAt, read_up_to};
use super::changes::{Cutter, Section};

const SIGNATURE: &[u8] = b"FLV\x01";
/// This includes the size of the previous tag, which follows the header and each tag.
const FILE_HEADER_BYTES: u64 = 9 + 4;
const TAG_OVERHEAD_BYTES: u64 = 11 + 4;

pub(super) fn begins_as_flv(file: &mut dyn ReadAt) -> io::Result<bool> {
    Ok(read_up_to(file, 0, SIGNATURE.len() as u64)? == SIGNATURE)
}

/// Cuts a local file where another one was appended to it. ffmpeg stops reading there.
pub(super) fn find_sections(file: &mut dyn ReadAt) -> io::Result<Vec<Section>> {
    let mut cutter = Cutter::default();
    let mut position = FILE_HEADER_BYTES;
    loop {
        match read_up_to(file, position, SIGNATURE.len() as u64)?.as_slice() {
            SIGNATURE => {
                cutter.cut(position, None);
                position += FILE_HEADER_BYTES;
            }
            // These are the types of audio, video and metadata.
            &[8 | 9 | 18, high, middle, low] => {
                position +=
                    TAG_OVERHEAD_BYTES + u64::from(u32::from_be_bytes([0, high, middle, low]));
            }
            _ => return Ok(cutter.finish(file.size())),
        }
    }
}
