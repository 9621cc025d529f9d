//! Parses a `trak` box, and applies its edit list as ffmpeg does.

use std::ops::Range;

use mp4_atom::{Elst, ElstEntry, Mdhd, Tkhd};

use super::boxes::{FourCc, decode, decode_required, find, reject_index};
use super::description::sample_entry;
use super::sample::Sample;
use super::sample_table::SampleTable;
use crate::container::packet::Packet;
use crate::error::MediaError;
use crate::model::time::{MAX_TICKS, TimeBase};

/// A video, audio or text track of an existing file.
#[derive(Clone)]
pub struct Track {
    pub id: u32,
    handler: FourCc,
    pub time_base: TimeBase,
    /// The content of the `stsd` box.
    pub description: Vec<u8>,
    /// The samples are in decode order, and their times ignore the edit list.
    pub samples: Vec<Sample>,
    /// See [`SampleTable::pcm_size`].
    pub(super) pcm_size: Option<u32>,
    edit: Option<Edit>,
}

/// An edit list that presents the interval `media` after a `delay`, both in the track's time base.
#[derive(Clone)]
struct Edit {
    media: Range<i64>,
    delay: i64,
}

impl Track {
    /// Parses the content of a `trak` box. Returns `None` unless it holds video, audio or text.
    pub(super) fn parse(
        trak: &[u8],
        movie_time_base: TimeBase,
        is_fragmented: bool,
        max_samples: usize,
    ) -> Result<Option<Self>, MediaError> {
        let mdia = find(trak, &[b"mdia"]).unwrap_or_default();
        let Some(handler @ (b"vide" | b"soun" | b"sbtl" | b"text" | b"clcp")) = find_handler(mdia)
        else {
            return Ok(None);
        };

        let stbl = find(mdia, &[b"minf", b"stbl"]).unwrap_or_default();
        let description = find(stbl, &[b"stsd"]).unwrap_or_default();
        if sample_entry(description).is_none() {
            return Err(reject_index("a track has several formats"));
        }
        let table = SampleTable::parse(stbl, handler, description, max_samples)?;

        let id = decode_required::<Tkhd>(trak)?.track_id;
        let time_base = TimeBase::per_second(decode_required::<Mdhd>(mdia)?.timescale);
        Ok(Some(Self {
            id,
            handler: *handler,
            time_base,
            description: description.to_vec(),
            samples: table.samples,
            pcm_size: table.pcm_size,
            edit: parse_edit_list(trak, movie_time_base, time_base, is_fragmented)?,
        }))
    }

    /// Compares the track's handler type, which is `vide` for video and `soun` for audio.
    pub(crate) fn has_handler(&self, handler: &FourCc) -> bool {
        self.handler == *handler
    }

    pub(super) fn is_text(&self) -> bool {
        self.has_handler(b"sbtl") || self.has_handler(b"text") || self.has_handler(b"clcp")
    }

    /// Returns the samples as ffmpeg would demux them, with the edit list applied.
    pub(crate) fn packets(&self) -> Vec<Packet> {
        let shift = self.compute_edit_shift();
        self.samples
            .iter()
            .map(|sample| Packet {
                pts: Some(sample.pts() + shift),
                dts: Some(sample.dts + shift),
                duration: sample.duration.into(),
                position: Some(sample.position),
                is_keyframe: sample.is_keyframe,
                is_hidden: !self.is_presented(sample),
                is_corrupt: false,
            })
            .collect()
    }

    /// A video frame must start inside the edit, whereas other samples only need to overlap it.
    fn is_presented(&self, sample: &Sample) -> bool {
        let Some(edit) = &self.edit else { return true };
        if self.has_handler(b"vide") {
            return edit.media.contains(&sample.pts());
        }
        let end = sample.pts() + i64::from(sample.duration.max(1));
        end > edit.media.start && sample.pts() < edit.media.end
    }

    /// Computes what the edit list adds to each timestamp. If the edit starts in the middle of a
    /// video frame, that frame is hidden and the next one takes its place.
    fn compute_edit_shift(&self) -> i64 {
        let Some(edit) = &self.edit else { return 0 };
        let mut start = edit.media.start;
        if self.has_handler(b"vide") {
            let frames = self.samples.iter().filter(|sample| self.is_presented(sample));
            start = frames.map(Sample::pts).min().unwrap_or(start);
        }
        edit.delay - start
    }
}

fn find_handler(mdia: &[u8]) -> Option<&FourCc> {
    const HANDLER_TYPE_OFFSET: usize = 8;
    find(mdia, &[b"hdlr"])?.get(HANDLER_TYPE_OFFSET..)?.first_chunk()
}

/// Parses the kind of edit list that trimming leaves: an optional empty edit, followed by a single
/// interval at normal speed. Any other kind is an error.
fn parse_edit_list(
    trak: &[u8],
    movie_time_base: TimeBase,
    track_time_base: TimeBase,
    is_fragmented: bool,
) -> Result<Option<Edit>, MediaError> {
    let edts = find(trak, &[b"edts"]).unwrap_or_default();
    let elst: Elst = decode(edts)?.unwrap_or_default();
    let rescale_duration = |entry: &ElstEntry| {
        let duration = movie_time_base.at(entry.segment_duration.min(MAX_TICKS).cast_signed());
        duration.rescale(track_time_base).min(MAX_TICKS.cast_signed())
    };

    let (delay, entry) = match elst.entries.as_slice() {
        [] => return Ok(None),
        [entry] => (0, entry),
        [empty, entry] if empty.media_time.is_none() => (rescale_duration(empty), entry),
        _ => return Err(reject_index("its edit list has several parts")),
    };
    let start = match entry.media_time {
        Some(time) if time < MAX_TICKS && entry.media_rate.integer() == 1 => time.cast_signed(),
        _ => return Err(reject_index("its edit list changes the speed")),
    };

    let is_open_ended = is_fragmented || entry.segment_duration == 0;
    let end = if is_open_ended { i64::MAX } else { start + rescale_duration(entry) };
    Ok(Some(Edit { media: start..end, delay }))
}
