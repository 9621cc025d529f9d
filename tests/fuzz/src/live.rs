//! The target for `vp-receiver`, which reads RTMP from the internet.

use vp_receiver::flv::FlvWriter;
use vp_receiver::rtmp::{Event, HANDSHAKE_BYTES, Session};

use crate::Parser;

pub const TARGETS: &[(&str, Parser)] = &[("rtmp", read_rtmp)];

/// The input begins after the handshake, of which only the version is checked.
fn read_rtmp(chunks: &[u8]) -> bool {
    let bytes = [&[3; HANDSHAKE_BYTES], chunks].concat();
    let Ok(events) = Session::default().push(&bytes) else { return false };
    let has_target = events.iter().any(|event| matches!(event, Event::Publish(_)));

    let mut writer = FlvWriter::default();
    let is_accepted = |event| match event {
        Event::Media(message) => writer.write(message).is_ok(),
        Event::Reply(_) | Event::Publish(_) | Event::Unpublish => true,
    };
    events.into_iter().all(is_accepted) && has_target
}
