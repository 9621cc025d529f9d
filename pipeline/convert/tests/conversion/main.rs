//! Whatever ffmpeg converts, vp converts, and the result looks and sounds like the source. ffmpeg
//! makes every source. The tasks run with a real S3 server, in the order of the driver.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

mod av1;
mod captions;
mod edits;
mod fixture;
mod limits;
mod live;
mod outputs;
mod pictures;
mod player;
mod processors;
mod ranges;
mod sound;
