//! The unit of data in an MP4 track.

use std::ops::Range;

/// The bit `sample_is_non_sync_sample` in the flags that a fragment stores for a sample.
pub(super) const NON_SYNC_SAMPLE: u32 = 1 << 16;

/// A video frame, an audio frame or a subtitle. Times are in the time base of its track.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// The byte offset in the file.
    pub position: u64,
    pub size: u32,
    pub dts: i64,
    pub duration: u32,
    /// The PTS minus the DTS.
    pub composition_offset: i32,
    pub is_keyframe: bool,
}

impl Sample {
    pub fn pts(&self) -> i64 {
        self.dts + i64::from(self.composition_offset)
    }

    /// Returns the sample's byte range in the file.
    pub fn bytes(&self) -> Range<u64> {
        self.position..self.position + u64::from(self.size)
    }
}
