//! Writes ffmpeg filters. A function returns the text of a filter, or a list of filters in the
//! order in which they apply.
//!
//! Video passes through `timing`, `scaling` and `watermark`. ffmpeg may rebuild its filter graph
//! when the resolution changes midway, so a video filter may use earlier frames only to drop a
//! later one. Audio passes through `audio`, which keeps it in sync with the help of `audio_clock`.

pub(super) mod audio;
pub(crate) mod audio_clock;
pub(super) mod matrix;
pub(super) mod scaling;
pub(super) mod timing;
pub(super) mod tone_mapping;
pub(super) mod watermark;
