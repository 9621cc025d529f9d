//! Checks that vp transcodes whatever ffmpeg can, and that the result looks and sounds like the
//! source. ffmpeg makes every source, and the runner of `vp-transcode` runs the tasks.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

mod aperture;
mod audio;
mod av1;
mod captions;
mod chunks;
mod cli;
mod colour_tags;
mod coverage;
mod edits;
mod examples;
mod fitting;
mod fixture;
mod functions;
mod indexing;
mod installed;
mod limits;
mod live;
mod live_archive;
mod live_functions;
mod mxf;
mod outputs;
mod player;
mod processors;
mod sections;
mod stills;
mod streaming;
mod subtitles;
mod tracks;
mod video;
mod visible;
