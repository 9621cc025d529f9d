//! What a receiver tells `vp-live`. A report is sent as one byte for its kind, two for the length
//! of its body, and the body.

use vp_media::live::AudioMode;

/// Media is sent in parts of at most this size.
pub const MAX_BODY_BYTES: usize = 16 << 10;
const MAX_TEXT_CHARS: usize = 300;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The publisher wants to send to this `PATH?QUERY` of RTMP, or to this stream id of SRT.
    /// `vp-live` answers with a line: an empty one admits RTMP, and SRT gets the passphrase.
    Target(String),
    /// The publisher of SRT knows the passphrase.
    Authenticated,
    /// The media that follows is a new file, so it needs a new run of ffmpeg.
    NewFile(AudioMode),
    /// This is FLV from RTMP, and MPEG-TS from SRT.
    Media(Vec<u8>),
    /// Media has arrived, but is held back until the tracks are known.
    Waiting,
    /// MPEG-TS announces so many tracks, including those that the recorder cannot keep.
    Tracks(u8),
    LostPackets(u32),
    /// The connection ends for this reason, which is a sentence for the user.
    Unusable(String),
    /// The publisher has closed the connection.
    End,
}

impl Report {
    /// Returns the bytes to send. A body is cut off after [`MAX_BODY_BYTES`].
    pub fn encode(&self) -> Vec<u8> {
        let (kind, body): (u8, &[u8]) = match self {
            Self::Target(target) => (0, target.as_bytes()),
            Self::Authenticated => (1, &[]),
            Self::NewFile(AudioMode::Copy) => (2, &[]),
            Self::Media(bytes) => (3, bytes),
            Self::LostPackets(count) => (4, &count.to_be_bytes()),
            Self::Unusable(reason) => (5, reason.as_bytes()),
            Self::End => (6, &[]),
            Self::NewFile(AudioMode::Encode) => (7, &[]),
            Self::Waiting => (8, &[]),
            Self::Tracks(count) => (9, &[*count]),
        };
        let body = &body[..body.len().min(MAX_BODY_BYTES)];
        let length = body.len() as u16;
        [&[kind][..], &length.to_be_bytes(), body].concat()
    }

    /// Returns `None` if this is no report. An attacker may control the receiver, so texts are
    /// shortened, and lose their control characters.
    pub fn decode(kind: u8, body: Vec<u8>) -> Option<Self> {
        let read_text = || {
            let text = String::from_utf8_lossy(&body).replace(char::is_control, " ");
            text.chars().take(MAX_TEXT_CHARS).collect()
        };
        Some(match kind {
            0 => Self::Target(read_text()),
            1 => Self::Authenticated,
            2 => Self::NewFile(AudioMode::Copy),
            3 => Self::Media(body),
            4 => Self::LostPackets(u32::from_be_bytes(body.try_into().ok()?)),
            5 => Self::Unusable(read_text()),
            6 => Self::End,
            7 => Self::NewFile(AudioMode::Encode),
            8 => Self::Waiting,
            9 => Self::Tracks(*body.first()?),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transmit(report: &Report) -> Option<Report> {
        let bytes = report.encode();
        assert_eq!(usize::from(u16::from_be_bytes([bytes[1], bytes[2]])), bytes.len() - 3);
        Report::decode(bytes[0], bytes[3..].to_vec())
    }

    #[test]
    fn a_report_arrives_as_it_was_sent_unless_its_text_is_hostile() {
        for report in [
            Report::Target("ada/1?key=2".into()),
            Report::Authenticated,
            Report::NewFile(AudioMode::Copy),
            Report::NewFile(AudioMode::Encode),
            Report::Media(vec![7; MAX_BODY_BYTES]),
            Report::LostPackets(70_000),
            Report::Waiting,
            Report::Tracks(3),
            Report::End,
        ] {
            assert_eq!(transmit(&report), Some(report));
        }

        let hostile = Report::Unusable("\x1b".repeat(100_000));
        assert_eq!(transmit(&hostile), Some(Report::Unusable(" ".repeat(MAX_TEXT_CHARS))));
    }
}
