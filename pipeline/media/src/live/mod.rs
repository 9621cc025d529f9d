//! Turns what a publisher sends into chunks that workers can transcode.
//!
//! ffmpeg cuts the stream into *recordings*: short fragmented MP4 files that begin with a
//! keyframe. The [`Timeline`] places them one after another, and cuts the result into chunks.
//! `docs/internals/live.md` explains the design.

mod audio;
mod audio_format;
mod broadcast;
mod cutter;
mod grid;
mod mux;
mod notes;
mod recorder;
mod recording;
mod timeline;
#[cfg(test)]
mod timeline_tests;

pub use broadcast::{
    MP4, MP4_STEM, RECIPE, adapt_recipe, describe_broadcast, estimate_cost_s, find_lookahead,
    plan_renditions, recipe, video_track, with_duration,
};
pub use cutter::{Cutting, TARGET_DURATION_S};
pub use recorder::{
    AudioMode, CODEC_ADVICE, FLV_PROBE_MS, MAX_KEYFRAME_WAIT_S, NO_VIDEO, Protocol,
    build_recorder_arguments, explain_log_line, is_first_of_run,
};
pub use recording::Recording;
pub use timeline::{Arrival, ChunkBatch, MAX_RECORDING_S, Timeline};
