//! What live ingest tells the owner of a stream. The code passes these values around, and they
//! become sentences only when they are stored.

use std::fmt;

use vp_store::web::quota::Level;

/// Something that has happened to a publisher or a broadcast. A stream shows only its latest one.
#[derive(Clone, Debug, PartialEq)]
pub enum Notice {
    Connected,
    Disconnected,
    Ended,

    WrongKey,
    SecondPublisher,
    TooManyJobs,

    QuotaLow,
    QuotaFull,
    /// These two take their place for a stream with a retention.
    OldestVideoAtRisk,
    OldestVideoDropped,
    /// Browsers may not play the copied video, for this reason.
    Unplayable(&'static str),

    /// One recording is left out for this reason, but the publisher stays connected.
    RecordingSkipped(String),
    /// The publisher is disconnected for this reason.
    UnusableInput(String),
    NoKeyframe,
    ConnectionBroken,
    Superseded,
    Overloaded,
    Restarting,

    Closing,
    KeyReplaced,
    JobAborted,
}

impl Notice {
    pub fn from_quota(level: Level, has_retention: bool) -> Option<Self> {
        match (level, has_retention) {
            (Level::Fine, _) => None,
            (Level::Low | Level::Dropping, false) => Some(Self::QuotaLow),
            (Level::Full, false) => Some(Self::QuotaFull),
            (Level::Low, true) => Some(Self::OldestVideoAtRisk),
            (Level::Dropping | Level::Full, true) => Some(Self::OldestVideoDropped),
        }
    }

    /// Whether the owner may have to act.
    pub fn is_problem(&self) -> bool {
        !matches!(self, Self::Connected | Self::Disconnected | Self::Ended)
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connected => "A publisher is connected.",
            Self::Disconnected => {
                "The publisher has disconnected. If it returns within a minute, the broadcast \
                 continues."
            }
            Self::Ended => "The last broadcast has ended.",
            Self::WrongKey => {
                "A publisher was refused, because its key or passphrase is wrong or was replaced."
            }
            Self::SecondPublisher => {
                "A second publisher was refused, because another one is connected."
            }
            Self::Restarting => {
                "The publisher was disconnected, because the server was restarted for maintenance."
            }
            Self::NoKeyframe => {
                "The publisher was disconnected. It sent no keyframe for 2 min or 64 MB. Set the \
                 interval to 2 s."
            }
            Self::ConnectionBroken => {
                "The connection was closed, because the publisher sent nothing for 10 s, or \
                 something invalid such as a new track. What it sent after that is lost."
            }
            Self::Superseded => "A connection had gone silent, so a new one has replaced it.",
            Self::Overloaded => {
                "The publisher was disconnected, because the cluster cannot take in the stream \
                 now. What has arrived is kept."
            }
            Self::Closing => "The publisher was disconnected, because the broadcast was ended.",
            Self::KeyReplaced => "The broadcast has ended, because the key was replaced.",
            Self::JobAborted => {
                "The publisher was disconnected, because the job was cancelled or has failed."
            }
            Self::RecordingSkipped(reason) => {
                return write!(f, "A part of the stream is left out. {reason}");
            }
            Self::UnusableInput(reason) => {
                return write!(f, "The publisher was disconnected. {reason}");
            }
            Self::TooManyJobs => {
                "The broadcast was refused, because you have too many videos in progress. Wait \
                 until one is done."
            }
            Self::QuotaLow => {
                "Your quota is nearly full. Delete videos, or the stream will not be recorded."
            }
            Self::QuotaFull => {
                "Your quota is full, so the stream is not recorded. Delete videos to resume that."
            }
            Self::OldestVideoAtRisk => {
                "Your quota is nearly full. From 90% on, the oldest video is deleted before its \
                 time. Ask for a larger quota, or delete videos."
            }
            Self::OldestVideoDropped => {
                "Your quota is too small for the retention, so the oldest video is deleted before \
                 its time. Ask for a larger quota, or delete videos."
            }
            Self::Unplayable(reason) => {
                return write!(
                    f,
                    "Browsers may not play this video, because {reason}. It is recorded as it was \
                     sent. Change the camera's settings, or choose a recipe that encodes the video."
                );
            }
        })
    }
}
