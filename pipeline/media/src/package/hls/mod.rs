//! Writes the playlists of HTTP Live Streaming. Section numbers refer to RFC 8216.
//!
//! `vod` describes a finished output, `preview` a job that is still running, and `live` a
//! broadcast. `playlist` has what they share.

mod live;
mod playlist;
mod preview;
pub(super) mod vod;

pub use live::{LIVE, LIVE_PREFIX, write_live_master};
pub use preview::{PREVIEW, write_preview, write_preview_master};
