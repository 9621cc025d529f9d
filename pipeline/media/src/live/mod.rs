//! Turns what a publisher sends into chunks that can be stored, played and transcoded.
//!
//! ffmpeg cuts the stream into *recordings*: short fragmented MP4 files that begin with a
//! keyframe. The [`Timeline`] places them one after another, and cuts the result into chunks.
//! `docs/internals/live.md` explains the design.

mod audio;
mod bitstream;
mod broadcast;
mod cutter;
mod mux;
mod notes;
mod recorder;
mod recording;
mod timeline;
#[cfg(test)]
mod timeline_tests;

pub use broadcast::{
    MP4, MP4_STEM, RECIPE, adapt_recipe, describe_broadcast, estimate_cost_s, find_first_rendition,
    find_lookahead, find_recording_recipe, is_served_as_sent, list_encoded, plan_renditions,
    recipe, video_track,
};
pub use cutter::Cutting;
pub use mux::write_input;
pub use recorder::{
    AudioMode, CODEC_ADVICE, FLV_PROBE_MS, MAX_KEYFRAME_WAIT_S, NO_VIDEO, Protocol,
    build_recorder_arguments, explain_log_line, is_first_of_run, reports_damage,
};
pub use recording::{Keyframe, Recording};
pub use timeline::{Arrival, MAX_RECORDING_S, PackedChunk, Timeline};
