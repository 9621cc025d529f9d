//! What the parsers of all containers report about headers that change midway.

use std::ops::Range;

/// Joining takes three processes for each section. The last one gets the rest of the file.
pub const MAX_SECTIONS: usize = 1000;

/// How the headers of a file change.
#[derive(Default)]
pub struct Changes {
    /// This is empty if ffmpeg can read the file as it is.
    pub sections: Vec<Section>,
    /// The PIDs of all video and audio in a transport stream. ffprobe misses those that begin late.
    pub media_ids: Vec<u32>,
}

/// Byte ranges that together are a valid file.
pub struct Section {
    pub ranges: Vec<Range<u64>>,
    /// Its last bytes cannot be read.
    pub ends_in_damage: bool,
}

/// Collects the sections of a file while it is read from its start.
#[derive(Default)]
pub(super) struct Cutter {
    sections: Vec<Section>,
    /// The current section needs these earlier bytes in front of it.
    header: Option<Range<u64>>,
    start: u64,
}

impl Cutter {
    /// Ends the current section at `position`, and begins the next one there.
    pub fn cut(&mut self, position: u64, header: Option<Range<u64>>) {
        if self.sections.len() + 1 < MAX_SECTIONS {
            self.close(position);
            self.header = header;
            self.start = position;
        }
    }

    /// Notes why the latest cut was made.
    pub fn blame_damage(&mut self) {
        if let Some(section) = self.sections.last_mut() {
            section.ends_in_damage = true;
        }
    }

    /// Returns no sections if there was no cut.
    pub fn finish(mut self, file_size: u64) -> Vec<Section> {
        if !self.sections.is_empty() {
            self.close(file_size);
        }
        self.sections
    }

    fn close(&mut self, end: u64) {
        let mut ranges = Vec::from_iter(self.header.take());
        ranges.push(self.start..end);
        self.sections.push(Section { ranges, ends_in_damage: false });
    }
}
