//! The layout of an output file, and its division into the parts of a multipart upload.

use serde::{Deserialize, Serialize};

use crate::model::task::Extent;

/// S3 allows at most this many parts in one upload.
const MAX_PARTS: u64 = 10_000;

/// An output file. It consists of `header`, followed by the bytes that `extents` refer to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    pub name: String,
    pub header: Vec<u8>,
    pub extents: Vec<Extent>,
}

impl File {
    /// Creates a file whose entire content is in memory.
    pub fn from_bytes(name: String, content: Vec<u8>) -> Self {
        Self { name, header: content, extents: Vec::new() }
    }

    /// Returns the size of the file.
    pub fn bytes(&self) -> u64 {
        let extent_sizes = self.extents.iter().map(|extent| extent.bytes.end - extent.bytes.start);
        self.header.len() as u64 + extent_sizes.sum::<u64>()
    }

    pub fn content_type(&self) -> &'static str {
        match self.name.rsplit('.').next() {
            Some("mp4" | "m4s") => "video/mp4",
            Some("m4a") => "audio/mp4",
            Some("jpg" | "jpeg") => "image/jpeg",
            Some("m3u8") => "application/vnd.apple.mpegurl",
            Some("mpd") => "application/dash+xml",
            Some("vtt") => "text/vtt",
            Some("jsonl") => "application/x-ndjson",
            _ => "application/octet-stream",
        }
    }

    /// Splits the file into parts of equal size, except for the last. Returns that size and the
    /// extents of each part. The caller must store the header as the artifact `header_artifact`.
    pub fn split_into_parts(
        &self,
        header_artifact: &str,
        min_part_bytes: u64,
    ) -> (u64, Vec<Vec<Extent>>) {
        let part_bytes = min_part_bytes.max(self.bytes().div_ceil(MAX_PARTS));
        let header = Extent::from_artifact(header_artifact, self.header.len() as u64);

        let mut parts = vec![Vec::new(); self.bytes().div_ceil(part_bytes) as usize];
        let mut file_position = 0;
        for extent in std::iter::once(&header).chain(&self.extents) {
            let mut start = extent.bytes.start;
            while start < extent.bytes.end {
                let part = &mut parts[(file_position / part_bytes) as usize];
                let room_in_part = part_bytes - file_position % part_bytes;
                let end = extent.bytes.end.min(start + room_in_part);
                part.push(Extent { bytes: start..end, ..extent.clone() });

                file_position += end - start;
                start = end;
            }
        }
        (part_bytes, parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_cut_across_the_header_and_the_extents() {
        let header = |bytes| Extent { bytes, ..Extent::from_artifact("header", 4) };
        let media = |bytes| Extent { bytes, ..Extent::from_artifact("media", 20) };
        let file = File { name: String::new(), header: vec![0; 4], extents: vec![media(10..14)] };

        for (part_bytes, expected) in [
            (8, vec![vec![header(0..4), media(10..14)]]),
            (4, vec![vec![header(0..4)], vec![media(10..14)]]),
            (3, vec![vec![header(0..3)], vec![header(3..4), media(10..12)], vec![media(12..14)]]),
        ] {
            assert_eq!(file.split_into_parts("header", part_bytes), (part_bytes, expected));
        }
    }

    #[test]
    fn parts_grow_when_there_would_be_too_many() {
        for (file_bytes, expected_part_bytes) in [(10_000, 1), (10_001, 2)] {
            let file = File::from_bytes(String::new(), vec![0; file_bytes]);
            let (part_bytes, _) = file.split_into_parts("header", 1);
            assert_eq!(part_bytes, expected_part_bytes);
        }
    }
}
