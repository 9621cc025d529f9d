//! Finds out what a source contains, and where its packets are.
//!
//! There are two ways to get a `Source` and an [`index::Index`]:
//!
//! - [`ContainerIndex`] uses the index inside an MP4, Matroska or MXF file, so ffprobe needs to see
//!   only the beginning of the file.
//! - For any other file, ffprobe lists all packets. [`describe()`] turns them into the source, and
//!   [`index::Index::from_packets`] into the index. `parts` joins the lists of several tasks.
//!
//! [`ffprobe`] parses what ffprobe prints. `tracks` chooses among the streams, and `channels`,
//! `timeline`, `timing` and `video` describe them.

mod channels;
mod container_index;
pub mod content;
mod damage;
mod describe;
pub mod ffprobe;
pub mod index;
mod mxf;
mod packet_columns;
mod parts;
mod timeline;
mod timing;
mod tracks;
#[cfg(test)]
mod tracks_tests;
mod truncation;
mod video;
mod wrap;

pub use container_index::ContainerIndex;
pub(crate) use damage::{GAP_FACTOR, list_overlaps};
pub use describe::{describe, list_frame_times};
pub(crate) use timeline::DiscontinuityCorrector;
pub use tracks::check_late_tracks;
pub use truncation::describe_truncation;
