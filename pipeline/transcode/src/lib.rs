//! Carries out what `vp-media` decides: it moves bytes between a [`store::Store`] and a temporary
//! directory, and runs ffmpeg there.
//!
//! ```text
//! planning   probes an upload, and stores its plan and tasks    called by the Lambda `ingest`
//! ffprobe    runs ffprobe for planning                          called by the Lambda `probe`
//! live       stores the plan and the segments of a broadcast    called by live ingest
//! archive    reads the archive of a broadcast                   called by tasks and `vp-store`
//! tasks      runs one task of a job                             called by `vp-worker`
//! canary     checks that the machine can transcode              called by `vp-worker`
//! ffmpeg     checks the user's own ffmpeg                       called by `vp-transcode`
//! local      plans a file, and runs all its tasks               called by `vp-transcode`
//! ```
//!
//! This crate does not link the AWS SDK, so that it builds quickly. `vp-worker` has the S3 store.

mod activity;
pub mod archive;
pub mod archives;
mod canary;
pub mod cli;
mod edits;
mod environment;
mod excerpt;
mod failure;
pub mod ffmpeg;
pub mod ffprobe;
pub mod function;
pub mod installation;
pub mod live;
pub mod local;
mod packing;
pub mod planning;
mod probe;
mod python;
mod runner;
mod scratch;
pub mod segments;
pub mod store;
mod subtitles;
mod task_list;
mod tasks;
mod tools;
mod transcoder;
mod upload;

pub use activity::measure_living_children;
pub use failure::Failure;
pub use runner::IdleRunners;
pub use scratch::DIRECTORY_PREFIX;
pub use transcoder::Transcoder;
pub use upload::choose_file_name;
