//! Builds the command lines of ffmpeg and ffprobe. Nothing here starts a process.
//!
//! [`command`] and [`ffprobe`] return complete argument lists, and [`files`] names what these read
//! and write. [`loudness`] derives gains from ffmpeg's measurements. A command is put together from
//! `inputs`, followed by `video_outputs` and `audio_outputs`, which combine `filters` with the
//! options in `encoders`. The command of a live chunk has its own shape, and is in `live`.
//! [`passes`] says which commands a task runs, and connects them with the job's functions.
//! [`joining`] first makes one file of a source that consists of several recordings.
//!
//! One decode feeds all renditions. Thread counts are fixed and bit-exact algorithms are chosen, so
//! that other machines write the same bytes. `docs/internals/pipeline.md` says how far that goes.

pub mod alpha;
pub(crate) mod args;
mod audio_outputs;
pub mod command;
pub mod compatibility;
mod encoders;
pub mod ffprobe;
pub mod files;
pub(crate) mod filters;
mod inputs;
pub mod joining;
pub mod live;
pub mod loudness;
pub mod passes;
mod video_outputs;
