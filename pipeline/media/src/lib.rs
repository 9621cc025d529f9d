//! Every decision about media, as pure functions. `docs/internals/pipeline.md` explains the design.
//!
//! This crate starts no process and opens no file. The caller runs ffprobe and ffmpeg with the
//! arguments that are built here, and passes files in as a [`container::ReadAt`].
//!
//! The modules are the stages of a transcode, and each imports only those above it:
//!
//! | stage | purpose |
//! |---|---|
//! | [`model`] | defines the types that all stages share: source, recipe, renditions and tasks |
//! | [`container`] | reads the indexes of MP4 and Matroska files, and writes MP4 headers |
//! | [`probe`] | turns ffprobe's output into a description of the source and a packet index |
//! | [`plan`] | splits a job into chunks that can be encoded in parallel |
//! | [`encode`] | builds the ffmpeg command line of each task |
//! | [`package`] | turns ffmpeg's output into segments, MP4 files and HLS playlists |
//! | [`live`] | cuts a live stream into chunks as it arrives |

pub mod container;
pub mod encode;
mod error;
pub mod live;
pub mod model;
pub mod package;
pub mod plan;
pub mod probe;

pub use error::{BadVideo, MediaError};
