//! What the index of any container says about a packet.

/// The metadata of a demuxed packet. Times are in the time base of its stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Packet {
    pub pts: Option<i64>,
    pub dts: Option<i64>,
    /// The duration is 0 if it is unknown.
    pub duration: i64,
    /// The byte offset in the file.
    pub position: Option<u64>,
    pub is_keyframe: bool,
    /// An edit list hides the packet, so it is decoded but not presented.
    pub is_hidden: bool,
    /// The demuxer of a transport stream has missed a part of it.
    pub is_corrupt: bool,
}
