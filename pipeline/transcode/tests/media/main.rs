//! Whatever ffmpeg transcodes, vp transcodes, and the result looks and sounds like the source. ffmpeg
//! makes every source. The tasks run with a real S3 server, in the order of the driver.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

mod audio;
mod av1;
mod captions;
mod chunks;
mod edits;
mod fixture;
mod limits;
mod live;
mod outputs;
mod player;
mod processors;
mod video;
