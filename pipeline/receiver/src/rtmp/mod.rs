//! The server's side of RTMP for one publisher, without I/O. Section numbers are those of Adobe's
//! RTMP specification 1.0.

mod amf;
mod chunks;
mod session;

pub(crate) use chunks::take_number;
pub use chunks::{AUDIO, HANDSHAKE_BYTES, Message, VIDEO};
#[cfg(test)]
pub(crate) use session::split_tags;
pub use session::{Event, Session};
