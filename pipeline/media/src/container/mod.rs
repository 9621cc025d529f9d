//! Reads and writes the structure of container files, without decoding anything.
//!
//! [`mp4`], [`matroska`] and [`mxf`] read a file's index through [`ReadAt`], which tells where each
//! [`Packet`] is. That is enough to describe a [`Slice`], the small file from which a task decodes
//! its chunk. [`mp4`] also writes the headers of all MP4 and CMAF outputs.
//!
//! These parsers read untrusted uploads, so they must limit what they allocate and never panic.

mod aperture;
mod bytes;
mod changes;
mod flv;
pub mod matroska;
pub mod mp4;
pub mod mpegts;
pub mod mxf;
mod packet;
mod sections;

pub use aperture::Aperture;
pub use bytes::{InMemory, ReadAt, Slice};
pub use changes::{Changes, MAX_SECTIONS, Section};
pub use packet::Packet;
pub use sections::find_changes;
