//! Writes the playlists of HTTP Live Streaming. Section numbers refer to RFC 8216.
//!
//! `vod` describes a finished output, and `preview` a job that is still running. `playlist` has
//! what they share. The web app writes the playlists of broadcasts.

mod playlist;
mod preview;
pub(super) mod vod;

pub use preview::{PREVIEW, write_preview, write_preview_master};
