//! MP4 and QuickTime files (ISO 14496-12).
//!
//! `read` parses the index of a file into a [`Movie`], which lists each [`Sample`] of each
//! [`Track`]. `slice` builds a small MP4 from some of those samples, and `write` builds the headers
//! of the outputs. `subtitles` rewrites the header of a finished one.
//!
//! The `mp4_atom` crate handles the boxes whose fields matter here. All others are copied as bytes.
//! That includes the sample description, so slicing works for every codec that ffmpeg knows. Only
//! `codecs` looks inside it, for the tracks that are copied.

mod aac_format;
mod aperture;
mod boxes;
mod codecs;
mod description;
mod fragments;
mod read;
mod sample;
mod sample_table;
mod sections;
mod slice;
mod subtitles;
mod track;
pub(crate) mod write;

pub(crate) use aac_format::AacFormat;
pub use aperture::read_apertures;
pub(crate) use boxes::{encode, parse_boxes, wrap};
pub(crate) use codecs::{H264, describe_aac};
pub(crate) use description::{
    VISUAL_FIELDS_BYTES, can_follow, codec_name, coded_size, display_size, sample_entry,
    video_configuration,
};
pub use fragments::{Prefetched, copy_excerpts, is_fragmented};
pub use read::{Movie, begins_as_mp4, find_incomplete_fragment};
pub use sample::Sample;
pub(super) use sections::find_sections;
pub use subtitles::FinishedMp4;
pub use track::Track;
