//! The parts of `vp-receiver` that need no I/O. That binary speaks RTMP or SRT with one publisher,
//! in a sandbox, and passes the media on to `vp-live` (`docs/internals/live.md`).
#![forbid(unsafe_code)]

mod access_units;
pub mod flv;
pub mod report;
pub mod rtmp;
pub mod ts;
